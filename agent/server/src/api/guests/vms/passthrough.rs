//! Lists the PCI and USB devices of a node, and decides who may give them to a VM.

use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::guests::devices::{HostDevices, ListHostDevices};
use peerage_api::guests::vms::vm_resource;
use peerage_guest::vm::{VmOutcome, VmRequest};
use peerage_inventory::{Engine, Kind};
use peerage_vms::unexpected_outcome;

use super::AUDIT;
use super::new_vm_pool::any_guest;
use crate::api::{Agent, Serve, Target, VisibilityFilter};

impl Serve<ListHostDevices> for Agent {
    async fn serve(&self, caller: &Caller, request: ListHostDevices) -> ApiResult<HostDevices> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = ListHostDevices { node: other.id.to_string() };
            return self.ask(caller, other, &request).await;
        }

        let visibility = self.visibility_filter(caller);
        let node = self.id();
        let node_audit = visibility.authorize(Privilege::NodeAudit.on(Resource::Node(&node)));
        let may_see_hardware = node_audit.is_ok();
        // Either privilege is enough. If both are missing, the error names `node.audit`.
        if visibility.authorize_new_passthrough(&node, Kind::Vm).is_err() {
            node_audit?;
        }

        let context = self.vms.settings().await?.context();
        let VmOutcome::Devices(mut devices) =
            self.vms.query(VmRequest::ListDevices, context).await?
        else {
            return Err(unexpected_outcome());
        };
        if !may_see_hardware {
            devices.pci.clear();
            devices.usb.clear();
        }
        for device in &mut devices.named {
            device.vms.retain(|vm| visibility.is_allowed(AUDIT.on(vm_resource(&node, &vm.id))));
        }
        Ok(devices)
    }
}

impl VisibilityFilter {
    /// Checks that the caller may give the devices or directories of a node to the guest with this
    /// UUID. They belong to the node, so a grant on the guest is not enough.
    pub(in crate::api) fn authorize_passthrough(&self, node: &str, uuid: &str) -> ApiResult<()> {
        let guest = Resource::Guest { node, engine: Engine::of_uuid(uuid).as_str(), key: uuid };
        self.authorize(Privilege::GuestPassthrough.on(Resource::Node(node)))?;
        self.check_not_denied(Privilege::GuestPassthrough.on(guest))
    }

    /// Checks that the caller may give a device or a directory of the host to a new guest.
    pub(super) fn authorize_new_passthrough(&self, node: &str, kind: Kind) -> ApiResult<()> {
        self.authorize(Privilege::GuestPassthrough.on(Resource::Node(node)))?;
        self.check_not_denied(Privilege::GuestPassthrough.on(any_guest(node, kind)))
    }
}
