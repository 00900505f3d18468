//! The supervisor of one storage: observes its protected VMs each second, takes the short steps of
//! [`VmView::intent`] itself, and reports the long ones to the agent, which runs them as tasks.
//!
//! It keeps only timers, so it can end at any time. The leases stay with sanlock.

mod actions;
mod local_vms;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use peerage_guest::vm::failover::{ClusterView, LeaseReport, LeaseState, StorageReport};
use peerage_guest::vm::{MigrationState, VmError, VmEvent, VmId, VmOutcome};
use peerage_vm::Result;
use peerage_vm::failover::{
    HostId, Intent, LeaseOwner, LeaseRecord, LeaseView, LocalCopy, LockspaceState, MigrationView,
    Protection, VmSummary, VmView, takeover_rank,
};
use peerage_vm::ownership::Ownership;
use peerage_vm::spec::{StorageDir, VmSpec};
use tracing::debug;

use self::actions::{Failure, Outcome, Subject};
use self::local_vms::LocalVms;
use super::host_watch::HostWatch;
use crate::channel::cancelled;
use crate::lease::checks::{check_may_join, read_policy};
use crate::lease::lockspace::{Lockspace, is_same_storage, storage_of};
use crate::lease::marks::Marks;
use crate::lease::{self, sanlock};
use crate::ownership::local::LocalIdentity;
use crate::ownership::reading::Records;
use crate::reboot::shutdown::is_shutting_down;
use crate::state::{REPLICA, TOMBSTONE};
use crate::storage::locations;
use crate::worker::{Worker, now_ms};

const INTERVAL: Duration = Duration::from_secs(1);

/// The interval on a storage without protected VMs.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// An unchanged report is sent again after this time, which shows that the storage answers.
const REPORT_INTERVAL: Duration = Duration::from_secs(4);

/// Maximum length of a text from a record, in characters.
const TEXT_CHARS_MAX: usize = 200;

struct Supervisor<'w> {
    worker: &'w Worker,
    dir: StorageDir,
    /// Where the settings have the storage. `None` if this node may no longer use it for disks.
    configured_dir: Option<StorageDir>,
    cluster: ClusterView,
    lockspace: Option<Lockspace>,
    /// The current lease record of each VM.
    records: BTreeMap<VmId, SeenRecord>,
    hosts: HostWatch,
    /// The last failure of a step for each VM.
    failures: BTreeMap<VmId, Failure>,
    /// Since when each VM of this host has been seen running.
    running_since: BTreeMap<VmId, Instant>,
    /// The end of the last pass that has succeeded.
    observed_at: Instant,
}

#[derive(Clone)]
struct SeenRecord {
    record: LeaseRecord,
    /// When this version of the record was first seen.
    seen_at: Instant,
}

/// Supervises until the agent cancels. Each of its `frames` is a [`ClusterView`], or empty.
pub(super) fn supervise(
    worker: &Worker,
    storage: &str,
    frames: &Receiver<Vec<u8>>,
) -> Result<VmOutcome> {
    // This host's VMs keep their leases where they are, whatever has become of the settings.
    let configured_dir =
        locations::find_any(worker, storage).and_then(|found| locations::root_dir(worker, found));
    let dir = match LocalVms::read(&worker.state)?.dir_of(storage) {
        Some(dir) => dir.clone(),
        None => configured_dir.clone()?,
    };
    LocalIdentity::refresh(worker)?;
    let first_frame = frames.recv().map_err(|_| cancelled())?;
    let mut supervisor = Supervisor {
        worker,
        dir,
        configured_dir: configured_dir.ok(),
        cluster: serde_json::from_slice(&first_frame).map_err(|_| cancelled())?,
        lockspace: None,
        records: BTreeMap::new(),
        hosts: HostWatch::default(),
        failures: BTreeMap::new(),
        running_since: BTreeMap::new(),
        observed_at: Instant::now(),
    };

    let mut sent: Option<(StorageReport, Instant)> = None;
    loop {
        let report = supervisor.run_pass().unwrap_or_else(|error| StorageReport {
            problem: Some(error.message),
            is_needed: true,
            ..StorageReport::default()
        });
        let is_idle = report.vms.is_empty() && report.problem.is_none();
        let is_due = sent
            .as_ref()
            .is_none_or(|(last, sent_at)| *last != report || sent_at.elapsed() >= REPORT_INTERVAL);
        if is_due {
            worker.channel.send(&VmEvent::Leases(report.clone()));
            sent = Some((report, Instant::now()));
        }

        match frames.recv_timeout(if is_idle { IDLE_INTERVAL } else { INTERVAL }) {
            Ok(frame) => {
                for frame in [frame].into_iter().chain(frames.try_iter()) {
                    if let Ok(cluster) = serde_json::from_slice(&frame) {
                        supervisor.cluster = cluster;
                    }
                }
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Err(cancelled()),
        }
    }
}

impl Supervisor<'_> {
    /// Observes the storage once, and takes one step for each of its VMs.
    fn run_pass(&mut self) -> Result<StorageReport> {
        let marks = Marks::create()?;
        let is_allowed = read_policy(&self.worker.state)?.is_some();
        let is_at_configured_dir = self.configured_dir.as_ref().is_some_and(|dir| self.is_at(dir));
        let is_needed = is_allowed && self.configured_dir.is_some();
        let mut report = StorageReport { is_needed, ..StorageReport::default() };
        if marks.is_shutting_down() {
            // The mark counts unless systemd denies the shutdown.
            if is_shutting_down() != Ok(false) {
                return Ok(report);
            }
            // `/run` outlives a soft reboot.
            marks.end_shutdown()?;
        }

        // The lease records are read first. An operation changes a spec after its record.
        let unreadable = self.read_records()?;
        let local = LocalVms::read(&self.worker.state)?;
        self.enroll_new_vms(&local, &unreadable, &mut report);
        let Some(lockspace) = self.lockspace.clone() else {
            self.follow_settings(&local);
            return Ok(report);
        };

        // Observe sanlock, and the other hosts that own VMs.
        let host = lockspace.known_host(&self.worker.state)?;
        let guarded = marks.guarded()?;
        let status = sanlock::status().ok();
        let state = status.as_ref().map(|status| status.state_of(&lockspace.name));
        let is_joined = matches!(state, Some(LockspaceState::Live { .. }));
        self.watch_owners(&lockspace, &host, is_joined)?;
        self.running_since.retain(|id, _| local.running.contains(id));
        self.failures.retain(|id, _| self.records.contains_key(id) || local.specs.contains_key(id));

        let mut stays_joined = false;
        for (id, SeenRecord { record, seen_at }) in self.records.clone() {
            let is_foreign = record.owner.cluster != host.cluster && !record.names(&host);
            // One share can be two storages. The supervisor of the VM's own looks after it.
            let is_elsewhere =
                local.specs.get(&id).and_then(storage_of).is_some_and(|dir| !self.is_at(dir));
            if is_foreign || is_elsewhere || local.unsettled.contains(&id) {
                continue;
            }
            let lease = lease::view(&lockspace, &host, &id, record, &guarded, status.as_ref())?;
            let mut view = self.view_of(&id, lease, seen_at, &local, is_allowed)?;
            if !is_at_configured_dir {
                // Without a rank, this host takes no VM over.
                view.rank = None;
            }
            let intent = view.intent();
            stays_joined |= self.needs_lockspace(&view, intent);

            let subject = Subject {
                id: &id,
                view: &view,
                lockspace: &lockspace,
                spec: local.specs.get(&id),
                migration: local.locking_migration(&id),
                record_age: seen_at.elapsed(),
            };
            let outcome = self.act(intent, &subject);
            if view.lease.record.protection != Protection::Off {
                report.vms.push(self.describe(&id, &view, outcome));
            }
        }

        // Leave the lockspace once nothing needs it.
        report.is_needed |= state.is_some_and(|state| state != LockspaceState::Absent);
        let has_guarded_vms = guarded.iter().any(|(_, mark)| mark.lockspace == lockspace.name);
        if is_joined && !has_guarded_vms {
            lease::leave_if_unused(&lockspace.name, stays_joined)?;
        }
        let wants_leases = is_allowed && !self.cluster.is_disarmed;
        if wants_leases
            && state == Some(LockspaceState::Absent)
            && !has_guarded_vms
            && let Err(error) = self.free_host_lease(&lockspace, host.host_id)
        {
            debug!(%error, "cannot free the host lease of an earlier boot");
        }
        if !is_joined {
            self.follow_settings(&local);
        }
        Ok(report)
    }

    /// Gives each protected VM of this host a lease record if it lacks one, and reports those VMs.
    fn enroll_new_vms(
        &mut self,
        local: &LocalVms,
        unreadable: &BTreeMap<VmId, VmError>,
        report: &mut StorageReport,
    ) {
        for (id, spec) in &local.specs {
            let Some(dir) = storage_of(spec).filter(|dir| dir.storage == self.dir.storage) else {
                continue;
            };
            report.is_needed = true;
            let problem = if !self.is_at(dir) {
                Some("its storage has moved: turn its failover off, and on again".to_owned())
            } else if self.records.contains_key(id) {
                continue;
            } else if let Some(error) = unreadable.get(id) {
                Some(error.message.clone())
            } else {
                self.enroll(id).problem
            };
            report.vms.push(self.describe_unenrolled(spec, problem));
        }
    }

    /// Joins if a crash has left this host's own host lease behind, so that leaving frees it. That
    /// join waits for the old lease to expire, which would otherwise delay this host's next takeover.
    fn free_host_lease(&self, lockspace: &Lockspace, host_id: HostId) -> Result<()> {
        let has_no_number = host_id == 0;
        if has_no_number || lockspace.is_host_lease_free(host_id)? {
            return Ok(());
        }
        check_may_join(&self.worker.state, lockspace)?;
        lockspace.begin_join(host_id)
    }

    fn is_at(&self, dir: &StorageDir) -> bool {
        is_same_storage(dir, &self.dir)
    }

    /// Goes to the storage's configured path, once no protected VM of this host is at the former one.
    fn follow_settings(&mut self, local: &LocalVms) {
        let mut own_dirs = local.specs.values().filter_map(storage_of);
        if let Some(dir) = self.configured_dir.clone()
            && dir != self.dir
            && !own_dirs.any(|own| self.is_at(own))
        {
            self.dir = dir;
            self.lockspace = None;
            self.records.clear();
        }
    }

    fn needs_lockspace(&self, view: &VmView, intent: Intent) -> bool {
        let record = &view.lease.record;
        let is_armed = record.protection == Protection::Armed;
        // A predecessor may have joined for this owner, and leaving would restart sanlock's clock.
        let is_owner_in_doubt = view.wants_leases
            && view.rank.is_some()
            && record.absence.is_none()
            && !record.names(&view.lease.host)
            && !self.hosts.has_renewed(record.owner.host_id);
        let may_change_owner = view.migration.is_some() || is_owner_in_doubt;
        match intent {
            Intent::Standby | Intent::TakeOver | Intent::Pursue(_) => true,
            _ => is_armed && may_change_owner,
        }
    }

    /// Updates the records, and returns the errors of those that cannot be read.
    fn read_records(&mut self) -> Result<BTreeMap<VmId, VmError>> {
        let mut unreadable = BTreeMap::new();
        let found = Lockspace::open(&self.dir)?;
        if found.as_ref().map(|new| &new.name) != self.lockspace.as_ref().map(|old| &old.name) {
            if let Some(lockspace) = &found {
                // This caches the host's number, which `known_host` reads in each pass.
                lockspace.find_host(&self.worker.state)?;
            }
            self.lockspace = found;
            self.records.clear();
        }
        let Some(lockspace) = &self.lockspace else { return Ok(unreadable) };

        let listed = lockspace.list_vms()?;
        self.records.retain(|id, _| listed.contains_key(id));
        for (id, files) in listed {
            let known = self.records.get(&id).map(|seen| &seen.record.sequence);
            if files.sequences.last() == known {
                continue;
            }
            self.records.remove(&id);
            match lockspace.read_record(&id) {
                Ok(Some(record)) => {
                    self.records.insert(id, SeenRecord { record, seen_at: Instant::now() });
                }
                Ok(None) => {}
                Err(error) => {
                    unreadable.insert(id, error);
                }
            }
        }
        Ok(unreadable)
    }

    fn watch_owners(
        &mut self,
        lockspace: &Lockspace,
        host: &LeaseOwner,
        is_joined: bool,
    ) -> Result<()> {
        let mut owners = BTreeSet::<HostId>::new();
        let mut unreachable = BTreeSet::new();
        for SeenRecord { record, .. } in self.records.values() {
            if record.protection == Protection::Armed && !record.names(host) {
                owners.insert(record.owner.host_id);
                if self.cluster.unreachable.contains(&record.owner.node_id) {
                    unreachable.insert(record.owner.host_id);
                }
            }
        }
        let needs_states = is_joined && !owners.is_empty();
        let living = if needs_states { sanlock::living_hosts(&lockspace.name)? } else { None };
        self.hosts.update(lockspace, &owners, &unreachable, living.as_ref())?;

        // The others have probably been unable to reach the storage too.
        if self.observed_at.elapsed() > lockspace.timeouts.overdue_after() {
            self.hosts = HostWatch::default();
        }
        self.observed_at = Instant::now();
        Ok(())
    }

    fn view_of(
        &self,
        id: &VmId,
        lease: LeaseView,
        seen_at: Instant,
        local: &LocalVms,
        is_allowed: bool,
    ) -> Result<VmView> {
        let record = &lease.record;
        let copy = match local.specs.get(id) {
            Some(spec) if spec.failover.is_some() => LocalCopy::Protected(VmSummary::of(spec)),
            Some(_) => LocalCopy::Unprotected,
            None if self.worker.state.has(id, TOMBSTONE)? => LocalCopy::Unprotected,
            None => LocalCopy::Absent,
        };
        let mut migration = None;
        if let Some(state) = local.locking_migration(id) {
            let mut is_peer_owner = state.peer == record.owner.node_id;
            if is_peer_owner && !state.is_active {
                is_peer_owner = !self.was_taken_over(local.specs.get(id))?;
            }
            let MigrationState { phase, is_active, .. } = *state;
            migration = Some(MigrationView { phase, is_active, is_peer_owner });
        }

        let preferred = self.cluster.orders.get(id).unwrap_or(&record.vm.preferred_nodes);
        let mut others = Vec::from_iter(&self.cluster.candidates);
        others.retain(|node| **node != record.owner.node_id);
        let mut may_take = !self.cluster.is_in_maintenance;
        if record.vm.max_replica_age_s.is_some() {
            // Few nodes have a replica, so only the preferred ones are waited for.
            others.retain(|node| preferred.contains(node));
            may_take &= self.worker.state.has(id, REPLICA)?;
        }
        let rank = takeover_rank(
            id,
            preferred,
            &lease.host.node_id,
            others.into_iter().map(String::as_str),
        );
        Ok(VmView {
            timeouts: self.lockspace.as_ref().ok_or_else(cancelled)?.timeouts,
            local: copy,
            is_running: local.running.contains(id),
            migration,
            wants_leases: is_allowed && !self.cluster.is_disarmed,
            rank: may_take.then_some(rank),
            owner: self.hosts.view(record.owner.host_id, seen_at.elapsed()),
            lease,
        })
    }

    fn was_taken_over(&self, spec: Option<&VmSpec>) -> Result<bool> {
        let Some(spec) = spec else { return Ok(false) };
        let records = Records::read(self.worker.drivers.as_ref(), &spec.id, &spec.disks);
        Ok(records.ownership(self.worker, &spec.id)? == Ownership::Lost)
    }

    fn describe(&self, id: &VmId, view: &VmView, outcome: Outcome) -> LeaseReport {
        let record = &view.lease.record;
        let lease = view.lease_state(self.hosts.has_renewed(record.owner.host_id));
        let is_silent = matches!(lease, LeaseState::Expiring | LeaseState::Expired);
        let since_s = (now_ms() / 1000).saturating_sub(view.owner.silent_for.as_secs());
        LeaseReport {
            id: id.clone(),
            name: shorten(&record.vm.name),
            memory: record.vm.memory,
            startup: record.vm.startup,
            preferred_nodes: record.vm.preferred_nodes.iter().map(|node| shorten(node)).collect(),
            uses_replica: record.vm.max_replica_age_s.is_some(),
            node: shorten(&record.owner.node),
            node_id: shorten(&record.owner.node_id),
            is_own: record.names(&view.lease.host),
            sequence: record.sequence,
            wanted: record.wanted,
            failures: record.failures,
            lease,
            silent_since_ms: is_silent.then_some(since_s * 1000),
            due: outcome.due,
            problem: outcome.problem,
        }
    }

    fn describe_unenrolled(&self, spec: &VmSpec, problem: Option<String>) -> LeaseReport {
        let VmSummary { name, memory, startup, preferred_nodes, max_replica_age_s } =
            VmSummary::of(spec);
        LeaseReport {
            id: spec.id.clone(),
            name,
            memory,
            startup,
            preferred_nodes,
            uses_replica: max_replica_age_s.is_some(),
            node: self.worker.context.node.clone(),
            node_id: self.worker.context.node_id.clone(),
            is_own: true,
            sequence: 0,
            wanted: Default::default(),
            failures: 0,
            lease: LeaseState::Unknown,
            silent_since_ms: None,
            due: None,
            problem,
        }
    }
}

fn shorten(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(TEXT_CHARS_MAX).collect()
}
