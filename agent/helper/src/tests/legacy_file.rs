//! Tests of a legacy `hands.toml` allowlist, as version 0.1 used it, beside `helper.toml`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::{TestHelper, assert_refused};
use crate::allowlist::Allowlist;

const LEGACY: &str = "[[folder]]\npath = '/etc/a'\n[command.a]\nrun = ['true']\n";

fn read_merged_allowlist(legacy: &str, current: &str) -> Result<Allowlist, String> {
    let host = TestHelper::with_allowlist(current);
    host.write_file("hands.toml", legacy);
    Allowlist::read(&host.path("helper.toml"))
}

#[tokio::test]
async fn empty_new_file_does_not_hide_the_legacy_file() {
    let allowlist = read_merged_allowlist(LEGACY, "# Only comments.\n").unwrap();
    assert_eq!(allowlist.find_command("a").unwrap().run, ["true"]);
    assert_refused(allowlist.find_command("b"), "hands.toml as [command.b]");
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
    assert_refused(read_merged_allowlist("[comand.a]", LEGACY), "hands.toml cannot be parsed");
    let host = TestHelper::with_allowlist("");
    host.write_file("hands.toml", LEGACY);
    fs::set_permissions(host.path("hands.toml"), Permissions::from_mode(0o666)).unwrap();
    assert_refused(Allowlist::read(&host.path("helper.toml")), "hands.toml is writable by users");
}
