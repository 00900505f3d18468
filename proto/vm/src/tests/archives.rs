//! Tests of the decoders for archives. `system::hosts::vms` also uses the files of other programs.

use std::io::{self, Read as _};

use crate::archive::firmware::{move_variables, permanent_tpm_state};
use crate::archive::lzop::{self, LzopDecoder};
use crate::archive::manifest::parse_manifest;
use crate::archive::ova::Ova;
use crate::archive::vma::VmaHeader;
use crate::archive::vmdk::VmdkReader;
use crate::archive::{ArchiveError, ClusterSink, samples};
use crate::backup::CLUSTER_BYTES;

/// Where the first extent of a small sample starts.
const EXTENT: usize = 12800;

struct Disks(Vec<Vec<u8>>);

impl ClusterSink for Disks {
    fn announce_size(&mut self, disk: usize, bytes: u64) -> io::Result<()> {
        self.0[disk].resize(bytes as usize + CLUSTER_BYTES, 0);
        Ok(())
    }

    fn buffer(&mut self, disk: usize, cluster: u64) -> io::Result<&mut [u8]> {
        let buffer = &mut self.0[disk][cluster as usize * CLUSTER_BYTES..][..CLUSTER_BYTES];
        buffer.fill(0xee);
        Ok(buffer)
    }
}

fn decode(
    sizes: &[u64],
    read: impl FnOnce(&mut Disks) -> io::Result<()>,
) -> io::Result<Vec<Vec<u8>>> {
    let mut disks =
        Disks(sizes.iter().map(|size| vec![0; *size as usize + CLUSTER_BYTES]).collect());
    read(&mut disks)?;
    Ok(disks.0.iter().zip(sizes).map(|(disk, size)| disk[..*size as usize].to_vec()).collect())
}

fn decode_vma(mut archive: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let header = VmaHeader::read(&mut archive)?;
    let sizes: Vec<u64> = header.devices.iter().map(|device| device.size).collect();
    decode(&sizes, |disks| header.read_data(&mut archive, disks))
}

fn decode_vmdk(mut file: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let reader = VmdkReader::open(&mut file)?.ok_or(io::ErrorKind::Unsupported)?;
    decode(&[reader.size()], |disks| reader.read_data(0, disks))
}

/// Returns a disk with a full cluster, a partly empty one, and data in its last bytes.
fn disk(size: usize) -> Vec<u8> {
    let mut disk = vec![0; size];
    disk[..CLUSTER_BYTES].fill(1);
    disk[2 * CLUSTER_BYTES + 5000] = 2;
    disk[size - 1] = 3;
    disk
}

#[test]
fn vma_yields_interleaved_devices_with_their_partial_last_clusters() {
    let disks = [disk(70 * CLUSTER_BYTES + 512), disk(540_672)];
    let archive =
        samples::vma("name: a\n", &[("scsi0", &disks[0]), ("tpmstate0-backup", &disks[1])]);
    let header = VmaHeader::read(&mut &archive[..]).unwrap();
    assert_eq!(header.config, "name: a\n");
    assert_eq!(header.devices[1].key, "tpmstate0");
    assert!(decode_vma(&archive).unwrap() == disks);
}

#[test]
fn vma_that_is_cut_at_any_sector_is_refused() {
    let archive = samples::vma("", &[("scsi0", &disk(70 * CLUSTER_BYTES))]);
    for length in (0..archive.len()).step_by(512) {
        assert!(decode_vma(&archive[..length]).is_err(), "{length}");
    }
}

#[test]
fn vma_with_a_forged_or_damaged_header_is_refused() {
    let forgeries = [
        ("a repeated cluster", EXTENT + 47, 0, ArchiveError::Position),
        ("a cluster beyond the end", EXTENT + 47, 3, ArchiveError::Position),
        ("an unknown device", EXTENT + 43, 9, ArchiveError::Position),
        ("another archive's extent", EXTENT + 8, 1, ArchiveError::Header),
        ("a wrong number of blocks", EXTENT + 7, 200, ArchiveError::Header),
        ("a blob beyond the header", 2045, 1, ArchiveError::Header),
        ("a huge device", 4096 + 32 + 8, 1, ArchiveError::TooLarge),
    ];
    for (what, offset, value, expected) in forgeries {
        let mut archive = samples::vma("", &[("scsi0", &disk(3 * CLUSTER_BYTES))]);
        let error = |archive: &[u8]| decode_vma(archive).map(drop).unwrap_err().to_string();
        archive[offset] = value;
        assert_eq!(error(&archive), ArchiveError::Checksum.to_string(), "{what}");
        samples::repair_vma_checksums(&mut archive);
        assert_eq!(error(&archive), expected.to_string(), "{what}");
    }
}

#[test]
fn vmdk_is_decoded_only_if_it_is_whole() {
    let disk = disk(3 * CLUSTER_BYTES + 512);
    let file = samples::vmdk(&disk);
    assert!(decode_vmdk(&file).unwrap() == [disk]);
    for length in (0..file.len() - 512).step_by(512) {
        assert!(decode_vmdk(&file[..length]).is_err(), "{length}");
        // A download manager leaves zeros in place of what is missing.
        let padded = [&file[..length], &[0; 4096]].concat();
        assert!(length > file.len() - 1536 || decode_vmdk(&padded).is_err(), "{length}");
    }
}

/// The layout is that of `generateVmdkData` in Xen Orchestra's `vmdk-generate.js`.
#[test]
fn vmdk_of_xen_orchestra_is_decoded_only_if_it_is_whole() {
    let disk = disk(3 * CLUSTER_BYTES + 512);
    let sample = samples::vmdk(&disk);
    let grains = &sample[..sample.len() - 1536];
    let sector = |start: &[u8]| [start, &vec![0; 512 - start.len()][..]].concat();
    let marker = |kind: u8| sector(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, kind]);
    let table = [sector(&[2, 0, 0, 0, 3, 0, 0, 0, 4, 0, 0, 0, 5]), vec![0; 1536]].concat();
    let tables = [marker(1), table, marker(2), sector(&[9])].concat();
    let end = [&tables[..], &tables, &marker(3), &sample[..512], &marker(0)].concat();

    for padding in [0, 4096] {
        let file = [grains, &vec![0; padding], &end].concat();
        assert!(decode_vmdk(&file).unwrap()[0] == disk, "{padding}");
        for length in (0..file.len() - 512).step_by(512) {
            assert!(decode_vmdk(&file[..length]).is_err(), "{length}");
        }
        // A hole in a download is no padding, even if it takes the last grain.
        for start in (1024..grains.len()).step_by(512) {
            let mut damaged = file.clone();
            damaged[start..start + 512].fill(0);
            assert!(decode_vmdk(&damaged).is_err(), "{start}");
        }
    }
}

#[test]
fn vmdk_that_needs_another_file_is_not_opened() {
    for descriptor in ["parentCID=12345678", "createType=\"monolithicFlat\"\n"] {
        let mut file = samples::vmdk(&[0; 512]);
        file[512..][..descriptor.len()].copy_from_slice(descriptor.as_bytes());
        assert!(VmdkReader::open(&mut &file[..]).unwrap().is_none());
    }
    let mut text = &b"# Disk DescriptorFile\nRW 8 FLAT \"/etc/shadow\" 0\n"[..];
    assert!(VmdkReader::open(&mut text).unwrap().is_none());
}

#[test]
fn lzop_checks_its_blocks_and_its_end() {
    let header = [lzop::MAGIC, b"\x10\x40\x20\xa0\x09\x40\x01\x05\x03\0\0\x01", &[0; 17]].concat();
    let decode = |blocks: &[u8]| {
        let mut text = String::new();
        LzopDecoder::new(header.chain(blocks))?.read_to_string(&mut text).map(|_| text)
    };
    assert_eq!(decode(b"\0\0\0\x01\0\0\0\x01\0\x62\0\x62a\0\0\0\0").unwrap(), "a");
    assert!(decode(b"\0\0\0\x01\0\0\0\x01\0\x62\0\x62b\0\0\0\0").is_err());
    assert!(decode(b"\0\0\0\x01\0\0\0\x01\0\x62\0\x62a").is_err());
}

#[test]
fn manifest_is_read_in_the_spellings_of_vmware_and_virtualbox() {
    let digests = parse_manifest("SHA1(a (1).vmdk)= 0A\r\nSHA256 (b.ovf) = ff\n\n").unwrap();
    assert_eq!(
        digests,
        [("a (1).vmdk".to_owned(), vec![10]), ("b.ovf".to_owned(), vec![255])].into()
    );
    assert!(parse_manifest("SHA1(a)= xyz").is_err());
}

#[test]
fn firmware_state_is_taken_only_from_within_its_volume() {
    let volume = b"nilmptws\x01\0\xc0\0\x14\0\0\0\x03\0\0\0keys";
    assert_eq!(permanent_tpm_state(volume), Some(&b"key"[..]));
    assert_eq!(permanent_tpm_state(&volume[..22]), None);

    let store = |size: u8, content: u8| [&[0; 0x58][..], &[size], &[0; 11], &[content; 8]].concat();
    let moved = move_variables(&store(0x1e, 7), store(0x20, 9)).unwrap();
    assert_eq!(moved[0x64..], [7, 7, 0xff, 0xff, 9, 9, 9, 9]);
    assert_eq!(move_variables(&store(0x20, 7), store(0x1e, 9)), None);
}

#[test]
fn ova_of_macos_is_read_despite_its_sidecars() {
    let disk = disk(3 * CLUSTER_BYTES);
    let archive = samples::tar(&[
        (b"._vm.ovf", b"attributes"),
        (b"._a.vmdk", b"attributes"),
        (b"vm.ovf", b"descriptor"),
        (b"a.vmdk", &samples::vmdk(&disk)),
    ]);
    let mut rest = &archive[..];
    let mut ova = Ova::default();
    assert_eq!(ova.read_descriptor(&mut rest).unwrap().as_deref(), Some("descriptor"));

    ova.missing.insert("a.vmdk".to_owned(), 0);
    let sizes = [disk.len() as u64];
    assert!(decode(&sizes, |disks| ova.read_disks(&mut rest, disks)).unwrap() == [disk]);
    assert_eq!(ova.verify().unwrap(), [""; 0]);
}
