//! The handler that creates a VM. The node that gets the request chooses the VM's node, unless the
//! request names one. The VM's node then fills in the default disk, storage and network.
//!
//! A [`Planner`] checks the devices, gets the *plan* (the VM as it would be) from a dry run, and
//! starts the job. Its *notes* are remarks for the user.

mod clone;
mod clone_target;
mod placement;
mod rejections;

use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::guests::vms::{CreateVm, DiskOptions, ImageRef, VmOptions, VmTask};
use peerage_guest::vm::{OsType, VmRequest, catalog};
use peerage_vms::affinity::GuestTraits;

use super::AUDIT;
use super::new_vm_pool::{NewVm, any_guest};
use super::planner::{ALL_NETWORKS, ALL_STORAGES, Planner, network_path, storage_path};
use crate::api::{Agent, Serve, Target, VisibilityFilter};

impl Serve<CreateVm> for Agent {
    async fn serve(&self, caller: &Caller, request: CreateVm) -> ApiResult<VmTask> {
        if let Some(node) = request.node.clone() {
            return self.create_vm_on(caller, &node, request).await;
        }
        // The user has sent the request here with `--node`, and it cannot be forwarded again.
        if matches!(caller, Caller::Forwarded(_)) {
            return self.create_vm_on(caller, &self.id(), request).await;
        }

        let choice = self.choose_node(caller, &request).await?;
        let mut task = self.create_vm_on(caller, &choice.node_id, request).await?;
        task.notes.insert(0, choice.note);
        Ok(task)
    }
}

impl Agent {
    /// Creates a VM on `node`, whichever node the request names.
    pub(super) async fn create_vm_on(
        &self,
        caller: &Caller,
        node: &str,
        request: CreateVm,
    ) -> ApiResult<VmTask> {
        let starts = request.options.start || request.options.onboot;
        let kind = request.options.kind();
        let new_vm = NewVm { kind, node, pool: request.pool.as_deref(), starts };
        let pool = self.visibility_filter(caller).place_new_vm(new_vm, None)?;
        self.authorize_new_tags(caller, any_guest(node, kind), pool, &request.tags).await?;
        let has_mounts =
            request.options.container.as_ref().is_some_and(|options| !options.mounts.is_empty());
        if has_mounts || !request.options.devices.is_empty() {
            self.visibility_filter(caller).authorize_new_passthrough(node, kind)?;
        }
        if let Target::There(other) = self.resolve_target(node)? {
            self.check_enforces_quota(other.id, pool)?;
            let pool = pool.map(|id| id.to_string());
            let request = CreateVm { node: Some(other.id.to_string()), pool, ..request };
            return self.ask(caller, other, &request).await;
        }

        let CreateVm { name, mut options, tags, dry_run, .. } = request;
        let vmid = options.vmid.take();
        if options.disks.is_empty() && (!options.diskless || options.image.is_some()) {
            options.disks.push(DiskOptions::default());
        }
        let mut planner = Planner::new(self, caller, &used_paths(&options)).await?;
        planner.set_kind(kind);
        planner.join_pool(pool);
        let traits =
            GuestTraits { name: name.to_string(), tags: tags.clone(), ..GuestTraits::default() };
        planner.check_affinity(traits, self.node.id()).await?;
        planner.tags = tags;
        resolve_devices(&mut planner, &mut options).await?;
        name_default_user(&mut options);

        if self.is_in_maintenance() {
            planner.notes.push(format!("{} is in maintenance", self.node.name()));
        }
        let nics = options.nets.iter().flatten().collect();
        let changed_vm = None;
        planner.notes.extend(self.duplicate_mac_warnings(caller, nics, changed_vm).await);

        let images: Vec<ImageRef> =
            options.image.iter().chain(options.drive_images()).cloned().collect();
        let request = VmRequest::Create(name.clone(), Box::new(options));
        let (plan, ()) = tokio::try_join!(
            planner.plan_with_images(&request, &images),
            self.check_vm_name(caller, name.as_str())
        )?;
        let (request, mut plan) = self.add_default_dns(&mut planner, request, plan).await?;
        planner.reserve_vmid(vmid, &mut plan, dry_run).await?;
        planner.submit(request, plan, dry_run).await
    }
}

impl VisibilityFilter {
    /// Checks the privileges on the node of a new VM, and that no deny rule would cover the VM.
    pub(super) fn authorize_new_vm(&self, new_vm: NewVm<'_>) -> ApiResult<()> {
        let NewVm { kind, node, starts, .. } = new_vm;
        let vm = any_guest(node, kind);
        self.authorize(Privilege::GuestCreate.on(Resource::Node(node)))?;
        self.check_not_denied(Privilege::GuestCreate.on(vm))?;
        if starts {
            self.authorize(Privilege::GuestPower.on(Resource::Node(node)))?;
            self.check_not_denied(Privilege::GuestPower.on(vm))?;
        }
        self.check_not_denied(AUDIT.on(vm))
    }
}

/// Checks the images, storages and networks in the options, and fills in those that are left open.
async fn resolve_devices(planner: &mut Planner<'_>, options: &mut VmOptions) -> ApiResult<()> {
    planner.resolve_catalog_image(options).await?;
    if let Some(image) = &options.image {
        planner.check_image(image)?;
    }
    for iso in options.drive_images() {
        planner.check_image(iso)?;
    }

    let image_storage = options.image.as_ref().map(|image| image.storage().to_owned());
    let preferred_storage =
        options.disks.first().and_then(|disk| disk.storage.clone()).or(image_storage);
    planner.place_disks(&mut options.disks, preferred_storage.as_deref()).await?;
    match &mut options.nets {
        None => options.nets = Some(planner.choose_default_nets().await?),
        Some(nets) => {
            for nic in nets {
                nic.network = planner.resolve_network(&nic.network).await?;
            }
        }
    }
    Ok(())
}

/// Names the default user of an image from the catalog, so that the VM and its clones show whom to
/// sign in as. An image that only has a similar name may have another user, and is left alone.
fn name_default_user(options: &mut VmOptions) {
    let settings = &mut options.cloud_init;
    let Some(name) = options.image.as_ref().map(ImageRef::name) else { return };
    let Some(entry) = catalog::find_origin(name.as_str()) else { return };
    let mirror = None;
    let is_vendor_file = entry.url(mirror).ends_with(&format!("/{name}"));
    let is_from_vendor = is_vendor_file || name.as_str() == entry.stored_name();
    if is_from_vendor && options.os == OsType::Linux && settings.user_data.is_none() {
        settings.user.get_or_insert_with(|| entry.user.to_owned());
    }
}

/// Returns the IDs of the storages that the options name.
pub(super) fn named_storages(options: &VmOptions) -> Vec<&str> {
    let image_storages = options.image.iter().chain(options.drive_images()).map(ImageRef::storage);
    let disk_storages = options.disks.iter().filter_map(|disk| disk.storage.as_deref());
    // An image of the catalog need not name a storage.
    image_storages.filter(|id| !id.is_empty()).chain(disk_storages).collect()
}

/// Returns the settings paths of the storages and networks that the VM may get. Where a default
/// will be chosen, that is all of them.
fn used_paths(options: &VmOptions) -> Vec<String> {
    let mut paths: Vec<String> = named_storages(options).into_iter().map(storage_path).collect();
    let is_image_unplaced = options.image.as_ref().is_some_and(|image| image.storage().is_empty());
    if is_image_unplaced || options.disks.iter().any(|disk| disk.storage.is_none()) {
        paths.push(ALL_STORAGES.to_owned());
    }
    match &options.nets {
        Some(nets) => paths.extend(nets.iter().map(|nic| network_path(&nic.network))),
        None => paths.push(ALL_NETWORKS.to_owned()),
    }
    paths
}
