//! Checks that every field of the settings schema has a consumer, or is marked as stored only.
//!
//! A consumer is a source file, listed here, whose code has the field's name as a word. That is a
//! heuristic: it catches a field that was forgotten, not one that is read and then ignored.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use peerage_settings::{Kind, Rule, SECTIONS};
use peerage_tests::binary;

/// The file that interprets `nodes` and `disable` for every section.
const COMMON: &str = "proto/settings/src/stored.rs";

const CERTS: &[&str] = &["proto/certs/src", "agent/certs/src", "agent/certs/src/challenges"];
const HOST_FILES: &[&str] = &["proto/helper/src/section.rs"];
const APPLY: &str = "agent/apply/src";

/// The files and directories that act on each section.
const CONSUMERS: &[(&str, &[&str])] = &[
    ("acme/accounts", CERTS),
    ("acme/plugins", CERTS),
    ("ca", CERTS),
    ("certs", CERTS),
    ("credentials", &["agent/apply/src/credentials.rs"]),
    ("hooks", &[APPLY]),
    ("hosts", HOST_FILES),
    ("images", &["agent/vms/src/images/download.rs"]),
    ("metrics", &["proto/monitor/src/metrics.rs", APPLY]),
    ("network", &["proto/network/src", APPLY]),
    ("notify", &["proto/monitor/src/notify", APPLY]),
    (
        "options",
        &[
            "agent/cli/src/guests/batch.rs",
            "agent/apply/src/delivery.rs",
            "agent/vms/src/migration_options.rs",
            "agent/vms/src/settings.rs",
            "agent/egress/src/proxy.rs",
            "agent/proxmox/src/listener.rs",
            "agent/web/src/access/sign_in.rs",
            "agent/web/src/summary/mod.rs",
            "agent/web/src/widgets/tag_style.rs",
            "agent/web/src/view.rs",
            "proto/inventory/src/labels.rs",
            "proto/monitor/src/resources/alerts/rules.rs",
        ],
    ),
    (
        "storage",
        &[
            "proto/storage/src/mount.rs",
            "proto/storage/src/restic.rs",
            "proto/storage/src/volume.rs",
            "proto/guest/src/vm/storage/mod.rs",
            APPLY,
        ],
    ),
    ("templates", &[APPLY]),
    ("time", HOST_FILES),
    ("trust", HOST_FILES),
];

/// Adds the words in the code at or below `path`, with `_` for `-`. Skips comments and tests.
fn collect_words(path: &Path, words: &mut BTreeSet<String>) {
    if path.file_stem().is_some_and(|name| name == "tests" || name == "testing") {
        return;
    }
    for entry in fs::read_dir(path).into_iter().flatten() {
        collect_words(&entry.unwrap().path(), words);
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return;
    }
    let source = fs::read_to_string(path).unwrap_or_default();
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    for line in code.lines().filter(|line| !line.trim_start().starts_with("//")) {
        let line = line.split(" // ").next().unwrap_or_default().replace('-', "_");
        words.extend(line.split(|c: char| !c.is_alphanumeric() && c != '_').map(str::to_owned));
    }
}

/// Returns the name of a field, and those of the fields nested in it, unless their help says that
/// they have no effect.
fn field_names(rule: &Rule) -> Vec<&'static str> {
    let mut kind = &rule.kind;
    while let Kind::List(inner) | Kind::Named(inner) = kind {
        kind = inner;
    }
    let nested = if let Kind::Group(rules) = kind { *rules } else { &[] };
    let active = nested.iter().filter(|it| !it.help.english.ends_with("has no effect"));
    [rule.name].into_iter().chain(active.flat_map(field_names)).collect()
}

#[test]
fn every_field_has_a_consumer_or_is_marked_as_stored_only() {
    let mut unused = BTreeSet::new();
    for section in SECTIONS {
        let paths = CONSUMERS.iter().find(|(name, _)| *name == section.name).map(|it| it.1);
        let mut words = BTreeSet::from(["comment".to_owned()]);
        for path in paths.unwrap_or_default() {
            collect_words(&binary::workspace_root().join(path), &mut words);
        }
        let mut common = BTreeSet::new();
        collect_words(&binary::workspace_root().join(COMMON), &mut common);
        words.extend(["nodes", "disable"].into_iter().filter_map(|name| common.take(name)));
        let untyped = section.types.is_empty().then_some(None);
        for of_type in section.types.iter().map(Some).chain(untyped) {
            let type_name = of_type.map(|one| one.name);
            let rules = section.rules(of_type);
            let active = rules.filter(|rule| !section.is_field_stored_only(type_name, rule.name));
            for name in active.flat_map(field_names) {
                if !words.contains(&name.replace('-', "_")) {
                    unused.insert(format!("{}: {name}", section.name));
                }
            }
        }
    }
    assert!(
        unused.is_empty(),
        "use these fields in a file that CONSUMERS lists, or mark them in \
         proto/settings/src/stored_only.rs: {unused:#?}"
    );
}
