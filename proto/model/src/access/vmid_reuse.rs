//! Ends the permissions of a Proxmox VE guest when another guest gets its VMID.
//!
//! Proxmox VE offers the lowest free VMID, so a new guest often has that of one that was destroyed.
//! A guest that has permissions therefore gets a record of its SMBIOS UUID and MAC addresses, and a
//! guest that shares none of them is a new one. Deny rules stay, since keeping them is safe.

use std::collections::BTreeSet;

use peerage_crdt::{Edit, Path, Replica};
use serde::{Deserialize, Serialize};

use super::access_map::Access;
use super::grant::Grant;
use super::record::{AuditStamp, Subject};
use crate::guests::{Engine, Guest};
use crate::system_record;

const IDENTITY: &str = "identity";

#[derive(PartialEq, Serialize, Deserialize)]
struct Identity {
    identifiers: BTreeSet<String>,
    /// The grants that were seen together with the guest. A later one may be meant for its successor.
    grants: BTreeSet<String>,
}

/// Returns the edits that record the identities of the guests of the node `stamp.by`, and that revoke
/// the grants of those that have been replaced.
pub fn reused_vmid_edits(
    replica: &Replica,
    access: &Access,
    guests: &[Guest],
    stamp: &AuditStamp,
) -> Vec<(Path, Edit)> {
    let grants = Vec::from_iter(
        access.grants().filter(|it| !it.forbid && it.place.as_str().contains("/guests/pve/")),
    );
    let mut edits = Vec::new();
    for guest in guests.iter().filter(|it| it.engine == Engine::Pve) {
        let uuid = guest.machine.map(|hash| format!("{hash:016x}"));
        let current = BTreeSet::from_iter(guest.macs.iter().cloned().chain(uuid));
        let Some(vmid) = guest.id.parse::<u32>().ok().filter(|_| !current.is_empty()) else {
            continue;
        };
        let cluster = guest
            .pve
            .and_then(|it| it.cluster)
            .map_or(stamp.by.to_string(), |it| format!("{it:016x}"));
        let path = system_record::path(&format!("@pve-guest/{cluster}/{vmid}"));
        let recorded: Option<Identity> =
            replica.document(&path).and_then(|it| system_record::read(it, IDENTITY));
        let hosts = access.pve_hosts().hosts_in(&cluster, vmid).chain([&stamp.by]);
        let places = Vec::from_iter(hosts.map(|host| format!("/nodes/{host}/guests/pve/{vmid}")));
        let own = grants
            .iter()
            .filter(|it| places.iter().any(|place| place == it.place.as_str()))
            .filter_map(|it| it.id);
        let replaced = recorded.as_ref().filter(|it| it.identifiers.is_disjoint(&current));
        let (inherited, kept): (Vec<_>, Vec<_>) =
            own.partition(|id| replaced.is_some_and(|it| it.grants.contains(&id.to_string())));
        edits.extend(
            inherited.into_iter().map(|id| (Subject::Grant(id).path(), Grant::revoke_edit(stamp))),
        );
        let identity = Identity {
            identifiers: current,
            grants: kept.iter().map(ToString::to_string).collect(),
        };
        match recorded {
            None if kept.is_empty() => {}
            Some(_) if kept.is_empty() => edits.push(system_record::remove(path)),
            Some(recorded) if recorded == identity => {}
            _ => edits.push(system_record::set(path, IDENTITY, &identity)),
        }
    }
    edits
}
