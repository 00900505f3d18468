//! The task that runs this node's part in failover. On a host that has never used it, it only sleeps.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use peerage_api::{ApiError, ErrorCode};
use peerage_guest::vm::failover::{ClusterView, FailoverHost, StorageReport};
use peerage_guest::vm::{VmContext, VmId, VmStorage};
use peerage_helper::FILE;
use peerage_helper::vms::{FAILOVER_MARKER, state_dir};
use peerage_inventory::failover::{FailoverRecords, node_edit};
use peerage_node::membership::Membership;
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::affinity::plan_takeovers;
use super::jobs::FailoverJobs;
use super::notices::FailoverNotices;
use super::supervisors::Supervisor;
use crate::Vms;
use crate::identity::commit_edits;

const INTERVAL: Duration = Duration::from_secs(1);

/// How often the settings of the storages are read.
const SETTINGS_INTERVAL: Duration = Duration::from_secs(5);

/// How often the helper is asked about a host without a supervisor.
const HOST_INTERVAL: Duration = Duration::from_secs(60);

struct Coordinator<'a> {
    vms: &'a Vms,
    /// `None` outside a cluster, where this host's VMs are disarmed.
    membership: Option<&'a Membership>,
    /// What the helper has last said, and when.
    host: Option<(FailoverHost, Instant)>,
    supervisors: BTreeMap<String, Supervisor>,
    next_settings_at: Instant,
    jobs: FailoverJobs,
    /// The order of the nodes for each VM of a failed host that has affinity rules.
    orders: BTreeMap<VmId, Vec<String>>,
    notices: FailoverNotices,
}

impl Vms {
    /// Runs failover if root has allowed it at some time.
    pub async fn run_failover(self) {
        let marker = state_dir(Path::new(FILE)).join(FAILOVER_MARKER);
        let state = &self.0.failover;
        let mut memberships = self.0.node.watch_membership();
        let mut guest_changes = self.0.guests.changes();
        loop {
            let membership = memberships.borrow_and_update().clone();
            if marker.exists() {
                // The future is large, and most hosts never need it.
                let coordination = Box::pin(Coordinator::new(&self, membership.as_deref()).run());
                let has_new_membership = tokio::select! {
                    () = coordination => false,
                    _ = memberships.changed() => true,
                };
                state.storages.send_replace(BTreeMap::new());
                FailoverNotices::clear(self.0.node.notices());
                if has_new_membership {
                    continue;
                }
            }
            tokio::select! {
                () = state.wakeup.notified() => {}
                Ok(()) = guest_changes.changed() => {}
                changed = memberships.changed() => if changed.is_err() { return },
            }
        }
    }
}

impl<'a> Coordinator<'a> {
    fn new(vms: &'a Vms, membership: Option<&'a Membership>) -> Self {
        Self {
            vms,
            membership,
            host: None,
            supervisors: BTreeMap::new(),
            next_settings_at: Instant::now(),
            jobs: FailoverJobs::default(),
            orders: BTreeMap::new(),
            notices: FailoverNotices::default(),
        }
    }

    /// Returns once this host neither allows failover nor has a VM with it.
    async fn run(mut self) {
        let mut guest_changes = self.vms.0.guests.changes();
        loop {
            match self.run_pass().await {
                Ok(is_needed) if !is_needed => return,
                Ok(_) => {}
                Err(error) => debug!(%error, "the settings cannot be read for failover"),
            }
            tokio::select! {
                () = self.vms.0.failover.wakeup.notified() => {}
                () = sleep(INTERVAL) => {}
                Ok(()) = guest_changes.changed() => {
                    for supervisor in self.supervisors.values() {
                        supervisor.wake();
                    }
                    // In a large cluster, some guest changes all the time.
                    sleep(INTERVAL / 4).await;
                }
            }
        }
    }

    /// Acts on the supervisors' reports, and returns whether this host still needs failover.
    async fn run_pass(&mut self) -> Result<bool, ApiError> {
        let records = self.vms.failover_records().await?;
        if Instant::now() >= self.next_settings_at {
            self.update_supervisors(&records).await?;
            self.next_settings_at = Instant::now() + SETTINGS_INTERVAL;
        }

        let mut reports = BTreeMap::new();
        for (storage, supervisor) in &self.supervisors {
            supervisor.set_view(self.cluster_view(storage, &records));
            reports.extend(supervisor.report().map(|report| (storage.clone(), report)));
        }
        let have_all_reported = reports.len() == self.supervisors.len();
        reports.retain(|_, report| report.is_needed);
        let is_allowed = self.host.as_ref().is_some_and(|(host, _)| host.is_allowed);
        let awaits_storage = is_allowed && self.supervisors.is_empty();
        let is_needed = !reports.is_empty() || !have_all_reported || awaits_storage;

        if let Some(membership) = self.membership {
            self.orders =
                plan_takeovers(self.vms, membership, &records, &self.jobs, &mut reports).await;
        }
        self.jobs.advance(self.vms, &mut reports);
        self.notices.update(self.vms.0.node.notices(), &reports, records.disarmed.is_some());
        if have_all_reported {
            self.update_entry(&records, is_needed.then_some(&reports)).await;
        }
        self.vms.0.failover.storages.send_replace(reports);
        Ok(is_needed)
    }

    /// Starts a supervisor for each storage that could have leases, even while it does not answer.
    async fn update_supervisors(&mut self, records: &FailoverRecords) -> Result<(), ApiError> {
        let context = self.vms.failover_context().await?;
        let mut contexts = BTreeMap::new();
        for storage in &context.storages {
            let has_disks = storage.content.iter().any(|content| content == "images")
                || context.storages.iter().any(|rbd| rbd.lease_storage() == Some(&storage.id));
            if storage.may_hold_leases() && has_disks {
                let storages = vec![storage.clone()];
                contexts.insert(storage.id.clone(), supervisor_context(&context, storages));
            }
        }

        // Such a supervisor looks only after this host's own VMs, on a storage that is gone for others.
        for id in self.storages_in_use(&context).await? {
            contexts.entry(id).or_insert_with(|| supervisor_context(&context, Vec::new()));
        }

        self.supervisors.retain(|id, supervisor| contexts.get(id) == Some(&supervisor.context));
        for (id, context) in contexts {
            if !self.supervisors.contains_key(&id) {
                let view = self.cluster_view(&id, records);
                let supervisor = Supervisor::start(self.vms, &id, context, view);
                self.supervisors.insert(id, supervisor);
            }
        }
        Ok(())
    }

    /// Returns the IDs of the storages on which this host may have leases.
    async fn storages_in_use(&mut self, context: &VmContext) -> Result<BTreeSet<String>, ApiError> {
        let mut storages = BTreeSet::new();
        for (id, supervisor) in &self.supervisors {
            if supervisor.report().is_none_or(|report| report.is_needed) {
                storages.insert(id.clone());
            }
        }

        // The helper is asked only while there is no supervisor to report that.
        let is_outdated = self.host.as_ref().is_none_or(|(_, at)| at.elapsed() >= HOST_INTERVAL);
        if self.supervisors.is_empty() && is_outdated {
            let host = match self.vms.describe_failover_host(context).await {
                Err(error) if error.code == ErrorCode::Refused => FailoverHost::default(),
                result => result?,
            };
            storages.extend(host.storages.iter().cloned());
            self.host = Some((host, Instant::now()));
        }
        Ok(storages)
    }

    fn cluster_view(&self, storage: &str, records: &FailoverRecords) -> ClusterView {
        let Some(membership) = self.membership else {
            return ClusterView { is_disarmed: true, ..ClusterView::default() };
        };
        let me = membership.me;
        let alive = membership.members.alive();
        let labels = membership.labels();
        let mut view = ClusterView {
            is_disarmed: records.disarmed.is_some(),
            is_in_maintenance: labels.maintenance(&me).is_some(),
            orders: self.orders.clone(),
            ..ClusterView::default()
        };
        for (node, storages) in records.nodes.iter().filter(|(node, _)| **node != me) {
            if !alive.contains(node) {
                view.unreachable.push(node.to_string());
            } else if storages.contains(storage) && labels.maintenance(node).is_none() {
                view.candidates.push(node.to_string());
            }
        }
        view
    }

    /// Makes this node's replicated entry list the storages of `reports`, or removes it if that is
    /// `None`. It stays as it is during an outage of a storage.
    async fn update_entry(
        &self,
        records: &FailoverRecords,
        reports: Option<&BTreeMap<String, StorageReport>>,
    ) {
        let Some(membership) = self.membership else { return };
        let me = membership.me;
        let storages: Option<BTreeSet<String>> =
            reports.map(|reports| reports.keys().cloned().collect());
        if records.nodes.get(&me) == storages.as_ref() {
            return;
        }
        let written = commit_edits(membership, move |_, _| vec![node_edit(me, storages.as_ref())]);
        if let Err(error) = written.await {
            debug!(%error, "the node's entry for failover will be written again");
        }
    }
}

fn supervisor_context(context: &VmContext, storages: Vec<VmStorage>) -> VmContext {
    // The supervisor learns of a disarmament from its view, without a restart.
    VmContext { storages, is_failover_disarmed: false, ..context.clone() }
}
