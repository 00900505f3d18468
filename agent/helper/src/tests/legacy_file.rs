//! The conversion of `hands.toml` into `helper.toml`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::{TestHelper, assert_refused};
use crate::allowlist::Allowlist;
use crate::allowlist_error::AllowlistError;
use crate::editor::AllowlistEditor;
use crate::editor::capability::Capability;

const LEGACY: &str = "[[folder]]\npath = '/etc/a'\n[command.a]\nrun = ['true']\n";

fn read_merged_allowlist(legacy: &str, current: &str) -> Result<Allowlist, AllowlistError> {
    let host = TestHelper::with_allowlist(current);
    host.write_file("hands.toml", legacy);
    let first = Allowlist::read(&host.path("helper.toml"))?;
    assert!(!host.path("hands.toml").exists());
    assert_eq!(host.read_file("hands.toml.converted"), legacy);
    assert_eq!(Allowlist::read(&host.path("helper.toml"))?, first);
    Ok(first)
}

#[tokio::test]
async fn empty_new_file_does_not_hide_the_legacy_file() {
    let allowlist = read_merged_allowlist(LEGACY, "# Only comments.\n").unwrap();
    assert_eq!(allowlist.find_command("a").unwrap().run, ["true"]);
    assert_refused(allowlist.find_command("b"), "helper.toml as [command.b]");
}

#[tokio::test]
async fn entries_of_both_allowlist_files_are_merged() {
    let current = "[[folder]]\npath = '/etc/b'\n[command.b]\nrun = ['false']\n";
    let allowlist = read_merged_allowlist(LEGACY, current).unwrap();
    for name in ["a", "b"] {
        allowlist.find_command(name).unwrap();
        allowlist.dir_containing(&Path::new("/etc").join(name).join("file"), false).unwrap();
    }
    assert_refused(allowlist.find_command("c"), "helper.toml as [command.c]");
    read_merged_allowlist(LEGACY, LEGACY)
        .expect("a copy is no conflict")
        .find_command("a")
        .unwrap();
}

#[tokio::test]
async fn conflicting_values_are_an_error() {
    let conflict = read_merged_allowlist(LEGACY, "[command.a]\nrun = ['false']\n");
    assert_refused(conflict, "different values for command.a.run");
}

#[tokio::test]
async fn legacy_file_is_checked_like_the_new_one() {
    assert_refused(read_merged_allowlist("[command.a", LEGACY), "hands.toml cannot be parsed");
    let host = TestHelper::with_allowlist("");
    host.write_file("hands.toml", LEGACY);
    fs::set_permissions(host.path("hands.toml"), Permissions::from_mode(0o666)).unwrap();
    assert_refused(Allowlist::read(&host.path("helper.toml")), "hands.toml is writable by users");
}

#[tokio::test]
async fn conversion_keeps_comments_and_the_narrower_mode() {
    let host = TestHelper::with_allowlist("# new\n[storage]\nfolders = ['/mnt']\n");
    host.write_file("hands.toml", "# old\n[storage]\nfolders = ['/srv']\n");
    fs::set_permissions(host.path("hands.toml"), Permissions::from_mode(0o600)).unwrap();
    for name in ["helper.toml", "hands.toml"] {
        let storage = Allowlist::read(&host.path(name)).unwrap().storage.unwrap();
        assert_eq!(storage.folders, [Path::new("/srv"), Path::new("/mnt")]);
    }
    assert!(host.read_file("helper.toml").ends_with("# old\n# new\n"));
    assert_eq!(fs::metadata(host.path("helper.toml")).unwrap().permissions().mode() & 0o777, 0o600);
}

#[tokio::test]
async fn locked_legacy_file_is_read_at_once_and_no_edit_is_lost_to_it() {
    let host = TestHelper::with_allowlist("");
    host.write_file("hands.toml", "[storage]\nfolders = ['/srv']\n");
    let lock = fs::File::open(host.path("hands.toml")).unwrap();
    lock.lock().unwrap();
    let path = host.path("helper.toml");
    assert!(Allowlist::read(&path).unwrap().storage.is_some());

    let mut editor = AllowlistEditor::open(&path).unwrap();
    editor.deny(Capability::Storage).unwrap();
    let error = editor.save().unwrap_err().to_string();
    assert!(error.contains("hands.toml cannot be converted"), "{error}");
}

#[tokio::test]
async fn converted_file_keeps_the_comments_after_a_bom_and_is_edited_by_its_former_path() {
    let host = TestHelper::with_allowlist("\u{feff}# new\n");
    host.write_file("hands.toml", "\u{feff}# old\n[storage]\nfolders = ['/srv']\n");
    Allowlist::read(&host.path("helper.toml")).unwrap();
    assert!(host.read_file("helper.toml").starts_with("# new\n\n# old\n"));

    let mut editor = AllowlistEditor::open(&host.path("hands.toml")).unwrap();
    editor.deny(Capability::Storage).unwrap();
    editor.save().unwrap();
    assert!(Allowlist::read(&host.path("hands.toml")).unwrap().storage.is_none());
}
