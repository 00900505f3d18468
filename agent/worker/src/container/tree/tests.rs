//! Unpacks and packs trees in a temporary directory, as whoever runs the tests.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use peerage_vm::Result;
use peerage_vm::container::IdMap;
use peerage_vm::container::setup::GuestFiles as _;
use peerage_vm::container::tar::{Entry, EntryKind, TarWriter};
use rustix::process::{getegid, geteuid};
use serde_json::{from_value, json};
use tempfile::tempdir;

use super::Layout;
use crate::channel::Channel;
use crate::container::Root;

const EMPTY_FILE: EntryKind = EntryKind::File { size: 0, extents: Vec::new() };

fn unpack(dir: &Path, archive: &[u8], layout: Layout) -> Result<()> {
    let (socket, _agent) = UnixStream::pair().unwrap();
    Root::at(dir, IdMap::default()).unpack(&Channel::new(socket), "a.tar", archive, layout)
}

fn archive_of(entries: &[(&str, EntryKind)]) -> Vec<u8> {
    let mut archive = TarWriter::new(Vec::new());
    for (path, kind) in entries {
        let entry = Entry {
            path: path.as_bytes().to_vec(),
            kind: kind.clone(),
            mode: 0o755,
            uid: geteuid().as_raw(),
            gid: getegid().as_raw(),
            modified_s: 1,
            modified_ns: 0,
            attributes: Vec::new(),
        };
        archive.begin(&entry).unwrap();
    }
    archive.finish().unwrap()
}

fn shell(dir: &Path, script: &str) -> Vec<u8> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// Describes each file of a tree, with the checksum of its data.
fn describe(dir: &Path) -> String {
    let script =
        r"find . -printf '%p %y %m %n %Ts %l\n' | sort; find . -type f -exec cksum {} + | sort";
    String::from_utf8_lossy(&shell(dir, script)).into_owned()
}

fn make_tree(dir: &Path) {
    let long_dir = dir.join("d".repeat(120));
    fs::create_dir(&long_dir).unwrap();
    fs::write(long_dir.join("two\nlines"), "text").unwrap();
    fs::hard_link(long_dir.join("two\nlines"), dir.join("hard")).unwrap();
    fs::set_permissions(dir.join("hard"), fs::Permissions::from_mode(0o4750)).unwrap();
    symlink("/etc/passwd", dir.join("soft")).unwrap();
    let sparse = File::create(dir.join("sparse")).unwrap();
    for number in 1..=30 {
        sparse.write_all_at(b"data", number << 18).unwrap();
    }
    sparse.set_len(16 << 20).unwrap();
    shell(dir, "mkfifo fifo; touch empty; touch -h -d @1000000000 * .");
}

#[test]
fn archives_of_gnu_tar_are_unpacked_exactly() {
    let source = tempdir().unwrap();
    make_tree(source.path());
    for options in ["--format=gnu", "--format=pax", "--format=pax --sparse-version=0.1"] {
        let archive = shell(source.path(), &format!("tar --sparse {options} -cf - ."));
        let target = tempdir().unwrap();
        unpack(target.path(), &archive, Layout::Image).unwrap();
        assert_eq!(describe(target.path()), describe(source.path()), "{options}");
        assert!(target.path().join("sparse").metadata().unwrap().blocks() < 2048);
    }
}

#[test]
fn packed_tree_is_unpacked_exactly_by_gnu_tar_too() {
    let source = tempdir().unwrap();
    make_tree(source.path());
    let root = Root::at(source.path(), IdMap::default());
    let archive = root.pack(Vec::new(), "a.tar", &mut |_| Ok(())).unwrap();
    assert!(archive.len() < 1 << 20);

    let work = tempdir().unwrap();
    fs::write(work.path().join("a.tar"), &archive).unwrap();
    shell(work.path(), "mkdir gnu own; tar -xpf a.tar -C gnu");
    unpack(&work.path().join("own"), &archive, Layout::Plain).unwrap();
    for copy in ["gnu", "own"] {
        assert_eq!(describe(&work.path().join(copy)), describe(source.path()), "{copy}");
    }
}

#[test]
fn archive_cannot_reach_outside_its_root() {
    let work = tempdir().unwrap();
    let outside = work.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "text").unwrap();
    let before = describe(&outside);
    let link = |target: &str| ("link", EntryKind::Symlink(target.into()));
    let hard_link = |target: &str| ("hard", EntryKind::HardLink(target.into()));

    for (entries, is_refused) in [
        (vec![("../outside/new", EMPTY_FILE)], true),
        (vec![link("../outside"), ("link/new", EMPTY_FILE)], true),
        (vec![link("../outside"), ("link", EntryKind::Directory)], true),
        (vec![hard_link("../outside/file")], true),
        (vec![link("../outside"), hard_link("link/file")], true),
        (vec![link("../outside/file"), ("link", EMPTY_FILE)], false),
        (vec![link("../outside/file"), hard_link("link"), ("hard", EntryKind::Fifo)], false),
    ] {
        let root = tempfile::tempdir_in(work.path()).unwrap();
        let result = unpack(root.path(), &archive_of(&entries), Layout::Plain);
        assert_eq!(result.is_err(), is_refused, "{entries:?}: {result:?}");
        assert_eq!(describe(&outside), before, "{entries:?}");
    }
}

#[test]
fn configuration_in_an_image_is_not_unpacked() {
    let unified =
        [("metadata.yaml", EMPTY_FILE), ("rootfs/a", EMPTY_FILE), ("templates/b", EMPTY_FILE)];
    let vzdump = [("./etc/vzdump/pct.conf", EMPTY_FILE), ("./a", EMPTY_FILE)];
    for entries in [&unified[..], &vzdump] {
        let root = tempdir().unwrap();
        unpack(root.path(), &archive_of(entries), Layout::Image).unwrap();
        assert_eq!(shell(root.path(), "ls"), b"a\n");
    }
}

#[test]
fn settings_follow_links_only_within_the_container() {
    let work = tempdir().unwrap();
    shell(
        work.path(),
        "mkdir -p etc root/real root/etc; echo host >etc/hosts; mkfifo root/etc/fifo",
    );
    symlink("/real", work.path().join("root/absolute")).unwrap();
    symlink("../../etc/hosts", work.path().join("root/etc/shadow")).unwrap();
    let range = |is_of_users: bool, start: u32| json!({"Isuid": is_of_users, "Isgid": !is_of_users, "Hostid": start, "Nsid": 0, "Maprange": 1});
    let ranges = json!([range(true, geteuid().as_raw()), range(false, getegid().as_raw())]);
    let mut root = Root::at(&work.path().join("root"), from_value(ranges).unwrap());

    assert_eq!(root.read("/etc/shadow"), Ok(None));
    assert_eq!(root.read("/etc/fifo"), Ok(None));
    root.write("/etc/shadow", b"guest\n", 0o600).unwrap();
    root.write("/absolute/new/file", b"guest\n", 0o600).unwrap();
    let contents = shell(work.path(), "cat etc/hosts root/etc/shadow root/real/new/file");
    assert_eq!(contents, b"host\nguest\nguest\n");
}

#[test]
fn too_deep_path_is_refused_before_any_directory_is_made() {
    let dir = tempdir().unwrap();
    let archive = archive_of(&[(&("d/".repeat(25_000) + "file"), EMPTY_FILE)]);
    let error = unpack(dir.path(), &archive, Layout::Plain).unwrap_err();
    assert!(error.message.contains("levels of directories"), "{error}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}
