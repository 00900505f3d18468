//! The settings that `peerage setup` registers for a host: the storage `local`, and a NAT network.
//!
//! All such hosts share one document, whose field `nodes` lists them. That field is a single
//! register of the CRDT, so hosts that add themselves concurrently conflict, and
//! [`merge_edits`] then writes the union. A document that a user has created is never changed.

mod documents;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use peerage_cluster::roster::Roster;
use peerage_crdt::{Actor, Conflict, Document, Edit, Path, Replica};
use peerage_network::Cidr;
use peerage_settings::{TYPE, effective_fields_for_node, system_record};
use peerage_types::id::NodeId;
use serde_json::Value;

pub use self::documents::parse_routes;
use self::documents::{COMMENT, NAT_NAMES, STORAGE_NAMES};

/// The prefix of the records that say which parts a node has registered in this cluster.
const RECORDS: &str = "@setup/";

const NODES: &str = "nodes";

/// What a host can register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// A directory for disks, images and backups.
    Storage,
    /// A simple zone with a vnet, DHCP and source NAT.
    Nat,
}

impl Part {
    const ALL: [Self; 2] = [Self::Storage, Self::Nat];

    /// Returns the name that the part gets unless a user has taken it.
    pub fn default_name(self) -> &'static str {
        self.names()[0]
    }

    /// Returns whether `node` has registered the part in this cluster before.
    pub fn is_registered(self, replica: &Replica, node: NodeId) -> bool {
        let record = replica.document(&record_path(node));
        record.is_some_and(|record| record.value(self.record_field()).is_some())
    }

    fn names(self) -> [&'static str; 2] {
        match self {
            Self::Storage => STORAGE_NAMES,
            Self::Nat => NAT_NAMES,
        }
    }

    fn record_field(self) -> &'static str {
        match self {
            Self::Storage => "storage",
            Self::Nat => "nat",
        }
    }

    /// Returns the paths of the part's documents. The first has the field `nodes`, and the last
    /// has the directory or the subnet.
    pub fn paths(self, name: &str) -> Vec<Path> {
        match self {
            Self::Storage => vec![documents::storage_path(name)],
            Self::Nat => documents::nat_paths(name).to_vec(),
        }
    }
}

/// What a registration does to the settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Creates the documents.
    Create,
    /// Adds the node to documents that another host has registered.
    AddNode,
    /// Changes nothing, because the node is registered.
    Keep,
    /// Changes nothing, because a user's storage of that name serves the node's VMs.
    UseExisting,
}

/// The registration of one part.
#[derive(Debug)]
pub struct Registration {
    /// The ID of the storage or the vnet.
    pub name: &'static str,
    /// What the edits do.
    pub action: Action,
    /// The storage's directory, or the vnet's subnet.
    pub location: Option<String>,
    /// The edits of the settings.
    pub edits: Vec<(Path, Edit)>,
}

/// Why a part cannot be registered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RegistrationError {
    /// Users' documents have all of the storage's names, or its directories.
    #[error("other storages have the names local and local-vms, or their directories in /mnt")]
    StorageNamesTaken,
    /// Users' documents have all of the network's names.
    #[error("other networks have the names nat and vmnat")]
    NatNamesTaken,
    /// Each subnet overlaps a route, a member or another subnet.
    #[error("each subnet for the NAT network overlaps a network that is in use")]
    NoFreeSubnet,
    /// Another host has chosen a subnet that this host routes elsewhere.
    #[error("the NAT network's subnet {0} overlaps a route of this host")]
    SubnetInUse(Cidr),
}

/// The node that registers, and what it knows.
#[derive(Clone, Copy)]
pub struct Registrant<'a> {
    /// The cluster's data.
    pub replica: &'a Replica,
    /// The cluster's members.
    pub roster: &'a Roster,
    /// The node.
    pub node: NodeId,
    /// The networks that its host routes, which a new subnet must not overlap.
    pub routes: &'a [Cidr],
}

impl Registrant<'_> {
    /// Plans the registration of a part.
    ///
    /// # Errors
    /// If the settings leave no name or subnet for it.
    pub fn plan(&self, part: Part) -> Result<Registration, RegistrationError> {
        let own_name = part.names().into_iter().find(|name| self.has_own_documents(part, name));
        let is_listed = own_name.is_some_and(|name| self.is_listed(&part.paths(name)[0]));
        if part == Part::Storage && !is_listed && self.has_usable_foreign_storage() {
            let name = part.default_name();
            let location = self.location(part, name, &[]);
            let edits = Vec::new();
            return Ok(Registration { name, action: Action::UseExisting, location, edits });
        }

        let name =
            own_name.or_else(|| part.names().into_iter().find(|name| self.is_free(part, name)));
        let Some(name) = name else {
            return Err(match part {
                Part::Storage => RegistrationError::StorageNamesTaken,
                Part::Nat => RegistrationError::NatNamesTaken,
            });
        };

        let mut edits = self.missing_documents(part, name)?;
        let mut action = if edits.is_empty() { Action::Keep } else { Action::Create };
        let list_path = part.paths(name).swap_remove(0);
        if let Some(document) = self.document(&list_path)
            && !is_listed
        {
            let mut nodes = merged_nodes(document, self.roster);
            nodes.insert(self.node.to_string());
            edits.push(system_record::set(list_path, NODES, &nodes));
            action = Action::AddNode;
        }
        let location = self.location(part, name, &edits);
        if action == Action::AddNode
            && let Some(subnet) = location.clone().and_then(|text| Cidr::try_from(text).ok())
            && documents::is_routed(&subnet, self.routes)
        {
            return Err(RegistrationError::SubnetInUse(subnet));
        }
        Ok(Registration { name, action, location, edits })
    }

    /// Returns the edit that records these parts as registered, unless they all are.
    pub fn record_edit(&self, parts: &[Part]) -> Option<(Path, Edit)> {
        let mut edit = Edit::default();
        for part in parts.iter().filter(|part| !part.is_registered(self.replica, self.node)) {
            edit.set.insert(system_record::field(part.record_field()), true.into());
        }
        if edit.set.is_empty() { None } else { Some((record_path(self.node), edit)) }
    }

    fn document(&self, path: &Path) -> Option<&Document> {
        self.replica.document(path).filter(|document| document.exists())
    }

    /// Returns whether the part exists under this name, and no document of it is a user's.
    fn has_own_documents(&self, part: Part, name: &str) -> bool {
        let paths = part.paths(name);
        let mut documents = paths.iter().filter_map(|path| self.document(path));
        self.document(&paths[0]).is_some() && documents.all(is_own)
    }

    /// Returns whether a document has the node in `nodes`, or applies to all nodes.
    fn is_listed(&self, path: &Path) -> bool {
        let Some(document) = self.document(path) else { return false };
        match document.value(NODES) {
            Some(nodes) => node_ids(nodes).any(|id| id == self.node.to_string()),
            None => true,
        }
    }

    fn has_usable_foreign_storage(&self) -> bool {
        let path = documents::storage_path(Part::Storage.default_name());
        let Some(document) = self.document(&path).filter(|document| !is_own(document)) else {
            return false;
        };
        let Some(fields) = effective_fields_for_node(&path, document, self.roster, &self.node)
        else {
            return false;
        };
        let content = fields.get("content").and_then(Value::as_array);
        content.is_some_and(|content| content.iter().any(|name| name == "images"))
    }

    fn is_free(&self, part: Part, name: &str) -> bool {
        let directory = Value::from(documents::storage_directory(name));
        let has_directory =
            |(_, storage): (&Path, &Document)| storage.value("path") == Some(&directory);
        if part == Part::Storage && self.replica.documents("storage/").any(has_directory) {
            return false;
        }
        part.paths(name).iter().all(|path| self.document(path).is_none())
    }

    /// Returns the edits that create those of the part's documents that do not exist.
    fn missing_documents(
        &self,
        part: Part,
        name: &str,
    ) -> Result<Vec<(Path, Edit)>, RegistrationError> {
        let mut edits = match part {
            Part::Storage => vec![documents::storage(name, self.node)],
            Part::Nat => vec![documents::nat_zone(name, self.node), documents::nat_vnet(name)],
        };
        let [_, _, subnet_path] = documents::nat_paths(name);
        if part == Part::Nat && self.document(&subnet_path).is_none() {
            let network = documents::choose_subnet(self.replica, self.roster, self.routes);
            let network = network.ok_or(RegistrationError::NoFreeSubnet)?;
            edits.push(documents::nat_subnet(name, network));
        }
        edits.retain(|(path, _)| self.document(path).is_none());
        Ok(edits)
    }

    /// Returns the directory or the subnet that the part has after the edits.
    fn location(&self, part: Part, name: &str, edits: &[(Path, Edit)]) -> Option<String> {
        let path = part.paths(name).pop()?;
        let field = match part {
            Part::Storage => "path",
            Part::Nat => "cidr",
        };
        let value = match self.document(&path) {
            Some(document) => document.value(field),
            None => edits.iter().find(|(edited, _)| *edited == path)?.1.set.get(field),
        };
        Some(value?.as_str()?.to_owned())
    }
}

/// A conflict between hosts that have added themselves to one document.
#[derive(Debug)]
pub struct Merge {
    /// The node whose write is in effect.
    pub winner: NodeId,
    /// The edit that lists the nodes of all sides.
    pub edit: (Path, Edit),
}

/// Returns the conflicts that concurrent registrations have left. A conflict with a user's edit is
/// not among them, because only a user can resolve it.
pub fn merge_edits(replica: &Replica, roster: &Roster) -> Vec<Merge> {
    let mut merges = Vec::new();
    for part in Part::ALL {
        for name in part.names() {
            let path = part.paths(name).swap_remove(0);
            let Some(document) = replica.document(&path) else { continue };
            let Some(conflict) = registration_conflict(document) else { continue };
            let edit = system_record::set(path, NODES, &merged_nodes(document, roster));
            merges.push(Merge { winner: conflict.winner.change.dot.writer.node, edit });
        }
    }
    merges
}

/// Returns the author of all registrations, by which their changes are recognized.
pub fn actor() -> Actor {
    Actor { via: "setup".into(), ..Actor::agent() }
}

fn record_path(node: NodeId) -> Path {
    system_record::path(&format!("{RECORDS}{node}"))
}

/// Returns whether a registration has created the document. Either its author or its comment
/// suffices: the author survives an edit of the comment, and the comment survives an export and
/// import. A storage that a user has marked as shared is theirs, because a new host's directory
/// would not have its contents.
fn is_own(document: &Document) -> bool {
    let is_by_registration = document
        .fields()
        .any(|(field, _, change)| field.as_str() == TYPE && *change.actor == actor());
    let has_comment = document.value("comment").is_some_and(|comment| comment == COMMENT);
    let is_shared = document.value("shared").is_some_and(|shared| shared == true);
    (is_by_registration || has_comment) && !is_shared
}

/// Returns the conflict of the field `nodes`, if registrations have written all of its sides.
fn registration_conflict(document: &Document) -> Option<Conflict> {
    let mut conflicts = document.conflicts().into_iter();
    let conflict = conflicts.find(|conflict| conflict.field.as_str() == NODES)?;
    let sides = conflict.losers.iter().chain([&conflict.winner]);
    let is_by_registrations = sides.map(|side| &side.change).all(|change| *change.actor == actor());
    is_by_registrations.then_some(conflict)
}

/// Returns the nodes of a document, with those that a concurrent registration hides, and without
/// former members.
fn merged_nodes(document: &Document, roster: &Roster) -> BTreeSet<String> {
    let mut lists = Vec::from_iter(document.value(NODES).cloned());
    if let Some(conflict) = registration_conflict(document) {
        lists.extend(conflict.losers.into_iter().filter_map(|side| side.value));
    }

    lists.iter().flat_map(node_ids).filter(|id| !has_left(roster, id)).map(str::to_owned).collect()
}

/// An ID that the roster lacks can be a new member whose admission has not arrived yet.
fn has_left(roster: &Roster, id: &str) -> bool {
    id.parse().is_ok_and(|id| roster.member(&id).is_some() && !roster.is_current(&id))
}

fn node_ids(nodes: &Value) -> impl Iterator<Item = &str> {
    nodes.as_array().into_iter().flatten().filter_map(Value::as_str)
}
