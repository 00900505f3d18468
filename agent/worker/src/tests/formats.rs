//! Makes sure that no stored type changes without a decision about its format.
//!
//! A golden file would miss a new variant, and a field that is left out while it has its default.
//! So this compares the declarations themselves.

use std::collections::BTreeSet;
use std::fs;

use peerage_guest::vm::VmErrorKind;
use peerage_helper::vms::RECORD_EXTENSION;
use peerage_vm::format::NEWEST_FORMAT;
use serde_json::{Value, json};

use super::fixtures::record;
use crate::state::StateDir;

/// The types that are stored as whole files.
const ROOTS: &str = "Change Claim ContainerReplicaRecord FreezeMark Intent Journal Manifest Record \
    ReplicaFirmware ReplicaRecord SavedVm StagedFirmware StoredPolicy";

/// The containers, and the types that are stored as plain strings or numbers.
const LEAVES: &str = "Box BTreeMap BTreeSet Option Vec \
    BackupName ByteSize DeviceName Digest IpAddr MigrationId PciAddress SnapshotName String VmId \
    CpuFlags ForeignMetadata HyperV PciAddresses PciControllers Smbios IpNet Name Peer Ports Service T";

/// The files that declare all other stored types.
const SOURCES: &[&str] = &[
    include_str!("../export/mod.rs"),
    include_str!("../container/record.rs"),
    include_str!("../container/tree/changes.rs"),
    include_str!("../firewall/mod.rs"),
    include_str!("../running/freeze.rs"),
    include_str!("../state/migration_journal.rs"),
    include_str!("../records/snapshot_records.rs"),
    include_str!("../state/mod.rs"),
    include_str!("../records/state_files.rs"),
    include_str!("../replica/container/record.rs"),
    include_str!("../replica/record.rs"),
    include_str!("../replica/store.rs"),
    include_str!("../storage/claims.rs"),
    include_str!("../../../../proto/firewall/src/ownership.rs"),
    include_str!("../../../../proto/firewall/src/policy.rs"),
    include_str!("../../../../proto/firewall/src/rule.rs"),
    include_str!("../../../../proto/firewall/src/service.rs"),
    include_str!("../../../../proto/firewall/src/settings.rs"),
    include_str!("../../../../proto/firewall/src/switches.rs"),
    include_str!("../../../../proto/guest/src/vm/backup.rs"),
    include_str!("../../../../proto/guest/src/vm/container.rs"),
    include_str!("../../../../proto/guest/src/vm/details.rs"),
    include_str!("../../../../proto/guest/src/vm/failover.rs"),
    include_str!("../../../../proto/guest/src/vm/hardware/choices.rs"),
    include_str!("../../../../proto/guest/src/vm/migration.rs"),
    include_str!("../../../../proto/guest/src/vm/options.rs"),
    include_str!("../../../../proto/guest/src/vm/passthrough/listing.rs"),
    include_str!("../../../../proto/guest/src/vm/startup.rs"),
    include_str!("../../../../proto/vm/src/backup/manifest.rs"),
    include_str!("../../../../proto/vm/src/host/capabilities.rs"),
    include_str!("../../../../proto/vm/src/cloud_init/history.rs"),
    include_str!("../../../../proto/vm/src/cloud_init/settings.rs"),
    include_str!("../../../../proto/vm/src/container/spec.rs"),
    include_str!("../../../../proto/vm/src/container/tar/mod.rs"),
    include_str!("../../../../proto/vm/src/models.rs"),
    include_str!("../../../../proto/vm/src/quirks.rs"),
    include_str!("../../../../proto/vm/src/settings.rs"),
    include_str!("../../../../proto/vm/src/spec.rs"),
];

const ADVICE: &str = "A stored type has changed. Would an earlier release fail on a value, or lose \
    something by reading it and writing it back? If so, raise NEWEST_FORMAT in \
    proto/vm/src/format.rs, return the new number from `lowest_format` for those values only, and \
    add a golden file. See docs/formats.md. In either case, then update \
    agent/worker/src/tests/stored_types.txt.";

#[test]
fn stored_types_change_only_with_a_decision_about_their_format() {
    let current = describe_stored_types();
    let decided: BTreeSet<String> =
        include_str!("stored_types.txt").lines().map(str::to_owned).collect();

    let mut changes = String::new();
    for line in decided.difference(&current) {
        changes += &format!("-{line}\n");
    }
    for line in current.difference(&decided) {
        changes += &format!("+{line}\n");
    }
    assert!(changes.is_empty(), "{ADVICE}\n{changes}");
}

#[test]
fn record_is_written_in_its_lowest_format_and_a_newer_one_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let state = StateDir(dir.path().to_owned());
    let id = record().spec.unwrap().id;
    let path = state.path(&id, RECORD_EXTENSION);

    state.write(&id, &record()).unwrap();
    let mut stored: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    assert_eq!(stored["format"], 1);
    assert_eq!(state.read(&id), Ok(Some(record())));

    stored["format"] = json!(NEWEST_FORMAT + 1);
    fs::write(&path, stored.to_string()).unwrap();
    assert_eq!(state.read(&id).unwrap_err().kind, VmErrorKind::Refused);
}

/// Returns a line for each type that the roots contain, and for each of its fields or variants.
fn describe_stored_types() -> BTreeSet<String> {
    let mut description = BTreeSet::new();
    let mut seen: BTreeSet<&str> = LEAVES.split(' ').collect();
    let mut pending: Vec<&str> = ROOTS.split(' ').collect();
    while let Some(name) = pending.pop() {
        if !seen.insert(name) {
            continue;
        }
        let lines = declaration(name);
        assert!(!lines.is_empty(), "{ADVICE}\nAdd the file of {name} to SOURCES, or it to LEAVES.");

        let mut attributes = String::new();
        for line in lines {
            if line.starts_with("#[serde") {
                attributes += &format!(" {line}");
            } else if !line.starts_with(['#', '/', '}']) {
                description.insert(format!("{name}: {line}{attributes}"));
                attributes.clear();
                pending.extend(contained_types(line));
            }
        }
    }
    description
}

/// Returns the lines of the structs and enums of this name, without their visibility. Relies on
/// rustfmt: an item ends with a semicolon, or with a brace that is not indented.
fn declaration(name: &str) -> Vec<&'static str> {
    let heads =
        ["struct _ ", "struct _(", "struct _<", "enum _ "].map(|head| head.replace('_', name));
    let mut found = Vec::new();
    for source in SOURCES {
        let mut item: Vec<&str> = Vec::new();
        for line in source.lines().filter(|line| !line.is_empty()) {
            item.push(without_visibility(line.trim()));
            let is_comment = line.trim().starts_with("//");
            let ends_item = !is_comment && (line == "}" || line.ends_with(';'));
            if ends_item {
                if item.iter().any(|line| heads.iter().any(|head| line.starts_with(head))) {
                    found.extend(&item);
                }
                item.clear();
            }
        }
    }
    found
}

fn without_visibility(line: &str) -> &str {
    match line.split_once(' ') {
        Some(("pub" | "pub(crate)" | "pub(super)", rest)) => rest,
        _ => line,
    }
}

/// Returns the names of the types in a field or a variant.
fn contained_types(line: &str) -> impl Iterator<Item = &str> {
    let (_name, types) = line.split_once([':', '(']).unwrap_or_default();
    types.split(|c: char| !c.is_alphanumeric()).filter(|word| word.starts_with(char::is_uppercase))
}
