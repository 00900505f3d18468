//! All that the replica says of certificates, as one value that follows its commits.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use peerage_cluster::roster::Roster;
use peerage_crdt::{Document, Path, Replica};
use peerage_types::id::NodeId;
use serde::de::DeserializeOwned;

use super::pause::PAUSES;
use super::{Account, Authority, DAY_MS, Pauses, Plugin, Record, Shape, Slot, Spec};
use crate::settings::{in_force, typed};

/// What the paths of accounts begin with.
pub const ACCOUNTS: &str = "acme/accounts/";

/// What the paths of plugins begin with.
pub const PLUGINS: &str = "acme/plugins/";

/// What the paths of certificates begin with.
pub const CERTS: &str = "certs/";

/// The path of the Data Center's CA.
pub const AUTHORITY: &str = "ca";

/// How long the name of a document may be, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// How long a record that no setting wants is kept at least: as long as the CA's limits count it.
const ORPHAN_KEPT_MS: u64 = 7 * DAY_MS;

/// A document of the settings, as a type of the rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting<T> {
    /// What it says, or why it cannot be used.
    pub value: Result<T, String>,
    /// When it changed last, in milliseconds since 1970.
    pub changed_ms: u64,
    /// The node that changed it.
    pub writer: NodeId,
}

type Named<T> = BTreeMap<Arc<str>, Arc<Setting<T>>>;

/// Settings and records of certificates. What a commit leaves alone is shared with the catalog before.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalog {
    /// The accounts, by name.
    pub accounts: Named<Account>,
    /// The plugins, by name.
    pub plugins: Named<Plugin>,
    /// The certificates that are wanted, by name.
    pub specs: Named<Spec>,
    /// The Data Center's CA.
    pub ca: Option<Arc<Setting<Authority>>>,
    /// The records.
    pub records: BTreeMap<Arc<Slot>, Arc<Record>>,
    /// The pauses that CAs have asked for, by the name of the account.
    pub pauses: BTreeMap<Arc<str>, Arc<Pauses>>,
}

impl Catalog {
    /// Whether the catalog reads the document at this path.
    pub fn reads(path: &Path) -> bool {
        let is_below = |root: &&str| path.as_str().starts_with(root);
        [ACCOUNTS, PLUGINS, CERTS, Path::CERT_RECORDS, PAUSES].iter().any(is_below)
            || path.as_str() == AUTHORITY
    }

    /// Reads it out of a replica.
    pub fn of(replica: &Replica) -> Self {
        let roots = [ACCOUNTS, PLUGINS, CERTS, AUTHORITY, Path::CERT_RECORDS, PAUSES].into_iter();
        let paths = roots.flat_map(|root| replica.documents(root)).map(|(path, _)| path);
        Self::default().after(replica, paths)
    }

    /// The catalog after the documents at these paths have changed.
    #[must_use]
    pub fn after<'p>(&self, replica: &Replica, changed: impl Iterator<Item = &'p Path>) -> Self {
        let mut catalog = self.clone();
        for path in changed {
            let document = replica.document(path).filter(|document| document.exists());
            follow(&mut catalog.accounts, ACCOUNTS, path, document);
            follow(&mut catalog.plugins, PLUGINS, path, document);
            follow(&mut catalog.specs, CERTS, path, document);
            if path.as_str() == AUTHORITY {
                catalog.ca = document.and_then(|document| setting(path, document));
            } else if let Some(account) = path.as_str().strip_prefix(PAUSES) {
                match document.map(Pauses::read) {
                    Some(pauses) => catalog.pauses.insert(account.into(), pauses.into()),
                    None => catalog.pauses.remove(account),
                };
            } else if let Some(slot) = Slot::at(path) {
                match document.map(Record::read) {
                    Some(record) => catalog.records.insert(slot.into(), record.into()),
                    None => catalog.records.remove(&slot),
                };
            }
        }
        catalog
    }

    /// An account.
    ///
    /// # Errors
    /// It is missing or unfit, in words.
    pub fn account(&self, name: &str) -> Result<&Account, String> {
        usable(&self.accounts, "account", name)
    }

    /// A plugin.
    ///
    /// # Errors
    /// It is missing or unfit, in words.
    pub fn plugin(&self, name: &str) -> Result<&Plugin, String> {
        usable(&self.plugins, "plugin", name)
    }

    /// A certificate that is wanted.
    ///
    /// # Errors
    /// It is missing or unfit, in words.
    pub fn spec(&self, name: &str) -> Result<&Spec, String> {
        usable(&self.specs, "certificate", name)
    }

    /// The Data Center's CA.
    ///
    /// # Errors
    /// It is missing or unfit, in words.
    pub fn authority(&self) -> Result<&Authority, String> {
        let ca =
            self.ca.as_ref().ok_or("the Data Center has no CA: `peerage ca init` makes one")?;
        ca.value.as_ref().map_err(|why| format!("the Data Center's CA cannot be used: {why}"))
    }

    /// The record of a slot; an empty one where none was written.
    pub fn record(&self, slot: &Slot) -> &Record {
        static EMPTY: LazyLock<Record> = LazyLock::new(Record::default);
        self.records.get(slot).map_or(&EMPTY, Arc::as_ref)
    }

    /// The slots whose certificates a node gets.
    pub fn slots_of(&self, node: NodeId, roster: &Roster) -> impl Iterator<Item = Slot> {
        self.specs.iter().filter_map(move |(name, setting)| {
            let spec = setting.value.as_ref().ok()?;
            let own = (spec.shape != Shape::Shared).then_some(node);
            let is_named = spec.is_for(roster.member(&node)?, roster);
            is_named.then(|| Slot { name: name.to_string(), node: own })
        })
    }

    /// The slots of one name: one for each of its nodes, or the shared one.
    pub fn slots(name: &str, spec: &Spec, roster: &Roster) -> Vec<Slot> {
        let shared = Slot { name: name.to_owned(), node: None };
        match spec.shape {
            Shape::Shared => vec![shared],
            _ => spec.members(roster).map(|member| shared.of(Some(member.id))).collect(),
        }
    }

    /// The records that can go. A valid certificate stays, so that undoing a removal costs no order.
    pub fn orphans(&self, roster: &Roster, now_ms: u64) -> impl Iterator<Item = &Slot> {
        let orphans = self.records.iter().filter(move |(slot, record)| {
            record.changed_ms.saturating_add(ORPHAN_KEPT_MS) < now_ms
                && record.issued.as_ref().is_none_or(|issued| issued.leaf.until_ms < now_ms)
                && (!self.specs.contains_key(slot.name.as_str())
                    || slot.node.is_some_and(|node| !roster.is_current(&node)))
        });
        orphans.map(|(slot, _)| slot.as_ref())
    }
}

fn usable<'c, T>(all: &'c Named<T>, kind: &str, name: &str) -> Result<&'c T, String> {
    let setting = all.get(name).ok_or_else(|| format!("there is no {kind} {name:.80}"))?;
    setting.value.as_ref().map_err(|why| format!("the {kind} {name} cannot be used: {why}"))
}

fn follow<T: DeserializeOwned>(
    all: &mut Named<T>,
    root: &str,
    path: &Path,
    document: Option<&Document>,
) {
    let is_name = |name: &&str| name.len() <= NAME_BYTES_MAX && !name.contains('/');
    let Some(name) = path.as_str().strip_prefix(root).filter(is_name) else { return };
    match document.and_then(|document| setting(path, document)) {
        Some(setting) => all.insert(name.into(), setting),
        None => all.remove(name),
    };
}

fn setting<T: DeserializeOwned>(path: &Path, document: &Document) -> Option<Arc<Setting<T>>> {
    let stored = || document.fields().map(|(field, value, _)| (field.clone(), value.clone()));
    let fields = in_force(path, document).unwrap_or_else(|| stored().collect());
    let value = match fields.is_empty() {
        true => Err(format!("it does not fit its section: see `peerage settings get {path}`")),
        false => {
            typed(path.as_str(), fields.into_iter().map(|(f, v)| (f.to_string(), v)).collect())
        }
    };
    let stamp = document.stamp()?;
    Some(Arc::new(Setting { value, changed_ms: stamp.at.wall_ms(), writer: stamp.dot.writer.node }))
}
