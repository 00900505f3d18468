//! Checks that the gettext catalogs of the web UI translate every message in the source.
//!
//! `PEERAGE_WRITE_CATALOG=1` adds new messages to the catalogs and removes obsolete ones.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;
use std::{env, fs};

use peerage_tests::binary;

use crate::messages::collect_messages;

const CATALOGS: &str = "agent/web/locale/zh-Hant";

/// The directories that have a catalog each. A message belongs to the first one that has it.
const DIRECTORIES: [&str; 2] = ["proto", "agent"];

/// Sources that have their own translations, or whose text is for programs and terminals only.
const SKIPPED: &[&str] = &[
    "agent/cli",
    "agent/guide",
    "agent/proxmox",
    "agent/src",
    "agent/uplink",
    "agent/node/src/node/damage.rs",
    "agent/certs/src/field_tests.rs",
    "agent/store/src/tests/crash.rs",
    "agent/store/src/tests/suite.rs",
    "agent/web/src/operations.rs",
    "proto/firewall/src/nft",
    "proto/settings/src/sections",
    "proto/settings/src/presentation",
    "agent/server/src/monitoring/metrics.rs",
    "proto/settings/src/stored_only.rs",
    "agent/host/src/log",
    "agent/web/src/i18n",
    "agent/web/src/icons.rs",
    "proto/guest/src/vm/fields/devices.rs",
    "proto/guest/src/vm/fields/settings.rs",
    "proto/guest/src/vm/fields/table.rs",
    "proto/vm/src/render",
];

/// The flag of an entry that needs no translation, such as a command line.
const UNTRANSLATED: &str = "#, not-a-message";

const HEADER: &str =
    "msgid \"\"\nmsgstr \"Content-Type: text/plain; charset=UTF-8\\nLanguage: zh_TW\\n\"\n";

/// Returns the translation of each message, or `None` if it is flagged as needing none.
fn read_catalog(path: &Path) -> BTreeMap<String, Option<String>> {
    parse_catalog(&fs::read_to_string(path).unwrap_or_default(), path)
}

fn parse_catalog(text: &str, path: &Path) -> BTreeMap<String, Option<String>> {
    let entries = text.split("\n\n").skip(1).map(|entry| {
        let string = |key| {
            let line = entry.lines().find_map(|line| line.strip_prefix(key));
            let value = line.and_then(|line| serde_json::from_str::<String>(line).ok());
            value.unwrap_or_else(|| panic!("{}: no valid {key}in {entry}", path.display()))
        };
        (string("msgid "), (!entry.contains(UNTRANSLATED)).then(|| string("msgstr ")))
    });
    entries.collect()
}

#[test]
fn every_message_is_translated() {
    let root = binary::workspace_root();
    let catalog = |dir: &str| root.join(CATALOGS).join(dir).with_extension("po");
    let known: BTreeMap<_, _> =
        DIRECTORIES.iter().flat_map(|dir| read_catalog(&catalog(dir))).collect();
    let is_skipped = |path: &Path| SKIPPED.iter().any(|skipped| path.ends_with(skipped));
    let (mut seen, mut missing, mut outdated) = (BTreeSet::new(), Vec::new(), Vec::new());
    for dir in DIRECTORIES {
        let mut messages = Vec::new();
        collect_messages(&root.join(dir), &is_skipped, &mut messages);
        messages.retain(|message| seen.insert(message.clone()));
        // Sorted, so that moving code does not change the catalog.
        messages.sort();
        let mut text = HEADER.to_owned();
        for message in messages {
            let translation = known.get(&message).cloned().unwrap_or(Some(String::new()));
            let flag = if translation.is_none() { &format!("{UNTRANSLATED}\n") } else { "" };
            let quoted =
                [&message, translation.as_deref().unwrap_or_default()].map(serde_json::Value::from);
            write!(text, "\n{flag}msgid {}\nmsgstr {}\n", quoted[0], quoted[1]).unwrap();
            if translation.is_some_and(|it| it.is_empty()) {
                missing.push(message);
            }
        }
        if env::var_os("PEERAGE_WRITE_CATALOG").is_some() {
            fs::write(catalog(dir), &text).unwrap();
        } else if fs::read_to_string(catalog(dir)).ok() != Some(text) {
            outdated.push(dir);
        }
    }
    assert!(outdated.is_empty(), "run this test with PEERAGE_WRITE_CATALOG=1 for {outdated:?}");
    assert!(missing.is_empty(), "translate these in {CATALOGS}: {missing:#?}");
}

/// Needs the git history, which a source archive lacks.
#[cfg(feature = "system")]
mod system {
    use std::process::Command;

    use super::*;

    /// Returns the path of each catalog, relative to the workspace.
    fn catalog_paths() -> Vec<std::path::PathBuf> {
        let entries = fs::read_dir(binary::workspace_root().join(CATALOGS)).unwrap();
        entries.map(|entry| Path::new(CATALOGS).join(entry.unwrap().file_name())).collect()
    }

    fn git(arguments: &[&str]) -> String {
        let mut git = Command::new("git");
        let output = git.args(arguments).current_dir(binary::workspace_root()).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    /// Returns `message` with `{}` for each placeholder. Renaming a variable does not change what a
    /// node sends.
    fn without_placeholder_names(message: &str) -> String {
        let mut pieces = message.split('{');
        let mut text = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            text.push('{');
            text += piece.trim_start_matches(|next: char| next.is_alphanumeric() || next == '_');
        }
        text
    }

    #[test]
    fn messages_of_the_latest_release_are_still_translated() {
        let root = binary::workspace_root();
        let mut translated = BTreeSet::new();
        for path in catalog_paths() {
            for (message, translation) in read_catalog(&root.join(path)) {
                if translation.is_some() {
                    translated.insert(without_placeholder_names(&message));
                }
            }
        }
        let release = binary::LATEST_RELEASE;
        let mut released = BTreeMap::new();
        let paths = git(&["ls-tree", "-r", "--name-only", release, CATALOGS]);
        // What the release kept for still older ones is not among its own messages.
        for path in paths.lines().filter(|path| !path.ends_with("released.po")) {
            let text = git(&["show", &format!("{release}:{path}")]);
            released.extend(parse_catalog(&text, Path::new(path)));
        }
        assert!(!released.is_empty(), "the git history lacks {release}");
        let is_lost = |(message, translation): &(&String, &Option<String>)| {
            translation.is_some() && !translated.contains(&without_placeholder_names(message))
        };
        let lost = Vec::from_iter(released.iter().filter(is_lost));
        assert!(lost.is_empty(), "add these to {CATALOGS}/released.po: {lost:#?}");
    }
}
