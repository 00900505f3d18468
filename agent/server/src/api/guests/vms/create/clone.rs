//! The handler that clones a VM or a template, on the node of that source.

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::guests::vms::{CloneOptions, CloneVm, ImageRef, VmDetails, VmTask};
use peerage_guest::vm::VmRequest;
use peerage_vms::affinity::GuestTraits;

use crate::api::guests::vms::new_vm_pool::{NewVm, any_guest};
use crate::api::guests::vms::planner::{Planner, network_path, storage_path};
use crate::api::{Agent, Serve, Target};

impl Serve<CloneVm> for Agent {
    async fn serve(&self, caller: &Caller, mut request: CloneVm) -> ApiResult<VmTask> {
        let visibility = self.visibility_filter(caller);
        let target = self.resolve_clone_target(&request)?;
        request.options.target = target.map(|id| id.to_string());

        // The clone is made on its source's node, so it is authorized there and on its target.
        let kind = request.uuid.kind();
        let starts = request.options.start && target.is_none();
        let new_vm = NewVm { kind, node: &request.node, pool: request.pool.as_deref(), starts };
        let source_node = self.resolve_node_id(&request.node)?.to_string();
        let source_pool = visibility.pool_of_vm(&source_node, request.uuid.as_str());
        let pool = visibility.place_new_vm(new_vm, source_pool)?;
        self.authorize_new_tags(caller, any_guest(&request.node, kind), pool, &request.tags)
            .await?;
        if let Some(node) = &request.options.target {
            // An empty name means "no pool", whereas `None` would let a default be chosen.
            let same_pool = pool.map(|id| id.to_string()).unwrap_or_default();
            let moved_vm =
                NewVm { kind, node, pool: Some(&same_pool), starts: request.options.start };
            visibility.place_new_vm(moved_vm, None)?;
        }
        // A node that got the request forwarded cannot ask other nodes in turn.
        if let Some(target) = target
            && !matches!(caller, Caller::Forwarded(_))
        {
            self.check_clone_target(caller, &request, target).await?;
        }

        if let Target::There(other) = self.resolve_target(&request.node)? {
            let pool = pool.map(|id| id.to_string());
            let request = CloneVm { node: other.id.to_string(), pool, ..request };
            return self.ask(caller, other, &request).await;
        }

        let CloneVm { node, uuid, name, mut options, pool: named_pool, tags, dry_run } = request;
        let vmid = options.vmid.take();
        let source = self.read_local_vm(caller, &uuid).await?;
        // The planner waits briefly for these networks and storages, if they are being set up.
        let mut paths: Vec<String> =
            source.nets.iter().map(|nic| network_path(&nic.network)).collect();
        paths.extend(options.storage.as_deref().map(storage_path));
        let mut planner = Planner::for_vm(self, caller, &source, paths).await?;
        planner.join_pool(pool);
        let traits =
            GuestTraits { name: name.to_string(), tags: tags.clone(), ..GuestTraits::default() };
        planner.check_affinity(traits, target.unwrap_or(self.node.id())).await?;
        planner.tags = tags;

        let follow_up = match target {
            Some(target) => {
                Some(self.plan_delivery(caller, &mut planner, kind, target, &mut options)?)
            }
            None => None,
        };
        check_devices(&planner, &source, &options).await?;

        // A dry run in a worker process yields the plan: the clone as it would be.
        let request = VmRequest::Clone(uuid, name.clone(), Box::new(options));
        let (plan, ()) =
            tokio::try_join!(planner.plan(&request), self.check_vm_name(caller, name.as_str()))?;

        // Only the plan shows all that the clone inherits, so its autostart, storages and ISO image
        // are authorized now.
        let new_vm = NewVm { kind, node: &node, pool: named_pool.as_deref(), starts: plan.onboot };
        visibility.place_new_vm(new_vm, source_pool)?;
        for id in plan.disks.iter().filter_map(|disk| disk.storage.as_deref()) {
            visibility.authorize_use(&storage_path(id))?;
        }
        for image in plan.cd_images().filter_map(|iso| iso.parse::<ImageRef>().ok()) {
            planner.check_image(&image)?;
        }
        let (request, mut plan) = self.add_default_dns(&mut planner, request, plan).await?;
        planner.reserve_vmid(vmid, &mut plan, dry_run).await?;
        let mut task = planner.submit_with(request, plan, dry_run, follow_up).await?;
        if let Some(target) = target
            && let Some(membership) = self.node.membership()
        {
            task.node = membership.roster().name_of(&target);
        }
        Ok(task)
    }
}

/// Checks the storages that get the clone's disks, and the networks that the clone inherits.
/// A detached disk is not cloned.
async fn check_devices(
    planner: &Planner<'_>,
    source: &VmDetails,
    options: &CloneOptions,
) -> ApiResult<()> {
    for disk in source.disks.iter().filter(|disk| !disk.detached) {
        if let Some(id) = options.storage.as_ref().or(disk.storage.as_ref()) {
            planner.check_disk_storage(id).await?;
        }
    }
    for nic in &source.nets {
        planner.check_inherited_network(nic).await?;
    }
    Ok(())
}
