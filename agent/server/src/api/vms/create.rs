//! Handlers that create and clone a VM.

use peerage_api::members::MemberState;
use peerage_api::target::Target as Selector;
use peerage_api::vms::{CloneVm, CreateVm, DiskOptions, ImageRef, VmName, VmOptions, VmTask};
use peerage_api::{ApiError, ErrorCode};
use peerage_guest::vm::VmRequest;
use peerage_model::access::{Caller, Resource, Verb};
use peerage_model::guests::Engine;
use peerage_types::id::NodeId;

use super::AUDIT;
use super::planner::{Planner, network_path, storage_path};
use crate::api::{Agent, ApiResult, Serve, Target, VisibilityFilter};

impl Serve<CreateVm> for Agent {
    async fn serve(&self, caller: &Caller, request: CreateVm) -> ApiResult<VmTask> {
        let (node, note) = match &request.node {
            Some(node) => (node.clone(), None),
            // A request is forwarded only once, so `--node` has made the choice.
            None if matches!(caller, Caller::Forwarded(_)) => (self.id(), None),
            None => {
                self.choose_node(caller, &request).await.map(|(node, note)| (node, Some(note)))?
            }
        };
        let mut task = self.create_vm_on(caller, &node, request).await?;
        task.notes.splice(..0, note);
        Ok(task)
    }
}

impl Serve<CloneVm> for Agent {
    async fn serve(&self, caller: &Caller, request: CloneVm) -> ApiResult<VmTask> {
        let visibility = self.visibility_filter(caller);
        visibility.authorize_new_vm(&request.node, request.options.start)?;
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = CloneVm { node: other.id.to_string(), ..request };
            return self.ask_upgraded(caller, other, &request).await;
        }
        let CloneVm { node, uuid, name, options, dry_run } = request;
        let source = self.read_local_vm(caller, &uuid).await?;
        let nets = source.nets.iter().map(|it| network_path(&it.network));
        let paths = nets.chain(options.storage.as_deref().map(storage_path)).collect();
        let planner = Planner::for_vm(self, caller, &source, paths).await?;
        for disk in &source.disks {
            if let Some(id) =
                options.storage.as_ref().or(disk.storage.as_ref()).filter(|_| !disk.detached)
            {
                planner.check_disk_storage(id).await?;
            }
        }
        for nic in &source.nets {
            planner.resolve_network(&nic.network).await?;
        }
        let request = VmRequest::Clone(uuid, name.clone(), Box::new(options));
        let (plan, ()) =
            tokio::try_join!(planner.plan(&request), self.check_vm_name(caller, &name))?;
        // The worker decides what else a clone inherits.
        visibility.authorize_new_vm(&node, plan.onboot)?;
        for id in plan.disks.iter().filter_map(|it| it.storage.as_deref()) {
            visibility.authorize_use(&storage_path(id))?;
        }
        if let Some(iso) = plan.iso.as_ref().and_then(|it| it.parse().ok()) {
            planner.check_image(&iso)?;
        }
        Ok(planner.submit(request, plan, dry_run).await)
    }
}

impl Agent {
    pub(super) async fn create_vm_on(
        &self,
        caller: &Caller,
        node: &str,
        request: CreateVm,
    ) -> ApiResult<VmTask> {
        let starts = request.options.start || request.options.onboot;
        self.visibility_filter(caller).authorize_new_vm(node, starts)?;
        if let Target::There(other) = self.resolve_target(node)? {
            let request = CreateVm { node: Some(other.id.to_string()), ..request };
            return self.ask_upgraded(caller, other, &request).await;
        }
        let CreateVm { name, mut options, dry_run, .. } = request;
        if options.disks.is_empty() {
            options.disks.push(DiskOptions::default());
        }
        let mut planner = Planner::new(self, caller, &used_paths(&options)).await?;
        options.image.iter().chain(&options.iso).try_for_each(|it| planner.check_image(it))?;
        let of_image = options.image.as_ref().map(|it| it.storage().to_owned());
        let preferred = options.disks[0].storage.clone().or(of_image);
        planner.place_disks(&mut options.disks, preferred.as_deref()).await?;
        match &mut options.nets {
            None => options.nets = Some(planner.default_nets().await?),
            Some(nets) => {
                for nic in nets {
                    nic.network = planner.resolve_network(&nic.network).await?;
                }
            }
        }
        if self.node.membership().is_some_and(|it| it.marks().maintenance(&it.me).is_some()) {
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
    pub(super) async fn check_vm_name(&self, caller: &Caller, name: &VmName) -> ApiResult<()> {
        let mut nodes = self.matching_nodes(&Selector::default());
        nodes.retain(|it| it.state == MemberState::Alive);
        let ids = Vec::from_iter(nodes.iter().map(|it| it.id));
        let Some((holder, _)) = self.find_vm_named(&ids, name).await else { return Ok(()) };
        // That VM may just have been removed.
        self.guests.refresh(holder);
        let Some((holder, key)) = self.find_vm_named(&ids, name).await else { return Ok(()) };
        let vm = Resource::Guest {
            node: &holder.to_string(),
            engine: Engine::Libvirt.as_str(),
            key: &key,
        };
        let is_visible = self.visibility_filter(caller).authorize(AUDIT.on(vm)).is_ok();
        let message = match nodes.iter().find(|it| is_visible && it.id == holder) {
            Some(node) => format!("{} already has a VM named {name}", node.name),
            None => format!("the name {name} belongs to another VM"),
        };
        Err(ApiError::new(ErrorCode::Refused, message).hint("choose another name"))
    }

    async fn find_vm_named(&self, nodes: &[NodeId], name: &VmName) -> Option<(NodeId, String)> {
        let all = self.guests.fetch_guests(nodes).await;
        all.iter().filter(|(_, it)| it.age.is_none()).find_map(|(node, it)| {
            let mut vms = it.inventory.guests.iter().filter(|it| it.engine == Engine::Libvirt);
            Some((*node, vms.find(|it| it.name.eq_ignore_ascii_case(name.as_str()))?.id.clone()))
        })
    }
}

impl VisibilityFilter {
    /// Checks the privileges on the node of a new VM, and that no deny rule would cover the VM.
    pub(super) fn authorize_new_vm(&self, node: &str, starts: bool) -> ApiResult<()> {
        let vm = Resource::Guest { node, engine: Engine::Libvirt.as_str(), key: "*" };
        for verb in [Verb::GUEST_CREATE].into_iter().chain(starts.then_some(Verb::POWER)) {
            self.authorize(verb.on(Resource::Node(node)))?;
            self.check_not_denied(verb.on(vm))?;
        }
        self.check_not_denied(AUDIT.on(vm))
    }
}

/// Returns the IDs of the storages that the options name.
pub(super) fn named_storages(options: &VmOptions) -> Vec<&str> {
    let images = options.image.iter().chain(&options.iso).map(ImageRef::storage);
    images.chain(options.disks.iter().filter_map(|it| it.storage.as_deref())).collect()
}

/// Returns the documents that the options name, and the sections from which a default is chosen.
fn used_paths(options: &VmOptions) -> Vec<String> {
    let mut paths = Vec::from_iter(named_storages(options).into_iter().map(storage_path));
    paths.extend(options.disks.iter().any(|it| it.storage.is_none()).then(|| storage_path("")));
    match &options.nets {
        Some(nets) => paths.extend(nets.iter().map(|it| network_path(&it.network))),
        None => paths.push(network_path("")),
    }
    paths
}
