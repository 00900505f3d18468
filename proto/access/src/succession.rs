//! The edits with which references to a node follow it to a new name or a new ID.

use std::collections::{BTreeMap, BTreeSet};

use peerage_backups::jobs::retarget_edits;
use peerage_backups::lineage::FormerMember;
use peerage_crdt::{Document, Edit, Path, Replica};
use peerage_inventory::affinity::{self, AffinityRule};
use peerage_inventory::{TAG_RECORDS, VM_HOST_RECORDS, vm_index};
use peerage_network::PortForward;
use peerage_settings::{map_node_refs, system_record};
use peerage_types::id::NodeId;

use crate::approval::{self, Author};
use crate::{Access, Scope};

/// Returns the edits that give the node `new` the permissions, tags, pools, port forwards and backup jobs
/// of the member `old`, which it replaces.
pub fn replacement_edits(
    replica: &Replica,
    access: &Access,
    old: NodeId,
    new: NodeId,
) -> Vec<(Path, Edit)> {
    let mut edits = Access::replace_node_edits(replica, old, new);
    edits.extend(vm_host_edits(replica, access, old, new));
    edits.extend(access.pools().replace_node_edits(old, new));
    edits.extend(AffinityRule::replace_node_edits(replica, old, new));
    edits.extend(retarget_edits(replica, &old.to_string(), &new.to_string()));
    for forward in
        PortForward::all(replica).into_iter().filter(|forward| forward.node == old.to_string())
    {
        edits.push(forward.removal());
        edits.push(PortForward { node: new.to_string(), ..forward }.edit());
    }

    if let Some(edit) = replica.document(&tags_path(old)).and_then(copy_edit) {
        edits.push((tags_path(new), edit));
    }
    edits
}

fn tags_path(node: NodeId) -> Path {
    system_record::path(&format!("{TAG_RECORDS}{node}"))
}

/// Returns the edits that restore the tags, the affinity rules, the hosts of each VM and the index of
/// VMs from a backup.
///
/// The records keep the old IDs, until [`takeover_edits`] passes them on.
pub fn restore_edits(backup: &Replica) -> Vec<(Path, Edit)> {
    let prefixes = [TAG_RECORDS, VM_HOST_RECORDS, vm_index::NODES, affinity::ROOT];
    let documents = prefixes.into_iter().flat_map(|prefix| backup.documents(prefix));
    documents.filter_map(|(path, document)| Some((path.clone(), copy_edit(document)?))).collect()
}

/// Returns the edits with which the new member `new`, called `name`, takes the place of a member of
/// the cluster that this one was restored from. Returns `None` if no place waits for it.
pub fn takeover_edits(
    replica: &Replica,
    access: &Access,
    new: NodeId,
    name: &str,
) -> Option<Vec<(Path, Edit)>> {
    let (old, member) = FormerMember::vacancy_for(replica, new, name)?;
    let mut edits = BTreeMap::new();
    if old == new {
        edits.extend(retarget_edits(replica, &member.name, name));
    } else {
        edits.extend(replacement_edits(replica, access, old, new));
        edits.extend(node_list_edits(replica, old, new));

        let old_tags = format!("{TAG_RECORDS}{old}");
        for (path, document) in replica.documents(&old_tags) {
            if let Some(guest) = path.as_str().strip_prefix(&old_tags)
                && let Some(edit) = copy_edit(document)
            {
                edits.insert(system_record::path(&format!("{TAG_RECORDS}{new}{guest}")), edit);
            }
        }
    }

    let record = FormerMember { is_vacant: false, successor: Some(new), ..member };
    Some(edits.into_iter().chain([record.edit(&old)]).collect())
}

/// Returns the edits that name `new` in place of `old` in all settings.
fn node_list_edits(replica: &Replica, old: NodeId, new: NodeId) -> Vec<(Path, Edit)> {
    let old = old.to_string();
    let rename = |node: &str| if node == old { new.to_string() } else { node.to_owned() };
    let author = Author {
        name: "",
        can_read_secrets: &|_| true,
        can_read_secrets_below: &|_| false,
        supplied: &BTreeSet::new(),
        is_revert: false,
    };

    let mut edits = Vec::new();
    // The empty prefix selects all settings, but no system records.
    for (path, document) in replica.documents("") {
        let mut edit = Edit::default();
        for (field, value, _) in document.fields() {
            if let Some(renamed) = map_node_refs(path.as_str(), field.as_str(), value, &rename)
                && renamed != *value
            {
                edit.set.insert(field.clone(), renamed);
            }
        }
        if edit.set.is_empty() {
            continue;
        }

        // The nodes can be a destination of secrets. What was approved stays so, and nothing else.
        let write = [(path.clone(), edit)];
        if approval::check(replica, path).is_ok() {
            let approvals = approval::approval_record_edits(replica, &write, author);
            edits.extend(approvals.unwrap_or_default());
        }
        edits.extend(write);
    }
    edits
}

/// Returns the edits that add `new` to the hosts of the VMs that `old` is known to have hosted.
///
/// A rule that is rewritten from `old` to `new` would otherwise no longer reach a VM that has left
/// `old`, or that is recovered from it later.
fn vm_host_edits(
    replica: &Replica,
    access: &Access,
    old: NodeId,
    new: NodeId,
) -> Vec<(Path, Edit)> {
    let mut paths: Vec<_> = access.grants().map(|grant| &grant.place).collect();
    for scope in access.tokens().flat_map(|token| &token.scopes) {
        if let Scope::Role(_, path) = scope {
            paths.push(path);
        }
    }
    paths.retain(|path| path.node() == Some(old));
    let mut uuids: BTreeSet<&str> = paths.into_iter().filter_map(|path| path.vm_uuid()).collect();
    for entry in access.pools().entries() {
        if entry.node == old && entry.guest.engine.is_manageable(&entry.guest.key) {
            uuids.insert(&entry.guest.key);
        }
    }
    // A rule on `old` can name any UUID. A record for a VM of another node would make the rule reach
    // that VM at its first migration, which adds to the same record.
    uuids.retain(|uuid| vm_index::nodes_of(replica, uuid).contains(&old));

    let hosts = access.pve_hosts().vms();
    for (path, _) in replica.documents(VM_HOST_RECORDS) {
        let Some(uuid) = path.as_str().strip_prefix(VM_HOST_RECORDS) else { continue };
        let was_hosted_by_old = hosts.with(&old, uuid).is_some();
        if was_hosted_by_old {
            uuids.insert(uuid);
        } else {
            // The record belongs to a VM of other nodes that has the same UUID.
            uuids.remove(uuid);
        }
    }
    uuids.into_iter().filter_map(|uuid| hosts.edit(uuid, new, old)).collect()
}

/// Returns the edit that sets all fields of a document, if it has any.
fn copy_edit(document: &Document) -> Option<Edit> {
    let fields = document.fields().map(|(field, value, _)| (field.clone(), value.clone()));
    let edit = Edit { set: fields.collect(), ..Edit::default() };
    if edit.set.is_empty() { None } else { Some(edit) }
}
