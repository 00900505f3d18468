//! Chooses the node of a new VM: of those on which its dry run passes, the one that suits the affinity
//! rules best, and then the one with the most free memory.
//!
//! This runs on the node that gets a `CreateVm` without a node. It sorts the members by the free
//! memory that they gossip, and asks them in batches: first for their current memory and networks
//! (their *offer*), then for a dry run. The first batch is usually the only one.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt as _};
use peerage_access_proto::Caller;
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::guests::vms::{CloudInitOptions, CreateVm, GetVmHost, VmHost};
use peerage_api::{ApiError, ApiResult, ErrorCause, ErrorCode};
use peerage_inventory::affinity::Rank;
use peerage_vms::affinity::{GuestTraits, forbidden_node_error};
use peerage_vms::sentences::describe_placement;
use tokio::time::timeout;

use super::named_storages;
use super::rejections::Rejections;
use crate::api::failure::{failed_error, refused_error};
use crate::api::guests::vms::new_vm_pool::{NewVm, any_guest};
use crate::api::guests::vms::planner::storage_path;
use crate::api::members::list_members;
use crate::api::{Agent, Serve};

/// Maximum number of nodes that are asked for their free memory at once.
const BATCH_NODES_MAX: usize = 32;

/// Maximum number of concurrent dry runs.
const DRY_RUNS_MAX: usize = 4;

/// Timeout for one request to a node.
const NODE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for the whole search.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(25);

/// The node that was chosen for a new VM.
pub(super) struct NodeChoice {
    pub(super) node_id: String,
    node: String,
    /// Explains the choice to the user.
    pub(super) note: String,
}

impl Agent {
    /// Chooses the node for a new VM. If no node can run the VM, the error gives the reasons.
    pub(super) async fn choose_node(
        &self,
        caller: &Caller,
        request: &CreateVm,
    ) -> ApiResult<NodeChoice> {
        let mut rejections = Rejections::default();
        let candidates = self.candidate_nodes(caller, request, &mut rejections).await?;
        self.check_vm_name(caller, request.name.as_str()).await?;

        let mut probe = CreateVm { dry_run: true, ..request.clone() };
        // Only the chosen node gets the secrets.
        probe.options.cloud_init = CloudInitOptions::default();

        let search = async {
            // This limits how many requests at once may query many nodes.
            let _permit = self.fan_out_permits.acquire().await;
            for batch in
                candidates.chunk_by(|a, b| a.0 == b.0).flat_map(|all| all.chunks(BATCH_NODES_MAX))
            {
                let choice = self.choose_among(caller, batch, &probe, &mut rejections).await;
                if let Some(mut choice) = choice {
                    if candidates.iter().any(|(rank, _)| *rank > batch[0].0) {
                        let node = &choice.node;
                        choice.note =
                            format!("{node} was chosen, because it suits the affinity rules best");
                    }
                    return Ok(choice);
                }
                if let Some(error) = rejections.missing_image() {
                    return Err(error);
                }
            }
            Err(rejections.into_error())
        };
        timeout(SEARCH_TIMEOUT, search).await.unwrap_or_else(|_| {
            Err(failed_error("no node for this VM was found in time")
                .hint("name its node, as in NODE/NAME"))
        })
    }

    /// Returns the nodes that are worth asking, with the best first. A node on which
    /// the caller may not create a VM is skipped silently. Any other unsuitable node is added to
    /// `rejections`.
    async fn candidate_nodes(
        &self,
        caller: &Caller,
        CreateVm { name, options, pool, tags, .. }: &CreateVm,
        rejections: &mut Rejections,
    ) -> ApiResult<Vec<(Rank, Member)>> {
        let settings = self.vms.settings().await?;
        let visibility = self.visibility_filter(caller);
        let roster = &visibility.policy.roster;
        let storages = named_storages(options);
        for id in &storages {
            visibility.authorize_use(&storage_path(id))?;
            settings.defined_storage(id)?;
        }

        let starts = options.start || options.onboot;
        let mut candidates = Vec::new();
        let mut permission_error = None;
        let mut tag_error = None;
        let mut map = self.vms.map_guests().await;
        let mut numbers = BTreeMap::new();
        for member in list_members(&self.node) {
            if member.state.is_gone() {
                continue;
            }
            // This node has formatted the ID itself, so it always parses.
            let Ok(node_id) = member.id.parse() else { continue };
            let new_vm =
                NewVm { kind: options.kind(), node: &member.id, pool: pool.as_deref(), starts };
            let pool = match visibility.place_new_vm(new_vm, None) {
                Ok(pool) => pool,
                Err(error) => {
                    permission_error = Some(error);
                    continue;
                }
            };
            let resource = any_guest(&member.id, options.kind());
            if let Err(error) = self.authorize_new_tags(caller, resource, pool, tags).await {
                tag_error = Some(error);
                continue;
            }

            // The VM's default pool, and with it its rules, can depend on the node.
            let traits = GuestTraits {
                key: String::new(),
                name: name.to_string(),
                tags: tags.clone(),
                pool,
            };
            let guest = *numbers.entry(pool).or_insert_with(|| map.locate(&traits));
            if let Some(rule) = map.placement.forbidding_rule(guest, node_id) {
                let error = forbidden_node_error(&rule, &member.name);
                rejections.not_asked.push((member.name, error));
                continue;
            }

            let missing_storage = storages
                .iter()
                .copied()
                .find(|id| !settings.is_storage_enabled(id, roster, &node_id));
            let Some(reason) = reason_not_to_ask(&member, missing_storage) else {
                candidates.push((map.placement.rank(guest, node_id), member));
                continue;
            };
            let error = refused_error(reason).caused_by(ErrorCause::UnavailableOnNode);
            rejections.not_asked.push((member.name, error));
        }
        candidates.sort_by_key(|(rank, member)| (*rank, Reverse(free_memory_bytes(member))));

        // A missing privilege is the error only if it rules out every node.
        match tag_error.or(permission_error) {
            Some(error) if candidates.is_empty() && rejections.not_asked.is_empty() => Err(error),
            _ => Ok(candidates),
        }
    }

    /// Returns the best node of a batch on which `probe`, a dry run of the request, passes.
    async fn choose_among(
        &self,
        caller: &Caller,
        batch: &[(Rank, Member)],
        probe: &CreateVm,
        rejections: &mut Rejections,
    ) -> Option<NodeChoice> {
        let mut hosts = self.fetch_offers(caller, batch, probe, rejections).await;
        hosts.sort_by_key(|(_, offer)| {
            // A node on which the VM would get no network card is the last resort.
            let lacks_network = probe.options.nets.is_none() && offer.networks.is_empty();
            (lacks_network, Reverse(offer.free_memory))
        });

        let mut dry_runs = Vec::new();
        for (member, _) in &hosts {
            let dry_run = self.create_vm_on(caller, &member.id, probe.clone());
            dry_runs.push(with_timeout(member, dry_run));
        }
        // The dry runs overlap, but `buffered` yields their results in the order of `hosts`. So the
        // first success belongs to the best node.
        let mut results = stream::iter(dry_runs).buffered(DRY_RUNS_MAX);
        for (member, offer) in &hosts {
            let node = &member.name;
            if let Some(Err(error)) = results.next().await {
                rejections.by_dry_run.push((node.clone(), error));
                if rejections.missing_image().is_some() {
                    break;
                }
                continue;
            }
            let free = offer.free_memory;
            let note = describe_placement(probe.options.kind(), node, free);
            return Some(NodeChoice { node_id: member.id.clone(), node: node.clone(), note });
        }
        None
    }

    /// Asks all nodes of a batch for their offers. Adds those that fail to `rejections`.
    async fn fetch_offers<'m>(
        &self,
        caller: &Caller,
        batch: &'m [(Rank, Member)],
        probe: &CreateVm,
        rejections: &mut Rejections,
    ) -> Vec<(&'m Member, VmHost)> {
        let mut offers = Vec::new();
        for (_, member) in batch {
            let request = GetVmHost::new(member.id.clone(), probe.options.kind());
            offers.push(with_timeout(member, self.serve(caller, request)));
        }
        let mut hosts = Vec::new();
        for (offer, (_, member)) in join_all(offers).await.into_iter().zip(batch) {
            match offer {
                Ok(offer) => hosts.push((member, offer)),
                Err(error) => rejections.unavailable.push((member.name.clone(), error)),
            }
        }
        hosts
    }
}

/// Returns why a member cannot take the VM, if that is known without asking the member.
fn reason_not_to_ask(member: &Member, missing_storage: Option<&str>) -> Option<String> {
    let node = &member.name;
    if let Some(id) = missing_storage {
        Some(format!("the storage {id} is not enabled on {node}"))
    } else if member.maintenance.is_some() {
        Some(format!("{node} is in maintenance"))
    } else if member.state != MemberState::Alive {
        Some(format!("{node} does not answer"))
    } else {
        None
    }
}

/// Returns a member's free memory according to gossip.
fn free_memory_bytes(member: &Member) -> Option<u64> {
    let total = member.memory_bytes?;
    let used = member.memory_used_bytes?;
    Some(total.saturating_sub(used))
}

async fn with_timeout<T>(
    member: &Member,
    request: impl Future<Output = ApiResult<T>>,
) -> ApiResult<T> {
    timeout(NODE_TIMEOUT, request).await.unwrap_or_else(|_| {
        Err(ApiError::new(ErrorCode::NodeUnreachable, format!("{} does not answer", member.name)))
    })
}
