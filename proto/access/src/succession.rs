//! The edits with which references to a node follow it to a new name or a new ID.

use std::collections::{BTreeMap, BTreeSet};

use peerage_backups::jobs::retarget_edits;
use peerage_crdt::{Document, Edit, Path, Replica};
use peerage_inventory::{TAG_RECORDS, VM_HOST_RECORDS, vm_index};
use peerage_settings::system_record;
use peerage_types::id::NodeId;

use crate::{Access, Scope};

/// Returns the edits that give the node `new` the permissions, tags, pools and backup jobs of the
/// member `old`, which it replaces.
pub fn replacement_edits(
    replica: &Replica,
    access: &Access,
    old: NodeId,
    new: NodeId,
) -> Vec<(Path, Edit)> {
    let mut edits = Access::replace_node_edits(replica, old, new);
    edits.extend(vm_host_edits(replica, access, old, new));
    edits.extend(access.pools().replace_node_edits(old, new));
    edits.extend(retarget_edits(replica, &old.to_string(), &new.to_string()));

    if let Some(edit) = replica.document(&tags_path(old)).and_then(copy_edit) {
        edits.push((tags_path(new), edit));
    }
    edits
}

fn tags_path(node: NodeId) -> Path {
    system_record::path(&format!("{TAG_RECORDS}{node}"))
}

/// Returns the edits that restore the tags, and the hosts of each VM, from a backup into the new
/// cluster of `me`, which takes the place of `old_member`.
///
/// The records keep the old IDs, because a host that joins again can still have its ID.
pub fn restore_edits(
    backup: &Replica,
    access: &Access,
    old_member: Option<NodeId>,
    me: NodeId,
) -> Vec<(Path, Edit)> {
    let mut edits = BTreeMap::new();
    for (path, document) in backup.documents(TAG_RECORDS).chain(backup.documents(VM_HOST_RECORDS)) {
        if let Some(edit) = copy_edit(document) {
            edits.insert(path.clone(), edit);
        }
    }

    if let Some(old) = old_member.filter(|old| *old != me) {
        let mut inherited = vm_host_edits(backup, access, old, me);
        let old_tags = format!("{TAG_RECORDS}{old}");
        for (path, edit) in &edits {
            // `guest` is empty in the path of the node's own tags.
            if let Some(guest) = path.as_str().strip_prefix(&old_tags) {
                let path = system_record::path(&format!("{TAG_RECORDS}{me}{guest}"));
                inherited.push((path, edit.clone()));
            }
        }
        for (path, edit) in inherited {
            edits.entry(path).or_default().set.extend(edit.set);
        }
    }
    edits.into_iter().collect()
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
