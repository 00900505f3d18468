//! Fuzzes the check of an image's first bytes. An accepted image must not make QEMU open another
//! file. The offsets are those of QEMU's qcow2 specification.

#![no_main]

use std::convert::Infallible;

use libfuzzer_sys::fuzz_target;
use peerage_fuzz::write_seed_corpus;
use peerage_guest::vm::ImageFormat;
use peerage_vm::backup::Qcow2Builder;
use peerage_vm::image::content::{Content, declared_length, identify};
use peerage_vm::image::header::{check_qcow2, inspect, l1_table};

const BASE: &str = "../base.qcow2";
const FILE_BYTES: u64 = 1 << 20;
const QCOW2_MAGIC: &[u8] = b"QFI\xfb";

fn qcow2_sample(backing: Option<&str>) -> Vec<u8> {
    let builder = Qcow2Builder::new(1 << 30, backing.map(str::to_owned));
    let Ok(mut header) = builder.finish(&mut |_| Ok::<(), Infallible>(()));
    header.truncate(256);
    header
}

fn samples() -> [Vec<u8>; 4] {
    let iso = [&[0; 0x8001][..], b"CD001"].concat();
    [qcow2_sample(None), qcow2_sample(Some(BASE)), iso, b"<!DOCTYPE html>".to_vec()]
}

fn number(big_endian: &[u8]) -> u64 {
    big_endian.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn check_accepted_qcow2(header: &[u8], backing: Option<&str>, size: u64) {
    assert!(header.starts_with(QCOW2_MAGIC));
    assert_eq!(number(&header[24..32]), size);
    assert_eq!(number(&header[32..36]), 0, "it is encrypted");
    if number(&header[4..8]) != 2 {
        assert_eq!(number(&header[72..80]) & 0b110, 0, "it is corrupt or has a data file");
    }

    let name_at = number(&header[8..16]) as usize;
    let name_length = number(&header[16..20]) as usize;
    match backing {
        Some(name) => assert_eq!(&header[name_at..][..name_length], name.as_bytes()),
        None => assert_eq!(name_at, 0, "it has a backing file"),
    }
}

fn check(header: &[u8]) {
    for name in ["a.qcow2", "a.img", "a.raw", "a.iso"] {
        let name = name.parse().expect("the name is valid");
        let Ok((format, size)) = inspect(&name, header, FILE_BYTES) else { continue };
        if format == ImageFormat::Qcow2 {
            check_accepted_qcow2(header, None, size);
        } else {
            assert!(!header.starts_with(QCOW2_MAGIC));
            assert_eq!(size, FILE_BYTES);
        }
    }
    for extension in [None, Some("raw")] {
        let Ok(content) = identify(header, extension) else { continue };
        declared_length(content, header, FILE_BYTES);
        if content == Content::Native(ImageFormat::Qcow2) {
            check_accepted_qcow2(header, None, number(&header[24..32]));
        }
    }
    if let Ok(size) = check_qcow2(header, Some(BASE)) {
        check_accepted_qcow2(header, Some(BASE), size);
    }
    if let Some((offset, length)) = l1_table(header) {
        assert_eq!(offset, number(&header[40..48]));
        assert_eq!(length, number(&header[36..40]) * 8);
    }
}

fuzz_target!(init: write_seed_corpus(samples()), |data: &[u8]| check(data));
