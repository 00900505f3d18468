//! The nodes' WireGuard keys and the stage of each zone, as the replica stores them.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use serde::{Deserialize, Serialize};

use super::documents::RECORDS;
use super::plan::{LinkName, PublicKey};

/// The prefix of the records with the nodes' keys. The node's ID follows.
pub(super) const KEY_RECORDS: &str = "@network-key/";
pub(super) const KEY_FIELD: &str = "key";

/// The field of a zone's record that marks it as encrypted.
const ENCRYPTED: &str = "encrypted";

/// What one node publishes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeKey {
    pub(super) key: PublicKey,
    /// The zones that it still sends in plain text, each with whether it is ready to switch.
    pub(super) switching: BTreeMap<String, bool>,
}

/// What the replica says about encryption.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Encryption {
    pub(super) zones: BTreeSet<String>,
    /// By node ID.
    pub(super) keys: BTreeMap<String, NodeKey>,
}

impl Encryption {
    /// Reads the records. Any member can write one, so only a node's own writes count.
    pub fn read(replica: &Replica) -> Self {
        let mut encryption = Self::default();
        for (path, document) in replica.documents(RECORDS) {
            if document.value(ENCRYPTED).is_some() {
                encryption.zones.insert(path.as_str()[RECORDS.len()..].to_owned());
            }
        }
        for (path, document) in replica.documents(KEY_RECORDS) {
            let node = &path.as_str()[KEY_RECORDS.len()..];
            let changes = document.siblings(KEY_FIELD);
            let own = changes.filter(|change| change.dot.writer.node.to_string() == node).last();
            if let Some(Ok(key)) =
                own.and_then(|change| change.set.get(KEY_FIELD)).map(NodeKey::deserialize)
            {
                encryption.keys.insert(node.to_owned(), key);
            }
        }
        encryption
    }

    /// Returns whether a node that still sends a zone in plain text is ready to switch.
    pub(super) fn progress(&self, node: &str, zone: &str) -> Option<bool> {
        self.keys.get(node)?.switching.get(zone).copied()
    }
}

/// Returns the edit that marks a zone as encrypted, or removes that mark.
pub(super) fn zone_edit(zone: &str, is_encrypted: bool) -> (Path, Edit) {
    let path = system_record::path(&format!("{RECORDS}{zone}"));
    if is_encrypted {
        system_record::set(path, ENCRYPTED, &true)
    } else {
        system_record::remove(path)
    }
}

/// How a vnet's packets travel.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Plain,
    Switching,
    Encrypted,
}

pub(super) fn encrypted_name(vni: u32) -> LinkName {
    LinkName::try_from(format!("pwx{vni}")).expect("it has at most 11 characters")
}
