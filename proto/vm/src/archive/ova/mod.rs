//! Decodes an OVA, which is a tar archive (DMTF DSP0243, section 5.3).
//!
//! The descriptor comes first. A disk can be compressed with gzip, and split into *chunks*.

mod members;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Seek, SeekFrom};

use aws_lc_rs::digest::Digest;
use peerage_guest::vm::{VmErrorKind, printable};

use self::members::{Chunks, Digests, Members, has_extension, is_sidecar, name_of, read_text};
use super::clusters::ClusterSink;
use super::gzip::gzip;
use super::input::peek;
use super::tar_limits::{BudgetedReader, TAR_HEADER_BYTES_MAX};
use super::vmdk::VmdkReader;
use crate::image::content::Packing;
use crate::import::ovf::DESCRIPTOR_BYTES_MAX;
use crate::{Result, fail};

const BLOCK_BYTES: u64 = 512;
const FIRST_CHUNK: &str = ".000000000";

/// What is known of an OVA while it is read.
#[derive(Default)]
pub struct Ova {
    /// The index of each disk that is still to come, by the name of its file.
    pub missing: BTreeMap<String, usize>,
    digests: Digests,
}

impl Ova {
    /// Reads up to the end of the descriptor and its padding, so that the rest of `input` is a tar
    /// archive itself. Returns `None` if a disk comes first.
    ///
    /// # Errors
    /// The archive is damaged or incomplete.
    pub fn read_descriptor(&mut self, input: &mut dyn Read) -> io::Result<Option<String>> {
        let budget = Cell::new(0);
        let mut archive = tar::Archive::new(BudgetedReader { input, budget: &budget });
        let mut members = Members::new(archive.entries()?, &budget, &mut self.digests)?;
        while let Some(member) = &members.current {
            let size = member.entry.size();
            if has_extension(&member.name, ".ovf") {
                let text = read_text(&mut members)?;
                members.finish_current()?;
                drop(members);
                let padding = size.next_multiple_of(BLOCK_BYTES) - size;
                input.read_exact(&mut vec![0; padding as usize])?;
                return Ok(Some(text));
            }
            let is_vmdk = member.name.contains(".vmdk") && !is_sidecar(&member.name);
            if is_vmdk || size > DESCRIPTOR_BYTES_MAX {
                break;
            }
            members.advance()?;
        }
        Ok(None)
    }

    /// Reads the rest of the archive.
    ///
    /// # Errors
    /// The archive is damaged or incomplete, or the sink has failed.
    pub fn read_disks(
        &mut self,
        input: &mut dyn Read,
        sink: &mut dyn ClusterSink,
    ) -> io::Result<()> {
        let budget = Cell::new(0);
        let mut archive = tar::Archive::new(BudgetedReader { input, budget: &budget });
        let mut members = Members::new(archive.entries()?, &budget, &mut self.digests)?;
        while let Some(member) = &members.current {
            let name = member.name.trim_end_matches(FIRST_CHUNK).to_owned();
            let Some(disk) = self.missing.remove(&name) else {
                members.advance()?;
                continue;
            };
            read_disk(Chunks { members: &mut members, name: &name, next: Some(1) }, disk, sink)?;
        }
        drop(members);
        // If the archive is compressed, reading to its end verifies the checksum.
        io::copy(input, &mut io::sink()).map(drop)
    }

    /// Checks that all disks have arrived, and compares the members with the manifest. Returns the
    /// names of those for which the manifest has another algorithm than they were hashed with.
    ///
    /// # Errors
    /// A disk is missing, or a member differs from the manifest.
    pub fn verify(&self) -> Result<Vec<String>> {
        if let Some(name) = self.missing.keys().next() {
            fail!(Invalid, "the OVA lacks the disk {}: copy or export it again", printable(name));
        }

        let mut unchecked = Vec::new();
        let Some(manifest) = &self.digests.manifest else { return Ok(unchecked) };
        for (name, digests) in &self.digests.computed {
            let Some(expected) = manifest.get(name) else { continue };
            let name = printable(name);
            match digests.iter().map(Digest::as_ref).find(|digest| digest.len() == expected.len()) {
                Some(digest) if digest == expected => {}
                Some(_) => fail!(
                    Invalid,
                    "{name} differs from the OVA's manifest: copy the OVA again, or if you have \
                     edited it, pack it without its .mf file"
                ),
                None => unchecked.push(name),
            }
        }
        Ok(unchecked)
    }
}

fn read_disk(
    mut chunks: Chunks<'_, '_, impl Read>,
    disk: usize,
    sink: &mut dyn ClusterSink,
) -> io::Result<()> {
    let name = printable(chunks.name);
    let (start, data) = peek(&mut chunks)?;
    let mut data: Box<dyn Read> = match Packing::of(&start) {
        Some(Packing::Gzip) => Box::new(gzip(BufReader::new(data))),
        _ => Box::new(data),
    };
    let Some(vmdk) = VmdkReader::open(&mut data)? else {
        return Err(io::Error::other(VmErrorKind::Invalid.error(format_args!(
            "{name} is not a VMDK with all of its data in one file: unpack the OVA, and add its \
             disk with `peerage image add`"
        ))));
    };
    sink.announce_size(disk, vmdk.size())?;
    vmdk.read_data(disk, sink)?;
    // Reading to the end verifies gzip's checksum, and moves on to the next member.
    io::copy(&mut data, &mut io::sink())?;
    drop(data);
    io::copy(&mut chunks, &mut io::sink()).map(drop)
}

/// Finds the descriptor without reading the disks, and leaves the file's position as it was.
///
/// # Errors
/// The archive is damaged or incomplete.
pub fn seek_descriptor(mut file: impl Read + Seek) -> io::Result<Option<String>> {
    let position = file.stream_position()?;
    file.rewind()?;
    let mut descriptor = None;
    let mut archive = tar::Archive::new(LimitedFile((&mut file).take(TAR_HEADER_BYTES_MAX)));
    for entry in archive.entries_with_seek()? {
        let mut entry = entry?;
        if name_of(&entry).is_some_and(|name| has_extension(&name, ".ovf")) {
            descriptor = Some(read_text(&mut entry)?);
            break;
        }
    }
    file.seek(SeekFrom::Start(position))?;
    Ok(descriptor)
}

/// A file with a limit on what is read, but not on what is skipped.
struct LimitedFile<F>(io::Take<F>);

impl<F: Read> Read for LimitedFile<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl<F: Seek> Seek for LimitedFile<F> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.0.get_mut().seek(to)
    }
}
