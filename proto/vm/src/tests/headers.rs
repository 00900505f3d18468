//! The checks of image headers.

use peerage_guest::vm::ImageFormat;

use crate::image::header::{HeaderError, check_qcow2, inspect};

/// Returns zeros, with each part written at its offset.
fn header(parts: &[(usize, &[u8])]) -> Vec<u8> {
    let mut bytes = vec![0; 0x9000];
    for (offset, part) in parts {
        bytes[*offset..][..part.len()].copy_from_slice(part);
    }
    bytes
}

/// Returns the header of a version 3 image of 512 bytes, with `parts` written over it.
fn qcow2(parts: &[(usize, &[u8])]) -> Vec<u8> {
    header(&[&[(0, &b"QFI\xfb\0\0\0\x03"[..]), (30, b"\x02")], parts].concat())
}

/// terraform-provider-proxmox 188: an archive was taken for a raw disk.
#[test]
fn image_must_be_what_its_name_says_and_name_no_other_file() {
    for (name, bytes, expected) in [
        ("ubuntu.img", qcow2(&[]), Ok((ImageFormat::Qcow2, 512))),
        ("a.img", header(&[]), Ok((ImageFormat::Raw, 9))),
        ("a.iso", header(&[(0x8001, b"BEA01")]), Ok((ImageFormat::Iso, 9))),
        ("a.iso", header(&[]), Err(HeaderError::NotIso)),
        ("a.raw", qcow2(&[]), Err(HeaderError::NotRaw)),
        ("a.qcow2", qcow2(&[])[..40].to_vec(), Err(HeaderError::NotQcow2)),
        ("a.qcow2", qcow2(&[(14, b"\x01")]), Err(HeaderError::BackingFile)),
        ("a.qcow2", qcow2(&[(8, &[0xff; 12])]), Err(HeaderError::BackingFile)),
        ("a.img", qcow2(&[(79, b"\x05")]), Err(HeaderError::DataFile)),
        ("a.img", qcow2(&[(72, b"\x01")]), Err(HeaderError::Unsupported)),
        ("a.img", qcow2(&[(35, b"\x02")]), Err(HeaderError::Unsupported)),
        ("a.img", header(&[(0, b"\xfd7zXZ")]), Err(HeaderError::Archive("xz"))),
        ("a.raw", header(&[(257, b"ustar")]), Err(HeaderError::Archive("tar"))),
        ("a.img", header(&[(0, b"KDMV")]), Err(HeaderError::OtherFormat("VMDK"))),
        ("a.img", b"\n<!DOCTYPE html>".to_vec(), Err(HeaderError::Text)),
        ("a.raw", Vec::new(), Err(HeaderError::Empty)),
    ] {
        assert_eq!(inspect(&name.parse().unwrap(), &bytes, 9), expected);
    }
}

#[test]
fn overlay_must_name_exactly_its_base() {
    let overlay = qcow2(&[(14, b"\x01"), (19, b"\x04"), (256, b"../a")]);
    assert_eq!(check_qcow2(&overlay, Some("../a")), Ok(512));
    assert_eq!(check_qcow2(&overlay, Some("../")), Err(HeaderError::BackingFile));
    assert_eq!(check_qcow2(&qcow2(&[]), Some("../a")), Err(HeaderError::NoBackingFile));
}
