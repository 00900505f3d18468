//! A snapshot of all certificate settings and records in the replica, updated on each commit.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use peerage_cluster::roster::Roster;
use peerage_crdt::{Document, Path, Replica};
use peerage_settings::{FieldProblem, deserialize_document, last_valid_state};
use peerage_types::id::NodeId;
use serde::de::DeserializeOwned;

use super::pause::PAUSES;
use super::{Account, Authority, DAY_MS, Pauses, Plugin, Record, Shape, Slot, Spec};

/// Path prefix of ACME accounts.
pub const ACCOUNTS: &str = "acme/accounts/";

/// Path prefix of challenge plugins.
pub const PLUGINS: &str = "acme/plugins/";

/// Path prefix of certificate specs.
pub const CERTS: &str = "certs/";

/// Path of the internal CA.
pub const AUTHORITY: &str = "ca";

/// Maximum length of a document's name, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// Minimum time for which a certificate's record is kept after its spec is removed, in
/// milliseconds. The record counts towards the CA's rate limits for this long.
const ORPHAN_KEPT_MS: u64 = 7 * DAY_MS;

/// Why a stored document cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    /// No writer's version of the document is valid.
    #[error("it does not match the schema of its section: see `peerage settings get {path}`")]
    NoValidState {
        /// The path of the document.
        path: Path,
    },
    /// The fields do not deserialize.
    #[error(transparent)]
    Fields(#[from] FieldProblem),
}

/// Why a document of the catalog cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum CatalogError {
    #[error("the {kind} {name:.80} does not exist")]
    Missing { kind: &'static str, name: String },
    #[error("the {kind} {name} cannot be used: {why}")]
    Invalid { kind: &'static str, name: String, why: SettingError },
    #[error("the cluster has no internal CA: create one with `peerage ca init`")]
    NoAuthority,
    #[error("the cluster's CA cannot be used: {why}")]
    InvalidAuthority { why: SettingError },
}

/// A parsed settings document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting<T> {
    /// The parsed value, or why it is invalid.
    pub value: Result<T, SettingError>,
    /// Time of the last change, in milliseconds since the Unix epoch.
    pub changed_ms: u64,
    /// The node that wrote the last change.
    pub writer: NodeId,
}

type Named<T> = BTreeMap<Arc<str>, Arc<Setting<T>>>;

/// The certificate settings and records. Unchanged entries are shared with the previous catalog.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalog {
    /// The accounts, by name.
    pub accounts: Named<Account>,
    /// The plugins, by name.
    pub plugins: Named<Plugin>,
    /// The certificate specs, by name.
    pub specs: Named<Spec>,
    /// The internal CA.
    pub ca: Option<Arc<Setting<Authority>>>,
    /// The progress record of each certificate.
    pub records: BTreeMap<Arc<Slot>, Arc<Record>>,
    /// The pauses requested by CAs, by account name.
    pub pauses: BTreeMap<Arc<str>, Arc<Pauses>>,
}

impl Catalog {
    /// Whether `path` is one of the catalog's documents.
    pub fn is_catalog_path(path: &Path) -> bool {
        [ACCOUNTS, PLUGINS, CERTS, Path::CERT_RECORDS, PAUSES]
            .iter()
            .any(|root| path.as_str().starts_with(root))
            || path.as_str() == AUTHORITY
    }

    /// Builds the catalog from a replica.
    pub fn of(replica: &Replica) -> Self {
        let roots = [ACCOUNTS, PLUGINS, CERTS, AUTHORITY, Path::CERT_RECORDS, PAUSES].into_iter();
        let paths = roots.flat_map(|root| replica.documents(root)).map(|(path, _)| path);
        Self::default().with_changes(replica, paths)
    }

    /// Returns the catalog updated for changes at these paths.
    #[must_use]
    pub fn with_changes<'p>(
        &self,
        replica: &Replica,
        changed: impl Iterator<Item = &'p Path>,
    ) -> Self {
        let mut catalog = self.clone();
        for path in changed {
            let document = replica.document(path).filter(|document| document.exists());
            update_entry(&mut catalog.accounts, ACCOUNTS, path, document);
            update_entry(&mut catalog.plugins, PLUGINS, path, document);
            update_entry(&mut catalog.specs, CERTS, path, document);
            if path.as_str() == AUTHORITY {
                catalog.ca = document.and_then(|document| parse_setting(path, document));
            } else if let Some(account) = path.as_str().strip_prefix(PAUSES) {
                match document.map(Pauses::from_document) {
                    Some(pauses) => catalog.pauses.insert(account.into(), pauses.into()),
                    None => catalog.pauses.remove(account),
                };
            } else if let Some(slot) = Slot::from_path(path) {
                match document.map(Record::from_document) {
                    Some(record) => catalog.records.insert(slot.into(), record.into()),
                    None => catalog.records.remove(&slot),
                };
            }
        }
        catalog
    }

    /// Returns an account.
    ///
    /// # Errors
    /// If it is missing or invalid.
    pub fn account(&self, name: &str) -> Result<&Account, CatalogError> {
        lookup_valid(&self.accounts, "account", name)
    }

    /// Returns a plugin.
    ///
    /// # Errors
    /// If it is missing or invalid.
    pub fn plugin(&self, name: &str) -> Result<&Plugin, CatalogError> {
        lookup_valid(&self.plugins, "plugin", name)
    }

    /// Returns a certificate spec.
    ///
    /// # Errors
    /// If it is missing or invalid.
    pub fn spec(&self, name: &str) -> Result<&Spec, CatalogError> {
        lookup_valid(&self.specs, "certificate", name)
    }

    /// Returns the internal CA.
    ///
    /// # Errors
    /// If it is missing or invalid.
    pub fn authority(&self) -> Result<&Authority, CatalogError> {
        let ca = self.ca.as_ref().ok_or(CatalogError::NoAuthority)?;
        ca.value.as_ref().map_err(|why| CatalogError::InvalidAuthority { why: why.clone() })
    }

    /// Returns a certificate's progress record, or an empty one if none was written.
    pub fn record(&self, slot: &Slot) -> &Record {
        static EMPTY: LazyLock<Record> = LazyLock::new(Record::default);
        self.records.get(slot).map_or(&EMPTY, Arc::as_ref)
    }

    /// Returns the identifiers of the certificates that a node receives.
    pub fn slots_of(&self, node: NodeId, roster: &Roster) -> impl Iterator<Item = Slot> {
        self.specs.iter().filter_map(move |(name, setting)| {
            let spec = setting.value.as_ref().ok()?;
            let owner = (spec.shape != Shape::Shared).then_some(node);
            let is_recipient = spec.is_for(roster.member(&node)?, roster);
            is_recipient.then(|| Slot { name: name.to_string(), node: owner })
        })
    }

    /// Returns the identifiers of the certificates that a spec requires: one per node, or a single
    /// shared one.
    pub fn slots(name: &str, spec: &Spec, roster: &Roster) -> Vec<Slot> {
        let shared = Slot { name: name.to_owned(), node: None };
        match spec.shape {
            Shape::Shared => vec![shared],
            _ => spec.members(roster).map(|member| shared.of(Some(member.id))).collect(),
        }
    }

    /// Returns the certificates whose records can be deleted because their spec or node is gone.
    /// The record of a still valid certificate is kept, so that undoing a removal needs no new
    /// order.
    pub fn orphans(&self, roster: &Roster, now_ms: u64) -> impl Iterator<Item = &Slot> {
        let orphans = self.records.iter().filter(move |(slot, record)| {
            let is_old = record.changed_ms.saturating_add(ORPHAN_KEPT_MS) < now_ms;
            let is_valid =
                record.issued.as_ref().is_some_and(|issued| issued.leaf.until_ms >= now_ms);
            if !is_old || is_valid {
                return false;
            }
            !self.specs.contains_key(slot.name.as_str())
                || slot.node.is_some_and(|node| !roster.is_current(&node))
        });
        orphans.map(|(slot, _)| slot.as_ref())
    }
}

fn lookup_valid<'c, T>(
    settings: &'c Named<T>,
    kind: &'static str,
    name: &str,
) -> Result<&'c T, CatalogError> {
    let setting =
        settings.get(name).ok_or_else(|| CatalogError::Missing { kind, name: name.to_owned() })?;
    setting.value.as_ref().map_err(|why| CatalogError::Invalid {
        kind,
        name: name.to_owned(),
        why: why.clone(),
    })
}

fn update_entry<T: DeserializeOwned>(
    settings: &mut Named<T>,
    root: &str,
    path: &Path,
    document: Option<&Document>,
) {
    let Some(name) = path.as_str().strip_prefix(root) else { return };
    if name.len() > NAME_BYTES_MAX || name.contains('/') {
        return;
    }
    match document.and_then(|document| parse_setting(path, document)) {
        Some(setting) => settings.insert(name.into(), setting),
        None => settings.remove(name),
    };
}

fn parse_setting<T: DeserializeOwned>(path: &Path, document: &Document) -> Option<Arc<Setting<T>>> {
    let fields = last_valid_state(path, document).unwrap_or_else(|| {
        document.fields().map(|(field, value, _)| (field.clone(), value.clone())).collect()
    });
    let mut fields = BTreeMap::from_iter(fields.into_iter().map(|(f, v)| (f.to_string(), v)));
    if path.begins_with(PLUGINS) {
        Plugin::add_defaults_of_provider(&mut fields);
    }
    let value = if fields.is_empty() {
        Err(SettingError::NoValidState { path: path.clone() })
    } else {
        deserialize_document(path.as_str(), fields).map_err(SettingError::from)
    };
    let stamp = document.stamp()?;
    Some(Arc::new(Setting { value, changed_ms: stamp.at.wall_ms(), writer: stamp.dot.writer.node }))
}
