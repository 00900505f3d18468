//! The VM service's part in a start, and in a restart, which applies pending changes.

use async_trait::async_trait;
use peerage_api::{ApiError, ErrorCause, ErrorCode};
use peerage_guest::vm::VmRequest;
use peerage_guests::PendingCheck;
use peerage_inventory::Guest;

use super::Vms;
use super::migration::WeakVms;
use super::snapshots::vm_id;

impl Vms {
    /// Finishes the restarts of VMs that the previous agent has left between shutdown and start.
    pub async fn resume_restarts(self) {
        self.0.guests.power.clone().resume_restarts().await;
    }
}

#[async_trait]
impl PendingCheck for WeakVms {
    async fn has_pending_changes(&self, guest: &Guest) -> Result<bool, ApiError> {
        let (Some(id), Some(vms)) = (vm_id(guest), self.0.upgrade().map(Vms)) else {
            return Ok(false);
        };
        let context = vms.settings().await?.context();
        match vms.query_vm(VmRequest::Show(id.clone()), context).await {
            Ok(vm) => Ok(!vm.pending.is_empty()),
            Err(error) if error.cause == Some(ErrorCause::UnmanagedVm) => Ok(false),
            Err(error) if vms.0.health.is_managed(&id) => Err(error),
            // A host that does not allow VMs, or has no helper, manages none.
            Err(_) => Ok(false),
        }
    }

    async fn prepare_start(&self, guest: &Guest) -> Result<(), ApiError> {
        match (vm_id(guest), self.0.upgrade().map(Vms)) {
            (Some(id), Some(vms)) => vms.prepare_firewall(&id).await,
            _ => Ok(()),
        }
    }

    async fn check_idle(&self, guest: &Guest) -> Result<(), ApiError> {
        let (Some(id), Some(vms)) = (vm_id(guest), self.0.upgrade().map(Vms)) else {
            return Ok(());
        };
        // The dry run of a change takes the lock. Its other objections do not concern a start.
        let context = vms.settings().await?.context();
        match vms.query(VmRequest::Change(id, Box::default()), context).await {
            Err(error) if error.code == ErrorCode::Busy => Err(error),
            _ => Ok(()),
        }
    }
}
