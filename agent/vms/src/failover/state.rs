//! What the coordinator shares with the API.

use std::collections::BTreeMap;

use peerage_api::{ApiError, ApiResult};
use peerage_guest::vm::failover::{
    FailoverHost, FailoverRequest, LeaseReport, LeaseState, StorageReport, WantedState,
};
use peerage_guest::vm::{VmContext, VmId, VmOutcome, VmRequest};
use peerage_inventory::failover::FailoverRecords;
use peerage_types::address::Address;
use tokio::sync::{Notify, watch};
use tracing::warn;

use crate::Vms;
use crate::worker::{read_error, unexpected_outcome};

#[derive(Default)]
pub(crate) struct FailoverState {
    /// Wakes the coordinator, even on a host that has not used failover so far.
    pub(super) wakeup: Notify,
    pub(super) storages: watch::Sender<BTreeMap<String, StorageReport>>,
}

impl Vms {
    /// Returns the last report about each storage that this node supervises. The VMs of a report
    /// with a problem are the last known ones.
    pub fn failover_reports(&self) -> BTreeMap<String, StorageReport> {
        // Root may have allowed failover just now.
        self.0.failover.wakeup.notify_one();
        self.0.failover.storages.borrow().clone()
    }

    /// Returns whether failover is about to start a VM of this node if that is off.
    pub(crate) fn failover_will_start(&self, uuid: &str) -> bool {
        self.own_lease(uuid).is_some_and(|vm| {
            vm.wanted == WantedState::Running
                && (vm.problem.is_none() || vm.lease == LeaseState::Pending)
        })
    }

    /// Keeps failover from starting a VM that was already off when a user stopped it.
    pub(crate) fn cancel_failover_start(&self, id: &VmId) {
        if self.own_lease(id.as_str()).is_none_or(|vm| vm.wanted == WantedState::Stopped) {
            return;
        }
        let vms = self.clone();
        let request = VmRequest::Failover(FailoverRequest::KeepOff(id.clone()));
        peerage_base::task::spawn(async move {
            let result =
                async { vms.run_without_job(request, vms.failover_context().await?).await };
            if let Err(error) = result.await {
                warn!(%error, "cannot record the stop of a VM with failover");
            }
        });
    }

    fn own_lease(&self, uuid: &str) -> Option<LeaseReport> {
        let storages = self.0.failover.storages.borrow();
        let mut vms = storages.values().flat_map(|report| &report.vms);
        vms.find(|vm| vm.is_own && vm.id.as_str() == uuid).cloned()
    }

    /// Asks the helper whether this host can hold leases.
    ///
    /// # Errors
    /// The helper refuses, or does not answer.
    pub async fn describe_failover_host(&self, context: &VmContext) -> ApiResult<FailoverHost> {
        let request = VmRequest::Failover(FailoverRequest::DescribeHost);
        match self.query(request, context.clone()).await? {
            VmOutcome::FailoverHost(host) => Ok(host),
            _ => Err(unexpected_outcome()),
        }
    }

    /// Returns the context for a worker that works on leases, with the inactive storages too.
    ///
    /// # Errors
    /// The agent is stopping.
    pub async fn failover_context(&self) -> Result<VmContext, ApiError> {
        let mut context = self.settings().await?.context_with_inactive();
        self.add_failover_facts(&mut context).await?;
        Ok(context)
    }

    /// Adds what a worker needs to turn a VM's failover on.
    ///
    /// # Errors
    /// The agent is stopping.
    pub async fn add_failover_facts(&self, context: &mut VmContext) -> Result<(), ApiError> {
        let Some(membership) = self.0.node.membership() else { return Ok(()) };
        context.is_failover_disarmed = self.failover_records().await?.disarmed.is_some();
        for member in membership.roster().current() {
            for address in member.addresses.iter().filter_map(Address::ip) {
                context.member_addresses.insert(address.ip(), member.name.clone());
            }
        }
        Ok(())
    }

    /// Reads the replicated records about failover. A standalone node has none.
    ///
    /// # Errors
    /// The agent is stopping.
    pub async fn failover_records(&self) -> Result<FailoverRecords, ApiError> {
        let Some(membership) = self.0.node.membership() else {
            return Ok(FailoverRecords::default());
        };
        let mut records =
            membership.replica.read(FailoverRecords::read).await.map_err(read_error)?;
        let roster = membership.roster();
        records.nodes.retain(|node, _| roster.is_current(node));
        Ok(records)
    }
}
