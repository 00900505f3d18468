//! Handlers that create and clone a VM.

use peerage_api::members::MemberState;
use peerage_api::target::Target as Selector;
use peerage_api::vms::{CloneVm, CreateVm, DiskOptions, ImageRef, VmName, VmOptions, VmTask};
use peerage_api::{ApiError, ErrorCode, RequestResult};
use peerage_guest::vm::VmRequest;
use peerage_model::access::{Caller, Privilege, Resource};
use peerage_model::guests::Engine;
use peerage_types::id::NodeId;

use super::AUDIT;
use super::planner::{ALL_NETWORKS, ALL_STORAGES, Planner, network_path, storage_path};
use crate::api::{Agent, ApiResult, Handle, Target, VisibilityFilter};

impl Handle<CreateVm> for Agent {
    async fn handle(&self, caller: &Caller, request: CreateVm) -> RequestResult<VmTask> {
        let mut placement_note = None;
        let node = match &request.node {
            Some(node) => node.clone(),
            // A request is forwarded only once, so `--node` has made the choice.
            None if matches!(caller, Caller::Forwarded(_)) => self.id(),
            None => {
                let choice = self.choose_node(caller, &request).await?;
                placement_note = Some(choice.note);
                choice.node_id
            }
        };

        let mut task = self.create_vm_on(caller, &node, request).await?;
        if let Some(note) = placement_note {
            task.notes.insert(0, note);
        }
        Ok(task)
    }
}

impl Handle<CloneVm> for Agent {
    async fn handle(&self, caller: &Caller, request: CloneVm) -> RequestResult<VmTask> {
        let visibility = self.visibility_filter(caller);
        visibility.authorize_new_vm(&request.node, request.options.start)?;
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = CloneVm { node: other.id.to_string(), ..request };
            return self.forward(caller, other, &request).await;
        }

        let CloneVm { node, uuid, name, options, dry_run } = request;
        let source = self.read_local_vm(caller, &uuid).await?;
        let mut paths: Vec<String> =
            source.nets.iter().map(|nic| network_path(&nic.network)).collect();
        if let Some(id) = &options.storage {
            paths.push(storage_path(id));
        }
        let planner = Planner::for_vm(self, caller, &source, paths).await?;

        for disk in &source.disks {
            if disk.detached {
                continue;
            }
            let target_storage = options.storage.as_ref().or(disk.storage.as_ref());
            if let Some(id) = target_storage {
                planner.check_disk_storage(id).await?;
            }
        }
        for nic in &source.nets {
            planner.resolve_network(&nic.network).await?;
        }

        let request = VmRequest::Clone(uuid, name.clone(), Box::new(options));
        let (plan, ()) =
            tokio::try_join!(planner.plan(&request), self.check_vm_name(caller, &name))?;

        // The worker decides what else a clone inherits, so its plan is authorized too.
        visibility.authorize_new_vm(&node, plan.onboot)?;
        for id in plan.disks.iter().filter_map(|disk| disk.storage.as_deref()) {
            visibility.authorize_use(&storage_path(id))?;
        }
        if let Some(iso) = &plan.iso
            && let Ok(image) = iso.parse::<ImageRef>()
        {
            planner.check_image(&image)?;
        }
        Ok(planner.submit(request, plan, dry_run).await)
    }
}

impl Agent {
    /// Creates a VM on `node`, whichever node the request names.
    pub(super) async fn create_vm_on(
        &self,
        caller: &Caller,
        node: &str,
        request: CreateVm,
    ) -> RequestResult<VmTask> {
        let starts = request.options.start || request.options.onboot;
        self.visibility_filter(caller).authorize_new_vm(node, starts)?;
        if let Target::There(other) = self.resolve_target(node)? {
            let request = CreateVm { node: Some(other.id.to_string()), ..request };
            return self.forward(caller, other, &request).await;
        }

        let CreateVm { name, mut options, dry_run, .. } = request;
        if options.disks.is_empty() {
            options.disks.push(DiskOptions::default());
        }
        let mut planner = Planner::new(self, caller, &used_paths(&options)).await?;
        if let Some(image) = &options.image {
            planner.check_image(image)?;
        }
        if let Some(iso) = &options.iso {
            planner.check_image(iso)?;
        }

        let image_storage = options.image.as_ref().map(|image| image.storage().to_owned());
        let preferred_storage = options.disks[0].storage.clone().or(image_storage);
        planner.place_disks(&mut options.disks, preferred_storage.as_deref()).await?;
        match &mut options.nets {
            None => options.nets = Some(planner.default_nets().await?),
            Some(nets) => {
                for nic in nets {
                    nic.network = planner.resolve_network(&nic.network).await?;
                }
            }
        }

        if let Some(membership) = self.node.membership()
            && membership.marks().maintenance(&membership.me).is_some()
        {
            planner.notes.push(format!("{} is in maintenance", self.node.name()));
        }
        let nics = options.nets.iter().flatten().collect();
        planner.notes.extend(self.duplicate_mac_warnings(caller, nics, None).await);

        let request = VmRequest::Create(name.clone(), Box::new(options));
        let (plan, ()) =
            tokio::try_join!(planner.plan(&request), self.check_vm_name(caller, &name))?;
        Ok(planner.submit(request, plan, dry_run).await)
    }

    /// Refuses the name of a libvirt VM on any node that answers. This is no lock: two nodes can
    /// still create the same name at once, and their VMs then differ by node or UUID.
    pub(super) async fn check_vm_name(&self, caller: &Caller, name: &VmName) -> RequestResult<()> {
        let mut nodes = self.matching_nodes(&Selector::default());
        nodes.retain(|node| node.state == MemberState::Alive);
        let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
        let Some((holder, _)) = self.find_vm_named(&ids, name).await else { return Ok(()) };
        // That VM may just have been removed, so refresh its node's inventory and look again.
        self.guests.refresh(holder);
        let Some((holder, key)) = self.find_vm_named(&ids, name).await else { return Ok(()) };

        let vm = Resource::Guest {
            node: &holder.to_string(),
            engine: Engine::Libvirt.as_str(),
            key: &key,
        };
        let is_visible = self.visibility_filter(caller).authorize(AUDIT.on(vm)).is_ok();
        let message = match nodes.iter().find(|node| node.id == holder) {
            Some(node) if is_visible => format!("{} already has a VM named {name}", node.name),
            _ => format!("the name {name} belongs to another VM"),
        };
        Err(ApiError::new(ErrorCode::Refused, message).hint("choose another name").at("name"))
    }

    /// Returns the node and the ID of a libvirt VM with this name. Ignores stale inventories.
    async fn find_vm_named(&self, nodes: &[NodeId], name: &VmName) -> Option<(NodeId, String)> {
        let guests_by_node = self.guests.fetch_guests(nodes).await;
        for (node, node_guests) in &guests_by_node {
            if node_guests.age.is_some() {
                continue;
            }
            for guest in &node_guests.inventory.guests {
                if guest.engine == Engine::Libvirt && guest.name.eq_ignore_ascii_case(name.as_str())
                {
                    return Some((*node, guest.id.clone()));
                }
            }
        }
        None
    }
}

impl VisibilityFilter {
    /// Checks the privileges on the node of a new VM, and that no deny rule would cover the VM.
    /// `starts` is whether the VM is started now or when its host boots.
    pub(super) fn authorize_new_vm(&self, node: &str, starts: bool) -> ApiResult<()> {
        let vm = Resource::Guest { node, engine: Engine::Libvirt.as_str(), key: "*" };
        self.authorize(Privilege::GuestCreate.on(Resource::Node(node)))?;
        self.check_not_denied(Privilege::GuestCreate.on(vm))?;
        if starts {
            self.authorize(Privilege::GuestPower.on(Resource::Node(node)))?;
            self.check_not_denied(Privilege::GuestPower.on(vm))?;
        }
        self.check_not_denied(AUDIT.on(vm))
    }
}

/// Returns the IDs of the storages that the options name.
pub(super) fn named_storages(options: &VmOptions) -> Vec<&str> {
    let image_storages = options.image.iter().chain(&options.iso).map(ImageRef::storage);
    let disk_storages = options.disks.iter().filter_map(|disk| disk.storage.as_deref());
    image_storages.chain(disk_storages).collect()
}

/// Returns the documents that the options name, and the sections from which a default is chosen.
fn used_paths(options: &VmOptions) -> Vec<String> {
    let mut paths: Vec<String> = named_storages(options).into_iter().map(storage_path).collect();
    if options.disks.iter().any(|disk| disk.storage.is_none()) {
        paths.push(ALL_STORAGES.to_owned());
    }
    match &options.nets {
        Some(nets) => paths.extend(nets.iter().map(|nic| network_path(&nic.network))),
        None => paths.push(ALL_NETWORKS.to_owned()),
    }
    paths
}
