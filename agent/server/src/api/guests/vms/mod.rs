//! Handlers for the VMs and containers that peerage manages.
//!
//! Any node passes a request on to the VM's node. That node authorizes it, fills in the defaults,
//! has a worker check it in a dry run, and only then starts its job.

mod affinity;
pub(super) mod backups;
mod change;
mod cloud_init;
mod create;
mod failover;
mod firewall;
mod health;
mod import;
mod mac_addresses;
mod names;
mod networks;
mod new_vm_pool;
mod node_changes;
mod passthrough;
mod planner;
mod rename;
mod replication;
mod setup;
mod ssh;
mod statistics;
mod storage;

use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::guests::vms::{GetVm, GetVmHost, VmDetails, VmHost};
use peerage_guest::vm::VmRequest;

use self::planner::Planner;
use crate::api::{Agent, Serve, Target};

/// The privilege to see a guest.
const AUDIT: Privilege = Privilege::GuestAudit;

impl Serve<GetVmHost> for Agent {
    async fn serve(&self, caller: &Caller, request: GetVmHost) -> ApiResult<VmHost> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = GetVmHost { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }

        self.authorize_vm_host(caller)?;
        let mut planner = Planner::new(self, caller, &[]).await?;
        planner.set_kind(request.kind());
        Ok(planner.offer().await?.clone())
    }
}

impl Serve<GetVm> for Agent {
    async fn serve(&self, caller: &Caller, request: GetVm) -> ApiResult<VmDetails> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = GetVm { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }

        let context = self.vms.settings().await?.context();
        let mut vm = self.vms.query_vm(VmRequest::Show(request.uuid), context).await?;
        vm.vmid = self.vms.vmids().get(vm.id.as_str()).map(|assignment| assignment.vmid);
        Ok(self.with_preferred_names(vm))
    }
}

impl Agent {
    fn is_in_maintenance(&self) -> bool {
        let Some(membership) = self.node.membership() else { return false };
        membership.labels().maintenance(&membership.me).is_some()
    }

    /// Checks that the caller may see what this node offers to VMs. Whoever may change or create a
    /// VM here needs to know the choices. Anyone else needs `guest.audit` on the node.
    fn authorize_vm_host(&self, caller: &Caller) -> ApiResult<()> {
        let visibility = self.visibility_filter(caller);
        let node = &self.id();
        let inventory = self.guests.inventory();
        for vm in inventory.guests.iter().filter(|guest| guest.is_manageable()) {
            let resource = Resource::Guest { node, engine: vm.engine.as_str(), key: vm.key() };
            if visibility.is_allowed(Privilege::GuestModify.on(resource)) {
                return Ok(());
            }
        }
        if visibility.is_allowed(Privilege::GuestCreate.on(Resource::ThisNode))
            || visibility.may_create_in_pool(node)
        {
            return Ok(());
        }
        visibility.authorize(AUDIT.on(Resource::Node(&self.node.name())))
    }
}
