//! Finds out which storages and bridges the VMs of the cluster use.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use peerage_access_proto::Caller;
use peerage_api::cluster::members::MemberState;
use peerage_api::guests::vms::vm_resource;
use peerage_api::settings::impact::ListVmUsage;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_guest::vm::{VmId, VmOutcome, VmRequest, VmUsage, VolumeUsage};
use peerage_inventory::{Engine, Health, Inventory, vm_index};
use peerage_network::Host;
use peerage_vms::unexpected_outcome;
use tokio::time::{Instant, timeout_at};

use crate::api::failure::{read_replica, require_membership};
use crate::api::guests::vms::AUDIT;
use crate::api::guests::vms::planner::{network_path, storage_path};
use crate::api::{Agent, List, Serve, Target};

/// Stands for names that are unknown, or that the caller may not see.
pub(super) const UNNAMED: &str = "?";

/// How many nodes are asked at once, and how long all of them may take.
const CONCURRENCY: usize = 32;
const TIMEOUT: Duration = Duration::from_secs(15);

/// The VMs of one node.
pub(super) struct NodeUsage {
    pub(super) host: Host,
    /// The IDs and names of the VMs in its last known inventory.
    pub(super) listed: Vec<(VmId, String)>,
    /// What the VMs use, or why that is unknown.
    pub(super) vms: ApiResult<Vec<VmUsage>>,
}

impl Serve<ListVmUsage> for Agent {
    async fn serve(&self, caller: &Caller, request: ListVmUsage) -> ApiResult<List<VmUsage>> {
        Ok(List::from_vec(self.node_usage(caller, &request.node).await?))
    }
}

impl Agent {
    /// Asks each node that may have VMs or replicas what they use.
    pub(super) async fn cluster_usage(&self, caller: &Caller) -> ApiResult<Vec<NodeUsage>> {
        let membership = require_membership(&self.node)?;
        let keepers = read_replica(&membership, |replica| {
            BTreeSet::from_iter(vm_index::replicas(replica).map(|(_, node)| node))
        })
        .await?;
        let nodes = self.all_nodes();
        let inventories = self.fetch_guests_of(&nodes).await;
        let deadline = Instant::now() + TIMEOUT;

        let mut queries = Vec::new();
        for node in nodes {
            let inventory = inventories.get(&node.id).map(|guests| &*guests.inventory);
            if inventory.is_some_and(lacks_vms) && !keepers.contains(&node.id) {
                continue;
            }
            let listed = inventory.map(listed_vms).unwrap_or_default();
            let is_down = node.state == MemberState::Down;
            let host = Host { id: node.id.to_string(), name: node.name, ..Host::default() };
            queries.push(async move {
                let query = async {
                    if is_down {
                        Err(unreachable_error(&host.name))
                    } else {
                        self.node_usage(caller, &host.id).await
                    }
                };
                let answer = timeout_at(deadline, query).await;
                let vms = answer.unwrap_or_else(|_| Err(unreachable_error(&host.name)));
                NodeUsage { host, listed, vms }
            });
        }
        Ok(stream::iter(queries).buffered(CONCURRENCY).boxed().collect().await)
    }

    pub(crate) async fn node_usage(&self, caller: &Caller, node: &str) -> ApiResult<Vec<VmUsage>> {
        if let Target::There(other) = self.resolve_target(node)? {
            let request = ListVmUsage { node: other.id.to_string() };
            return self.ask(caller, other, &request).await;
        }
        let context = self.vms.settings().await?.context_with_disabled();
        match self.vms.query(VmRequest::ListUsage, context).await? {
            VmOutcome::Usage(vms) => Ok(self.redact_usage(caller, vms)),
            _ => Err(unexpected_outcome()),
        }
    }

    /// Merges the VMs that the caller may not see into one entry, which says only which of the
    /// caller's storages and networks are in use.
    fn redact_usage(&self, caller: &Caller, vms: Vec<VmUsage>) -> Vec<VmUsage> {
        let visibility = self.visibility_filter(caller);
        let node = self.id();
        let may_see = |id: &VmId| visibility.authorize(AUDIT.on(vm_resource(&node, id))).is_ok();
        let mut visible = Vec::new();
        let mut hidden = VmUsage { name: UNNAMED.to_owned(), ..VmUsage::default() };
        for vm in vms {
            if vm.id.as_ref().is_some_and(may_see) {
                visible.push(vm);
                continue;
            }
            for volume in vm.volumes {
                let volume = VolumeUsage { path: None, size: None, ..volume };
                let storage = volume.storage.as_deref().map(storage_path);
                let is_readable = storage.is_some_and(|path| visibility.can_read(&path));
                if is_readable && !hidden.volumes.contains(&volume) {
                    hidden.volumes.push(volume);
                }
            }
            for bridge in vm.bridges {
                let is_readable = visibility.can_read(&network_path(&bridge.name));
                if is_readable && !hidden.bridges.contains(&bridge) {
                    hidden.bridges.push(bridge);
                }
            }
        }
        if !hidden.volumes.is_empty() || !hidden.bridges.is_empty() {
            visible.push(hidden);
        }
        visible
    }
}

fn listed_vms(inventory: &Inventory) -> Vec<(VmId, String)> {
    let vms = inventory.guests.iter().filter(|guest| guest.is_manageable());
    vms.filter_map(|vm| Some((vm.key().parse().ok()?, vm.name.clone()))).collect()
}

/// Returns whether a node is known to have no VM of libvirt, and no container of peerage.
fn lacks_vms(inventory: &Inventory) -> bool {
    let is_failing = inventory.sources.iter().any(|status| {
        matches!(status.source.engine, Engine::Libvirt | Engine::Incus)
            && matches!(status.health, Health::Slow | Health::Hung | Health::Failed)
    });
    !is_failing && listed_vms(inventory).is_empty()
}

fn unreachable_error(name: &str) -> ApiError {
    ApiError::new(ErrorCode::NodeUnreachable, format!("{name} does not answer"))
}
