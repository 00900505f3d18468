//! Gives each guest of this node a [VMID](peerage_inventory::vmids), and reports clashes.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_crdt::Actor;
use peerage_guest::vm::VmId;
use peerage_inventory::vmids::{self, Assignment, Vmids};
use peerage_inventory::{Engine, Health, Inventory};
use peerage_jobs::JobContext;
use peerage_monitor_proto::tasks::warning_line;
use peerage_node::membership::Membership;
use peerage_node::replica::{Edits, TransactionError, Views};
use peerage_types::id::NodeId;
use peerage_types::notice::{NoticeText, NoticeTopic};
use tokio::sync::Notify;
use tokio::time::sleep;
use tracing::warn;

use super::Vms;
use super::identity::commit_edits;
use super::worker::failed;

/// The pause after a write that has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct VmidState {
    /// The UUIDs of the guests that are being created with a reserved VMID.
    reserved: Mutex<BTreeSet<String>>,
    /// The last VMID that this node has handed out. A client may not have used it yet.
    last: AtomicU32,
    has_released: Notify,
}

impl VmidState {
    fn reserved(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.reserved.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Holds a VMID for a guest that this node does not list yet.
pub struct VmidReservation {
    vms: Vms,
    uuid: String,
}

impl Drop for VmidReservation {
    fn drop(&mut self) {
        let state = &self.vms.0.vmids;
        state.reserved().remove(&self.uuid);
        state.has_released.notify_one();
    }
}

impl Vms {
    /// Returns the VMIDs of all guests.
    pub fn vmids(&self) -> Arc<Vmids> {
        self.views().map(|views| views.vmids).unwrap_or_default()
    }

    fn views(&self) -> Option<Views> {
        Some(self.0.node.membership()?.replica.views().borrow().clone())
    }

    /// Returns a VMID that no other node hands out, and that this one has not handed out lately.
    pub fn next_vmid(&self) -> Option<u32> {
        let views = self.views()?;
        let last = &self.0.vmids.last;
        let vmid = views
            .vmids
            .unused(&views.roster, self.0.node.id(), last.load(Ordering::Relaxed))
            .next()?;
        last.store(vmid, Ordering::Relaxed);
        Some(vmid)
    }

    /// Checks that a guest can get a VMID.
    ///
    /// # Errors
    /// It is out of range, or another guest has it.
    pub fn check_vmid(&self, vmid: u32) -> ApiResult<()> {
        if !vmids::RANGE.contains(&vmid) {
            let message = "a VMID must be between 100 and 999999999";
            return Err(ApiError::new(ErrorCode::BadRequest, message).at("vmid"));
        }
        match self.views() {
            Some(views) if !views.vmids.holding(vmid, &views.roster).is_empty() => {
                Err(taken_error(vmid))
            }
            _ => Ok(()),
        }
    }

    /// Gives the guest `id` a VMID, unless an online member has given that to another guest first.
    ///
    /// # Errors
    /// The VMID is not free, or the replica cannot be written.
    pub async fn reserve_vmid(&self, id: &VmId, vmid: u32) -> ApiResult<VmidReservation> {
        self.check_vmid(vmid)?;
        let uuid = id.to_string();
        self.0.vmids.reserved().insert(uuid.clone());
        let reservation = VmidReservation { vms: self.clone(), uuid: uuid.clone() };
        let Some(membership) = self.0.node.membership() else { return Ok(reservation) };

        let me = membership.me;
        let now_ms = self.0.node.now().wall_ms;
        let wants_receipt = false;
        let claim =
            membership.replica.transact(Actor::agent(), wants_receipt, move |replica, views| {
                let edits =
                    views.vmids.claim_edits(replica, &views.roster, (me, &uuid), vmid, now_ms);
                edits.map(|edits| ((), edits)).ok_or_else(|| taken_error(vmid))
            });
        claim.await.map_err(|error| match error {
            TransactionError::Decided(error) => error,
            TransactionError::Failed(why) => failed(format!("the VMID cannot be saved: {why}")),
        })?;

        // Two nodes that claim it at once now know of each other, and the later one yields.
        self.0.guests.catch_up(&[]).await;
        let vmids = self.vmids();
        let rivals = vmids.holding(vmid, &membership.roster());
        if rivals.iter().any(|(uuid, rival)| (rival.since_ms, *uuid) < (now_ms, id.as_str())) {
            drop(reservation);
            self.sync_vmids().await;
            return Err(taken_error(vmid));
        }
        Ok(reservation)
    }

    /// Reserves the VMID that an imported or restored guest had, unless it still has one.
    pub(super) async fn keep_vmid(
        &self,
        id: &VmId,
        vmid: Option<u32>,
        job: &JobContext,
    ) -> Option<VmidReservation> {
        let vmid = vmid.filter(|_| self.vmids().get(id.as_str()).is_none())?;
        let reserved = self.reserve_vmid(id, vmid).await;
        if let Err(error) = &reserved {
            job.report(&warning_line(&format!("the guest gets a new VMID: {}", error.message)));
        }
        reserved.ok()
    }

    /// Keeps the VMIDs of this node's guests, and the notice about clashes, up to date.
    pub async fn run_vmids(self) {
        self.0.guests.wait_for_inventory().await;
        let mut memberships = self.0.node.watch_membership();
        let mut guest_changes = self.0.guests.changes();
        loop {
            let membership = memberships.borrow_and_update().clone();
            let views = membership.as_ref().map(|membership| membership.replica.views());
            let before = self.views();
            let is_synced = self.sync_vmids().await;
            self.0.node.notices().set(NoticeTopic::Vmids, self.clash_notice());

            let vmids_change = async {
                let (mut views, before) = views.zip(before)?;
                let change = views.wait_for(|now| {
                    !Arc::ptr_eq(&now.vmids, &before.vmids)
                        || !Arc::ptr_eq(&now.roster, &before.roster)
                });
                change.await.ok().map(drop)
            };
            tokio::select! {
                Some(()) = vmids_change => {}
                Ok(()) = guest_changes.changed() => {}
                () = self.0.vmids.has_released.notified() => {}
                () = sleep(RETRY_INTERVAL), if !is_synced => {}
                changed = memberships.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Numbers this node's new guests, and releases the VMIDs of those that have gone. Returns whether
    /// that has worked.
    pub(super) async fn sync_vmids(&self) -> bool {
        let Some(membership) = self.0.node.membership() else { return true };
        let vms = self.clone();
        let me = membership.me;
        write_if_needed(&membership, move |views| {
            let state = &vms.0.vmids;
            let reserved = state.reserved().clone();
            let listing =
                Listing { node: me, inventory: &vms.0.guests.inventory(), is_current: true };
            let last = state.last.load(Ordering::Relaxed);
            listing.edits(views, &reserved, last, vms.0.node.now().wall_ms)
        })
        .await
    }

    /// Does the same for a node that cannot, because it runs 0.4 or is offline. Any two members give
    /// the same guests the same numbers, from that node's block.
    pub async fn sync_vmids_of(
        &self,
        node: NodeId,
        inventory: Arc<Inventory>,
        is_current: bool,
    ) -> bool {
        let Some(membership) = self.0.node.membership() else { return true };
        let now_ms = self.0.node.now().wall_ms;
        write_if_needed(&membership, move |views| {
            Listing { node, inventory: &inventory, is_current }.edits(
                views,
                &BTreeSet::new(),
                0,
                now_ms,
            )
        })
        .await
    }

    fn clash_notice(&self) -> Option<NoticeText> {
        let Views { vmids, roster, .. } = self.views()?;
        let clashes = vmids.clashes(&roster);
        let inventory = self.0.guests.inventory();
        let mut numbers =
            inventory.guests.iter().filter_map(|guest| Some(vmids.get(&guest.id)?.vmid));
        let vmid = numbers.find(|vmid| clashes.contains(vmid))?;
        let holders =
            vmids.holding(vmid, &roster).into_iter().flat_map(|(_, held)| held.members(&roster));
        let nodes = Vec::from_iter(holders.map(|node| roster.name_of(&node))).join(", ");
        Some(NoticeText::new(
            format!("guests on {nodes} have the same VMID {vmid}, so the Proxmox API refuses it"),
            "give one of them another with `peerage guest set GUEST --vmid NUMBER`, or remove it",
        ))
    }
}

/// Writes the edits, without a transaction if there are none. Returns whether that has worked.
async fn write_if_needed(
    membership: &Membership,
    compute_edits: impl Fn(&Views) -> Edits + Send + 'static,
) -> bool {
    let views = membership.replica.views().borrow().clone();
    if compute_edits(&views).is_empty() {
        return true;
    }
    let written = commit_edits(membership, move |_, views| compute_edits(views)).await;
    written.inspect_err(|error| warn!(%error, "cannot update the VMIDs")).is_ok()
}

fn taken_error(vmid: u32) -> ApiError {
    let message = format!("a guest with the VMID {vmid} already exists");
    ApiError::new(ErrorCode::Refused, message).hint("choose another number").at("vmid")
}

/// The guests of one node.
struct Listing<'i> {
    node: NodeId,
    inventory: &'i Inventory,
    /// Whether the inventory is more than the last known one.
    is_current: bool,
}

impl Listing<'_> {
    fn edits(&self, views: &Views, reserved: &BTreeSet<String>, last: u32, now_ms: u64) -> Edits {
        let Views { vmids, roster, labels, access, .. } = views;
        let node = self.node;
        let mut edits = Vec::new();
        let mut unused = None;
        let mut imported = BTreeSet::new();
        for guest in self.inventory.guests.iter().filter(|guest| guest.is_manageable()) {
            if let Some(assignment) = vmids.get(&guest.id) {
                if self.is_current && !assignment.holders.contains(&node) {
                    edits.extend(assignment.edit(&guest.id, node, true));
                }
                continue;
            }
            // A guest that 0.4 has imported has its VMID only in a tag.
            let hosts = access.pve_hosts().hosts_of(&node, guest.engine, &guest.id);
            let tagged = vmids::from_tags(&labels.tags_across(&hosts, guest.engine, &guest.id))
                .filter(|vmid| {
                    vmids.all().all(|(_, other)| other.vmid != *vmid) && imported.insert(*vmid)
                });
            let vmid = tagged
                .or_else(|| unused.get_or_insert_with(|| vmids.unused(roster, node, last)).next());
            if let Some(vmid) = vmid {
                let assignment = Assignment { vmid, since_ms: now_ms, holders: Vec::new() };
                edits.extend(assignment.edit(&guest.id, node, true));
            }
        }

        for (uuid, assignment) in vmids.all() {
            if assignment.holders.contains(&node) && !reserved.contains(uuid) && self.lacks(uuid) {
                edits.extend(assignment.edit(uuid, node, false));
            }
        }
        edits
    }

    /// Returns whether the guest's engine answers, and does not have it.
    fn lacks(&self, uuid: &str) -> bool {
        let engine = Engine::of_uuid(uuid);
        let mut sources = self.inventory.sources.iter();
        self.is_current
            && self.inventory.position(engine, uuid).is_none()
            && sources.any(|status| status.source.engine == engine && status.health == Health::Ok)
    }
}
