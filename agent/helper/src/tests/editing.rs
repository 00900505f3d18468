//! Tests of the edits behind `peerage helper allow` and `deny`.

use std::fs;
use std::os::unix::fs::symlink;

use super::TestHelper;
use crate::{AllowlistEditor, AllowlistError, Capability};

fn open(host: &TestHelper) -> AllowlistEditor {
    let mut editor = AllowlistEditor::open(&host.path("helper.toml")).unwrap();
    editor.host_root = host.path("root");
    editor
}

fn allow(host: &TestHelper, capabilities: &[Capability]) -> String {
    let mut editor = open(host);
    capabilities.iter().for_each(|capability| editor.allow(*capability).unwrap());
    editor.save().unwrap();
    host.read_file("helper.toml")
}

fn deny(host: &TestHelper, capabilities: &[Capability]) -> String {
    let mut editor = open(host);
    capabilities.iter().for_each(|capability| editor.deny(*capability).unwrap());
    editor.save().unwrap();
    host.read_file("helper.toml")
}

#[tokio::test]
async fn allow_and_deny_are_idempotent_and_keep_comments() {
    let shipped = include_str!("../../../../deploy/helper.toml");
    let host = TestHelper::with_allowlist(shipped);
    let allowed = allow(&host, &Vec::from_iter(Capability::ALL.into_iter()));
    assert!(allowed.starts_with(shipped), "{allowed}");
    for status in Capability::ALL.into_iter().map(|capability| open(&host).status(capability)) {
        assert!(status.allowed && !status.limited, "{status:?}");
    }
    assert_eq!(open(&host).status(Capability::Storage).types.len(), 12);
    assert_eq!(allow(&host, &Vec::from_iter(Capability::ALL.into_iter())), allowed);
    let denied = deny(&host, &Vec::from_iter(Capability::ALL.into_iter()));
    assert!(denied.parse::<toml::Table>().unwrap().is_empty(), "{denied}");
    assert_eq!(deny(&host, &Vec::from_iter(Capability::ALL.into_iter())), denied);
    assert_eq!(allow(&host, &Vec::from_iter(Capability::ALL.into_iter())), allowed);
}

#[tokio::test]
async fn customized_values_survive_allow_and_deny() {
    let custom = "[command.a]\nrun = ['''\n[storage]\n''']\n[storage] # mine\nfolders = [\n  \
                  '/srv', # big\n]\n# Next.\n[follow.time]\nblock = '/etc/ntp.conf'\n\
                  [guests.at]\ndocker = '/d'";
    let names = [Capability::Storage, Capability::Time, Capability::Guests];
    let host = TestHelper::with_allowlist(custom);
    assert_eq!(open(&host).status(Capability::Storage).types, ["nfs", "cifs", "dir"]);
    let allowed = allow(&host, &names);
    assert!(allowed.contains("'/srv', # big\n]\ntypes = ["), "{allowed}");
    assert!(!allowed.contains("/mnt") && !allowed.contains("timesyncd"), "{allowed}");
    let denied: toml::Table = deny(&host, &names).parse().unwrap();
    assert_eq!(Vec::from_iter(denied.keys()), ["command"]);
    assert_eq!(allow(&host, &names), allowed);

    let narrow = "[storage]\nfolders = ['/a']\ntypes = ['nfs']\nlibvirt = false\n";
    let host = TestHelper::with_allowlist(narrow);
    assert_eq!(allow(&host, &[Capability::Storage]), narrow);
    assert!(open(&host).status(Capability::Storage).limited);
}

#[tokio::test]
async fn symlink_and_mode_are_kept() {
    let host = TestHelper::with_allowlist("");
    fs::rename(host.path("helper.toml"), host.path("real.toml")).unwrap();
    symlink("real.toml", host.path("helper.toml")).unwrap();
    allow(&host, &[Capability::Network]);
    assert!(host.path("helper.toml").is_symlink());
    assert_eq!(host.read_file("real.toml"), "[network]\n");
    assert_eq!(host.file_mode("real.toml"), 0o600);
}

#[tokio::test]
async fn defaults_follow_the_installed_programs() {
    let names = [Capability::Time, Capability::Trust];
    let debian = allow(&TestHelper::with_allowlist(""), &names);
    assert!(debian.contains("timesyncd") && debian.contains("update-ca-certificates"), "{debian}");
    let host = TestHelper::with_allowlist("");
    for file in ["usr/sbin/chronyd", "etc/chrony.conf", "etc/pki/ca-trust/source/anchors/a"] {
        host.write_file(&format!("root/{file}"), "");
    }
    let fedora = allow(&host, &names);
    assert!(fedora.contains("chronyc") && fedora.contains("update-ca-trust"), "{fedora}");
    assert!(open(&host).manual_step(Capability::Time).unwrap().contains("sourcedir"));
}

#[tokio::test]
async fn uneditable_or_concurrently_changed_file_is_left_alone() {
    let inline = "follow = { hosts = { block = '/a' }, time = { file = '/b' } }\n";
    let host = TestHelper::with_allowlist(inline);
    assert!(matches!(open(&host).deny(Capability::Time), Err(AllowlistError::Layout { .. })));
    assert!(matches!(open(&host).allow(Capability::Trust), Err(AllowlistError::Layout { .. })));
    let mut editor = open(&host);
    editor.allow(Capability::Network).unwrap();
    host.write_file("helper.toml", "[comand]\n");
    assert!(editor.save().unwrap_err().to_string().contains("changed by another program"));
    assert!(AllowlistEditor::open(&host.path("helper.toml")).is_err());
}

#[tokio::test]
async fn bridge_is_added_once_and_keeps_the_other_bridges() {
    let custom = "[vms]\nbridges = [\n  'br*',\n]\n# Mine.\nmax_cores = 4\n[disks]\n";
    for (text, expected) in [
        (custom, "[vms]\nbridges = [\"br*\", \"vmbr0\"]\n# Mine.\nmax_cores = 4\n[disks]\n"),
        ("[vms]\n[disks]\n", "[vms]\nbridges = [\"vmbr0\"]\n[disks]\n"),
    ] {
        let host = TestHelper::with_allowlist(text);
        let mut editor = open(&host);
        assert!(editor.allow_bridge("vmbr0").unwrap());
        editor.save().unwrap();

        assert_eq!(host.read_file("helper.toml"), expected);
        assert!(!open(&host).allow_bridge("vmbr0").unwrap());
    }
    assert!(!open(&TestHelper::with_allowlist(custom)).allow_bridge("br0").unwrap());
    assert!(open(&TestHelper::with_allowlist("")).allow_bridge("br0").is_err());
}

#[tokio::test]
async fn naming_and_removing_a_device_leaves_the_rest_of_the_file() {
    let original = "# Mine.\n[vms]\nbridges = ['br0']\n";
    let host = TestHelper::with_allowlist(original);
    let name = "gpu".parse().unwrap();
    let set = |table: Option<&str>| {
        let mapping = table.map(|text| toml::from_str(text).unwrap());
        let mut editor = open(&host);
        editor.set_device(&name, mapping.as_ref()).unwrap();
        editor.save().unwrap();
        assert_eq!(open(&host).devices().unwrap().get(&name), mapping.as_ref());
    };
    set(Some("pci = '01:00'\nid = '10de:1b80'\nrom = '/roms/\"a\".rom'"));
    set(Some("usb = '3-8'"));
    set(None);
    assert_eq!(host.read_file("helper.toml"), original);

    let inline = TestHelper::with_allowlist("device = { gpu.usb = '3-8', key.usb = '3-9' }\n");
    assert!(matches!(open(&inline).set_device(&name, None), Err(AllowlistError::Layout { .. })));
}
