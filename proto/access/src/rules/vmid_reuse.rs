//! Ends the permissions of a Proxmox VE guest when another guest gets its VMID.
//!
//! Proxmox VE offers the lowest free VMID, so a new guest often has the VMID of a destroyed guest.
//! A guest that has permissions therefore gets a record of its SMBIOS UUID and MAC addresses, and a
//! guest that shares none of them is a new one. It is not in the earlier one's pool either. Deny
//! rules stay, since keeping them is safe.

use std::collections::BTreeSet;

use peerage_crdt::{Edit, Path, Replica};
use peerage_inventory::{Engine, Guest};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use serde::{Deserialize, Serialize};

use crate::access_map::Access;
use crate::grant::Grant;
use crate::record::{AuditStamp, Subject};

/// The field of `@pve-guest/CLUSTER/VMID` that holds an [`Identity`].
const IDENTITY: &str = "identity";

/// The record of the guest that was last seen with a VMID.
#[derive(PartialEq, Serialize, Deserialize)]
struct Identity {
    /// The guest's MAC addresses, and the hash of its SMBIOS UUID.
    identifiers: BTreeSet<String>,
    /// The IDs of the grants that were seen together with the guest. Only these are revoked,
    /// because a later grant may be meant for the next guest with this VMID. The ID of the guest's
    /// pool is among them.
    grants: BTreeSet<String>,
}

/// Returns the edits that record the identities of the guests of the node `stamp.by`, and that
/// revoke the grants of the guests that have been replaced.
pub fn reused_vmid_edits(
    replica: &Replica,
    access: &Access,
    guests: &[Guest],
    stamp: &AuditStamp,
) -> Vec<(Path, Edit)> {
    let grants: Vec<&Grant> = access
        .grants()
        .filter(|grant| !grant.forbid && grant.place.as_str().contains("/guests/pve/"))
        .collect();

    let mut edits = Vec::new();
    for guest in guests.iter().filter(|guest| guest.engine == Engine::Pve) {
        edits.extend(guest_edits(replica, access, &grants, guest, stamp));
    }
    edits
}

/// Returns the edits for one guest. `grants` are the allow rules on all Proxmox VE guests.
fn guest_edits(
    replica: &Replica,
    access: &Access,
    grants: &[&Grant],
    guest: &Guest,
    stamp: &AuditStamp,
) -> Vec<(Path, Edit)> {
    let Ok(vmid) = guest.id.parse::<u32>() else { return Vec::new() };
    let identifiers = identifiers_of(guest);
    if identifiers.is_empty() {
        return Vec::new();
    }

    let cluster = cluster_key(guest, stamp.by);
    let path = system_record::path(&format!("@pve-guest/{cluster}/{vmid}"));
    let recorded = read_identity(replica, &path);

    // A grant on the guest can be stored under any of its hosts.
    let hosts = access.pve_hosts().hosts_in(&cluster, vmid).chain([&stamp.by]);
    let places: Vec<String> =
        hosts.map(|host| format!("/nodes/{host}/guests/pve/{vmid}")).collect();

    // Revoke the grants that belong to an earlier guest with this VMID.
    let mut edits = Vec::new();
    let mut kept_grants = BTreeSet::new();
    let predecessor = recorded.as_ref().filter(|old| old.identifiers.is_disjoint(&identifiers));
    for grant in grants {
        if !places.iter().any(|place| place == grant.place.as_str()) {
            continue;
        }
        let Some(id) = grant.id else { continue };
        if predecessor.is_some_and(|old| old.grants.contains(&id.to_string())) {
            edits.push((Subject::Grant(id).path(), Grant::revoke_edit(stamp)));
        } else {
            kept_grants.insert(id.to_string());
        }
    }

    if let Some(pool) = access.pools_of(stamp.by, Engine::Pve, &guest.id).sure {
        if predecessor.is_some_and(|old| old.grants.contains(&pool.to_string())) {
            edits.extend(access.removed_guest_edits(stamp.by, &guest.full_key()));
        } else {
            kept_grants.insert(pool.to_string());
        }
    }

    // Only a guest with grants or a pool needs a record.
    let identity = Identity { identifiers, grants: kept_grants };
    if identity.grants.is_empty() {
        if recorded.is_some() {
            edits.push(system_record::remove(path));
        }
    } else if recorded.as_ref() != Some(&identity) {
        edits.push(system_record::set(path, IDENTITY, &identity));
    }
    edits
}

fn identifiers_of(guest: &Guest) -> BTreeSet<String> {
    let mut identifiers: BTreeSet<String> = guest.macs.iter().cloned().collect();
    if let Some(hash) = guest.machine {
        identifiers.insert(format!("{hash:016x}"));
    }
    identifiers
}

/// Returns the scope in which a guest's VMID is unique: its Proxmox VE cluster, or else its node.
fn cluster_key(guest: &Guest, node: NodeId) -> String {
    if let Some(details) = guest.pve
        && let Some(cluster) = details.cluster
    {
        return format!("{cluster:016x}");
    }
    node.to_string()
}

fn read_identity(replica: &Replica, path: &Path) -> Option<Identity> {
    let document = replica.document(path)?;
    system_record::read(document, IDENTITY)
}
