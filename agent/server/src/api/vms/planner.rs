//! Prepares a request on the VM's node: chooses, authorizes and checks its storages and networks.

use std::cmp::Reverse;

use peerage_api::vms::{DiskOptions, ImageRef, NicOptions, VmDetails, VmHost, VmTask};
use peerage_api::{ApiError, ErrorCode};
use peerage_guest::vm::{StorageUse, VmContext, VmRequest};
use peerage_model::access::Caller;
use peerage_services::vms::{VmSettings, vm_error};
use tokio::sync::OnceCell;

use crate::api::{Agent, ApiResult, VisibilityFilter};

/// Maximum number of alternatives that an error names.
const ALTERNATIVES_MAX: usize = 12;

/// The state of one request, until its job starts.
pub(super) struct Planner<'a> {
    agent: &'a Agent,
    visibility: VisibilityFilter,
    settings: VmSettings,
    context: VmContext,
    /// It costs a worker, so it is read only for a default, an error or a bridge of the host.
    offer: OnceCell<VmHost>,
    pub(super) notes: Vec<String>,
}

pub(super) fn storage_path(id: &str) -> String {
    format!("storage/{id}")
}

pub(super) fn network_path(id: &str) -> String {
    format!("network/{id}")
}

impl<'a> Planner<'a> {
    /// Reads the settings, once the documents at `paths` are set up.
    pub(super) async fn new(
        agent: &'a Agent,
        caller: &Caller,
        paths: &[String],
    ) -> ApiResult<Self> {
        let settings = agent.vms.settled(paths).await?;
        let visibility = agent.visibility_filter(caller);
        let context = settings.context();
        Ok(Self { agent, visibility, settings, context, offer: OnceCell::new(), notes: Vec::new() })
    }

    /// Like [`new`](Self::new), but the worker also gets the storages that `vm` already uses.
    pub(super) async fn for_vm(
        agent: &'a Agent,
        caller: &Caller,
        vm: &VmDetails,
        mut paths: Vec<String>,
    ) -> ApiResult<Self> {
        let iso = vm.iso.as_ref().and_then(|it| it.parse::<ImageRef>().ok());
        let disks = vm.disks.iter().filter_map(|it| it.storage.as_deref());
        let own = Vec::from_iter(disks.chain(iso.as_ref().map(ImageRef::storage)));
        paths.extend(own.iter().copied().map(storage_path));
        let mut planner = Self::new(agent, caller, &paths).await?;
        planner.context = planner.settings.context_with(|id| own.contains(&id));
        Ok(planner)
    }

    /// Gives the worker a storage that it only reads, even if that is full or read-only.
    pub(super) fn reading(self, storage: &str) -> Self {
        Self { context: self.settings.context_with(|id| id == storage), ..self }
    }

    /// Returns what root allows, as far as it is active and the caller may use it. The storage with
    /// the most free space is first.
    pub(super) async fn offer(&self) -> ApiResult<&VmHost> {
        let describe = async {
            let mut host = self.agent.vms.describe_host(self.settings.context()).await?;
            host.storages.retain(|id| self.check_storage(id, StorageUse::Disks).is_ok());
            host.storages.sort_by_key(|id| Reverse(self.settings.free_space(id)));
            host.networks.retain(|name| self.find_bridge(name).is_ok());
            Ok(host)
        };
        self.offer.get_or_try_init(|| describe).await
    }

    fn check_storage(&self, id: &str, purpose: StorageUse) -> ApiResult<()> {
        self.visibility.authorize_use(&storage_path(id))?;
        self.settings.storage(id)?.check_use(purpose).map_err(vm_error)
    }

    /// Returns the bridge of a network, or `None` if no document describes it on this node.
    fn find_bridge(&self, name: &str) -> ApiResult<Option<&str>> {
        let network = self.settings.network(name);
        self.visibility.authorize_use(&network_path(network.map_or(name, |it| &it.id)))?;
        network.map(|it| self.settings.check_network(it).map(|()| it.bridge.as_str())).transpose()
    }

    pub(super) fn check_image(&self, image: &ImageRef) -> ApiResult<()> {
        self.check_storage(image.storage(), StorageUse::of(&image.name()))
    }

    pub(super) async fn check_disk_storage(&self, id: &str) -> ApiResult<()> {
        match self.check_storage(id, StorageUse::Disks) {
            Err(error) if error.code != ErrorCode::Forbidden => {
                Err(match join_names(&self.offer().await?.storages) {
                    Some(names) => {
                        error.hint(format!("these storages can hold disks there: {names}"))
                    }
                    None => error,
                })
            }
            checked => checked,
        }
    }

    /// Checks the storages of new disks, and chooses those that are missing.
    pub(super) async fn place_disks(
        &mut self,
        disks: &mut [DiskOptions],
        preferred: Option<&str>,
    ) -> ApiResult<()> {
        for id in disks.iter().flat_map(|it| &it.storage) {
            self.check_disk_storage(id).await?;
        }
        if disks.iter().any(|it| it.storage.is_none()) {
            let default = self.default_storage(preferred).await?;
            disks
                .iter_mut()
                .filter(|it| it.storage.is_none())
                .for_each(|it| it.storage = Some(default.clone()));
        }
        Ok(())
    }

    async fn default_storage(&mut self, preferred: Option<&str>) -> ApiResult<String> {
        if let Some(id) = preferred.filter(|id| self.check_storage(id, StorageUse::Disks).is_ok()) {
            return Ok(id.to_owned());
        }
        let node = &self.context.node;
        let id = self.offer().await?.storages.first().cloned().ok_or_else(|| {
            ApiError::new(ErrorCode::Refused, format!("{node} has no active storage for disks that you may use")).hint(
                "a storage needs the content type images, and you need settings.use on it: see `peerage guide vms`",
            )
        })?;
        self.notes.push(format!("the storage {id} was chosen, because it has the most free space"));
        Ok(id)
    }

    /// Checks a network, and returns the name of its bridge.
    pub(super) async fn resolve_network(&self, name: &str) -> ApiResult<String> {
        let error = match self.find_bridge(name) {
            Ok(Some(bridge)) => return Ok(bridge.to_owned()),
            Err(error) if error.code == ErrorCode::Forbidden => return Err(error),
            Err(error) => error,
            Ok(None) if self.offer().await?.networks.iter().any(|it| it == name) => {
                return Ok(name.to_owned());
            }
            Ok(None) => {
                let node = &self.context.node;
                let name = format!("{name:.80}");
                let message = format!(
                    "{node} has no network {name:?}: it must be a vnet or bridge that is enabled there, \
                     or be among the `bridges` in [vms] of the helper's allowlist"
                );
                ApiError::new(ErrorCode::NotFound, message)
            }
        };
        Err(error.hint(match join_names(&self.offer().await?.networks) {
            Some(names) => format!("these networks are active there: {names}"),
            None => "`peerage network list` shows the state of each network".to_owned(),
        }))
    }

    /// Checks the networks and VLANs of a plan that are not among those of the VM.
    pub(super) async fn check_new_networks(
        &self,
        plan: &VmDetails,
        vm: Option<&VmDetails>,
    ) -> ApiResult<()> {
        let own = vm.iter().flat_map(|it| &it.nets);
        let own = Vec::from_iter(own.map(|it| (&it.network, it.tag)));
        for nic in &plan.nets {
            if !own.contains(&(&nic.network, nic.tag)) {
                self.resolve_network(&nic.network).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn default_nets(&mut self) -> ApiResult<Vec<NicOptions>> {
        let network = self.offer().await?.networks.first().cloned();
        let node = &self.context.node;
        self.notes.push(match &network {
            Some(name) => {
                format!("the network {name} was chosen, because it is the first that you may use")
            }
            None => format!(
                "the VM has no network card, because {node} has no active network that you may use"
            ),
        });
        Ok(Vec::from_iter(network.map(|network| NicOptions { network, ..NicOptions::default() })))
    }

    /// Has a worker check the request, and returns its plan.
    pub(super) async fn plan(&self, request: &VmRequest) -> ApiResult<VmDetails> {
        self.agent.vms.query_vm(request.clone(), self.context.clone()).await
    }

    /// Starts the job, unless the caller only wants the plan.
    pub(super) async fn submit(
        self,
        request: VmRequest,
        plan: VmDetails,
        is_dry_run: bool,
    ) -> VmTask {
        let Self { agent, visibility, context, notes, .. } = self;
        let node = context.node.clone();
        let user = agent.caller_label(&visibility.caller);
        let task = match is_dry_run {
            true => None,
            false => Some(agent.vms.start_job(request, context, &plan, &user).await),
        };
        VmTask { node, task, plan, notes }
    }
}

fn join_names(names: &[String]) -> Option<String> {
    names.chunks(ALTERNATIVES_MAX).next().map(|first| first.join(", "))
}
