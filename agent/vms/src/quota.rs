//! Enforces the quotas of pools, and records the sizes of this node's guests for them.
//!
//! Whatever enlarges a pool first stores a claim, then exchanges changes with the online members, and
//! checks again. Of two concurrent claims, at least one therefore sees the other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerage_access_proto::{Access, Allocation, Claim, LimitKind, QuotaError};
use peerage_api::{ApiError, ApiResult, ErrorCause, ErrorCode};
use peerage_crdt::{Actor, Replica};
use peerage_guest::vm::{BackupRequest, ByteSize, HardwareItem, VmDetails, VmId, VmRequest};
use peerage_inventory::GuestSize;
use peerage_node::membership::Membership;
use peerage_node::replica::{Edits, TransactionError, Views};
use peerage_types::id::PoolId;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tracing::warn;

use super::Vms;
use super::identity::commit_edits;
use super::worker::failed;

/// How long a claim waits for those that must yield to it, and how often it looks.
const YIELD_TIMEOUT: Duration = Duration::from_secs(5);
const YIELD_INTERVAL: Duration = Duration::from_millis(50);

/// The pause after a guest could not be measured, or the replica could not be written.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

type SizeAndPid = (Option<GuestSize>, Option<u32>);

#[derive(Default)]
pub(super) struct QuotaState {
    /// The IDs of this node's claims that are in force.
    claims: Mutex<BTreeSet<u64>>,
    /// How each guest was listed when it was last measured.
    measured: Mutex<BTreeMap<VmId, SizeAndPid>>,
    has_released: Notify,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Holds a part of a quota until [`Vms::record_size`] takes it, or until it is dropped.
pub struct QuotaClaim {
    vms: Vms,
    id: u64,
    guest: VmId,
}

impl Drop for QuotaClaim {
    fn drop(&mut self) {
        let state = &self.vms.0.quota;
        lock(&state.claims).remove(&self.id);
        // A task that has failed may still have changed its guest.
        lock(&state.measured).remove(&self.guest);
        state.has_released.notify_one();
    }
}

/// Returns what a guest counts for. A running one keeps its old size until a pending change applies.
pub fn allocation_of(vm: &VmDetails) -> Allocation {
    let disk = vm.disks.iter().map(|disk| disk.size.0).fold(0, u64::saturating_add);
    let mut size = Allocation { cores: vm.cores.into(), memory: vm.memory.0, disk };
    for change in &vm.pending {
        let current = change.current.as_deref().unwrap_or_default();
        match change.item {
            HardwareItem::Cores => size.cores = size.cores.max(current.parse().unwrap_or(0)),
            HardwareItem::Memory => {
                size.memory = size.memory.max(current.parse::<ByteSize>().unwrap_or_default().0);
            }
            _ => {}
        }
    }
    size
}

impl Vms {
    /// Claims what a planned request adds to the pools of its guest. A new guest `joins` a pool.
    ///
    /// # Errors
    /// It would exceed a quota.
    pub async fn admit(
        &self,
        request: &VmRequest,
        plan: &VmDetails,
        joins: Option<PoolId>,
        is_dry_run: bool,
    ) -> ApiResult<Option<QuotaClaim>> {
        let is_new = match request {
            VmRequest::Create(..) | VmRequest::Clone(..) | VmRequest::Import(_) => true,
            VmRequest::Backup(
                BackupRequest::Restore(_, options) | BackupRequest::RestoreFrom(_, options, _),
            ) => !options.in_place && options.disk.is_none(),
            VmRequest::Change(..) => false,
            VmRequest::ChangeSnapshots(_, change) if change.is_rollback() => false,
            _ => return Ok(None),
        };
        let Some(membership) = self.0.node.membership() else { return Ok(None) };
        let access = membership.replica.views().borrow().access.clone();
        let (engine, uuid) = (plan.id.engine(), plan.id.as_str());

        let mut pools = BTreeSet::from_iter(joins);
        if is_new {
            // A guest that is restored as itself after the loss of its host never left its pool.
            for node in Vec::from_iter(access.pools().nodes_with(engine, uuid)) {
                if matches!(request, VmRequest::Backup(_))
                    && !is_removed(&membership, &plan.id).await
                {
                    pools = &pools - &access.charged_pools(node, engine, uuid);
                }
            }
        } else {
            pools = access.charged_pools(membership.me, engine, uuid);
        }
        pools.retain(|id| access.pools().get(id).is_some_and(|pool| !pool.quota.is_empty()));
        if pools.is_empty() {
            return Ok(None);
        }

        let before = if is_new { Allocation::default() } else { self.measure(&plan.id).await? };
        self.claim_quota(&plan.id, pools, allocation_of(plan).growth_since(before), is_dry_run)
            .await
    }

    /// Claims `growth` in `pools`. A dry run only checks that it fits.
    ///
    /// # Errors
    /// It would exceed a quota.
    pub async fn claim_quota(
        &self,
        guest: &VmId,
        pools: BTreeSet<PoolId>,
        growth: Allocation,
        is_dry_run: bool,
    ) -> ApiResult<Option<QuotaClaim>> {
        let Some(membership) = self.0.node.membership() else { return Ok(None) };
        let claim = Claim { node: membership.me, id: rand::random(), pools, growth };
        if growth == Allocation::default() {
            return Ok(None);
        }
        if is_dry_run {
            return self.check_claim(&membership, &claim, Check::All).await.map(|()| None);
        }

        lock(&self.0.quota.claims).insert(claim.id);
        let guard = QuotaClaim { vms: self.clone(), id: claim.id, guest: guest.clone() };
        self.check_claim(&membership, &claim, Check::AllAndStore).await?;
        self.0.guests.catch_up(&[]).await;

        let deadline = Instant::now() + YIELD_TIMEOUT;
        while let Err(error) = self.check_claim(&membership, &claim, Check::All).await {
            let must_yield = self.check_claim(&membership, &claim, Check::LowerIds).await.is_err();
            if must_yield || Instant::now() >= deadline {
                drop(guard);
                self.write_ledger(|_, _| Edits::new()).await;
                return Err(error);
            }
            sleep(YIELD_INTERVAL).await;
        }
        Ok(Some(guard))
    }

    async fn check_claim(
        &self,
        membership: &Membership,
        claim: &Claim,
        check: Check,
    ) -> ApiResult<()> {
        let vms = self.clone();
        let claim = claim.clone();
        let wants_receipt = false;
        let write =
            membership.replica.transact(Actor::agent(), wants_receipt, move |replica, views| {
                let mut rivals = Claim::all(replica);
                rivals.retain(|rival| rival.id != claim.id && !vms.has_released(rival));
                rivals.retain(|rival| check != Check::LowerIds || rival.id < claim.id);
                let usage = views.access.pool_usage(replica, &views.roster, &rivals);
                match claim.check(views.access.pools(), &usage) {
                    Ok(()) if check == Check::AllAndStore => Ok(((), vec![claim.create_edit()])),
                    // This ends the transaction without a write.
                    verdict => Err(verdict),
                }
            });
        match write.await {
            Ok(_) => Ok(()),
            Err(TransactionError::Decided(verdict)) => verdict.map_err(quota_error),
            Err(TransactionError::Failed(why)) => {
                Err(failed(format!("the quota of the pool cannot be checked: {why}")))
            }
        }
    }

    fn has_released(&self, claim: &Claim) -> bool {
        claim.node == self.0.node.id() && !lock(&self.0.quota.claims).contains(&claim.id)
    }

    /// Records the size that a task has left a guest with, and releases its claim in the same commit.
    /// A removed guest has the size zero, and one that peerage no longer manages has none.
    pub async fn record_size(
        &self,
        id: &VmId,
        size: Option<Allocation>,
        claim: Option<QuotaClaim>,
    ) {
        let vms = self.clone();
        let id = id.clone();
        let is_stale = self.is_stale(&id);
        let write = self.write_ledger(move |replica, views| {
            drop(claim);
            lock(&vms.0.quota.measured).remove(&id);
            let counts = !is_stale && is_pooled(&views.access, &id);
            Edits::from_iter(Allocation::edit(replica, id.as_str(), size).filter(|_| counts))
        });
        if !write.await {
            self.0.quota.has_released.notify_one();
        }
    }

    /// Commits edits, and removes the claims that this node has released. Returns whether that worked.
    async fn write_ledger(
        &self,
        compute_edits: impl FnOnce(&Replica, &Views) -> Edits + Send + 'static,
    ) -> bool {
        let Some(membership) = self.0.node.membership() else { return true };
        let vms = self.clone();
        let written = commit_edits(&membership, move |replica, views| {
            let mut edits = compute_edits(replica, views);
            let mut claims = Claim::all(replica);
            claims.retain(|claim| vms.has_released(claim));
            edits.extend(claims.iter().map(Claim::remove_edit));
            edits
        });
        written.await.inspect_err(|error| warn!(%error, "cannot record the usage of pools")).is_ok()
    }

    async fn measure(&self, id: &VmId) -> ApiResult<Allocation> {
        let context = self.settings().await?.context();
        Ok(allocation_of(&self.query_vm(VmRequest::Show(id.clone()), context).await?))
    }

    /// Measures each guest of this node when it joins a pool, arrives, starts or stops.
    pub async fn run_quotas(self) {
        self.0.guests.wait_for_inventory().await;
        let mut memberships = self.0.node.watch_membership();
        let mut guest_changes = self.0.guests.changes();
        let mut retries = interval(RETRY_INTERVAL);
        retries.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut failures = Vec::new();
        let mut must_release = true;
        loop {
            let membership = memberships.borrow_and_update().clone();
            let views = membership.as_ref().map(|membership| membership.replica.views());
            let access = views.as_ref().map(|views| views.borrow().access.clone());
            must_release = must_release && !self.write_ledger(|_, _| Edits::new()).await;
            if let Some(access) = &access {
                failures.extend(self.measure_changed_guests(access).await);
            }

            let access_change = async {
                let (mut views, before) = views.zip(access)?;
                views.wait_for(|now| !Arc::ptr_eq(&now.access, &before)).await.ok().map(drop)
            };
            tokio::select! {
                Some(()) = access_change => {}
                Ok(()) = guest_changes.changed() => {}
                () = self.0.quota.has_released.notified() => must_release = true,
                _ = retries.tick(), if must_release || !failures.is_empty() => {
                    lock(&self.0.quota.measured).retain(|id, _| !failures.contains(id));
                    failures.clear();
                }
                changed = memberships.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    must_release = true;
                }
            }
        }
    }

    /// Returns the guests whose size could not be recorded.
    async fn measure_changed_guests(&self, access: &Access) -> Vec<VmId> {
        let inventory = self.0.guests.inventory();
        let mut pooled = BTreeMap::new();
        for guest in &inventory.guests {
            if guest.is_manageable()
                && let Ok(id) = guest.id.parse::<VmId>()
                && is_pooled(access, &id)
                && !self.is_stale(&id)
            {
                pooled.insert(id, (guest.size, guest.pid));
            }
        }
        lock(&self.0.quota.measured).retain(|id, _| pooled.contains_key(id));

        let mut failures = Vec::new();
        for (id, listed) in pooled {
            if lock(&self.0.quota.measured).insert(id.clone(), listed) == Some(listed) {
                continue;
            }
            let is_done = match self.measure(&id).await {
                Ok(size) => self.record_measurement(id.clone(), Some(size)).await,
                Err(error) if error.cause == Some(ErrorCause::UnmanagedVm) => {
                    self.record_measurement(id.clone(), None).await
                }
                // A host that has never had a managed guest only lists its VMs.
                Err(_) => !self.has_run_workers().await,
            };
            if !is_done {
                failures.push(id);
            }
        }
        failures
    }

    /// Records a size, unless a task has recorded a newer one during the measurement.
    async fn record_measurement(&self, id: VmId, size: Option<Allocation>) -> bool {
        let vms = self.clone();
        let write = self.write_ledger(move |replica, _| {
            let is_current = lock(&vms.0.quota.measured).contains_key(&id);
            let edit = Allocation::edit(replica, id.as_str(), size);
            Edits::from_iter(edit.filter(|_| is_current))
        });
        write.await
    }
}

/// Which other claims a check counts, and whether it stores its own.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    All,
    AllAndStore,
    LowerIds,
}

/// Returns whether a guest was removed. It stays in its pool until its former hosts have answered.
async fn is_removed(membership: &Membership, id: &VmId) -> bool {
    let uuid = id.to_string();
    let size = membership.replica.read(move |replica| Allocation::recorded(replica, &uuid)).await;
    matches!(size, Ok(Some(size)) if size == Allocation::default())
}

fn is_pooled(access: &Access, id: &VmId) -> bool {
    access.pools().nodes_with(id.engine(), id.as_str()).next().is_some()
}

fn quota_error(QuotaError { pool, kind, limit, left, needed }: QuotaError) -> ApiError {
    let [limit, left, needed] = [limit, left, needed].map(|amount| match kind {
        LimitKind::Cores => amount.to_string(),
        LimitKind::Memory | LimitKind::Disk => ByteSize(amount).to_string(),
    });
    let message = match kind {
        LimitKind::Cores => {
            format!("the pool {pool} has {left} of its {limit} cores left, and this needs {needed}")
        }
        LimitKind::Memory => format!(
            "the pool {pool} has {left} of its {limit} of memory left, and this needs {needed}"
        ),
        LimitKind::Disk => format!(
            "the pool {pool} has {left} of its {limit} of disk space left, and this needs {needed}"
        ),
    };
    ApiError::new(ErrorCode::Refused, message).hint(
        "ask for less, remove or shrink a guest of the pool, or have an administrator raise its quota",
    )
}
