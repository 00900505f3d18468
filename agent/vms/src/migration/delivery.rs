//! Brings a new clone from the node of its source to the node that the user has chosen.
//!
//! This is the migration of a stopped VM, within the job of the clone. So a crash leaves a whole VM on
//! one of the two nodes.

use std::sync::Arc;

use peerage_api::ApiError;
use peerage_guest::vm::{VmContext, VmDetails, VmRequest};
use peerage_guests::ChangeCause;
use peerage_jobs::JobContext;
use peerage_mesh::BulkRoute;
use peerage_types::id::NodeId;

use super::outgoing::{Measurements, MigrationOrder};
use super::protocol::{Control, Request, read};
use super::tracker::check_not_drained;
use crate::Vms;
use crate::identity::guest_key;
use crate::job::not_started;
use crate::worker::failed;

/// Where a new VM goes.
pub struct Delivery {
    /// The node.
    pub target: NodeId,
    /// The storage for its disks, if they change it.
    pub storage: Option<String>,
    /// Whether the user may give the target's PCI and USB devices to the VM.
    pub may_pass_devices: bool,
    /// The context in which the VM was created.
    pub context: VmContext,
}

impl Vms {
    /// Checks that a node takes new VMs.
    ///
    /// # Errors
    /// It is in maintenance.
    pub fn check_delivery_target(&self, target: &NodeId) -> Result<(), ApiError> {
        let Some(membership) = self.0.node.membership() else { return Ok(()) };
        check_not_drained(&membership, target)
    }

    /// Migrates a VM that `job` has just created.
    ///
    /// # Errors
    /// The migration has failed. The VM is then removed, if that is possible.
    pub async fn deliver(
        &self,
        vm: &VmDetails,
        delivery: Delivery,
        job: &JobContext,
    ) -> Result<(), ApiError> {
        let Err(why) = self.migrate_new_vm(vm, &delivery, job).await else { return Ok(()) };

        let name = &vm.name;
        let message = match self.remove_new_vm(vm, delivery.context).await {
            Ok(()) => format!("the clone could not move to its node, and was removed: {why}"),
            Err(error) => format!(
                "{name} was created on {node}, and could not move to its node: {why}; removing it \
                 has failed too: {error}",
                node = self.0.node.name(),
                error = error.message
            ),
        };
        Err(failed(message))
    }

    /// Has `target` start a VM that was delivered to it. `by` names the user.
    ///
    /// # Errors
    /// The node does not answer, or the VM does not start.
    pub async fn start_delivered(
        &self,
        vm: &VmDetails,
        target: NodeId,
        by: String,
    ) -> Result<(), ApiError> {
        let request = Request::StartClone { vm: vm.id.clone(), by };
        self.ask_target(target, &request).await.map_err(|why| not_started(&vm.name, &why))
    }

    async fn ask_target(&self, target: NodeId, request: &Request) -> Result<(), ApiError> {
        let membership = self.0.node.membership().ok_or_else(connection_lost_error)?;
        let opened = Control::open(&membership, target, BulkRoute::Direct, request).await;
        let mut control = opened.map_err(|check| failed(check.message))?;
        read::<Result<(), ApiError>>(&mut control.recv).await.ok_or_else(connection_lost_error)?
    }

    async fn migrate_new_vm(
        &self,
        vm: &VmDetails,
        delivery: &Delivery,
        job: &JobContext,
    ) -> Result<(), ApiError> {
        let guest = self.0.guests.local_guest(&guest_key(&vm.id)).await;
        let settings = self.settings().await?;
        let device_node = delivery.may_pass_devices.then_some(delivery.target);
        let order = MigrationOrder {
            guest: guest?,
            target: delivery.target,
            storage: delivery.storage.clone(),
            bwlimit: settings.migration.bwlimit,
            device_nodes: Arc::new(device_node.into_iter().collect()),
            affinity: super::AffinityMode::Ignore,
        };

        let mut measurements = Measurements::default();
        let checks = Box::pin(self.check_or_migrate(&order, Some(job), &mut measurements)).await;
        if let Some(why) = checks.failure() {
            return Err(failed(why.to_string()));
        }
        // The VM has moved even if the target lists it late.
        self.wait_until_listed(&order).await;
        Ok(())
    }

    /// Removes the VM even if its job was cancelled.
    async fn remove_new_vm(&self, vm: &VmDetails, context: VmContext) -> Result<(), ApiError> {
        let key = guest_key(&vm.id);
        let _cause_guard = self.0.guests.expect_change(key.clone(), ChangeCause::Removal);
        let request = VmRequest::Remove(vm.id.clone(), vm.name.clone());
        self.run_without_job(request, context).await?;
        self.0.guests.wait_until_unlisted(&key).await;
        // A recovery ends the permissions and tags of removed VMs.
        self.request_recovery();
        Ok(())
    }
}

fn connection_lost_error() -> ApiError {
    failed("the connection with its node was lost")
}
