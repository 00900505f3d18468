//! Certificate records: the replicated progress of each certificate.
//!
//! `@cert/NAME` is the record of a shared certificate, and `@cert/NAME/NODE` that of a per-node
//! one. Values that must stay consistent across a partition share one field. Times are in
//! milliseconds since the Unix epoch.

use std::collections::BTreeSet;

use peerage_crdt::{Document, Edit, Path};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::sealing::{Envelope, SecretLocation};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Challenge, Finding, KeyType, RateLimitUsage};

/// Identifies one certificate: a spec name and, unless shared, a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Slot {
    /// The name of the spec under `certs/`.
    pub name: String,
    /// The owning node, or `None` for a shared certificate.
    pub node: Option<NodeId>,
}

impl Slot {
    /// Returns the identifier of the same spec's certificate for another node, or of the shared one
    /// for `None`.
    #[must_use]
    pub fn of(&self, node: Option<NodeId>) -> Self {
        Self { name: self.name.clone(), node }
    }

    /// Returns the path of the slot's record.
    pub fn path(&self) -> Path {
        let node = self.node.map(|node| format!("/{node}")).unwrap_or_default();
        let path = format!("{}{}{node}", Path::CERT_RECORDS, self.name);
        path.parse().expect("the name was a short part of a path")
    }

    /// Parses the path of a record.
    pub fn from_path(path: &Path) -> Option<Self> {
        let rest = path.as_str().strip_prefix(Path::CERT_RECORDS)?;
        let (name, node) = match rest.split_once('/') {
            Some((name, node)) => (name, Some(node.parse().ok()?)),
            None => (rest, None),
        };
        Some(Self { name: name.to_owned(), node }).filter(|slot| slot.path() == *path)
    }

    /// Returns the edit that writes these entries to the slot's record.
    pub fn edit(&self, entries: impl IntoIterator<Item = Entry>) -> (Path, Edit) {
        // An entry serializes as an object with one member: `{"field": value}`.
        let fields = entries.into_iter().filter_map(|entry| {
            let Value::Object(tagged) = json!(entry) else { return None };
            let (name, value) = tagged.into_iter().next()?;
            Some((name.parse().ok()?, value))
        });
        (self.path(), Edit { set: fields.collect(), ..Edit::default() })
    }
}

/// A certificate record, without private keys and chains. An unreadable field counts as missing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Record {
    /// The current certificate.
    pub issued: Option<Issued>,
    /// The key for the next certificate.
    pub next: Option<Key>,
    /// The node that wrote the next certificate's key, and therefore knows it.
    pub next_by: Option<NodeId>,
    /// The order for the next certificate.
    pub order: Option<Order>,
    /// The rate-limit clearance for the order's current attempt, written by the account's
    /// coordinating node.
    pub permit: Option<Permit>,
    /// The latest failure since the last certificate.
    pub failure: Option<FailedAttempt>,
    /// The CA's renewal window for the current certificate.
    pub window: Option<Window>,
    /// The latest request to revoke a certificate.
    pub revocation: Option<Revocation>,
    /// The results of the latest pre-flight check.
    pub findings: Vec<Finding>,
    /// The record's usage of the CA's rate limits.
    pub spent: Vec<RateLimitUsage>,
    /// When a user last requested a renewal.
    pub renew: u64,
    /// When a user last requested a retry.
    pub retry: u64,
    /// The deployment status on one node. Set only in per-node records.
    pub deployed: Option<Deployed>,
    /// When the record changed last.
    pub changed_ms: u64,
}

/// One field of a [`Record`], to be written.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "each is documented at its field of `Record`")]
pub enum Entry {
    Issued(Box<Issued>, Material),
    Next(Option<Key>, Material),
    Order(Option<Order>),
    Permit(Permit),
    #[serde(rename = "trouble")]
    Failure(Option<FailedAttempt>),
    Window(Window),
    Revocation(Revocation),
    Findings(Vec<Finding>),
    Spent(Vec<RateLimitUsage>),
    Renew(u64),
    Retry(u64),
    Deployed(Deployed),
}

impl Record {
    /// Reads a record. Fields merge one by one, so those that belong to an earlier certificate or
    /// attempt are ignored.
    pub(super) fn from_document(document: &Document) -> Self {
        let issued = newest_issued_certificate(document).map(|(issued, _)| issued);
        let serial = issued.as_ref().map(|issued| issued.leaf.serial.clone());
        let order =
            read_field::<Option<Order>>(document, "order").filter(|order| order.replaces == serial);
        let attempt = order.as_ref().and_then(|order| order.attempt);
        // The field holds the pair `[Key, Material]`.
        let next = document.value("next").and_then(|pair| Key::deserialize(&pair[0]).ok());
        let next_field = document.fields().find(|(field, ..)| field.as_str() == "next");
        Self {
            next_by: next_field.map(|(.., change)| change.dot.writer.node),
            next: next.filter(|next| issued.as_ref().is_none_or(|issued| issued.key.id != next.id)),
            permit: read_field::<Option<Permit>>(document, "permit")
                .filter(|permit| Some(permit.attempt) == attempt),
            failure: read_field::<Option<FailedAttempt>>(document, "trouble")
                .filter(|failure| failure.after == serial),
            window: read_field::<Option<Window>>(document, "window")
                .filter(|window| serial.as_ref() == Some(&window.serial)),
            revocation: read_field(document, "revocation"),
            findings: read_field(document, "findings"),
            spent: read_field(document, "spent"),
            renew: read_field(document, "renew"),
            retry: read_field(document, "retry"),
            deployed: read_field(document, "deployed"),
            changed_ms: document.stamp().map_or(0, |stamp| stamp.at.wall_ms()),
            issued,
            order,
        }
    }

    /// Returns the serial number of the current certificate.
    pub fn serial(&self) -> Option<&str> {
        Some(&self.issued.as_ref()?.leaf.serial)
    }

    /// Returns the outcome of the request to revoke the current certificate.
    pub(super) fn revocation_outcome(&self) -> Option<&Outcome> {
        let revocation = self.revocation.as_ref()?;
        (revocation.serial == self.serial()?).then_some(&revocation.outcome)
    }
}

fn read_field<T: DeserializeOwned + Default>(document: &Document, name: &str) -> T {
    document.value(name).and_then(|value| T::deserialize(value).ok()).unwrap_or_default()
}

/// Returns the newest certificate among concurrent writes, and its [`Material`] as JSON. Each write
/// holds the pair `[Issued, Material]`.
fn newest_issued_certificate(document: &Document) -> Option<(Issued, &Value)> {
    let pairs = document.siblings("issued").filter_map(|change| {
        let pair = change.set.get("issued")?;
        Some((Issued::deserialize(&pair[0]).ok()?, &pair[1], change.stamp()))
    });
    let newest = pairs.max_by_key(|(issued, _, stamp)| (issued.at_ms, *stamp));
    newest.map(|(issued, material, _)| (issued, material))
}

/// The private key and chain of a shared certificate. A per-node certificate keeps its key and
/// chain on that node's disk instead.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Material {
    /// The private key in PEM, encrypted for the nodes that receive the certificate.
    pub key: Option<Envelope>,
    /// The leaf and the certificates that lead to its root, in PEM.
    pub chain: Option<String>,
}

impl Material {
    /// Returns the location to which the encrypted key in a record is bound.
    pub fn key_location(datacenter: DataCenterId, record: &Path) -> SecretLocation<'_> {
        SecretLocation { datacenter, path: record.as_str(), field: "key" }
    }

    /// Returns the material that a record holds for this key ID.
    pub fn of(document: &Document, key: &str) -> Option<Self> {
        let material = match newest_issued_certificate(document) {
            Some((issued, material)) if issued.key.id == key => material,
            _ => &document.value("next").filter(|pair| pair[0]["id"] == key)?[1],
        };
        Self::deserialize(material).ok()
    }
}

/// The public metadata of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key {
    /// The first half of the SHA-256 of the public key, in hex.
    pub id: String,
    /// The key type, or `None` for an imported key.
    pub kind: Option<KeyType>,
    /// The nodes that have the private key.
    pub nodes: BTreeSet<NodeId>,
}

/// The details of a leaf certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Leaf {
    /// The serial number, in lowercase hex without leading zero bytes.
    pub serial: String,
    /// The DNS names and IP addresses, sorted.
    pub names: Vec<String>,
    /// The issuer's name.
    pub issuer: String,
    /// Start of validity, in milliseconds since the Unix epoch.
    pub from_ms: u64,
    /// Expiry time, in milliseconds since the Unix epoch.
    pub until_ms: u64,
    /// The identifier for ACME renewal information (RFC 9773, section 4.1).
    pub renewal_id: Option<String>,
}

/// A certificate that was issued.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issued {
    /// The certificate's details.
    pub leaf: Leaf,
    /// The hash of the names that were ordered. Stored separately because some CAs add a name to
    /// the certificate.
    pub ordered: u64,
    /// The certificate's key.
    pub key: Key,
    /// The issuer.
    pub source: Source,
    /// When the certificate was received.
    pub at_ms: u64,
    /// The time of the latest user request for a renewal ([`Record::renew`]) that this certificate
    /// fulfils.
    pub fulfils: u64,
    /// Number of consecutive earlier certificates for which the CA requested renewal within the
    /// first third of their lifetime. Used to back off from a CA that always requests early
    /// renewal.
    #[serde(default)]
    pub hurried: u32,
}

/// Where a certificate comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// An ACME CA.
    Acme {
        /// The CA's directory URL.
        directory: String,
        /// The name of the account.
        account: String,
        /// The requested profile.
        profile: Option<String>,
    },
    /// The cluster's internal CA.
    Internal {
        /// The CA's [generation](super::Authority::generation).
        generation: u64,
        /// The configured lifetime, in seconds.
        lifetime: u64,
    },
    /// Imported by a user.
    Imported,
}

/// An order at a CA. Each step is committed before the next one begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The node that processes the order.
    pub holder: NodeId,
    /// A random ID of the current attempt, or `None` between attempts.
    pub attempt: Option<u64>,
    /// The last completed step.
    pub step: Step,
    /// When the last step was completed.
    pub at_ms: u64,
    /// The hash of the names, source and key. An order is resumed only if it still matches.
    pub subject: u64,
    /// The serial number of the certificate that was current when the order began.
    pub replaces: Option<String>,
    /// The order's URL at the CA.
    pub url: Option<String>,
    /// The challenges that might currently be published. Recorded so that any node can withdraw
    /// them.
    pub challenges: Vec<Challenge>,
}

/// The steps of issuing a certificate, in order.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Step {
    /// The private key has been generated and stored.
    Key,
    /// The order is queued.
    Queued,
    /// The rate limits allow the order.
    Permitted,
    /// The CA has opened the order.
    Ordered,
    /// The CA's challenges have been received.
    Challenged,
    /// The challenges are published, and the pre-flight check is finished.
    Checked,
    /// The CA has validated all names.
    Validated,
    /// The CA has signed the certificate, and the chain is stored.
    Issued,
    /// All of the certificate's nodes serve it.
    Deployed,
}

impl Step {
    /// All steps, in order.
    pub const ALL: [Self; 9] = [
        Self::Key,
        Self::Queued,
        Self::Permitted,
        Self::Ordered,
        Self::Challenged,
        Self::Checked,
        Self::Validated,
        Self::Issued,
        Self::Deployed,
    ];
}

/// Confirmation by the account's coordinating node that an order attempt fits the CA's rate limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    /// The ID of the permitted attempt.
    pub attempt: u64,
    /// When the permit was granted.
    pub at_ms: u64,
}

/// A failed attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedAttempt {
    /// The error message, including any text returned by the CA.
    pub words: String,
    /// How many attempts have failed in a row.
    pub count: u32,
    /// When this attempt failed.
    pub at_ms: u64,
    /// When the next attempt is due.
    pub retry_ms: u64,
    /// End of the pause requested by the CA, or 0 if the CA was not the cause.
    pub pause_ms: u64,
    /// The account used.
    pub account: Option<String>,
    /// The hash of the settings used. If they change, the order is retried immediately.
    pub basis: u64,
    /// The serial number of the certificate that was current at the time.
    pub after: Option<String>,
}

/// The CA's suggested renewal window (RFC 9773, section 4.2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    /// The certificate's serial number.
    pub serial: String,
    /// Start of the window.
    pub from_ms: u64,
    /// End of the window.
    pub until_ms: u64,
}

/// A user's request to revoke a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// The certificate's serial number.
    pub serial: String,
    /// The reason code (RFC 5280, section 5.3.1).
    pub reason: u8,
    /// The outcome of the request.
    pub outcome: Outcome,
}

/// The outcome of a revocation request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// Still pending.
    Asked,
    /// Completed.
    Done,
    /// Failed, with the reason.
    Failed(String),
}

/// The status of deploying a certificate to the services on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployed {
    /// The serial number that was deployed last.
    pub serial: Option<String>,
    /// The hash of the certificate and target of the last deployment attempt.
    pub subject: u64,
    /// As in [`FailedAttempt`].
    pub basis: u64,
    /// The error of the last deployment attempt, if it failed.
    pub fault: Option<String>,
}
