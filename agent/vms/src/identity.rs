//! A VM's *identity*: the permissions, pool, tags and history that are tied to its UUID. They apply
//! on each node that it has migrated between, and end when it is removed.
//!
//! The identity ends only when a worker, the privileged process that works on libvirt, reports that
//! it has removed the VM. A VM that merely vanishes from libvirt's list keeps its identity, and a
//! VM with the same UUID on an unrelated node does not get it. Deny rules are never deleted, since
//! they still hide the VM's tasks.

mod pending;
mod restoration;
mod saved;

use std::collections::BTreeSet;

use peerage_access_proto::{Allocation, AuditStamp, Grant, Subject};
use peerage_api::ApiError;
use peerage_backups::jobs::BackupRecord;
use peerage_backups::replication;
use peerage_crdt::{Actor, Edit, Path, Replica};
use peerage_guest::vm::VmId;
use peerage_inventory::{GuestKey, Health, vm_index, vmids};
use peerage_network::PortForward;
use peerage_node::membership::Membership;
use peerage_node::replica::{Edits, TransactionError, Views, WriteFailure};
use peerage_types::id::{NodeId, PoolId};
use tracing::warn;

pub use self::restoration::{Restoration, RestoredAs};
pub use self::saved::{Provenance, SavedIdentity};
use super::Vms;
use super::worker::failed;

/// The replica cannot be written.
#[derive(Debug, thiserror::Error)]
#[error("the permissions and tags of a removed VM cannot be deleted yet: {0}")]
pub(super) struct IdentityError(WriteFailure);

/// Whether other nodes have a VM.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Listed,
    /// A node, or its libvirt, does not answer.
    Unknown,
    Absent,
}

pub(super) fn guest_key(id: &VmId) -> GuestKey {
    GuestKey { engine: id.engine(), key: id.to_string() }
}

impl Vms {
    /// Makes the permissions and the tags of a VM apply on both nodes of a migration.
    pub(super) async fn extend_identity_to_peer(
        &self,
        membership: &Membership,
        vm: &VmId,
        peer: NodeId,
    ) -> Result<(), ApiError> {
        let vm = vm.clone();
        let me = membership.me;
        let written = commit_edits(membership, move |_, views| {
            // Despite its name, `pve_hosts` also knows which nodes have hosted each libvirt VM.
            let vm_hosts = views.access.pve_hosts().vms();
            // There is no edit if both nodes are recorded already.
            vm_hosts.edit(vm.as_str(), me, peer).into_iter().collect::<Edits>()
        });
        written.await.map_err(|why| {
            failed(format!("the VM's permissions cannot be extended to the target: {why}"))
        })
    }

    /// Puts a new VM of this node into a pool.
    pub(super) async fn join_pool(&self, vm: &VmId, pool: PoolId) -> Result<(), ApiError> {
        let Some(membership) = self.0.node.membership() else { return Ok(()) };
        let me = membership.me;
        let guest = guest_key(vm);
        let decide =
            move |_: &Replica, views: &Views| views.access.move_guest_edits(me, &guest, Some(pool));
        commit_edits(&membership, decide).await.map_err(|why| {
            let message = format!("the VM exists, but cannot be added to its pool: {why}");
            failed(message).hint("an administrator can add it with `peerage pool add-guest`")
        })
    }

    /// Tags a new guest of this node. The handler has checked the tags.
    pub(super) async fn add_tags(&self, vm: &VmId, tags: Vec<String>) -> Result<(), ApiError> {
        let Some(membership) = self.0.node.membership() else { return Ok(()) };
        let edit = membership.labels().tag_edit(&membership.me, Some(&guest_key(vm)), (&tags, &[]));
        let edit = edit.map_err(|why| failed(why.to_string()))?;
        let decide = move |_: &Replica, _: &Views| Vec::from_iter(edit);
        commit_edits(&membership, decide).await.map_err(|why| {
            failed(format!("the guest exists, but cannot be tagged: {why}"))
                .hint("add the tags with `peerage guest tag`")
        })
    }

    /// Returns the nodes under which the replica has a migration, a grant, the pool or a tag of a VM.
    pub fn recorded_hosts(&self, vm: &VmId) -> BTreeSet<NodeId> {
        let Some(membership) = self.0.node.membership() else { return BTreeSet::new() };
        let access = membership.replica.views().borrow().access.clone();
        let mut hosts = access.pve_hosts().vms().all(vm.as_str());
        hosts.extend(access.pools().nodes_with(vm.engine(), vm.as_str()));

        let suffix = format!("/guests/{}/{vm}", vm.engine());
        for grant in access.grants() {
            if let Some(node_path) = grant.place.as_str().strip_suffix(&suffix)
                && let Ok(host) = node_path.trim_start_matches("/nodes/").parse()
            {
                hosts.insert(host);
            }
        }
        let labels = membership.labels();
        for member in membership.roster().all() {
            if !labels.tags_of_guest(&member.id, vm.engine(), vm.as_str()).is_empty() {
                hosts.insert(member.id);
            }
        }
        hosts
    }

    /// Makes the permissions and the tags that a VM has under `hosts` apply on this node.
    ///
    /// # Errors
    /// The replica cannot be written.
    pub async fn link_hosts(&self, vm: &VmId, hosts: &BTreeSet<NodeId>) -> Result<(), ApiError> {
        let Some(membership) = self.0.node.membership() else { return Ok(()) };
        for host in hosts.iter().filter(|host| **host != membership.me) {
            let access = membership.replica.views().borrow().access.clone();
            let missing_link = access.pve_hosts().vms().edit(vm.as_str(), membership.me, *host);
            if missing_link.is_some() {
                self.extend_identity_to_peer(&membership, vm, *host).await?;
            }
        }
        Ok(())
    }

    /// Gives this host's VMs the permissions and tags that they had before it joined with a new
    /// identity. A former ID that is still a member may belong to the original of a cloned host.
    pub(super) async fn link_former_identities(&self, former_ids: &[String]) {
        let Some(membership) = self.0.node.membership() else { return };
        let roster = membership.roster();
        let mut former: BTreeSet<NodeId> = former_ids.iter().flat_map(|id| id.parse()).collect();
        former.retain(|id| roster.member(id).is_some() && !roster.is_current(id));
        if former.is_empty() {
            return;
        }

        for guest in &self.0.guests.inventory().guests {
            if guest.is_manageable()
                && let Ok(vm) = guest.id.parse()
                && let Err(error) = self.link_hosts(&vm, &former).await
            {
                warn!(%vm, %error, "cannot link the VM to this node's former identity");
            }
        }
    }

    /// Deletes the history, grants, tags and backup records of removed VMs. A repeated call writes
    /// nothing to the replica.
    pub(super) async fn end_identities(&self, removed: Vec<GuestKey>) -> Result<(), IdentityError> {
        for guest in &removed {
            self.0.guests.remove_history(guest);
            self.0.resources.remove_guest_history(guest);
        }
        let Some(membership) = self.0.node.membership() else { return Ok(()) };
        let me = membership.me;
        let at_ms = self.0.node.now().wall_ms;

        // If a migration has left a VM on two nodes, an operator removes one copy. The other copy
        // still needs the grants, tags and backup records.
        let access = membership.replica.views().borrow().access.clone();
        let mut absent_everywhere = Vec::new();
        for guest in removed {
            let mut other_hosts = access.pve_hosts().hosts_of(&me, guest.engine, &guest.key);
            other_hosts.retain(|host| *host != me && membership.roster().is_current(host));
            // If a node does not answer, the recovery at the agent's next start asks again.
            if self.presence_on(&other_hosts, &guest).await == Presence::Absent {
                absent_everywhere.push(guest);
            }
        }

        let stamp = AuditStamp { by: me, actor: Actor::agent(), at_ms };
        let written = commit_edits(&membership, move |replica, views| {
            // If a removed node is still listed as its host, this node has removed only a stale original.
            absent_everywhere.retain(|guest| {
                vm_index::nodes_of(replica, &guest.key)
                    .iter()
                    .all(|node| views.roster.is_current(node))
            });
            removal_edits(replica, views, me, &absent_everywhere, &stamp)
        });
        written.await.map_err(IdentityError)
    }

    /// Refreshes the inventories of `hosts`, and returns whether one of them has the guest.
    pub(super) async fn presence_on(&self, hosts: &[NodeId], guest: &GuestKey) -> Presence {
        if hosts.is_empty() {
            return Presence::Absent;
        }
        for host in hosts {
            self.0.guests.refresh(*host);
        }
        let listings = self.0.guests.fetch_guests(hosts).await;
        let mut presence = Presence::Absent;
        for host in hosts {
            let fresh_listing = listings.get(host).filter(|listing| listing.age.is_none());
            let Some(listing) = fresh_listing else {
                presence = Presence::Unknown;
                continue;
            };
            if listing.inventory.guest(guest).is_some() {
                return Presence::Listed;
            }
            let mut sources = listing.inventory.sources.iter();
            let engine_answers = sources
                .any(|status| status.source.engine == guest.engine && status.health == Health::Ok);
            if !engine_answers {
                presence = Presence::Unknown;
            }
        }
        presence
    }
}

/// Computes edits and writes them to the replicated state, in one transaction.
pub(super) async fn commit_edits(
    membership: &Membership,
    compute_edits: impl FnOnce(&Replica, &Views) -> Edits + Send + 'static,
) -> Result<(), WriteFailure> {
    struct NothingToWrite;

    let wants_receipt = false;
    let write =
        membership.replica.transact(Actor::agent(), wants_receipt, move |replica, views| {
            let edits = compute_edits(replica, views);
            if edits.is_empty() { Err(NothingToWrite) } else { Ok(((), edits)) }
        });
    match write.await {
        Ok(_) | Err(TransactionError::Decided(NothingToWrite)) => Ok(()),
        Err(TransactionError::Failed(failure)) => Err(failure),
    }
}

/// Returns the edits that delete the grants, pools, tags, backup records, replicas, firewall rules, port
/// forwards and drain entries of removed VMs.
fn removal_edits(
    replica: &Replica,
    views: &Views,
    me: NodeId,
    removed: &[GuestKey],
    stamp: &AuditStamp,
) -> Edits {
    let Views { access, labels, .. } = views;

    // A VM can have grants and tags on each node that it has migrated between.
    let mut hosted_guests = Vec::new();
    let mut resource_paths = BTreeSet::new();
    for guest in removed {
        for host in access.pve_hosts().hosts_of(&me, guest.engine, &guest.key) {
            resource_paths.insert(format!("/nodes/{host}/guests/{}/{}", guest.engine, guest.key));
            hosted_guests.push((host, guest));
        }
    }

    let mut edits = Vec::new();
    for grant in access.grants() {
        let is_deny_rule = grant.forbid;
        if !is_deny_rule
            && resource_paths.contains(grant.place.as_str())
            && let Some(id) = grant.id
        {
            edits.push((Subject::Grant(id).path(), Grant::revoke_with_guest_edit(stamp)));
        }
    }
    for (host, guest) in hosted_guests {
        let tags_to_remove = labels.tags_of_guest(&host, guest.engine, &guest.key);
        if let Ok(Some(edit)) = labels.tag_edit(&host, Some(guest), (&[], tags_to_remove)) {
            edits.push(edit);
        }
    }
    for guest in removed {
        edits.extend(access.removed_guest_edits(me, guest));
        // An import can have given the UUID to a VM on an unrelated node, which has the record now.
        let hosts = access.pve_hosts().hosts_of(&me, guest.engine, &guest.key);
        let listed_on = vm_index::nodes_of(replica, &guest.key);
        if listed_on.iter().any(|node| !hosts.contains(node) && views.roster.is_current(node)) {
            continue;
        }
        edits.extend(replication::removed_guest_edits(replica, &guest.key));
        edits.extend(vmids::removed_guest_edits(replica, &guest.key));
        edits.extend(Allocation::edit(replica, &guest.key, None));
        edits.extend(peerage_firewall::removed_guest_edits(replica, &guest.key));
        let forwards =
            PortForward::all(replica).into_iter().filter(|forward| forward.guest == guest.key);
        edits.extend(forwards.map(|forward| forward.removal()));
        edits.extend(vm_index::obsolete_edits(replica, &guest.key, &[]));
        edits.extend(BackupRecord::update(replica, &guest.key, |record| {
            *record = BackupRecord::default()
        }));
    }
    edits.extend(drain_edit(views, me, removed));
    edits
}

/// Returns the edit that takes removed VMs off the list of guests that a drain has stopped.
fn drain_edit(views: &Views, me: NodeId, removed: &[GuestKey]) -> Option<(Path, Edit)> {
    let removed_stops =
        views.labels.stopped(&me).iter().filter(|drained| removed.contains(&drained.guest));
    let mut edits = removed_stops.map(|drained| drained.end(&me));

    // A transaction edits each document once, so the edits are merged.
    let (path, mut merged) = edits.next()?;
    for (_, edit) in edits {
        merged.unset.extend(edit.unset);
    }
    Some((path, merged))
}
