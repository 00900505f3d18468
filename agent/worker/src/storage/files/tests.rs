//! Tests of syncs on a storage that restricts the access to its directories.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::thread;

use peerage_vm::Result;
use peerage_vm::spec::{FileRef, StorageDir};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

use super::{sync_parent, sync_parents};

/// Modes for the owner of a directory. The first is what 0711 gives to all other users.
const SEARCH_ONLY: u32 = 0o100;
const NO_ACCESS: u32 = 0o000;

/// Runs `sync` for a file on a storage that has the directory `dump`, and whose root has this mode.
fn sync_on_storage(root_mode: u32, sync: fn(&FileRef) -> Result<()>, name: &str) -> Result<()> {
    let temporary = tempfile::tempdir().unwrap();
    let root = temporary.path().canonicalize().unwrap();
    fs::create_dir(root.join("dump")).unwrap();
    let dir = StorageDir { storage: None, root: root.display().to_string(), mount_point: None };
    let file = dir.file(name);

    fs::set_permissions(&root, Permissions::from_mode(root_mode)).unwrap();
    // Without its capabilities, root is bound by modes like any user. Each thread has its own.
    let unprivileged = thread::spawn(move || {
        let mut sets = capabilities(None).unwrap();
        sets.effective = CapabilitySet::empty();
        set_capabilities(None, sets).unwrap();
        sync(&file)
    });
    let joined = unprivileged.join();

    // An ordinary user could not remove the directory otherwise.
    fs::set_permissions(&root, Permissions::from_mode(0o700)).unwrap();
    joined.unwrap()
}

#[test]
fn sync_parents_skips_an_unreadable_ancestor() {
    assert_eq!(sync_on_storage(SEARCH_ONLY, sync_parents, "dump/file"), Ok(()));
}

#[test]
fn sync_parents_fails_if_an_ancestor_is_unreachable() {
    let error = sync_on_storage(NO_ACCESS, sync_parents, "dump/file").unwrap_err();
    assert!(error.message.contains("is denied"), "{error}");
}

#[test]
fn sync_parent_fails_if_the_parent_is_unreadable() {
    let error = sync_on_storage(SEARCH_ONLY, sync_parent, "file").unwrap_err();
    assert!(error.message.contains("is denied"), "{error}");
}
