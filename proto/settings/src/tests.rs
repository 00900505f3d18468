//! Tests of validation messages and of the schema table's invariants.

use std::collections::BTreeSet;
use std::mem::discriminant;

use serde_json::{Value, json};

use super::*;

fn fields_of(document: &Value) -> Fields<'_> {
    document.as_object().unwrap().iter().map(|(name, value)| (name.as_str(), value)).collect()
}

fn violation_messages(path: &str, document: &Value) -> Vec<String> {
    section_violations(path, &fields_of(document)).iter().map(Violation::to_string).collect()
}

#[test]
fn valid_documents_have_no_violations() {
    for (path, document) in [
        (
            "options",
            json!({"language": "zh_TW", "next-id": {"lower": 200}, "bwlimit": {"clone": 5000}}),
        ),
        (
            "storage/nas1",
            json!({"type": "nfs", "server": "10.0.0.9", "export": "/srv", "path": "/mnt/nas1",
                   "content": ["images", "iso"], "nodes": ["pve-1"], "prune-backups": {"keep-last": 3}}),
        ),
        ("network/lan", json!({"type": "vnet", "zone": "office", "tag": 7})),
        (
            "network/lan-v4",
            json!({"type": "subnet", "vnet": "lan", "cidr": "10.1.0.0/16",
                                  "dhcp-range": [{"start": "10.1.0.9", "end": "10.1.0.99"}]}),
        ),
        (
            "notify/ops",
            json!({"type": "smtp", "server": "mail.example.org", "mailto": ["a@example.org"]}),
        ),
        ("metrics/old", json!({"type": "graphite", "server": "10.0.0.3"})),
        ("acme/accounts/main", json!({"directory": "https://acme.example.org/directory"})),
        ("hosts", json!({"entries": {"printer": ["10.0.0.44"]}})),
        ("time", json!({"servers": ["0.pool.ntp.org"], "zone": "Asia/Taipei"})),
        ("images", json!({"mirror": "http://10.0.0.9/images"})),
        ("custom/anything/at/all", json!({"x": [1, {"y": null}]})),
        ("storages/nas1", json!({"x": 1})),
    ] {
        assert_eq!(violation_messages(path, &document), [""; 0], "{path}");
    }
}

#[test]
fn violation_gives_location_expectation_and_example() {
    for (path, document, says) in [
        (
            "storage/nas1",
            json!({"path": "/mnt"}),
            "type is missing: one of btrfs, cephfs, cifs, dir, iscsi",
        ),
        (
            "storage/nas1",
            json!({"type": "floppy"}),
            "this version does not support this type; valid values: btrfs",
        ),
        (
            "storage/nas1",
            json!({"type": "dir"}),
            "path is missing: an absolute path without . and .. in it, such as /mnt/data",
        ),
        (
            "storage/nas1",
            json!({"type": "dir", "path": "/x", "shraed": true}),
            "there is no field shraed; did you mean shared?",
        ),
        (
            "storage/nas1",
            json!({"type": "dir", "path": 3}),
            "path is 3, but must be an absolute path",
        ),
        (
            "storage/nas1",
            json!({"type": "dir", "path": "/x", "content": ["iso", "ISO"]}),
            r#"item 2 of content is "ISO", but must be one of images"#,
        ),
        (
            "storage/nas1",
            json!({"type": "dir", "path": "/x", "content": ["iso", "iso"]}),
            r#"content names "iso" twice"#,
        ),
        (
            "storage/nas1",
            json!({"type": "dir", "path": "/x", "prune-backups": {"keep-lost": 1}}),
            "there is no field prune-backups.keep-lost; did you mean keep-last?",
        ),
        (
            "storage/a/b",
            json!({"type": "dir", "path": "/x"}),
            "storage/a/b is not storage/ and a name of 2 to 64 characters",
        ),
        ("storage", json!({"type": "dir", "path": "/x"}), "such as storage/nas1"),
        (
            "time/x",
            json!({}),
            "time/x is not the path time, because this section has only one document, such as time",
        ),
        (
            "network/lan",
            json!({"type": "eth", "mtu": 9_999_999}),
            "mtu is 9999999, but must be a whole number from 1280 to 65520, for example 1280",
        ),
        ("options", json!({"max_workers": 2.5}), "max_workers is 2.5, but must be a whole number"),
        (
            "hosts",
            json!({"entries": {"printer": "10.0.0.44"}}),
            r#"entries.printer is "10.0.0.44", but must be a list"#,
        ),
    ] {
        let messages = violation_messages(path, &document);
        assert!(messages.len() == 1 && messages[0].contains(says), "{path}: {messages:#?}");
    }
}

#[test]
fn write_is_checked_only_for_new_violations() {
    let new = |before: &Value, after: &Value| -> Vec<String> {
        new_violations("storage/nas1", &fields_of(before), &fields_of(after))
            .iter()
            .map(Violation::to_string)
            .collect()
    };
    let old = json!({"type": "dir", "size": 3});
    assert_eq!(
        new(&old, &json!({"type": "dir", "size": 3, "comment": "x"})),
        [""; 0],
        "it was there before"
    );
    assert_eq!(new(&json!({}), &old).len(), 2, "path is missing, and there is no size");
    assert_eq!(new(&json!({}), &json!({"path": "/x"})).len(), 1, "type is missing");
    let dir = json!({"type": "dir", "path": "/x"});
    assert_eq!(new(&dir, &json!({})), [""; 0], "a document can always go");
    for after in [json!({"type": "dir", "path": "/y"}), json!({"type": "dir"})] {
        let messages = new(&dir, &after);
        assert!(
            messages.len() == 1 && messages[0].contains("path cannot be changed from \"/x\""),
            "{messages:?}"
        );
    }
    let messages = new(&dir, &json!({"type": "btrfs", "path": "/x"}));
    assert!(messages[0].contains("type cannot be changed from \"dir\""), "{messages:?}");
}

#[test]
fn user_input_is_coerced_to_the_field_kind() {
    let coerced =
        |field, value| Section::of("storage/x1").unwrap().rule(field).unwrap().kind.coerce(value);
    assert_eq!(coerced("content", json!("iso, images")), json!(["iso", "images"]));
    assert_eq!(coerced("content", json!("")), json!([]));
    assert_eq!(coerced("content", json!(["iso"])), json!(["iso"]));
    assert_eq!(coerced("comment", json!(2024)), json!("2024"));
    assert_eq!(coerced("port", json!(8007)), json!(8007));
    assert_eq!(coerced("smbversion", json!(3)), json!("3"));
    assert_eq!(coerced("smbversion", json!(3.11)), json!("3.11"));
    assert_eq!(coerced("nodes", json!("1.10, 2")), json!(["1.10", "2"]));
    assert_eq!(coerced("comment", json!(1.5)), json!(1.5));
    assert_eq!(coerced("disable", json!("yes")), json!("yes"), "this is refused later");
}

#[test]
fn references_to_documents_and_nodes_are_found() {
    let matcher = json!({"type": "matcher", "target": ["ops", "phone"]});
    let named = references("notify/all", &fields_of(&matcher));
    let paths: Vec<_> = named.iter().map(|one| (one.place.as_str(), one.path.as_str())).collect();
    assert_eq!(paths, [("target[0]", "notify/ops"), ("target[1]", "notify/phone")]);
    let storage = json!({"type": "dir", "path": "/x", "nodes": ["pve-1", "pve-2"]});
    assert_eq!(
        nodes("storage/x1", &fields_of(&storage))[1],
        ("nodes[1]".to_owned(), "pve-2".to_owned())
    );
    let renamed =
        |field| map_node_refs("storage/x1", field, &storage[field], &|name| format!("<{name}>"));
    assert_eq!(renamed("nodes"), Some(json!(["<pve-1>", "<pve-2>"])));
    assert_eq!(renamed("path"), None);
}

/// Every field appears in the guide, in forms and in messages, so each needs its help texts.
#[test]
fn schema_table_is_consistent() {
    let mut names = Vec::new();
    for section in SECTIONS {
        names.push(section.name);
        assert_eq!(Section::of(section.name).map(|found| found.name), Some(section.name));
        let types = section.types.iter().map(Some).chain(section.types.is_empty().then_some(None));
        for of_type in types {
            let rules: Vec<_> = section.rules(of_type).collect();
            let of_names: BTreeSet<_> = rules.iter().map(|rule| rule.name).collect();
            let of_type = of_type.map_or("", |one| one.name);
            assert_eq!(
                of_names.len(),
                rules.len(),
                "{} {of_type}: a field is there twice",
                section.name
            );
            for rule in rules {
                assert_rule_is_consistent(rule, section.name);
            }
        }
        assert!(json_schema(section)["title"].is_string());
        let all = section.types.iter().flat_map(|one| one.fields.iter().copied().flatten());
        for rule in all {
            let first = section.rule(rule.name).unwrap();
            assert_eq!(discriminant(&first.kind), discriminant(&rule.kind), "{}", rule.name);
        }
    }
    assert!(names.is_sorted(), "{names:?}");
}

fn assert_rule_is_consistent(rule: &'static Rule, section: &str) {
    let Help { english, chinese } = rule.help;
    assert!(
        !english.ends_with('.') && !chinese.ends_with('。') && !chinese.is_empty(),
        "{section} {}",
        rule.name
    );
    let typed = |text: &str| serde_json::from_str(text).unwrap_or_else(|_| json!(text));
    let example = typed(&rule.kind.example());
    let mut wrong = Vec::new();
    check::check_value(&rule.kind, &example, rule.name, &mut wrong);
    assert!(
        wrong.is_empty() || rule.kind.example().contains('…'),
        "{section} {}: {wrong:?}",
        rule.name
    );
    if let (Some(default), Kind::Choice(_) | Kind::Switch | Kind::Whole(..)) =
        (rule.default, rule.kind)
    {
        let mut wrong = Vec::new();
        check::check_value(&rule.kind, &typed(default), rule.name, &mut wrong);
        assert!(wrong.is_empty(), "{section} {}: {wrong:?}", rule.name);
    }
}
