//! A ruleset as named chains and sets, so that a change reloads only those that differ. That keeps it
//! fast, and keeps the other guests' counters.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde::{Deserialize, Serialize};

use super::{TABLE, TRACKING_TABLE};

#[derive(Debug, Clone, Copy)]
pub(super) enum Object {
    Chain,
    Map,
    Set,
}

/// The chains, maps and sets of a host.
#[derive(Debug, Clone, Default)]
pub struct Ruleset {
    /// The declaration, and the rules or elements, by `KIND FAMILY TABLE NAME`. Chains sort first.
    objects: BTreeMap<String, (String, Vec<String>)>,
    /// What to remember of it once it is loaded.
    pub summary: Summary,
    /// The bridges whose connections must be tracked.
    pub tracked_bridges: BTreeSet<String>,
}

/// What a loaded ruleset has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The digest and the number of lines of each object.
    objects: BTreeMap<String, (u64, usize)>,
    /// The ports that are filtered.
    pub ports: BTreeSet<String>,
}

fn is_chain(key: &str) -> bool {
    key.starts_with("chain ")
}

impl Ruleset {
    pub(super) fn entry(
        &mut self,
        table: &str,
        kind: Object,
        name: &str,
        declaration: &str,
    ) -> &mut Vec<String> {
        let kind = match kind {
            Object::Chain => "chain",
            Object::Map => "map",
            Object::Set => "set",
        };
        let entry = self.objects.entry(format!("{kind} {table} {name}"));
        &mut entry.or_insert_with(|| (declaration.to_owned(), Vec::new())).1
    }

    pub(super) fn has_set(&self, name: &str) -> bool {
        self.objects.contains_key(&format!("set {TABLE} {name}"))
    }

    pub(super) fn summarized(mut self) -> Self {
        for (key, object) in &self.objects {
            let mut hasher = DefaultHasher::new();
            object.hash(&mut hasher);
            self.summary.objects.insert(key.clone(), (hasher.finish(), object.1.len()));
        }
        self
    }

    /// Returns a script for `nft -f` that replaces the tables, whatever they have.
    pub fn script(&self) -> String {
        let mut script = String::new();
        for table in [TABLE, TRACKING_TABLE] {
            // Deleting a missing table is an error, and creating an existing one is not.
            script += &format!("add table {table}\ndelete table {table}\n");
            if self.summary.tables().contains(&table) {
                script += &format!("add table {table}\n");
            }
        }
        script + &self.changes(&Summary::default())
    }

    /// Returns a script that leads from `loaded` to this ruleset. It fails if the kernel has lost that.
    pub fn script_after(&self, loaded: &Summary) -> String {
        if loaded.tables() != self.summary.tables() {
            return self.script();
        }
        self.changes(loaded)
    }

    fn changes(&self, loaded: &Summary) -> String {
        let [mut declarations, mut flushes, mut additions, mut deletions] = Default::default();
        for (key, (declaration, lines)) in &self.objects {
            match loaded.objects.get(key) {
                Some(old) if Some(old) == self.summary.objects.get(key) => continue,
                Some(_) => append(&mut flushes, format_args!("flush {key}")),
                None => append(&mut declarations, format_args!("add {key} {{ {declaration} }}")),
            }
            let (_, place) = key.split_once(' ').unwrap_or_default();
            if is_chain(key) {
                for rule in lines {
                    append(&mut additions, format_args!("add rule {place} {rule}"));
                }
            } else if !lines.is_empty() {
                append(
                    &mut additions,
                    format_args!("add element {place} {{ {} }}", lines.join(",")),
                );
            }
        }
        for key in loaded.objects.keys().filter(|key| !self.objects.contains_key(*key)) {
            append(&mut flushes, format_args!("flush {key}"));
            append(&mut deletions, format_args!("delete {key}"));
        }
        [declarations, flushes, additions, deletions].concat()
    }
}

fn append(script: &mut String, line: std::fmt::Arguments<'_>) {
    // Writing to a string cannot fail.
    let _ = writeln!(script, "{line}");
}

impl Summary {
    /// Returns the tables that it has, each as `FAMILY NAME`.
    pub fn tables(&self) -> Vec<&'static str> {
        let mut tables = vec![TABLE, TRACKING_TABLE];
        tables.retain(|table| self.objects.keys().any(|key| key.contains(table)));
        tables
    }

    /// Returns the name of a chain that one of its tables always has.
    pub fn first_chain(table: &str) -> &'static str {
        if table == TABLE { "sources" } else { "prerouting" }
    }

    /// Returns whether the kernel has each chain with its number of rules, and elements in each set that
    /// should have some. `listing` is what `nft list table` prints for all of its tables.
    pub fn matches(&self, listing: &str) -> bool {
        let mut found = BTreeMap::<String, usize>::new();
        let mut table = "";
        let mut key = String::new();
        for line in listing.lines() {
            let text = line.trim_start_matches('\t');
            match (line.len() - text.len(), text.strip_suffix(" {")) {
                (0, Some(header)) => table = header.strip_prefix("table ").unwrap_or_default(),
                (1, Some(header)) => {
                    let (kind, name) = header.split_once(' ').unwrap_or_default();
                    key = format!("{kind} {table} {name}");
                    found.insert(key.clone(), 0);
                }
                (2, _) => {
                    let is_rule = is_chain(&key) && !text.starts_with("type ");
                    let is_content = is_rule || text.starts_with("elements = ");
                    *found.entry(key.clone()).or_default() += usize::from(is_content);
                }
                _ => {}
            }
        }
        self.objects.iter().all(|(key, (_, lines))| match found.get(key) {
            Some(count) if is_chain(key) => count == lines,
            Some(count) => *count > 0 || *lines == 0,
            None => false,
        })
    }
}
