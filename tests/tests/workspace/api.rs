//! Compares the stable Rust API with the list in `api.txt`, so that it changes only on purpose.
//! `docs/compatibility.md` has the rules.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;

use peerage_tests::binary;

use super::imports::Name;
use super::items::{Items, Scope};
use super::manifests::workspace_crates;

const FACADES: [&str; 2] = ["peerage_proto", "peerage"];
const LIST: &str = "tests/tests/workspace/api.txt";

const GLOB: &str = "A glob or a module of an internal crate exports all that is added to it later. \
    Declare the module in the facade's `exports`, and name each item";
const REMOVED: &str = "These are stable, and are gone or have changed. Restore them. After a \
    rename, keep the old name as an alias. A closed type or an array cannot grow: add an open \
    successor";
const CLOSED: &str = "These types are closed: another variant or field breaks a caller's `match` \
    or struct literal. Leave them and api.txt as they are, and add a `#[non_exhaustive]` successor";
const ADDED: &str = "These would become stable. Make each `pub(crate)`, or `#[doc(hidden)]` if it \
    is a member of a type that another crate needs. To support it forever, add it to api.txt";

/// The offending entries for each of the messages above.
type Problems = BTreeMap<&'static str, Vec<String>>;

/// A module or a type in `api.txt`.
struct Entry<'a> {
    kind: &'a str,
    path: &'a str,
    members: BTreeSet<&'a str>,
}

#[test]
fn facades_export_exactly_the_listed_api() {
    let root = binary::workspace_root();
    let crates =
        workspace_crates().into_iter().filter(|member| !member.folder.starts_with("tests"));
    let items = Items::read(
        crates.map(|member| (member.name.replace('-', "_"), root.join(member.folder).join("src"))),
    );
    let list = fs::read_to_string(root.join(LIST)).unwrap();

    let mut problems = Problems::new();
    let mut exported = exported_scopes(&items, &mut problems);
    for entry in parse_list(&list) {
        let path = Vec::from_iter(entry.path.split("::").map(str::to_owned));
        match exported.remove(&items.resolve(&[], &path)) {
            Some((_, scope)) => compare(&entry, scope, &mut problems),
            None => problems.entry(REMOVED).or_default().push(entry.path.to_owned()),
        }
    }
    for (path, scope) in exported.values() {
        let visible = scope.members.iter().filter(|(_, member)| !member.is_hidden);
        let names = Vec::from_iter(visible.map(|(name, _)| name.as_str())).join(" ");
        problems.entry(ADDED).or_default().push(format!("{} {path} {names}", kind(scope)));
    }

    let report = problems.iter().map(|(what, all)| format!("{what}:\n  {}", all.join("\n  ")));
    let report = Vec::from_iter(report).join("\n\n");
    assert!(
        problems.is_empty(),
        "the API differs from {LIST}; see docs/compatibility.md\n\n{report}"
    );
}

/// Returns the exported modules and types by their definition, each with its shortest path.
fn exported_scopes<'a>(
    items: &'a Items,
    problems: &mut Problems,
) -> BTreeMap<Name, (String, &'a Scope)> {
    let mut exported = BTreeMap::new();
    let mut queue = VecDeque::from(FACADES.map(|name| (name.to_owned(), vec![name.to_owned()])));
    while let Some((path, definition)) = queue.pop_front() {
        let Some(scope) = items.scope(&definition) else { continue };
        let is_internal = !FACADES.contains(&definition[0].as_str());
        if scope.is_module && (is_internal || items.globs.contains(&definition)) {
            problems.entry(GLOB).or_default().push(path.clone());
        }
        if exported.contains_key(&definition) {
            continue;
        }
        for name in scope.members.keys().filter(|_| scope.is_module && !is_internal) {
            let member = items.resolve(&definition, &["self".to_owned(), name.clone()]);
            queue.push_back((format!("{path}::{name}"), member));
        }
        exported.insert(definition, (path, scope));
    }
    exported
}

fn compare(entry: &Entry<'_>, scope: &Scope, problems: &mut Problems) {
    let mut report = |problem, name: &str| {
        problems.entry(problem).or_default().push(format!("{} {name}", entry.path));
    };
    let was_closed = entry.kind == "closed";
    if was_closed && !scope.is_closed {
        report(CLOSED, "(has a private field or `#[non_exhaustive]`)");
    }
    for name in entry.members.iter().filter(|name| !scope.members.contains_key(**name)) {
        report(REMOVED, name);
    }
    for (name, member) in &scope.members {
        if entry.members.contains(name.as_str()) {
            continue;
        } else if was_closed && member.is_field_or_variant {
            report(CLOSED, name);
        } else if !member.is_hidden {
            report(ADDED, name);
        }
    }
}

fn kind(scope: &Scope) -> &'static str {
    match scope {
        Scope { is_module: true, .. } => "mod",
        Scope { is_closed: true, .. } => "closed",
        _ => "open",
    }
}

fn parse_list(text: &str) -> Vec<Entry<'_>> {
    let mut entries = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let mut words = line.split_whitespace();
        if !line.starts_with(' ') {
            let (kind, path) = (words.next().unwrap(), words.next().unwrap());
            entries.push(Entry { kind, path, members: BTreeSet::new() });
        }
        entries.last_mut().unwrap().members.extend(words);
    }
    entries
}
