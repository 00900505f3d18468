//! Fuzzes the unpacker of containers' archives, on a real file system. Needs root.
//!
//! The input is tried as a tar archive, and as a list of entries that is packed into one, because few
//! mutations of an archive keep its checksums valid.

#![no_main]

use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;
use std::{fs, thread};

use libfuzzer_sys::fuzz_target;
use peerage_fuzz::{piece, pieces, write_seed_corpus};
use peerage_vm::container::tar::{Entry, EntryKind, TarWriter};
use rustix::thread::{UnshareFlags, unshare_unsafe};

fn pack(list: &[u8]) -> Vec<u8> {
    let parts: Vec<&[u8]> = pieces(list).take(48).collect();
    let mut archive = TarWriter::new(Vec::new());
    for &[kind, path, target] in parts.as_chunks().0 {
        let kind = match kind {
            b"d" => EntryKind::Directory,
            b"s" => EntryKind::Symlink(target.to_vec()),
            b"h" => EntryKind::HardLink(target.to_vec()),
            b"p" => EntryKind::Fifo,
            b"c" => EntryKind::Device,
            _ => EntryKind::File { size: 0, extents: Vec::new() },
        };
        let entry = Entry {
            path: path.to_vec(),
            kind,
            mode: 0o4777,
            uid: 1,
            gid: 1,
            modified_s: 1,
            modified_ns: 0,
            attributes: Vec::new(),
        };
        if archive.begin(&entry).is_err() {
            break;
        }
    }
    archive.finish().unwrap_or_default()
}

fn samples() -> Vec<Vec<u8>> {
    let lists = [
        "d etc - f etc/a - h b etc/a p c -",
        "s link /host f link/file -",
        "s link ../host/file f link - h copy link",
        "h link ../host/file d ../host/dir -",
    ];
    let lists = lists
        .map(|list| list.split(' ').flat_map(|word| piece(word.as_bytes())).collect::<Vec<u8>>());
    lists.iter().map(|list| pack(list)).chain(lists.clone()).collect()
}

/// Describes what is beside the container's root. Any change to a file also sets its ctime.
fn describe_host(dir: &Path) -> Vec<[i64; 4]> {
    let mut files = Vec::new();
    for path in ["", "host", "host/file"] {
        let file = fs::symlink_metadata(dir.join(path)).unwrap();
        files.push([file.ctime(), file.ctime_nsec(), file.nlink() as i64, file.mode().into()]);
    }
    assert_eq!(fs::read_dir(dir).unwrap().count(), 2);
    assert_eq!(fs::read_dir(dir.join("host")).unwrap().count(), 1);
    assert_eq!(fs::read(dir.join("host/file")).unwrap(), b"secret");
    files
}

fn assert_no_device(dir: &Path) {
    // A path that is too long for the kernel ends the walk.
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let kind = entry.file_type().unwrap();
        assert!(!kind.is_block_device() && !kind.is_char_device());
        if kind.is_dir() {
            assert_no_device(&entry.path());
        }
    }
}

fn check(archive: &[u8]) {
    let jail = tempfile::tempdir_in("/dev/shm").unwrap();
    let jail = jail.path();
    fs::create_dir(jail.join("root")).unwrap();
    fs::create_dir(jail.join("host")).unwrap();
    fs::write(jail.join("host/file"), "secret").unwrap();
    let before = describe_host(jail);

    // The thread has a root directory of its own, so that an escape stays in the jail.
    thread::scope(|scope| {
        scope.spawn(|| {
            // SAFETY: only `UnshareFlags::FILES` could invalidate another thread's descriptors.
            unsafe { unshare_unsafe(UnshareFlags::FS) }.unwrap();
            rustix::process::chroot(jail).expect("this target needs root");
            rustix::process::chdir("/").unwrap();
            // Most inputs are refused, and must leave the host alone too.
            let _ = peerage_worker::unpack_image(Path::new("/root"), archive);
        });
    });
    assert_eq!(describe_host(jail), before);
    assert_no_device(&jail.join("root"));
}

fuzz_target!(init: write_seed_corpus(samples()), |data: &[u8]| {
    check(data);
    check(&pack(data));
});
