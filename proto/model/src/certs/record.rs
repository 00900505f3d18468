//! How far a certificate has come, as the replica holds it.
//!
//! `@cert/NAME` is the record of a shared certificate, and `@cert/NAME/NODE` that of one node. What must stay
//! together across a partition stands in one field. Times are in milliseconds since 1970.

use std::collections::BTreeSet;

use peerage_crdt::{Document, Edit, Path};
use peerage_types::id::NodeId;
use peerage_types::sealing::Envelope;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Challenge, Finding, KeyType, Spent};

/// The place of one certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Slot {
    /// The name of its document below `certs/`.
    pub name: String,
    /// The node whose own it is; `None` for a shared one.
    pub node: Option<NodeId>,
}

impl Slot {
    /// The slot of the same name for another node.
    #[must_use]
    pub fn of(&self, node: Option<NodeId>) -> Self {
        Self { name: self.name.clone(), node }
    }

    /// The path of its record.
    pub fn path(&self) -> Path {
        let node = self.node.map(|node| format!("/{node}")).unwrap_or_default();
        let path = format!("{}{}{node}", Path::CERT_RECORDS, self.name);
        path.parse().expect("the name was a short part of a path")
    }

    pub(crate) fn at(path: &Path) -> Option<Self> {
        let rest = path.as_str().strip_prefix(Path::CERT_RECORDS)?;
        let (name, node) = match rest.split_once('/') {
            Some((name, node)) => (name, Some(node.parse().ok()?)),
            None => (rest, None),
        };
        Some(Self { name: name.to_owned(), node }).filter(|slot| slot.path() == *path)
    }

    /// The edit that writes these entries into its record.
    pub fn edit(&self, entries: impl IntoIterator<Item = Entry>) -> (Path, Edit) {
        let fields = entries.into_iter().filter_map(|entry| {
            let Value::Object(tagged) = json!(entry) else { return None };
            let (name, value) = tagged.into_iter().next()?;
            Some((name.parse().ok()?, value))
        });
        (self.path(), Edit { set: fields.collect(), ..Edit::default() })
    }
}

/// A record without keys and chains. A field that cannot be read counts as missing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Record {
    /// The certificate in force.
    pub issued: Option<Issued>,
    /// The key for the next certificate.
    pub next: Option<Key>,
    /// The node that wrote that key, and so knows it.
    pub next_by: Option<NodeId>,
    /// The order for the next certificate.
    pub order: Option<Order>,
    /// The clerk's permit for the present attempt of that order.
    pub permit: Option<Permit>,
    /// The latest failure since the last certificate.
    pub trouble: Option<Trouble>,
    /// When the CA wants the certificate in force renewed.
    pub window: Option<Window>,
    /// The latest request to revoke a certificate.
    pub revocation: Option<Revocation>,
    /// The latest pre-flight.
    pub findings: Vec<Finding>,
    /// What it has cost of the CA's limits.
    pub spent: Vec<Spent>,
    /// When a person last asked for a new certificate.
    pub renew: u64,
    /// When a person last asked for another attempt.
    pub retry: u64,
    /// In the record of a node: what its programs have.
    pub deployed: Option<Deployed>,
    /// When the record changed last.
    pub changed_ms: u64,
}

/// One field of a [`Record`], to be written.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "each is told at its field of `Record`")]
pub enum Entry {
    Issued(Box<Issued>, Material),
    Next(Option<Key>, Material),
    Order(Option<Order>),
    Permit(Permit),
    Trouble(Option<Trouble>),
    Window(Window),
    Revocation(Revocation),
    Findings(Vec<Finding>),
    Spent(Vec<Spent>),
    Renew(u64),
    Retry(u64),
    Deployed(Deployed),
}

impl Record {
    pub(super) fn read(document: &Document) -> Self {
        fn field<T: DeserializeOwned + Default>(document: &Document, name: &str) -> T {
            document.value(name).and_then(|value| T::deserialize(value).ok()).unwrap_or_default()
        }
        let issued = newest(document).map(|(issued, _)| issued);
        let serial = issued.as_ref().map(|issued| issued.leaf.serial.clone());
        let is_current = |other: &String| serial.as_ref() == Some(other);
        let order = field::<Option<Order>>(document, "order").filter(|it| it.replaces == serial);
        let attempt = order.as_ref().and_then(|order| order.attempt);
        let next = document.value("next").and_then(|pair| Key::deserialize(&pair[0]).ok());
        let next_by = document.fields().find(|(field, ..)| field.as_str() == "next");
        Self {
            next_by: next_by.map(|(.., change)| change.dot.writer.node),
            next: next.filter(|next| issued.as_ref().is_none_or(|it| it.key.id != next.id)),
            permit: field::<Option<Permit>>(document, "permit")
                .filter(|permit| Some(permit.attempt) == attempt),
            trouble: field::<Option<Trouble>>(document, "trouble")
                .filter(|trouble| trouble.after == serial),
            window: field::<Option<Window>>(document, "window").filter(|it| is_current(&it.serial)),
            revocation: field(document, "revocation"),
            findings: field(document, "findings"),
            spent: field(document, "spent"),
            renew: field(document, "renew"),
            retry: field(document, "retry"),
            deployed: field(document, "deployed"),
            changed_ms: document.stamp().map_or(0, |stamp| stamp.at.wall_ms()),
            issued,
            order,
        }
    }

    /// The serial number of the certificate in force.
    pub fn serial(&self) -> Option<&str> {
        Some(&self.issued.as_ref()?.leaf.serial)
    }

    /// What became of the request to revoke the certificate in force.
    pub(super) fn revoked(&self) -> Option<&Outcome> {
        let own = self.revocation.as_ref().filter(|it| Some(it.serial.as_str()) == self.serial());
        own.map(|revocation| &revocation.outcome)
    }
}

/// The newest certificate, where two sides of a partition wrote one.
fn newest(document: &Document) -> Option<(Issued, &Value)> {
    let pairs = document.siblings("issued").filter_map(|change| {
        let pair = change.set.get("issued")?;
        Some((Issued::deserialize(&pair[0]).ok()?, &pair[1], change.stamp()))
    });
    let newest = pairs.max_by_key(|(issued, _, stamp)| (issued.at_ms, *stamp));
    newest.map(|(issued, material, _)| (issued, material))
}

/// The key and the chain of a shared certificate. A node keeps those of its own certificate on its disk.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Material {
    /// The private key in PEM, sealed for the named nodes.
    pub key: Option<Envelope>,
    /// The leaf and the certificates that lead to its root, in PEM.
    pub chain: Option<String>,
}

impl Material {
    /// What a record holds for the key of this id.
    pub fn of(document: &Document, key: &str) -> Option<Self> {
        let issued = newest(document).filter(|(issued, _)| issued.key.id == key);
        let next = || document.value("next").filter(|pair| pair[0]["id"] == key).map(|it| &it[1]);
        Self::deserialize(issued.map(|(_, material)| material).or_else(next)?).ok()
    }
}

/// What is public of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key {
    /// The first half of the SHA-256 of the public key, in hex.
    pub id: String,
    /// Its type; `None` for an imported key.
    pub kind: Option<KeyType>,
    /// The nodes that were given it.
    pub nodes: BTreeSet<NodeId>,
}

/// What a certificate says.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Leaf {
    /// Its serial number, in lower-case hex without leading zero bytes.
    pub serial: String,
    /// Its DNS names and IP addresses, sorted.
    pub names: Vec<String>,
    /// The name of its issuer.
    pub issuer: String,
    /// When it begins to be valid, in milliseconds since 1970.
    pub from_ms: u64,
    /// When it ends, in milliseconds since 1970.
    pub until_ms: u64,
    /// Its identifier for renewal information (RFC 9773, section 4.1).
    pub renewal_id: Option<String>,
}

/// A certificate that was issued.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issued {
    /// What it says.
    pub leaf: Leaf,
    /// The hash of the names that were ordered. Some CAs add a name.
    pub ordered: u64,
    /// Its key.
    pub key: Key,
    /// Where it came from.
    pub source: Source,
    /// When it came.
    pub at_ms: u64,
    /// The request for a renewal that it fulfils ([`Record::renew`]).
    pub fulfils: u64,
    /// How many certificates in a row before it the CA wanted renewed in the first third of their lives.
    #[serde(default)]
    pub hurried: u32,
}

/// Where a certificate comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// From a CA that speaks ACME.
    Acme {
        /// The CA's directory.
        directory: String,
        /// The name of the account.
        account: String,
        /// The profile that was asked for.
        profile: Option<String>,
    },
    /// From the Data Center's CA.
    Internal {
        /// Its [generation](super::Authority::generation).
        generation: u64,
        /// The lifetime that was set, in seconds.
        lifetime: u64,
    },
    /// From a person.
    Imported,
}

/// An order at a CA. Each step is committed before the next one begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The node that works on it.
    pub holder: NodeId,
    /// A random number for the present attempt; `None` between attempts.
    pub attempt: Option<u64>,
    /// The latest step that is done.
    pub step: Step,
    /// When that was.
    pub at_ms: u64,
    /// The hash of its names, its source and its key. An order for something else is not resumed.
    pub subject: u64,
    /// The serial number of the certificate in force when it began.
    pub replaces: Option<String>,
    /// Its URL at the CA.
    pub url: Option<String>,
    /// The challenges that may be published, so that any node can withdraw them.
    pub challenges: Vec<Challenge>,
}

/// The steps to a certificate, in their order.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Step {
    /// The key is committed.
    Key,
    /// The intent to order is committed.
    Queued,
    /// The budget has allowed the order.
    Permitted,
    /// The CA has opened the order.
    Ordered,
    /// The challenges are known.
    Challenged,
    /// They are published, and the pre-flight is over.
    Checked,
    /// The CA has validated all names.
    Validated,
    /// The CA has signed, and the chain is committed.
    Issued,
    /// All its nodes serve it.
    Deployed,
}

impl Step {
    /// All steps, in their order.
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

/// The clerk's word that an attempt fits into the budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    /// The attempt.
    pub attempt: u64,
    /// When it was given.
    pub at_ms: u64,
}

/// A failed attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trouble {
    /// What failed, with the CA's own words.
    pub words: String,
    /// How many attempts have failed in a row.
    pub count: u32,
    /// When this one failed.
    pub at_ms: u64,
    /// When the next one is due.
    pub retry_ms: u64,
    /// Until when the CA is left alone; 0 where the CA was not the cause.
    pub pause_ms: u64,
    /// The account that it failed with.
    pub account: Option<String>,
    /// The hash of the settings that it failed with. Other settings are tried at once.
    pub basis: u64,
    /// The serial number of the certificate in force then.
    pub after: Option<String>,
}

/// The time in which the CA wants a certificate renewed (RFC 9773, section 4.2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    /// The certificate.
    pub serial: String,
    /// When it opens.
    pub from_ms: u64,
    /// When it closes.
    pub until_ms: u64,
}

/// A person's request to revoke a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// The certificate.
    pub serial: String,
    /// The code of the reason (RFC 5280, section 5.3.1).
    pub reason: u8,
    /// What became of the request.
    pub outcome: Outcome,
}

/// What became of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// Nothing yet.
    Asked,
    /// It is done.
    Done,
    /// It failed, for this reason.
    Failed(String),
}

/// What the programs of one node have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployed {
    /// The serial number that was deployed last.
    pub serial: Option<String>,
    /// The hash of what was tried last: a certificate, and where it goes.
    pub subject: u64,
    /// As in [`Trouble`].
    pub basis: u64,
    /// Why that failed.
    pub fault: Option<String>,
}
