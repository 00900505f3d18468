//! Prepares a request on the VM's node: chooses, authorizes and checks its storages and networks.
//!
//! A handler creates a [`Planner`], calls its checks, and then `plan` and `submit`. The terms are:
//! - *worker*: the privileged process that works on libvirt and the disks.
//! - *plan*: the VM as it would be after the request, according to a worker's dry run.
//! - *document*: the cluster's settings for one storage or network, at a path like `storage/nas1`.

mod images;

use std::cmp::Reverse;

use peerage_access_proto::Caller;
use peerage_api::guests::vms::{
    Capabilities, DiskOptions, ImageRef, NicDetails, NicOptions, VmDetails, VmHost, VmId, VmTask,
};
use peerage_api::{ApiError, ApiResult, ErrorCause, ErrorCode};
use peerage_guest::vm::{StorageUse, VmContext, VmRequest};
use peerage_inventory::Kind;
use peerage_types::id::{NodeId, PoolId};
use peerage_vms::affinity::GuestTraits;
use peerage_vms::sentences::describe_pool;
use peerage_vms::{FollowUp, JobExtras, Restoration, VmSettings, VmidReservation, vm_error};
use tokio::sync::OnceCell;

use self::images::ImageFetch;
use super::networks::{AddressSource, HostDevices, address_warnings, connected_cards};
use crate::api::failure::{bad_request, refused_error};
use crate::api::{Agent, VisibilityFilter};

/// Maximum number of alternatives that an error names.
const ALTERNATIVES_MAX: usize = 12;

const SETUP_HINT: &str = "`peerage setup`, as root on that host, gives it a network for VMs, and \
                          `peerage setup --bridge NAME` allows a bridge that it has";

/// The path of the settings section that has all storages.
pub(super) const ALL_STORAGES: &str = "storage/";

/// The path of the settings section that has all networks.
pub(super) const ALL_NETWORKS: &str = "network/";

/// The state of one request, until its job starts.
pub(super) struct Planner<'a> {
    agent: &'a Agent,
    /// The caller's permissions.
    visibility: VisibilityFilter,
    settings: VmSettings,
    /// The kind of guest that the request is about.
    kind: Kind,
    /// What the worker learns about this node, including the storages that it may access.
    pub(super) context: VmContext,
    /// What the host offers to VMs. Reading it takes a worker, so it is read only when needed: to
    /// choose a default, to list alternatives in an error, or to check a bridge of the host.
    offer: OnceCell<VmHost>,
    /// The images that the job downloads or copies first.
    fetches: Vec<ImageFetch>,
    /// The pool that a new VM joins.
    pool: Option<PoolId>,
    /// The tags of a new guest.
    pub(super) tags: Vec<String>,
    /// The VMID of a new guest, if the request names one.
    vmid: Option<VmidReservation>,
    /// What the guest that a restore creates gets in the replica.
    pub(super) restoration: Option<Restoration>,
    /// Remarks for the user, such as why a default was chosen.
    pub(super) notes: Vec<String>,
    /// The warnings that only the agent knows of.
    pub(super) warnings: Vec<String>,
}

pub(super) fn storage_path(id: &str) -> String {
    format!("storage/{id}")
}

pub(super) fn network_path(id: &str) -> String {
    format!("network/{id}")
}

impl<'a> Planner<'a> {
    /// Reads the settings. If this node is still setting up a storage or a network at one of the
    /// `paths`, this first waits for a limited time.
    pub(super) async fn new(
        agent: &'a Agent,
        caller: &Caller,
        paths: &[String],
    ) -> ApiResult<Self> {
        let settings = agent.vms.settled(paths).await?;
        let visibility = agent.visibility_filter(caller);
        let mut context = settings.context();
        context.may_pass_devices =
            visibility.authorize_new_passthrough(&agent.id(), Kind::Vm).is_ok();
        Ok(Self {
            agent,
            visibility,
            settings,
            kind: Kind::Vm,
            context,
            offer: OnceCell::new(),
            fetches: Vec::new(),
            pool: None,
            tags: Vec::new(),
            vmid: None,
            restoration: None,
            notes: Vec::new(),
            warnings: Vec::new(),
        })
    }

    /// Like [`new`](Self::new), but the worker also gets the storages that `vm` already uses.
    pub(super) async fn for_vm(
        agent: &'a Agent,
        caller: &Caller,
        vm: &VmDetails,
        mut paths: Vec<String>,
    ) -> ApiResult<Self> {
        let mut used_storages: Vec<&str> =
            vm.disks.iter().filter_map(|disk| disk.storage.as_deref()).collect();
        let images: Vec<ImageRef> = vm.cd_images().filter_map(|iso| iso.parse().ok()).collect();
        used_storages.extend(images.iter().map(ImageRef::storage));
        paths.extend(used_storages.iter().copied().map(storage_path));

        let mut planner = Self::new(agent, caller, &paths).await?;
        planner.context.storages =
            planner.settings.context_with(|id| used_storages.contains(&id)).storages;
        planner.set_kind(vm.id.kind());
        planner.apply_deny_rules_of(&vm.id);
        Ok(planner)
    }

    /// Says what the request is about, before any check. The default is a VM.
    pub(super) fn set_kind(&mut self, kind: Kind) {
        self.kind = kind;
        let permission = self.visibility.authorize_new_passthrough(&self.agent.id(), kind);
        self.context.may_pass_devices = permission.is_ok();
    }

    fn disk_use(&self) -> StorageUse {
        Capabilities::of(self.kind).disk_use
    }

    /// Gives the worker a storage that it only reads, even if the storage is full or read-only.
    pub(super) fn with_source_storage(mut self, storage: &str) -> Self {
        let VmContext { storages, repositories, .. } =
            self.settings.context_with(|id| id == storage);
        self.context = VmContext { storages, repositories, ..self.context };
        self
    }

    /// Keeps the worker from giving host devices to a VM for which a rule denies that.
    pub(super) fn apply_deny_rules_of(&mut self, vm: &VmId) {
        if self.visibility.authorize_passthrough(&self.agent.id(), vm.as_str()).is_err() {
            self.withhold_devices();
        }
    }

    /// Has the job put the new VM into a pool, if there is one.
    pub(super) fn join_pool(&mut self, pool: Option<PoolId>) {
        self.pool = pool;
        if let Some(id) = pool {
            let name = self.visibility.policy.access.pools().name_of(&id);
            self.notes.push(describe_pool(self.kind, &name));
        }
    }

    /// Refuses a `node` that an affinity rule forbids for the guest, and warns if it breaks another.
    pub(super) async fn check_affinity(
        &mut self,
        traits: GuestTraits,
        node: NodeId,
    ) -> ApiResult<()> {
        let traits = GuestTraits { pool: self.pool.or(traits.pool), ..traits };
        self.warnings.extend(self.agent.vms.check_affinity(&traits, node).await?);
        Ok(())
    }

    /// Chooses the UUID of the new guest, and gives that the VMID. It comes after all other checks.
    pub(super) async fn reserve_vmid(
        &mut self,
        vmid: Option<u32>,
        plan: &mut VmDetails,
        is_dry_run: bool,
    ) -> ApiResult<()> {
        let Some(vmid) = vmid else { return Ok(()) };
        if is_dry_run {
            return self.agent.vms.check_vmid(vmid);
        }
        plan.id = VmId::for_kind(self.kind, rand::random());
        self.vmid = Some(self.agent.vms.reserve_vmid(&plan.id, vmid).await?);
        self.context.new_id = Some(plan.id.clone());
        Ok(())
    }

    pub(super) fn withhold_devices(&mut self) {
        self.context.may_pass_devices = false;
    }

    /// Returns what the host offers to VMs, with only the storages, networks and devices that root
    /// allows and that the caller may use. The storages and networks are active, with the best first.
    pub(super) async fn offer(&self) -> ApiResult<&VmHost> {
        let describe = async {
            let host = self.agent.vms.describe_host(self.kind, self.settings.context()).await?;
            Ok(self.restrict(host).await)
        };
        self.offer.get_or_try_init(|| describe).await
    }

    /// Turns a worker's description of the host into the [offer](Self::offer).
    pub(super) async fn restrict(&self, mut host: VmHost) -> VmHost {
        host.storages.retain(|id| self.check_storage(id, self.disk_use()).is_ok());
        host.storages.sort_by_key(|id| Reverse(self.settings.free_space(id)));
        host.networks.retain(|name| self.check_and_find_bridge(name).is_ok());
        let devices = HostDevices::read().await;
        host.networks.sort_by_cached_key(|name| devices.address_source(&self.settings, name));
        if !self.context.may_pass_devices {
            host.devices.clear();
            if let Some(offer) = &mut host.container {
                offer.directories.clear();
            }
        }
        host
    }

    fn check_storage(&self, id: &str, purpose: StorageUse) -> ApiResult<()> {
        self.visibility.authorize_use(&storage_path(id))?;
        // There are two lookups because their errors differ. An undefined storage fails on every
        // node, while an inactive storage is unavailable only on this node.
        self.settings.defined_storage(id)?;
        let storage = self.settings.storage(id).map_err(unavailable_here)?;
        storage.check_use(purpose).map_err(vm_error)?;
        Ok(())
    }

    /// Checks that a network is active and that the caller may use it, and returns its bridge.
    /// Returns `None` if no document describes the network on this node.
    fn check_and_find_bridge(&self, name: &str) -> ApiResult<Option<&str>> {
        let Some(network) = self.settings.network(name) else {
            self.visibility.authorize_use(&network_path(name))?;
            return Ok(None);
        };
        self.visibility.authorize_use(&network_path(&network.id))?;
        self.settings.check_network(network).map_err(unavailable_here)?;
        Ok(Some(network.bridge.as_str()))
    }

    pub(super) fn check_image(&self, image: &ImageRef) -> ApiResult<()> {
        if image.catalog_entry().is_some() {
            let message = format!(
                "{image} is a disk image, and a CD drive needs an ISO: see `peerage image list`"
            );
            return Err(bad_request(message));
        }
        self.check_storage(image.storage(), StorageUse::of(&image.name()))
    }

    /// Checks that a storage can hold disks, and that the caller may use it. Unless a privilege is
    /// missing, the error lists the alternatives.
    pub(super) async fn check_disk_storage(&self, id: &str) -> ApiResult<()> {
        let Err(error) = self.check_storage(id, self.disk_use()) else { return Ok(()) };
        if error.code == ErrorCode::Forbidden {
            return Err(error);
        }
        match join_names(&self.offer().await?.storages) {
            Some(names) => Err(error.hint(format!("these storages can hold disks there: {names}"))),
            None => Err(error),
        }
    }

    /// Checks the storages of new disks, and chooses a storage for the disks that name none.
    pub(super) async fn place_disks(
        &mut self,
        disks: &mut [DiskOptions],
        preferred: Option<&str>,
    ) -> ApiResult<()> {
        for disk in disks.iter() {
            if let Some(id) = &disk.storage {
                self.check_disk_storage(id).await?;
            }
        }
        if disks.iter().all(|disk| disk.storage.is_some()) {
            return Ok(());
        }

        let default = self.choose_default_storage(preferred).await?;
        for disk in disks {
            disk.storage.get_or_insert_with(|| default.clone());
        }
        Ok(())
    }

    /// Returns `preferred` if it is usable for disks, or else the storage with the most free space.
    /// The latter choice adds a note.
    pub(super) async fn choose_default_storage(
        &mut self,
        preferred: Option<&str>,
    ) -> ApiResult<String> {
        if let Some(id) = preferred
            && self.check_storage(id, self.disk_use()).is_ok()
        {
            return Ok(id.to_owned());
        }

        let Some(id) = self.offer().await?.storages.first().cloned() else {
            let node = &self.context.node;
            let message = format!("{node} has no active storage for disks that you may use");
            let error = refused_error(message).hint(
                "run `peerage setup` there as root, or add a storage with the content type images; \
                 you also need settings.use on it",
            );
            return Err(unavailable_here(error));
        };
        self.notes.push(format!("the storage {id} was chosen, because it has the most free space"));
        Ok(id)
    }

    /// Checks a network, and returns the name of its bridge. Unless a privilege is missing, the
    /// error lists the alternatives.
    pub(super) async fn resolve_network(&self, name: &str) -> ApiResult<String> {
        let error = match self.check_and_find_bridge(name) {
            Ok(Some(bridge)) => return Ok(bridge.to_owned()),
            Ok(None) => {
                // No document describes the network, but it may be a bridge that root allows.
                let offer = self.offer().await?;
                if offer.networks.iter().any(|network| network == name) {
                    return Ok(name.to_owned());
                }
                let error = self.unknown_network_error(name);
                if HostDevices::read().await.has_own_bridge(name) {
                    let hint =
                        format!("to allow it, run `peerage setup --bridge {name}` there as root");
                    return Err(error.hint(hint));
                }
                error
            }
            Err(error) => error,
        };
        if error.code == ErrorCode::Forbidden {
            return Err(error);
        }

        let hint = match join_names(&self.offer().await?.networks) {
            Some(names) => format!("these networks are active there: {names}"),
            None => SETUP_HINT.to_owned(),
        };
        Err(error.hint(hint))
    }

    /// Checks the network of a card that a VM gets from its source or its backup. Only the worker
    /// knows libvirt's own networks.
    pub(super) async fn check_inherited_network(&self, nic: &NicDetails) -> ApiResult<()> {
        if nic.libvirt_network {
            return self.visibility.authorize_use(&network_path(&nic.network));
        }
        self.resolve_network(&nic.network).await.map(drop)
    }

    fn unknown_network_error(&self, name: &str) -> ApiError {
        let node = &self.context.node;
        // The name is not validated, so the message shows only its start.
        let name = format!("{name:.80}");
        let message = format!(
            "{node} has no network {name:?}: it must be a vnet or bridge that is enabled \
             there, or be among the `bridges` in [vms] of the helper's allowlist"
        );
        unavailable_here(ApiError::new(ErrorCode::NotFound, message))
    }

    /// Checks the network of each card in `plan`, unless the existing `vm` already has a card with
    /// the same network and VLAN tag.
    pub(super) async fn check_new_networks(
        &self,
        plan: &VmDetails,
        vm: Option<&VmDetails>,
    ) -> ApiResult<()> {
        let old_nics = vm.map(|vm| vm.nets.as_slice()).unwrap_or_default();
        for nic in &plan.nets {
            if !old_nics.iter().any(|old| old.network == nic.network && old.tag == nic.tag) {
                self.check_inherited_network(nic).await?;
            }
        }
        Ok(())
    }

    /// Returns one card on the best network that the caller may use, or no card if there is none.
    /// Adds a note that says which.
    pub(super) async fn choose_default_nets(&mut self) -> ApiResult<Vec<NicOptions>> {
        let Some(name) = self.offer().await?.networks.first().cloned() else {
            let node = &self.context.node;
            self.notes.push(format!(
                "the VM has no network card, because {node} has no active network that you may use"
            ));
            self.notes.push(SETUP_HINT.to_owned());
            return Ok(Vec::new());
        };
        let source = HostDevices::read().await.address_source(&self.settings, &name);
        self.notes.push(match source {
            AddressSource::Lan => {
                format!("the network {name} was chosen, because it leads to the LAN")
            }
            AddressSource::OwnDhcp => format!("the network {name} was chosen, because it has DHCP"),
            AddressSource::Unknown | AddressSource::Nowhere => {
                format!("the network {name} was chosen, because it is the first that you may use")
            }
        });
        if source == AddressSource::Nowhere {
            self.notes.push(SETUP_HINT.to_owned());
        }
        Ok(vec![NicOptions { network: name, ..NicOptions::default() }])
    }

    /// Has a worker check the request, and returns its plan.
    pub(super) async fn plan(&self, request: &VmRequest) -> ApiResult<VmDetails> {
        self.agent.vms.query_vm(request.clone(), self.context.clone()).await
    }

    /// Checks the quota, warns of cards that will get no address, and starts the job, unless the
    /// caller only wants the plan.
    pub(super) async fn submit(
        self,
        request: VmRequest,
        plan: VmDetails,
        is_dry_run: bool,
    ) -> ApiResult<VmTask> {
        self.submit_with(request, plan, is_dry_run, None).await
    }

    /// Like [`submit`](Self::submit), for a job that has a last step.
    pub(super) async fn submit_with(
        self,
        request: VmRequest,
        mut plan: VmDetails,
        is_dry_run: bool,
        follow_up: Option<FollowUp>,
    ) -> ApiResult<VmTask> {
        let Self {
            agent,
            mut context,
            notes,
            mut warnings,
            fetches,
            pool,
            tags,
            restoration,
            vmid,
            ..
        } = self;
        let claim = agent.vms.admit(&request, &plan, pool, is_dry_run).await?;
        let cards = connected_cards(&request, &plan);
        if !cards.is_empty() {
            warnings.extend(address_warnings(&cards, &plan, &self.settings).await);
            let adds_no_card =
                matches!(&request, VmRequest::Change(_, changes) if changes.add_nets.is_empty());
            if !is_dry_run && !adds_no_card {
                context.unused_macs =
                    agent.unused_mac_addresses(context.mac_prefix.as_deref()).await;
            }
        }
        plan.warnings.extend(warnings.iter().cloned());

        let node = context.node.clone();
        let user = agent.caller_label(&self.visibility.caller);
        let task = if is_dry_run {
            None
        } else {
            let fetch = |job| agent.clone().fetch_images(fetches, job);
            let extras = JobExtras { warnings, pool, tags, restoration, follow_up, vmid, claim };
            Some(agent.vms.start_job_after(fetch, request, context, &plan, &user, extras).await)
        };
        Ok(VmTask { node, task, plan, notes })
    }
}

/// Marks an error as specific to this node, which its message names. The search for a new VM's node
/// then lists the error without adding the name again.
fn unavailable_here(error: ApiError) -> ApiError {
    error.caused_by(ErrorCause::UnavailableOnNode)
}

/// Joins the first few names for a hint. Returns `None` if there are no names.
fn join_names(names: &[String]) -> Option<String> {
    if names.is_empty() {
        return None;
    }
    let count = names.len().min(ALTERNATIVES_MAX);
    Some(names[..count].join(", "))
}
