//! The rules, groups, sets and services, and their system records.
//!
//! | Record | Holds |
//! | --- | --- |
//! | `@firewall/rules` | the Data Center's rules |
//! | `@firewall/guest/UUID` | a guest's own rules |
//! | `@firewall/group/NAME`, `set/NAME`, `service/NAME` | a definition |
//!
//! Each list is one field, so concurrent edits conflict instead of mixing their orders.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use peerage_crdt::{Document, Edit, Path, Replica};
use peerage_settings::system_record;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::FirewallError;
use crate::limits::{DefinitionKind, RULES_MAX};
use crate::name::Name;
use crate::rule::{Action, Peer, Rule, network_text, parse_network};
use crate::service::{Ports, Service, built_in_ports};

/// The path prefix of all records of the firewall.
pub const RECORDS: &str = "@firewall/";

const FIELD: &str = "entries";

/// Changes with each write, because the replica ignores a write of the current value, even if that
/// would end a conflict.
#[derive(Serialize, Deserialize)]
struct Stored<T> {
    revision: u64,
    entries: T,
}

impl DefinitionKind {
    fn path(self, name: &Name) -> Path {
        system_record::path(&format!("{RECORDS}{self}/{name}"))
    }

    /// Returns the edit that removes a definition.
    pub fn removal(self, name: &Name) -> (Path, Edit) {
        system_record::remove(self.path(name))
    }
}

/// Whose rules a list has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// Those of the Data Center.
    DataCenter,
    /// Those of a group.
    Group(Name),
    /// Those of the guest with this UUID.
    Guest(String),
}

impl Scope {
    fn path(&self) -> Path {
        match self {
            Self::DataCenter => system_record::path(&format!("{RECORDS}rules")),
            Self::Group(name) => DefinitionKind::Group.path(name),
            Self::Guest(uuid) => system_record::path(&format!("{RECORDS}guest/{uuid}")),
        }
    }

    /// Returns its rules.
    pub fn read(&self, replica: &Replica) -> Vec<Rule> {
        let document = replica.document(&self.path()).filter(|document| document.exists());
        document.map(|document| read_rules(document).entries).unwrap_or_default()
    }

    /// Returns the edits that replace its rules.
    pub fn edits(&self, replica: &Replica, rules: &[Rule]) -> Vec<(Path, Edit)> {
        let path = self.path();
        if rules.is_empty() && !matches!(self, Self::Group(_)) {
            let exists = replica.document(&path).is_some_and(|document| document.exists());
            return Vec::from_iter(exists.then(|| system_record::remove(path)));
        }
        vec![list_edit(replica, path, rules)]
    }
}

/// A stored list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct List<T> {
    /// Its entries.
    pub entries: Vec<T>,
    /// Whether it was edited concurrently, and not since.
    pub has_conflict: bool,
}

impl<T> Default for List<T> {
    fn default() -> Self {
        Vec::new().into()
    }
}

impl<T> From<Vec<T>> for List<T> {
    fn from(entries: Vec<T>) -> Self {
        Self { entries, has_conflict: false }
    }
}

/// A change of a list of rules.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "FirewallRuleChange")]
pub struct RuleChange {
    /// The rules to add.
    pub add: Vec<Rule>,
    /// The IDs of the rules to remove.
    pub remove: Vec<String>,
    /// The ID of a rule to move to `position`.
    pub move_rule: Option<String>,
    /// Where the added or moved rule goes, from 1. By default that is the end, but before a rule that
    /// would overrule it.
    pub position: Option<u32>,
}

/// All rules and definitions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The Data Center's rules, which come before those of each guest.
    pub rules: List<Rule>,
    /// The guests' own rules, by UUID.
    pub guests: BTreeMap<String, List<Rule>>,
    /// The groups.
    pub groups: BTreeMap<Name, List<Rule>>,
    /// The address sets.
    pub sets: BTreeMap<Name, List<IpNet>>,
    /// The services that users have defined.
    pub services: BTreeMap<Name, List<Ports>>,
}

impl Settings {
    /// Reads the settings. A set or a service that cannot be read is missing.
    pub fn read(replica: &Replica) -> Self {
        Self::from_documents(replica.documents(RECORDS))
    }

    /// Like [`read`](Self::read), but only what a change of one list needs.
    pub fn read_for(replica: &Replica, scope: &Scope) -> Self {
        let own = scope.path();
        let of_guests = format!("{RECORDS}guest/");
        Self::from_documents(
            replica
                .documents(RECORDS)
                .filter(|(path, _)| **path == own || !path.begins_with(&of_guests)),
        )
    }

    fn from_documents<'d>(documents: impl Iterator<Item = (&'d Path, &'d Document)>) -> Self {
        let mut settings = Self::default();
        for (path, document) in documents {
            let rest = &path.as_str()[RECORDS.len()..];
            let (kind, id) = rest.split_once('/').unwrap_or((rest, ""));
            match (kind, id.parse::<Name>()) {
                ("rules", _) => settings.rules = read_rules(document),
                ("guest", _) => settings.guests.extend([(id.to_owned(), read_rules(document))]),
                ("group", Ok(name)) => settings.groups.extend([(name, read_rules(document))]),
                ("set", Ok(name)) => {
                    settings.sets.extend(read_list(document).map(|set| (name, set)))
                }
                ("service", Ok(name)) => {
                    settings.services.extend(read_list(document).map(|ports| (name, ports)))
                }
                _ => {}
            }
        }
        settings
    }

    /// Returns each list of rules.
    pub fn lists(&self) -> impl Iterator<Item = (Scope, &List<Rule>)> {
        let groups = self.groups.iter().map(|(name, list)| (Scope::Group(name.clone()), list));
        let guests = self.guests.iter().map(|(uuid, list)| (Scope::Guest(uuid.clone()), list));
        [(Scope::DataCenter, &self.rules)].into_iter().chain(groups).chain(guests)
    }

    /// Returns the kind and the name of each definition, and whether it has a conflict.
    pub fn definitions(&self) -> impl Iterator<Item = (DefinitionKind, &Name, bool)> {
        let groups =
            self.groups.iter().map(|(name, list)| (DefinitionKind::Group, name, list.has_conflict));
        let sets =
            self.sets.iter().map(|(name, list)| (DefinitionKind::Set, name, list.has_conflict));
        let services = self
            .services
            .iter()
            .map(|(name, list)| (DefinitionKind::Service, name, list.has_conflict));
        groups.chain(sets).chain(services)
    }

    /// Returns the tags that rules name across pools. Whoever could set one could pass those rules.
    pub fn named_tags(&self) -> BTreeSet<String> {
        let rules = self.lists().flat_map(|(_, list)| &list.entries);
        let tags = rules.flat_map(Rule::references).filter_map(|peer| match peer {
            Peer::Tag(tag) => Some(tag.clone()),
            _ => None,
        });
        tags.collect()
    }

    /// Returns the ports of a service, unless it is missing.
    pub fn ports_of(&self, service: &Service) -> Option<Vec<Ports>> {
        match service {
            Service::Ports(ports) => Some(vec![*ports]),
            Service::Named(name) => {
                built_in_ports(name).or_else(|| Some(self.services.get(name)?.entries.clone()))
            }
        }
    }

    /// Returns whether a definition exists.
    pub fn has(&self, kind: DefinitionKind, name: &Name) -> bool {
        match kind {
            DefinitionKind::Group => self.groups.contains_key(name),
            DefinitionKind::Set => self.sets.contains_key(name),
            DefinitionKind::Service => self.ports_of(&Service::Named(name.clone())).is_some(),
        }
    }

    /// Checks that all definitions which a rule names exist.
    ///
    /// # Errors
    /// The first one that is missing.
    pub fn check_definitions(&self, rule: &Rule) -> Result<(), FirewallError> {
        if rule.action == Action::Include && rule.group.is_none() {
            return Err(FirewallError::GroupRule);
        }
        match rule.definitions().find(|(kind, name)| !self.has(*kind, name)) {
            Some((kind, name)) => Err(FirewallError::Missing(kind, name.to_string())),
            None => Ok(()),
        }
    }

    /// Returns the rules of a list after a change. A rule that the list has already gets the new
    /// comment, and moves only to a given position.
    ///
    /// # Errors
    /// A rule is invalid, does not belong in this list, or is not in it.
    pub fn changed_rules(
        &self,
        scope: &Scope,
        change: RuleChange,
    ) -> Result<Vec<Rule>, FirewallError> {
        if change.add.len() > RULES_MAX {
            return Err(FirewallError::TooManyRules);
        }
        for rule in &change.add {
            self.check_new_rule(scope, rule)?;
        }
        let list = self.lists().find(|(other, _)| other == scope);
        let mut rules = list.map(|(_, list)| list.entries.clone()).unwrap_or_default();
        for id in &change.remove {
            rules.remove(index_of(&rules, id).ok_or(FirewallError::NoSuchRule)?);
        }
        let mut added = change.add;
        if let Some(id) = &change.move_rule {
            added.push(rules.remove(index_of(&rules, id).ok_or(FirewallError::NoSuchRule)?));
        }

        // The rules of one change keep their order, whatever the earlier ones match.
        let mut next = change.position.map(|position| position.saturating_sub(1) as usize);
        for rule in added {
            let old_index = index_of(&rules, &rule.id());
            let old = old_index.map(|index| rules.remove(index));
            let index = next.or(old_index).unwrap_or_else(|| self.default_index(&rules, &rule));
            let index = index.min(rules.len());
            let comment = rule.comment.clone().or(old.and_then(|old| old.comment));
            rules.insert(index, Rule { comment, ..rule });
            next = Some(index + 1);
        }
        if rules.len() > RULES_MAX {
            return Err(FirewallError::TooManyRules);
        }
        Ok(rules)
    }

    /// Returns the end of a list, or the place before the rule that would keep `new` from ever matching.
    fn default_index(&self, rules: &[Rule], new: &Rule) -> usize {
        let shadowing = rules.iter().position(|rule| {
            let is_for_its_guests = rule.guests.is_none() || rule.guests == new.guests;
            let is_reached = rule.direction == new.direction || new.action == Action::Include;
            is_for_its_guests && ((rule.is_catch_all() && is_reached) || self.overrules(rule, new))
        });
        shadowing.unwrap_or(rules.len())
    }

    /// Returns whether `earlier` matches all that `later` does, and decides otherwise.
    pub fn overrules(&self, earlier: &Rule, later: &Rule) -> bool {
        let ports = |rule: &Rule| {
            Vec::from_iter(rule.services.iter().filter_map(|name| self.ports_of(name)).flatten())
        };
        let is_opposite = matches!(
            (earlier.action, later.action),
            (Action::Allow, Action::Drop) | (Action::Drop, Action::Allow)
        );
        is_opposite
            && earlier.direction == later.direction
            && (earlier.net.is_none() || earlier.net == later.net)
            && covers(&ports(earlier), &ports(later), |wide, narrow| wide.contains(*narrow))
            && covers(&earlier.peers, &later.peers, |wide, narrow| match (wide, narrow) {
                (Peer::Network(wide), Peer::Network(narrow)) => wide.contains(narrow),
                _ => wide == narrow,
            })
    }

    fn check_new_rule(&self, scope: &Scope, rule: &Rule) -> Result<(), FirewallError> {
        rule.validate()?;
        if rule.guests.is_some() && *scope != Scope::DataCenter {
            return Err(FirewallError::Selector);
        }
        if matches!(scope, Scope::Group(_)) && (rule.group.is_some() || rule.net.is_some()) {
            return Err(FirewallError::NestedGroup);
        }
        self.check_definitions(rule)
    }

    /// Returns the entries of a set or a service as text, unless it is missing.
    pub fn entries_of(&self, kind: DefinitionKind, name: &Name) -> Option<Vec<String>> {
        Some(match kind {
            DefinitionKind::Group => {
                self.groups.get(name)?.entries.iter().map(Rule::to_string).collect()
            }
            DefinitionKind::Set => self.sets.get(name)?.entries.iter().map(network_text).collect(),
            DefinitionKind::Service => {
                self.services.get(name)?.entries.iter().map(Ports::to_string).collect()
            }
        })
    }

    /// Returns the edit that creates a definition, and adds and removes the entries of a set or a service.
    ///
    /// # Errors
    /// An entry is invalid, or there are too many.
    pub fn definition_edit(
        &self,
        replica: &Replica,
        (kind, name): (DefinitionKind, &Name),
        add: &[String],
        remove: &[String],
    ) -> Result<(Path, Edit), FirewallError> {
        let path = kind.path(name);
        match kind {
            DefinitionKind::Group if add.is_empty() && remove.is_empty() => {
                Ok(list_edit(replica, path, &Scope::Group(name.clone()).read(replica)))
            }
            DefinitionKind::Group => Err(FirewallError::GroupRule),
            DefinitionKind::Set => {
                let entries =
                    changed_entries(kind, self.sets.get(name), add, remove, parse_network)?;
                Ok(list_edit(replica, path, &entries))
            }
            DefinitionKind::Service => {
                let is_protocol = name.as_str().parse::<Ports>().is_ok();
                if is_protocol || name.as_str() == "any" || built_in_ports(name).is_some() {
                    return Err(FirewallError::BuiltIn(name.to_string()));
                }
                let entries =
                    changed_entries(kind, self.services.get(name), add, remove, str::parse)?;
                Ok(list_edit(replica, path, &entries))
            }
        }
    }
}

impl Rule {
    /// Returns the groups, sets and services that it names.
    pub fn definitions(&self) -> impl Iterator<Item = (DefinitionKind, &Name)> {
        let sets = self.peers.iter().filter_map(|peer| match peer {
            Peer::Set(name) => Some((DefinitionKind::Set, name)),
            _ => None,
        });
        let services = self.services.iter().filter_map(|service| match service {
            Service::Named(name) => Some((DefinitionKind::Service, name)),
            Service::Ports(_) => None,
        });
        self.group.iter().map(|name| (DefinitionKind::Group, name)).chain(sets).chain(services)
    }
}

/// Returns the edits that delete the rules and the claims of a removed guest. The rules of others that name
/// it stay, and match again if it is restored.
pub fn removed_guest_edits(replica: &Replica, uuid: &str) -> Vec<(Path, Edit)> {
    let prefixes = [format!("{RECORDS}guest/{uuid}"), format!("{RECORDS}claims/{uuid}/")];
    let documents = prefixes.iter().flat_map(|prefix| replica.documents(prefix));
    documents.map(|(path, _)| system_record::remove(path.clone())).collect()
}

/// Returns the edits that restore all rules and definitions from a backup of the cluster.
pub fn restore_edits(backup: &Replica) -> Vec<(Path, Edit)> {
    let lists = backup.documents(RECORDS).filter_map(|(path, document)| {
        Some(system_record::set(path.clone(), FIELD, document.value(FIELD)?))
    });
    lists.collect()
}

/// Returns a guest's rules from a file that anyone may have written. Invalid ones drop everything.
pub fn untrusted_rules(mut rules: Vec<Rule>) -> Vec<Rule> {
    if rules.len() > RULES_MAX
        || rules.iter().any(|rule| rule.validate().is_err() || rule.guests.is_some())
    {
        return vec![Rule::include(None)];
    }
    for rule in &mut rules {
        rule.confine_tags();
    }
    rules
}

fn index_of(rules: &[Rule], id: &str) -> Option<usize> {
    rules.iter().position(|rule| rule.id() == id)
}

/// Returns whether one list of a rule matches all that another does. An empty list matches everything.
fn covers<T>(wide: &[T], narrow: &[T], contains: impl Fn(&T, &T) -> bool) -> bool {
    let is_covered = |entry| wide.iter().any(|outer| contains(outer, entry));
    wide.is_empty() || (!narrow.is_empty() && narrow.iter().all(is_covered))
}

fn changed_entries<T: Ord + Clone>(
    kind: DefinitionKind,
    current: Option<&List<T>>,
    add: &[String],
    remove: &[String],
    parse: impl Fn(&str) -> Result<T, FirewallError>,
) -> Result<Vec<T>, FirewallError> {
    let mut entries =
        BTreeSet::from_iter(current.into_iter().flat_map(|list| list.entries.clone()));
    for text in add {
        entries.insert(parse(text)?);
    }
    for text in remove {
        if !entries.remove(&parse(text)?) {
            return Err(FirewallError::NoSuchEntry(kind, text.clone()));
        }
    }
    if entries.len() > kind.entries_max() {
        return Err(FirewallError::DefinitionTooLarge(kind));
    }
    Ok(entries.into_iter().collect())
}

fn list_edit<T: Serialize>(replica: &Replica, path: Path, entries: &[T]) -> (Path, Edit) {
    let current = replica.document(&path).and_then(|document| document.value(FIELD));
    let revision = current.and_then(|value| value["revision"].as_u64()).unwrap_or_default();
    system_record::set(path, FIELD, &Stored { revision: revision.wrapping_add(1), entries })
}

fn read_list<T: DeserializeOwned>(document: &Document) -> Option<List<T>> {
    let stored: Stored<Vec<T>> = system_record::read(document, FIELD)?;
    Some(List { entries: stored.entries, has_conflict: document.siblings(FIELD).count() > 1 })
}

/// Reads a list of rules. One that a newer version has written drops everything, and after a conflict
/// the rules that drop count from all sides.
fn read_rules(document: &Document) -> List<Rule> {
    let mut list = read_list(document).unwrap_or_else(|| vec![Rule::include(None)].into());
    if !list.has_conflict {
        return list;
    }
    for value in document.siblings(FIELD).filter_map(|change| change.set.get(FIELD)) {
        let other = Stored::<Vec<Rule>>::deserialize(value).map(|stored| stored.entries);
        merge_drops(&mut list.entries, other.unwrap_or_default());
    }
    list
}

/// Adds the rules of `other` that may drop, each right after the rule that precedes it there.
pub(crate) fn merge_drops(rules: &mut Vec<Rule>, other: Vec<Rule>) {
    let mut next = 0;
    for rule in other {
        match index_of(rules, &rule.id()) {
            Some(index) => next = index + 1,
            None if rule.action == Action::Allow => {}
            None => {
                rules.insert(next, rule);
                next += 1;
            }
        }
    }
}
