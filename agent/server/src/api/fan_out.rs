//! Scatter-gather: sends an operation to many members at once, with bounded concurrency and time.

use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use peerage_access_proto::Caller;
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::{ApiError, Listed, Operation, Output, Restricted};
use tokio::time::{Instant, timeout, timeout_at};

use super::calls::RemoteOperation;
use super::members::list_members;
use super::{Agent, Target};

/// The limits for a list to which each member adds its items.
const LISTS: FanOut = FanOut::new(32, Duration::from_secs(2));

/// The limits of a fan-out.
#[derive(Debug, Clone, Copy)]
pub(super) struct FanOut {
    /// Maximum number of members that are asked at once.
    pub(super) concurrency: usize,
    /// Timeout for each member.
    pub(super) node_timeout: Duration,
    /// Timeout for all members together.
    pub(super) total_timeout: Duration,
    /// Whether all members are asked that are not known to be down, or only those that are online.
    pub(super) asks_suspects: bool,
}

impl FanOut {
    /// Returns the limits for asking online members, any of which may use the whole `timeout`.
    pub(super) const fn new(concurrency: usize, timeout: Duration) -> Self {
        Self { concurrency, node_timeout: timeout, total_timeout: timeout, asks_suspects: false }
    }
}

/// Why a fan-out has no output from a member.
#[derive(Debug)]
pub(super) enum MemberError {
    /// It is offline, or it is this node.
    NotAsked,
    TimedOut,
    Failed(ApiError),
}

impl Agent {
    /// Sends each member the operation that `request_for` returns, on behalf of `caller`. Yields
    /// every member once, in the order of their responses.
    pub(super) fn fan_out<'a, O: RemoteOperation>(
        &'a self,
        caller: &'a Caller,
        members: Vec<Member>,
        limits: FanOut,
        request_for: impl Fn(&Member) -> O,
    ) -> BoxStream<'a, (Member, Result<Output<O>, MemberError>)> {
        let deadline = Instant::now() + limits.total_timeout;
        let requests =
            Vec::from_iter(members.into_iter().map(|member| (request_for(&member), member)));
        let ask = move |(request, member): (O, Member)| async move {
            let is_asked = if limits.asks_suspects {
                member.state != MemberState::Down
            } else {
                member.state == MemberState::Alive
            };
            let node = match self.resolve_target(&member.id) {
                Ok(Target::There(node)) if is_asked => node,
                _ => return (member, Err(MemberError::NotAsked)),
            };
            if Instant::now() >= deadline {
                return (member, Err(MemberError::TimedOut));
            }
            let deadline = deadline.min(Instant::now() + limits.node_timeout);
            match timeout_at(deadline, self.ask(caller, node, &request)).await {
                Ok(output) => (member, output.map_err(MemberError::Failed)),
                Err(_) => (member, Err(MemberError::TimedOut)),
            }
        };
        stream::iter(requests).map(ask).buffer_unordered(limits.concurrency).boxed()
    }

    /// Fetches a list from every other online member that matches `member_filter`. Each item is
    /// paired with the ID of the member that returned it.
    ///
    /// Members that do not respond in time are omitted. Returns nothing if the request was itself
    /// forwarded by another member.
    pub(super) async fn list_from_members<
        T: Restricted,
        O: Operation<Answer = Listed<T>> + Clone + Sync,
    >(
        &self,
        caller: &Caller,
        request: &O,
        member_filter: impl Fn(&Member) -> bool,
    ) -> Vec<(String, T)> {
        if matches!(caller, Caller::Forwarded(_)) {
            return Vec::new();
        }
        let Ok(Ok(_permit)) = timeout(LISTS.total_timeout, self.fan_out_permits.acquire()).await
        else {
            return Vec::new();
        };
        let mut members = list_members(&self.node);
        let mut items = Vec::new();
        members.retain(member_filter);
        let mut lists = self.fan_out(caller, members, LISTS, |_| request.clone());
        while let Some((member, list)) = lists.next().await {
            items.extend(list.into_iter().flatten().map(|item| (member.id.clone(), item)));
        }
        items
    }
}
