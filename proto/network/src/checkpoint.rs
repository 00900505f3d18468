//! What a node remembers about its network across restarts: the documents that are confirmed, and
//! the changes that it holds back.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use peerage_cluster::roster::Roster;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::cluster::{Cluster, Host};
use super::documents::Documents;
use super::elements::Element;
use super::record::replace_names_with_ids;

type Fields = BTreeMap<String, Value>;

/// The persistent state of the network consumer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Checkpoint {
    /// The latest documents with which this node still reached its peers.
    pub confirmed: Documents,
    /// The versions that were rolled back together; `None` is a removal. They are held back until one
    /// of them changes.
    pub rejected: BTreeMap<String, Option<Fields>>,
    /// Whether the host may have a state other than the confirmed one.
    pub is_trying: bool,
    /// The confirmed elements that the host lacked before that change.
    pub trying: BTreeSet<Element>,
    /// The elements that are withheld until their document changes.
    refusals: Vec<Refusal>,
    /// Whether the helper has something to report that outlasts its document, such as detached guests.
    pub has_leftovers: bool,
    /// The text from which the MAC addresses of the bridges are derived. It never changes.
    pub mac_seed: String,
    /// The address that each tunnel uses for each peer, by vnet and node ID.
    pub endpoints: BTreeMap<String, BTreeMap<String, IpAddr>>,
    /// The ID of the member that each name in a zone's `peers` has meant.
    peer_names: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Refusal {
    element: Element,
    reason: String,
    /// The element's document at the time.
    fields: Option<Fields>,
}

impl Checkpoint {
    /// Completes a new checkpoint, or one of 8b12463e, which refers to nodes by their names.
    pub fn migrate(&mut self, me: &Host, roster: &Roster) {
        if self.mac_seed.is_empty() {
            self.mac_seed = if self.confirmed.is_empty() { &me.id } else { &me.name }.clone();
            let documents = self.confirmed.values_mut().chain(self.rejected.values_mut().flatten());
            for fields in documents {
                replace_names_with_ids(fields, roster);
            }
        }
    }

    /// Remembers which members `peers` names, and sets the hosts' `listed_as`.
    pub fn track_peer_names(&mut self, documents: &Documents, cluster: &mut Cluster) {
        let listed =
            documents.values().filter_map(|fields| fields.get("peers")?.as_array()).flatten();
        let ids_by_name = listed.filter_map(Value::as_str).filter_map(|name| {
            let current = cluster.hosts().find(|host| host.name == name).map(|host| &host.id);
            Some((name.to_owned(), current.or(self.peer_names.get(name))?.clone()))
        });
        self.peer_names = ids_by_name.collect();
        for host in cluster.others.iter_mut().chain([&mut cluster.me]) {
            let names = self.peer_names.iter().filter(|(_, id)| **id == host.id);
            host.listed_as = names.map(|(name, _)| name.clone()).collect();
        }
    }

    /// Stops holding back what has been edited since.
    pub fn release_edited(&mut self, documents: &Documents) {
        if self.rejected.iter().any(|(id, fields)| documents.get(id) != fields.as_ref()) {
            self.rejected.clear();
        }
        self.refusals
            .retain(|refusal| documents.get(refusal.element.document()) == refusal.fields.as_ref());
    }

    /// Returns the documents, with the confirmed versions in place of those that were rolled back.
    pub fn documents_to_apply(&self, documents: &Documents) -> Documents {
        let mut documents = documents.clone();
        for id in self.rejected.keys() {
            documents.remove(id);
            documents.extend(self.confirmed.get(id).map(|fields| (id.clone(), fields.clone())));
        }
        documents
    }

    /// Withholds an element until its document changes. Returns false if it is withheld already.
    pub fn refuse(&mut self, element: Element, reason: String, documents: &Documents) -> bool {
        let is_new = self.refusals.iter().all(|refusal| refusal.element != element);
        let fields = documents.get(element.document()).cloned();
        if is_new {
            self.refusals.push(Refusal { element, reason, fields });
        }
        is_new
    }

    /// Returns the elements that are withheld.
    pub fn refused(&self) -> BTreeSet<Element> {
        self.refusals.iter().map(|refusal| refusal.element.clone()).collect()
    }

    /// Returns the problem of each document that has one of `elements` withheld.
    pub fn refusal_problems(&self, elements: &BTreeSet<Element>) -> BTreeMap<String, String> {
        let refusals = self.refusals.iter().filter(|refusal| elements.contains(&refusal.element));
        let mut problems = BTreeMap::new();
        for Refusal { element, reason, .. } in refusals {
            let problem = format!("{reason}; the node retries when this document is edited");
            problems.insert(element.document().to_owned(), problem);
        }
        problems
    }
}
