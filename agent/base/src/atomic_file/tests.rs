use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, fsync};
use rustix::io::Errno;
use tempfile::TempDir;

use super::{Durability, Replacement, rename_durably, sync_dir};

/// Returns a directory with the file `state`, which contains "old".
fn dir_with_old_file() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    fs::write(&path, "old").unwrap();
    (dir, path)
}

fn names(dir: impl AsRef<Path>) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names =
        Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
    names.sort();
    names
}

fn text(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap()
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

#[test]
fn replacement_does_not_touch_the_file_that_a_reader_has_open() {
    for durability in [Durability::Full, Durability::BestEffort, Durability::Volatile] {
        let (dir, path) = dir_with_old_file();
        let reader = File::open(&path).unwrap();
        Replacement::new(&path).durability(durability).write(b"new").unwrap();
        assert_eq!(io::read_to_string(reader).unwrap(), "old");
        assert_eq!(text(&path), "new");
        assert_eq!(names(&dir), ["state"]);
    }
}

#[test]
fn failed_write_leaves_the_old_file_and_no_temp_file() {
    let (dir, path) = dir_with_old_file();
    let failed = Replacement::new(&path).write_with(|file| {
        file.write_all(b"half")?;
        Err(io::ErrorKind::StorageFull.into())
    });
    assert_eq!(failed.unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert_eq!(text(&path), "old");
    assert_eq!(names(&dir), ["state"]);
}

#[test]
fn failed_rename_leaves_no_temp_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    fs::create_dir(&path).unwrap();
    let error = Replacement::new(&path).write(b"new").unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::IsADirectory);
    assert_eq!(names(&dir), ["state"]);
}

#[test]
fn destination_cannot_be_its_own_temp_file() {
    let (_dir, path) = dir_with_old_file();
    let error = Replacement::new(&path).temp_path(&path).write(b"new").unwrap_err();
    assert_eq!((error.kind(), text(&path)), (io::ErrorKind::InvalidInput, "old".into()));
}

#[test]
fn file_is_private_unless_a_mode_is_given() {
    let (_dir, path) = dir_with_old_file();
    Replacement::new(&path).write(b"new").unwrap();
    assert_eq!(mode(&path), 0o600);
    Replacement::new(&path).mode(0o400).write(b"new").unwrap();
    assert_eq!(mode(&path), 0o400);
}

#[test]
fn staged_file_has_its_mode_before_it_is_committed() {
    let (dir, path) = dir_with_old_file();
    let temp_path = dir.path().join(".hidden");
    let replacement = Replacement::new(&path).temp_path(&temp_path);
    let fill = |file: &mut File| {
        assert_eq!(mode(&temp_path), 0o600);
        file.set_permissions(Permissions::from_mode(0o664))?;
        file.write_all(b"new")
    };
    replacement.stage(fill).unwrap();
    assert_eq!((text(&path), mode(&temp_path)), ("old".into(), 0o664));
    replacement.discard().unwrap();
    assert_eq!(names(&dir), ["state"]);
    replacement.stage(fill).unwrap();
    replacement.commit().unwrap();
    assert_eq!((text(&path), mode(&path)), ("new".into(), 0o664));
}

#[test]
fn symlinks_are_replaced_and_not_followed() {
    let (dir, target) = dir_with_old_file();
    let path = dir.path().join("link");
    symlink(&target, &path).unwrap();
    symlink(&target, dir.path().join("link.new")).unwrap();
    Replacement::new(&path).write(b"new").unwrap();
    assert_eq!([text(&target), text(&path)], ["old", "new"]);
    assert_eq!(names(&dir), ["link", "state"]);
}

#[test]
fn replacement_in_an_open_directory_ignores_its_path() {
    let dir = tempfile::tempdir().unwrap();
    let before = dir.path().join("before");
    let after = dir.path().join("after");
    fs::create_dir(&before).unwrap();
    let open = File::open(&before).unwrap();
    fs::rename(&before, &after).unwrap();
    fs::create_dir(&before).unwrap();
    Replacement::in_dir(open.as_fd(), "state").write(b"new").unwrap();
    assert_eq!(text(after.join("state")), "new");
    assert!(names(&before).is_empty());
}

#[test]
fn existing_file_stays_without_overwrite() {
    let (dir, path) = dir_with_old_file();
    let replacement = Replacement::new(&path).overwrite(false);
    assert_eq!(replacement.write(b"new").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
    assert_eq!(text(&path), "old");
    assert_eq!(names(&dir), ["state"]);
    fs::remove_file(&path).unwrap();
    replacement.write(b"new").unwrap();
    assert_eq!(text(&path), "new");
    assert_eq!(names(&dir), ["state"]);
}

#[test]
fn failed_durable_rename_keeps_its_source() {
    let (dir, path) = dir_with_old_file();
    rename_durably(&path, &dir.path().join("missing/moved")).unwrap_err();
    assert_eq!(names(&dir), ["state"]);
    rename_durably(&path, &dir.path().join("moved")).unwrap();
    assert_eq!(names(&dir), ["moved"]);
}

#[test]
fn best_effort_commit_reports_a_failure_after_the_rename() {
    let dir = tempfile::tempdir().unwrap();
    let staged = dir.path().join("staged");
    fs::create_dir(&staged).unwrap();
    // The rename itself breaks the path of the directory that is to be synced.
    let replacement = Replacement::new(staged.join("../state")).temp_path(staged);
    let error = replacement.durability(Durability::BestEffort).commit().unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
    assert_eq!(names(&dir), ["state"]);
}

#[test]
fn best_effort_write_succeeds_in_a_write_only_directory() {
    let (dir, path) = dir_with_old_file();
    fs::set_permissions(&dir, Permissions::from_mode(0o300)).unwrap();
    let written = Replacement::new(&path).durability(Durability::BestEffort).write(b"new");
    fs::set_permissions(&dir, Permissions::from_mode(0o700)).unwrap();
    written.unwrap();
    assert_eq!(text(&path), "new");
}

#[test]
fn directory_sync_ignores_only_a_lack_of_support() {
    let dir = tempfile::tempdir().unwrap();
    sync_dir(File::open(&dir).unwrap()).unwrap();

    // A pipe has no sync operation, like a directory on some network file systems.
    let (pipe, _) = io::pipe().unwrap();
    assert_eq!(fsync(&pipe), Err(Errno::INVAL));
    sync_dir(&pipe).unwrap();

    let path_only = rustix::fs::open(dir.path(), OFlags::PATH, Mode::empty()).unwrap();
    assert_eq!(Errno::from_io_error(&sync_dir(path_only).unwrap_err()), Some(Errno::BADF));
}
