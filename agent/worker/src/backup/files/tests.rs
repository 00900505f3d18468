//! Tests of the reader of a container's archive, of a VM's fstab, and of the commands for guestfish.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use peerage_guest::vm::VmErrorKind;
use peerage_guest::vm::files::GuestPath;
use peerage_vm::container::tar::{Entry, EntryKind, Extent, TarReader, TarWriter};

use super::FileTree as _;
use super::archive::ArchiveTree;
use super::fstab::{MissingMounts, local_mount_points};
use super::guestfish::command_line;
use crate::channel::Channel;

fn path(text: &str) -> GuestPath {
    text.parse().unwrap()
}

/// Returns a tree with a sparse file in `/a`, two hard links to it in `/b`, and symbolic links.
fn tree() -> ArchiveTree {
    let sparse = EntryKind::File { size: 2048, extents: vec![Extent { offset: 512, length: 512 }] };
    let mut writer = TarWriter::new(Vec::new());
    for (name, kind) in [
        ("./", EntryKind::Directory),
        ("./a", EntryKind::Directory),
        ("./a/sparse", sparse),
        ("./b", EntryKind::Directory),
        ("./b/one", EntryKind::HardLink(b"./a/sparse".into())),
        ("./b/two", EntryKind::HardLink(b"./a/sparse".into())),
        ("./link", EntryKind::Symlink(b"../b".into())),
        ("./loop", EntryKind::Symlink(b"/loop".into())),
    ] {
        let entry = Entry {
            path: name.into(),
            kind,
            mode: 0o644,
            uid: 0,
            gid: 0,
            modified_s: 1,
            modified_ns: 0,
            attributes: Vec::new(),
        };
        writer.begin(&entry).unwrap();
        if name == "./a/sparse" {
            writer.write_all(&[7; 512]).unwrap();
        }
    }
    let archive = tempfile::tempfile().unwrap();
    zstd::stream::copy_encode(&writer.finish().unwrap()[..], &archive, 1).unwrap();
    let channel = Arc::new(Channel::new(UnixStream::pair().unwrap().0));
    ArchiveTree::index(&channel, "backup".into(), archive, tempfile::tempfile().unwrap()).unwrap()
}

#[test]
fn sparse_file_is_read_through_links() {
    let mut tree = tree();
    let (file, entry) = tree.resolve(&path("/link/two")).unwrap();
    assert_eq!(entry.size, Some(2048));
    let mut data = Vec::new();
    tree.write_file(&file, &mut data).unwrap();
    assert_eq!(data, [[0; 512], [7; 512], [0; 512], [0; 512]].concat());
    assert_eq!(tree.resolve(&path("/loop")).unwrap_err().kind, VmErrorKind::NotFound);
}

#[test]
fn folder_has_the_data_of_hard_links_that_lead_out_of_it() {
    let mut tree = tree();
    let listing = tree.list(&path("/b"), None).unwrap();
    assert_eq!(Vec::from_iter(listing.entries.iter().map(|entry| entry.size)), [Some(2048); 2]);

    let mut archive = Vec::new();
    tree.write_folder(&path("/b"), &mut archive).unwrap();
    let mut reader = TarReader::new(&archive[..], |_, _| None);
    assert_eq!(reader.next_entry().unwrap().unwrap().path, b"./one");
    assert_eq!(reader.read_to_end(&mut Vec::new()).unwrap(), 512);
    assert_eq!(reader.next_entry().unwrap().unwrap().kind, EntryKind::Directory);
    assert_eq!(reader.next_entry().unwrap().unwrap().kind, EntryKind::HardLink(b"./one".into()));
    assert_eq!(reader.next_entry().unwrap(), None);
}

#[test]
fn path_stays_one_argument_of_guestfish() {
    let line = command_line("download % -", &[b"/a\"\n!b |%\\"]);
    assert_eq!(line, br#"-download "/a\x22\x0a\x21b \x7c\x25\x5c" -"#);
}

#[test]
fn fstab_yields_only_file_systems_on_disks() {
    let fstab = r"#/dev/vdb1 /old ext4 defaults 0 2
        UUID=1234 / ext4 defaults 0 1
        /dev/vg/data /srv//my\040data/ xfs defaults
        LABEL=photos /media/photos auto nofail
        /dev/vda2 none swap sw
        /dev/sr0 /media/cdrom0 auto user,noauto
        LABEL=cidata /mnt/seed udf,iso9660 ro
        nas:/export /mnt/nas nfs defaults
        //nas/share /mnt/share cifs defaults
        tmpfs /tmp tmpfs defaults
        proc /proc proc defaults";
    assert_eq!(local_mount_points(fstab), ["/", "/srv/my data", "/media/photos"].map(path));
}

#[test]
fn missing_mount_refuses_paths_below_it_and_archives_above_it() {
    let missing = MissingMounts(vec![path("/srv/data")]);
    for below in ["/srv/data", "/srv/data/file"] {
        assert!(missing.check_path(&path(below)).unwrap_err().message.contains("/srv/data"));
    }
    for above in ["/", "/srv"] {
        missing.check_path(&path(above)).unwrap();
        assert!(missing.check_archive(&path(above)).unwrap_err().message.contains("/srv/data"));
    }
    for other in ["/srv/database", "/@sda1", "/@sda1/srv/data"] {
        missing.check_path(&path(other)).unwrap();
        missing.check_archive(&path(other)).unwrap();
    }
}
