//! Fuzzes the walk through an OVA, and the parser of its manifest.
//!
//! The input is tried as a tar archive, and as a list of names and contents that is packed into one,
//! because few mutations of an archive keep its checksums valid.

#![no_main]

use std::io::Cursor;

use libfuzzer_sys::fuzz_target;
use peerage_fuzz::{CheckingSink, piece, pieces, write_seed_corpus};
use peerage_vm::archive::ova::{Ova, seek_descriptor};
use peerage_vm::archive::samples;

const DISKS: [&str; 2] = ["a.vmdk", "b.vmdk"];

fn pack(list: &[u8]) -> Vec<u8> {
    let parts: Vec<&[u8]> = pieces(list).take(32).collect();
    let members: Vec<(&[u8], &[u8])> =
        parts.as_chunks().0.iter().map(|&[name, data]| (name, data)).collect();
    samples::tar(&members)
}

fn samples() -> [Vec<u8>; 2] {
    let disk = samples::vmdk(&[1; 512]);
    let manifest = format!("SHA1(a.vmdk)= {}\n", "0".repeat(40));
    let members: [(&str, &[u8]); 5] = [
        ("vm.ovf", b"<Envelope/>"),
        ("a.vmdk", &disk),
        ("b.vmdk.000000000", &disk[..700]),
        ("b.vmdk.000000001", &disk[700..]),
        ("vm.mf", manifest.as_bytes()),
    ];
    let list = members.map(|(name, data)| [piece(name.as_bytes()), piece(data)].concat()).concat();
    [pack(&list), list]
}

fn check(archive: &[u8]) {
    let found_by_seeking = seek_descriptor(Cursor::new(archive));
    let mut rest = archive;
    let mut ova = Ova::default();
    let Ok(Some(descriptor)) = ova.read_descriptor(&mut rest) else { return };
    if let Ok(other) = found_by_seeking {
        assert_eq!(other, Some(descriptor), "an upload and a stored file describe other VMs");
    }

    ova.missing = DISKS.map(str::to_owned).into_iter().zip(0..).collect();
    let mut sink = CheckingSink::new(vec![0; DISKS.len()]);
    if ova.read_disks(&mut rest, &mut sink).is_ok() && ova.verify().is_ok() {
        assert!(ova.missing.is_empty());
    }
}

fuzz_target!(init: write_seed_corpus(samples()), |data: &[u8]| {
    check(data);
    check(&pack(data));
});
