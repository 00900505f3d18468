//! Has workers observe the VMs' records, networks and disks, and decides when.
//!
//! A worker is a process, so a healthy host is inspected rarely, and otherwise when something has
//! changed. Each query has a timeout, and a hung storage can hold only a few workers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use peerage_guest::vm::health::{DiskFault, HostObservation, StartProgress};
use peerage_guest::vm::{Startup, VmContext, VmId, VmOutcome, VmRequest};
use peerage_types::backoff::Backoff;
use tokio::time::Instant;

use crate::Vms;
use crate::worker::unexpected_outcome;

const HEALTHY_INTERVAL: Duration = Duration::from_secs(300);

/// The intervals while something is missing, or a start is outstanding.
const RECHECK: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(60));

/// The delay after a change, in which further changes are coalesced.
const CHANGE_DELAY: Duration = Duration::from_secs(5);

const CONCURRENT_LOCATIONS_MAX: usize = 8;

/// The state whose change causes an inspection.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Inputs {
    pub(super) vms: Vec<VmId>,
    /// The paths of the active storages and networks.
    pub(super) active_paths: Vec<String>,
}

/// What is known of a directory or a volume group.
#[derive(Default)]
struct Location {
    /// The result of the last check that succeeded.
    faults: Vec<DiskFault>,
    error: Option<String>,
}

pub(super) struct Inspector {
    /// The result of the last observation that succeeded.
    pub(super) host: HostObservation,
    pub(super) error: Option<String>,
    pub(super) next_at: Instant,
    locations: BTreeMap<String, Location>,
    inputs: Inputs,
    rechecks: u32,
}

impl Inspector {
    pub(super) fn new() -> Self {
        Self {
            host: HostObservation::default(),
            error: None,
            next_at: Instant::now(),
            locations: BTreeMap::new(),
            inputs: Inputs::default(),
            rechecks: 0,
        }
    }

    pub(super) fn set_inputs(&mut self, inputs: Inputs) {
        if self.inputs != inputs {
            self.inputs = inputs;
            self.rechecks = 0;
            self.next_at = self.next_at.min(Instant::now() + CHANGE_DELAY);
        }
    }

    pub(super) async fn inspect(&mut self, vms: &Vms) {
        self.error = None;
        if self.inputs.vms.is_empty() || !vms.has_run_workers().await {
            self.host = HostObservation::default();
        } else {
            match vms.query(VmRequest::ObserveHost, VmContext::default()).await {
                Ok(VmOutcome::Observed(host)) => self.host = host,
                Ok(_) => self.error = Some(unexpected_outcome().message),
                Err(error) => self.error = Some(error.message),
            }
        }
        if self.host.has_firewall {
            vms.need_firewall();
        }
        if self.error.is_none() {
            self.check_locations(vms).await;
        }
        self.next_at = Instant::now() + HEALTHY_INTERVAL;
    }

    /// Brings the next inspection forward, with a backoff.
    pub(super) fn schedule_recheck(&mut self) {
        self.next_at = Instant::now() + RECHECK.wait(self.rechecks);
        self.rechecks = self.rechecks.saturating_add(1);
    }

    pub(super) fn has_problems(&self) -> bool {
        let mut locations = self.locations.values();
        self.error.is_some()
            || locations.any(|location| location.error.is_some() || !location.faults.is_empty())
    }

    /// Returns a message for each disk of a VM that is missing or unavailable.
    pub(super) fn disk_faults(&self, id: &VmId) -> Vec<String> {
        let faults = self.locations.values().flat_map(|location| &location.faults);
        faults.filter(|fault| fault.vm == *id).map(|fault| fault.message.clone()).collect()
    }

    /// Returns why the disks of a VM could not be checked.
    pub(super) fn disk_error(&self, id: &VmId) -> Option<String> {
        let vm = self.host.vms.get(id)?;
        let error = vm.locations.iter().find_map(|name| self.locations.get(name)?.error.clone());
        error.or_else(|| vm.record_error.clone())
    }

    /// Returns whether the host starts its VMs in order, and has not come to this one yet.
    pub(super) fn is_waiting_for_turn(&self, id: &VmId) -> bool {
        let vm = self.host.vms.get(id);
        self.host.is_starting_in_order && vm.is_some_and(|vm| vm.start == StartProgress::Unknown)
    }

    /// Returns a VM's place in the start order.
    pub(super) fn startup(&self, id: &VmId) -> Startup {
        self.host.vms.get(id).map(|vm| vm.startup).unwrap_or_default()
    }

    /// Returns what a VM lacks for a start.
    pub(super) fn obstacle(&self, id: &VmId) -> Option<String> {
        let disk_problem = self.disk_faults(id).pop().or_else(|| self.disk_error(id));
        disk_problem.or_else(|| self.host.vms.get(id)?.obstacle.clone())
    }

    async fn check_locations(&mut self, vms: &Vms) {
        let names: BTreeSet<String> =
            self.host.vms.values().flat_map(|vm| vm.locations.clone()).collect();
        self.locations.retain(|name, _| names.contains(name));

        let mut checks = stream::iter(names)
            .map(|name| async move {
                let request = VmRequest::CheckDisks(name.clone());
                (name, vms.query(request, VmContext::default()).await)
            })
            .buffer_unordered(CONCURRENT_LOCATIONS_MAX);
        while let Some((name, outcome)) = checks.next().await {
            let location = self.locations.entry(name).or_default();
            match outcome {
                Ok(VmOutcome::DiskFaults(faults)) => *location = Location { faults, error: None },
                Ok(_) => location.error = Some(unexpected_outcome().message),
                Err(error) => location.error = Some(error.message),
            }
        }
    }
}
