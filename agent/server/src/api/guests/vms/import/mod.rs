//! The handlers that import a VM from an archive on a storage, from an upload, or from root's files.

mod identity;
mod leftovers;
mod pve_origins;

use std::collections::BTreeSet;

use bytes::Bytes;
use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::ApiResult;
use peerage_api::duplex::{Control, Message};
use peerage_api::guests::consoles::Channel;
use peerage_api::guests::images::UPLOAD_CHUNK_BYTES;
use peerage_api::guests::import::{ImportVm, UploadVm, VmSource};
use peerage_api::guests::vms::{VmDetails, VmTask};
use peerage_guest::vm::import::{
    HEAD_BYTES, ImportOptions, ImportOrder, ImportRequest, ImportSource, NO_NETWORK,
    NetworkMapping, SourceVm,
};
use peerage_guest::vm::{Difference, Startup, VmOutcome, VmRequest, printable};
use peerage_inventory::Kind;
use peerage_vms::{ImportJob, unexpected_outcome};

use self::identity::Identity;
use super::new_vm_pool::NewVm;
use super::planner::{ALL_NETWORKS, ALL_STORAGES, Planner};
use crate::api::failure::{bad_request, refused_error};
use crate::api::guests::images::{UploadRequest, UploadSource};
use crate::api::{Agent, DuplexReply, Serve, Target};

const STOP_THE_ORIGINAL: &str = "the copy must never run beside its original: stop the original, and \
                                 turn off its start at boot and its HA";

impl Serve<ImportVm> for Agent {
    async fn serve(&self, caller: &Caller, request: ImportVm) -> ApiResult<VmTask> {
        let node = request.node.as_deref();
        let visibility = self.visibility_filter(caller);
        let (target, source) = match request.source.clone() {
            VmSource::Archive { storage, name } => {
                visibility.authorize_use(storage.path())?;
                let target = self.locate_archives(caller, &storage, node).await?;
                (target, ImportSource::Stored(visibility.archive_scope(&storage), name))
            }
            VmSource::Permit(id) => {
                (self.resolve_target(node.unwrap_or(&self.id()))?, ImportSource::Local(id))
            }
        };
        if let Target::There(other) = target {
            let is_chosen = request.node.is_none();
            let request = ImportVm { node: Some(other.id.to_string()), ..request };
            let mut accepted = self.ask(caller, other, &request).await?;
            if is_chosen {
                let node = &accepted.node;
                accepted.notes.insert(0, format!("{node} was chosen, because it has the archive"));
            }
            return Ok(accepted);
        }

        let (import, mut accepted) =
            self.plan_import(caller, source, request.options, None).await?;
        if request.dry_run {
            return Ok(accepted);
        }
        if !request.consent {
            check_needs_no_consent(&accepted.plan)?;
        }
        let vms = self.vms.clone();
        let job = self.vms.start_import(import, |request, context, job| async move {
            vms.run(request, context, &job).await
        });
        accepted.task = Some(job.saved_id().await);
        Ok(accepted)
    }
}

impl Serve<UploadVm> for Agent {
    async fn serve(&self, caller: &Caller, request: UploadVm) -> ApiResult<DuplexReply> {
        let node = request.node.clone().unwrap_or_else(|| self.id());
        let target = self.resolve_target(&node)?;
        Ok(request.for_node(node).into_session(self, caller, target))
    }
}

impl UploadRequest for UploadVm {
    fn for_node(&self, id: String) -> Self {
        Self { node: Some(id), ..self.clone() }
    }

    async fn consume(
        self,
        agent: &Agent,
        caller: &Caller,
        mut data: UploadSource,
    ) -> ApiResult<()> {
        let options = serde_json::from_str(self.options.as_deref().unwrap_or("{}"))
            .map_err(|error| bad_request(format!("options: {error}")))?;
        let _permit = agent.images.acquire_permit()?;
        let head = data.peek(HEAD_BYTES).await?;
        let source = ImportSource::Upload(printable(&self.file_name));
        let (import, accepted) = agent.plan_import(caller, source, options, Some(&head)).await?;

        // The client gets the plan as JSON, before the import starts.
        let socket = data.socket.clone();
        for part in serde_json::json!(accepted).to_string().as_bytes().chunks(UPLOAD_CHUNK_BYTES) {
            socket.send(Message::Data(Channel::Main, Bytes::copy_from_slice(part))).await;
        }
        if self.dry_run == Some(true) {
            return Ok(());
        }
        if self.consent != Some(true) {
            check_needs_no_consent(&accepted.plan)?;
        }
        let job = agent.images.start_import(import, data, self.size);
        socket.send(Control::Opened { task: job.saved_id().await, host_access: false }).await;
        job.wait().await.map(drop)
    }
}

impl Agent {
    /// Authorizes and plans an import on this node. `head` is the start of an upload.
    async fn plan_import(
        &self,
        caller: &Caller,
        source: ImportSource,
        mut options: ImportOptions,
        head: Option<&[u8]>,
    ) -> ApiResult<(ImportJob, VmTask)> {
        // Only the source says which kind of guest it is, so until it is read, either kind will do.
        let visibility = self.visibility_filter(caller);
        let node = &self.id();
        let authorize =
            |kind| visibility.authorize_new_vm(NewVm { kind, node, pool: None, starts: false });
        if authorize(Kind::Container).is_err() {
            authorize(Kind::Vm)?;
        }
        let mut planner =
            Planner::new(self, caller, &[ALL_STORAGES.to_owned(), ALL_NETWORKS.to_owned()]).await?;
        if let ImportSource::Stored(scope, _) = &source {
            planner = planner.with_source_storage(&scope.storage);
        }

        // Read the source, and choose the storage, the networks and the identity.
        let inspection = ImportRequest::Inspect(source.clone(), options.clone().into());
        let VmOutcome::Source(vm) =
            self.vms.query_import(inspection, planner.context.clone(), head).await?
        else {
            return Err(unexpected_outcome());
        };
        authorize(vm.kind())?;
        planner.set_kind(vm.kind());
        match &options.storage {
            Some(id) => planner.check_disk_storage(id).await?,
            None => options.storage = Some(planner.choose_default_storage(None).await?),
        }
        let chosen_networks = resolve_networks(&planner, &vm, &mut options).await?;
        let Identity { id, mut inheritance, may_inherit_backups, differences, notes } =
            self.check_identity(caller, &source, &vm, &options).await?;

        // A dry run yields the plan. The differences that only the agent knows of are added to it.
        let mut context = planner.context.clone();
        context.unused_macs = self.unused_mac_addresses(context.mac_prefix.as_deref()).await;
        let mut order = ImportOrder { source, digest: vm.digest, id, options, may_inherit_backups };
        let creation = ImportRequest::Create(order.clone().into());
        let VmOutcome::Vm(mut plan) =
            self.vms.query_import(creation, context.clone(), head).await?
        else {
            return Err(unexpected_outcome());
        };
        self.check_vm_name(caller, &plan.name).await?;
        // The worker sees only this node's backups, of which the agent's difference also speaks.
        if differences.iter().any(is_uuid_consent) {
            plan.differences.retain(|difference| !is_uuid_consent(difference));
        }
        plan.differences.extend(chosen_networks.into_iter().chain(differences));
        inheritance.firewall = self.complete_imported_rules(&mut plan).await?;
        plan.differences.sort_by_key(|difference| !difference.needs_consent);

        let mut warnings = Vec::new();
        if vm.proxmox && !order.options.new_macs {
            warnings.push(STOP_THE_ORIGINAL.to_owned());
        }
        let start_order_right = Privilege::GuestPower.on(Resource::ThisNode);
        if !plan.startup.is_empty()
            && self.visibility_filter(caller).authorize(start_order_right).is_err()
        {
            order.options.drop.push("startup".to_owned());
            plan.startup = Startup::default();
            warnings.push(
                "the start order is left out, since it needs guest.power on the node".to_owned(),
            );
        }
        plan.warnings.extend(warnings.clone());

        let only_checks = true;
        let request = VmRequest::Import(ImportRequest::Create(order.clone().into()));
        self.vms.admit(&request, &plan, inheritance.joined_pool(), only_checks).await?;

        let accepted = VmTask {
            node: context.node.clone(),
            task: None,
            plan: (*plan).clone(),
            notes: [planner.notes, notes].concat(),
        };
        let user = self.caller_label(caller);
        Ok((ImportJob { order, context, plan: *plan, warnings, inheritance, user }, accepted))
    }
}

fn is_uuid_consent(difference: &Difference) -> bool {
    difference.item == "uuid" && difference.needs_consent
}

/// Replaces the mappings in `options` with one for each card, to a bridge that the caller may use.
/// Returns a difference for each network that neither the user nor the source has named.
async fn resolve_networks(
    planner: &Planner<'_>,
    vm: &SourceVm,
    options: &mut ImportOptions,
) -> ApiResult<Vec<Difference>> {
    check_mappings_apply(vm, options)?;
    let former_networks: BTreeSet<_> = vm.nets.iter().map(|nic| &nic.network).collect();
    let mut resolved = Vec::new();
    let mut differences = Vec::new();
    for nic in &vm.nets {
        let requested = options.mapping_of(nic);
        let to = match requested {
            Some(mapping) if mapping.to == NO_NETWORK => mapping.to.clone(),
            Some(mapping) => planner.resolve_network(&mapping.to).await?,
            None if nic.disconnected => continue,
            None => match (
                planner.resolve_network(&nic.network).await,
                planner.offer().await?.networks.first(),
            ) {
                (Ok(bridge), _) => bridge,
                // The network of an appliance has a placeholder for a name.
                (Err(_), Some(best)) if !vm.proxmox && former_networks.len() == 1 => {
                    let effect =
                        "the card goes to this node's default network: --net chooses another";
                    differences.push(
                        Difference::visible(&nic.name, &nic.network, effect).replaced_by(best),
                    );
                    best.clone()
                }
                (Err(mut rejection), _) => {
                    let name = &nic.name;
                    rejection.message = format!(
                        "{name} was on {:?}, which you cannot use on this node: add --net \
                         {name}=NETWORK",
                        nic.network
                    );
                    return Err(rejection);
                }
            },
        };
        resolved.push(NetworkMapping {
            from: Some(nic.name.clone()),
            to,
            tag: requested.and_then(|mapping| mapping.tag),
        });
    }
    options.nets = resolved;
    Ok(differences)
}

/// Refuses a mapping that matches no card, since a typo would leave the card on its former network.
fn check_mappings_apply(vm: &SourceVm, options: &ImportOptions) -> ApiResult<()> {
    let known: BTreeSet<&str> =
        vm.nets.iter().flat_map(|nic| [nic.name.as_str(), &nic.network]).collect();
    let mut named = options.nets.iter().filter_map(|mapping| mapping.from.as_deref());
    let Some(unknown) = named.find(|from| !known.contains(from)) else { return Ok(()) };
    let message = format!(
        "the VM has no card or network {:?}; it has: {}",
        printable(unknown),
        Vec::from_iter(known).join(", ")
    );
    Err(bad_request(message).at("nets"))
}

fn check_needs_no_consent(plan: &VmDetails) -> ApiResult<()> {
    if plan.differences.iter().any(|difference| difference.needs_consent) {
        let error =
            refused_error("the copy would differ from its original, which needs your consent");
        return Err(error.hint("a dry run lists the differences, and --yes accepts them"));
    }
    Ok(())
}
