//! Chooses the node of a new VM: the one with the most free memory on which its dry run passes.
//!
//! Gossip orders the nodes, and they are asked in batches. Even in a large cluster, the first batch
//! is usually the only one.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt as _};
use peerage_api::members::{Member, MemberState};
use peerage_api::vms::{CloudInitOptions, CreateVm, GetVmHost};
use peerage_api::{ApiError, ErrorCode};
use peerage_model::access::Caller;
use tokio::time::timeout;

use super::create::named_storages;
use super::planner::storage_path;
use crate::api::members::list_members;
use crate::api::{Agent, ApiResult, Serve as _};

/// Maximum numbers of nodes that are asked at once for their free memory, and for a dry run.
const BATCH_NODES_MAX: usize = 32;
const DRY_RUNS_MAX: usize = 4;

/// Timeouts for one request to a node, and for the whole search.
const NODE_TIMEOUT: Duration = Duration::from_secs(10);
const SEARCH_TIMEOUT: Duration = Duration::from_secs(25);

/// Maximum number of nodes whose reasons an error lists.
const REASONS_MAX: usize = 3;

/// The names of the nodes that were passed over, each with the reason.
#[derive(Default)]
struct Rejections {
    /// Those that run VMs, whose reasons matter most.
    by_dry_run: Vec<(String, ApiError)>,
    unavailable: Vec<(String, ApiError)>,
    not_asked: Vec<(String, ApiError)>,
}

impl Agent {
    /// Returns the ID of the chosen node, and a note that explains the choice.
    pub(super) async fn choose_node(
        &self,
        caller: &Caller,
        request: &CreateVm,
    ) -> ApiResult<(String, String)> {
        let mut rejections = Rejections::default();
        let candidates = self.candidate_nodes(caller, request, &mut rejections).await?;
        self.check_vm_name(caller, &request.name).await?;
        let mut probe = CreateVm { dry_run: true, ..request.clone() };
        // Only the chosen node gets the secrets.
        probe.options.cloud_init = CloudInitOptions::default();
        let search = async {
            let _permit = self.fan_out_permits.acquire().await;
            for batch in candidates.chunks(BATCH_NODES_MAX) {
                if let Some(choice) =
                    self.choose_among(caller, batch, &probe, &mut rejections).await?
                {
                    return Ok(choice);
                }
            }
            Err(rejections.into_error())
        };
        timeout(SEARCH_TIMEOUT, search).await.unwrap_or_else(|_| {
            Err(ApiError::new(ErrorCode::Failed, "no node for this VM was found in time")
                .hint("name its node, as in NODE/NAME"))
        })
    }

    /// Returns the nodes that the settings do not rule out, the one with the most free memory first.
    async fn candidate_nodes(
        &self,
        caller: &Caller,
        CreateVm { options, .. }: &CreateVm,
        rejections: &mut Rejections,
    ) -> ApiResult<Vec<Member>> {
        let settings = self.vms.settings().await?;
        let visibility = self.visibility_filter(caller);
        let roster = &visibility.policy.roster;
        let storages = named_storages(options);
        for id in &storages {
            visibility.authorize_use(&storage_path(id))?;
            settings.defined_storage(id)?;
        }
        let mut candidates = Vec::new();
        let mut denial = None;
        for member in list_members(&self.node).into_iter().filter(|it| !it.state.is_gone()) {
            let (node, Ok(id)) = (&member.name, member.id.parse()) else { continue };
            if let Err(error) =
                visibility.authorize_new_vm(&member.id, options.start || options.onboot)
            {
                denial = Some(error);
                continue;
            }
            let reason =
                match storages.iter().find(|it| !settings.is_storage_enabled(it, roster, &id)) {
                    Some(id) => format!("the storage {id} is not enabled on {node}"),
                    None if member.maintenance.is_some() => format!("{node} is in maintenance"),
                    None if member.state != MemberState::Alive => format!("{node} does not answer"),
                    None => {
                        candidates.push(member);
                        continue;
                    }
                };
            rejections.not_asked.push((member.name, ApiError::new(ErrorCode::Refused, reason)));
        }
        candidates.sort_by_key(|it| {
            Reverse(
                it.memory_bytes
                    .zip(it.memory_used_bytes)
                    .map(|(all, used)| all.saturating_sub(used)),
            )
        });
        match denial {
            Some(error) if candidates.is_empty() && rejections.not_asked.is_empty() => Err(error),
            _ => Ok(candidates),
        }
    }

    async fn choose_among(
        &self,
        caller: &Caller,
        batch: &[Member],
        probe: &CreateVm,
        rejections: &mut Rejections,
    ) -> ApiResult<Option<(String, String)>> {
        let offers = Vec::from_iter(
            batch
                .iter()
                .map(|it| with_timeout(it, self.serve(caller, GetVmHost { node: it.id.clone() }))),
        );
        let mut hosts = Vec::new();
        for (offer, member) in join_all(offers).await.into_iter().zip(batch) {
            match offer {
                Ok(offer) => hosts.push((member, offer)),
                Err(error) => rejections.unavailable.push((member.name.clone(), error)),
            }
        }
        // A VM without a network card is the last resort.
        hosts.sort_by_key(|(_, it)| {
            (probe.options.nets.is_none() && it.networks.is_empty(), Reverse(it.free_memory))
        });
        let dry_runs = Vec::from_iter(
            hosts
                .iter()
                .map(|(it, _)| with_timeout(it, self.create_vm_on(caller, &it.id, probe.clone()))),
        );
        let mut dry_runs = stream::iter(dry_runs).buffered(DRY_RUNS_MAX);
        for (member, offer) in &hosts {
            let node = &member.name;
            let free = offer.free_memory;
            match dry_runs.next().await.transpose() {
                Ok(_) => {
                    let note = format!(
                        "{node} was chosen, because it has the most free memory ({free}) of the nodes that can run this VM"
                    );
                    return Ok(Some((member.id.clone(), note)));
                }
                Err(error) => rejections.by_dry_run.push((node.clone(), error)),
            }
        }
        Ok(None)
    }
}

async fn with_timeout<T>(
    member: &Member,
    request: impl Future<Output = ApiResult<T>>,
) -> ApiResult<T> {
    timeout(NODE_TIMEOUT, request).await.unwrap_or_else(|_| {
        Err(ApiError::new(ErrorCode::NodeUnreachable, format!("{} does not answer", member.name)))
    })
}

impl Rejections {
    fn into_error(self) -> ApiError {
        let all = [self.by_dry_run, self.unavailable, self.not_asked].concat();
        let first = all.first().map(|(_, error)| error);
        if let Some(common) = first.filter(|first| all.iter().all(|(_, error)| error == *first)) {
            return common.clone();
        }
        let reasons =
            all.iter().take(REASONS_MAX).map(|(node, error)| match error.message.contains(node) {
                true => error.message.clone(),
                false => format!("{node}: {error}"),
            });
        let reasons = Vec::from_iter(reasons).join("; ");
        let error = ApiError::new(
            first.map_or(ErrorCode::Refused, |it| it.code),
            format!("no node can run this VM: {reasons}"),
        );
        ApiError { hint: first.and_then(|it| it.hint.clone()), ..error }
    }
}
