//! Handlers for the resource usage of nodes, and its history.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use peerage_access_proto::Caller;
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::monitor::resources::{
    GetClusterHistory, GetGuestHistory, GetHost, GetNodeHistory, GetStorageHistory, Host,
    ListUsage, NodeUsage, Range, UsageHistory,
};
use peerage_api::{ApiError, ApiResult, ErrorCode, JsonResponse, Operation, Output};
use peerage_base::task::spawn;
use peerage_inventory::GuestKey;
use peerage_monitor::resources::{Measurement, Subject};
use peerage_monitor_proto::resources::{Figure, Figures, FileSystem, Record};
use tokio::time::timeout;

use crate::api::calls::RemoteOperation;
use crate::api::failure::{bad_request, require_membership};
use crate::api::fan_out::FanOut;
use crate::api::members::list_members;
use crate::api::{Agent, List, Serve, Target};

/// A larger cluster is never asked for live values, since that would connect to every node.
const LIVE_NODES_MAX: usize = 64;
const LIVE: FanOut = FanOut::new(LIVE_NODES_MAX, Duration::from_secs(1));

/// How long to wait for another node before gossip answers instead.
const REMOTE_TIMEOUT: Duration = Duration::from_secs(3);

/// A requested disk check reuses a result up to this age, and is waited for at most this long.
const DISK_CHECK_AGE_MAX: Duration = Duration::from_secs(60);
const DISK_CHECK_WAIT: Duration = Duration::from_secs(2);

impl Serve<ListUsage> for Agent {
    async fn serve(&self, caller: &Caller, request: ListUsage) -> ApiResult<List<NodeUsage>> {
        let mut members = list_members(&self.node);
        members.retain(|member| !member.state.is_gone());
        if matches!(caller, Caller::Forwarded(_)) {
            members.retain(|member| member.is_self);
        }
        let is_live = request.live && members.len() <= LIVE_NODES_MAX;
        let local = if request.live {
            self.resources.measure_live().await
        } else {
            self.resources.latest()
        };

        let mut live = BTreeMap::new();
        // Open pages repeat this, so it has its own permits, and does not wait for one.
        if is_live && let Ok(_permit) = self.live_permits.try_acquire() {
            let mut answers = self.fan_out(caller, members.clone(), LIVE, |_| request.clone());
            while let Some((member, rows)) = answers.next().await {
                // A node that gets this request forwarded returns only its own row.
                if let Ok(mut rows) = rows
                    && let Some(row) = rows.pop()
                {
                    live.insert(member.id, row);
                }
            }
        }

        let records = self.resources.records();
        let usage = members.into_iter().map(|member| {
            let answer = live.remove(&member.id);
            if member.is_self
                && let Some(local) = &local
            {
                self.measured_usage(member, local)
            } else if let Some(answer) = answer {
                with_identity(answer, member)
            } else {
                let record = member.id.parse().ok().and_then(|id| records.get(&id));
                self.gossiped_usage(member, record.map(|record| &**record))
            }
        });
        Ok(List::from_vec(usage.collect()))
    }
}

impl Agent {
    /// Starts a check of the disks unless one is recent, and returns whether it has ended in time.
    pub(super) async fn check_disks_within(&self, limit: Duration) -> bool {
        // The permit keeps requests from piling up behind a check that hangs.
        let permit = self.disk_check_permit.clone();
        let resources = self.resources.clone();
        let check = async move {
            let Ok(permit) = permit.acquire_owned().await else { return };
            let _ = spawn(async move {
                resources.check_disks(DISK_CHECK_AGE_MAX).await;
                drop(permit);
            })
            .await;
        };
        timeout(limit, check).await.is_ok()
    }
}

impl Serve<GetHost> for Agent {
    async fn serve(&self, caller: &Caller, request: GetHost) -> ApiResult<Host> {
        let id = self.resolve_node_id(&request.node)?;
        let member =
            list_members(&self.node).into_iter().find(|member| member.id == id.to_string());
        let member = member.ok_or_else(|| {
            ApiError::new(ErrorCode::NotFound, format!("{} is no longer a member", request.node))
        })?;
        if member.is_self {
            if request.check_disks {
                self.check_disks_within(DISK_CHECK_WAIT).await;
            }
            if let Some(local) = self.resources.measure_live().await {
                let system = Some(self.resources.system().await);
                let disks = Some(self.resources.disks());
                return Ok(Host { usage: self.measured_usage(member, &local), system, disks });
            }
        }
        let request = GetHost { node: id.to_string(), ..request };
        if let Some(host) = self.ask_if_online(caller, &request.node, &request).await {
            return Ok(Host { usage: with_identity(host.usage, member), ..host });
        }
        let records = self.resources.records();
        let usage = self.gossiped_usage(member, records.get(&id).map(|record| &**record));
        Ok(Host { usage, system: None, disks: None })
    }
}

impl Serve<GetClusterHistory> for Agent {
    async fn serve(&self, _: &Caller, request: GetClusterHistory) -> ApiResult<UsageHistory> {
        let cluster = require_membership(&self.node)?.datacenter;
        Ok(self.resources.history(Subject::Cluster(cluster), request.range))
    }
}

impl Serve<GetNodeHistory> for Agent {
    async fn serve(&self, caller: &Caller, request: GetNodeHistory) -> ApiResult<UsageHistory> {
        self.history_on(caller, &request.node, Subject::Node, request.range, |node| {
            GetNodeHistory { node, ..request.clone() }
        })
        .await
    }
}

impl Serve<GetStorageHistory> for Agent {
    async fn serve(&self, caller: &Caller, request: GetStorageHistory) -> ApiResult<UsageHistory> {
        let Some(id) = request.path.strip_prefix("storage/") else {
            let error = bad_request(format!("{} has no history", request.path));
            return Err(error.hint("use the path of a storage, such as storage/nas1"));
        };
        self.history_on(caller, &request.node, Subject::Storage(id), request.range, |node| {
            GetStorageHistory { node, ..request.clone() }
        })
        .await
    }
}

impl Serve<GetGuestHistory> for Agent {
    async fn serve(&self, caller: &Caller, request: GetGuestHistory) -> ApiResult<UsageHistory> {
        let guest = GuestKey { engine: request.engine, key: request.key.clone() };
        self.history_on(caller, &request.node, Subject::Guest(&guest), request.range, |node| {
            GetGuestHistory { node, ..request.clone() }
        })
        .await
    }
}

impl Agent {
    /// Returns the cluster's usage in steps of seconds, while its last hour is almost empty.
    pub fn young_cluster_history(&self) -> Option<UsageHistory> {
        self.resources.young_cluster_history()
    }

    /// Returns the used and the total bytes of the storages on the online nodes. Shared ones count once.
    pub fn total_storage(&self) -> (u64, u64) {
        let Some(membership) = self.node.membership() else { return (0, 0) };
        let records = self.resources.records();
        let alive = membership.members.alive();
        let online =
            records.iter().filter(|(node, _)| **node == membership.me || alive.contains(node));
        Record::total_storage(online.map(|(_, record)| &**record))
    }

    async fn history_on<O: Operation<Answer = JsonResponse<UsageHistory>> + Sync>(
        &self,
        caller: &Caller,
        node: &str,
        subject: Subject<'_>,
        range: Range,
        request_for: impl FnOnce(String) -> O,
    ) -> ApiResult<UsageHistory> {
        let id = self.resolve_node_id(node)?;
        if id == self.node.id() {
            return Ok(self.resources.history(subject, range));
        }
        let answer = self.ask_if_online(caller, node, &request_for(id.to_string())).await;
        Ok(answer.unwrap_or_else(|| self.resources.gossiped_history(&id, subject, range)))
    }

    /// Asks another node. A request that was itself forwarded is not passed on.
    async fn ask_if_online<O: RemoteOperation>(
        &self,
        caller: &Caller,
        node: &str,
        request: &O,
    ) -> Option<Output<O>> {
        let Ok(Target::There(other)) = self.resolve_target(node) else { return None };
        if matches!(caller, Caller::Forwarded(_))
            || !self.node.membership()?.members.alive().contains(&other.id)
        {
            return None;
        }
        timeout(REMOTE_TIMEOUT, self.ask(caller, other, request)).await.ok()?.ok()
    }

    fn measured_usage(&self, member: Member, local: &Measurement) -> NodeUsage {
        self.usage(member, Some(local.time_s), local.boot_s(), &local.figures, &local.file_systems)
    }

    fn gossiped_usage(&self, member: Member, record: Option<&Record>) -> NodeUsage {
        let Some(record) = record else {
            return self.usage(member, None, None, &Figures::default(), &[]);
        };
        let boot_s = Some(record.boot_s.into()).filter(|boot_s| *boot_s > 0);
        self.usage(member, Some(record.time_s.into()), boot_s, &record.figures, &record.disks)
    }

    fn usage(
        &self,
        member: Member,
        time_s: Option<u64>,
        boot_s: Option<u64>,
        figures: &Figures,
        disks: &[FileSystem],
    ) -> NodeUsage {
        NodeUsage {
            node: member.name,
            id: member.id,
            state: member.state,
            age_s: time_s.map(|time_s| (self.now_ms() / 1000).saturating_sub(time_s)),
            uptime_s: time_s.zip(boot_s).map(|(time_s, boot_s)| time_s.saturating_sub(boot_s)),
            figures: Figure::ALL
                .iter()
                .filter_map(|figure| Some((figure.as_str().to_owned(), figures[*figure]?)))
                .collect(),
            disks: disks.to_vec(),
        }
    }
}

/// Replaces what a node says about its own identity, so that it cannot answer for another.
fn with_identity(usage: NodeUsage, member: Member) -> NodeUsage {
    NodeUsage { node: member.name, id: member.id, state: MemberState::Alive, ..usage }
}
