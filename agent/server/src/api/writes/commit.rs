//! Commits writes to the settings, and waits until they have reached as many nodes as requested.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_access_proto::{Caller, Policy};
use peerage_api::settings::WriteOutcome;
use peerage_api::{ApiError, ApiResult, ErrorCode, Span, Wait, WaitOutcome};
use peerage_cluster::roster::Roster;
use peerage_crdt::{EditOutcome, Replica};
use peerage_node::membership::{Members, describe_black_hole};
use peerage_node::node::Node;
use peerage_node::replica::{AcknowledgedWrite, Edits, TransactionError, Views};
use tokio::time::Instant;

use super::storage_pins::with_storage_pins;
use crate::api::failure::{bad_request, require_membership};
use crate::api::members::replication_lag;
use crate::api::{Agent, VisibilityFilter};

/// Default timeout of `--wait`.
const WAIT_DEFAULT: Duration = Duration::from_secs(10);

/// Maximum number of commits per call, enough for a million documents.
const COMMITS_MAX: usize = 64;

/// Maximum timeout of `--wait`.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// The result of a commit.
pub(crate) struct CommitOutcome {
    /// The outcome of each edit. Edits of internal records (reserved paths) are omitted.
    pub(crate) written: Vec<EditOutcome>,
    /// Whether any document changed, including internal records (reserved paths).
    pub(crate) has_changes: bool,
    pub(crate) wait: WaitOutcome,
}

/// Writes the edits that `decide` returns as one commit, then waits for replication as `wait`
/// specifies. `decide` receives the permissions as of the transaction.
pub(crate) async fn commit_and_wait(
    node: &Node,
    visibility: &VisibilityFilter,
    wait: Wait,
    timeout: Option<Span>,
    decide: impl FnOnce(&Replica, &Views, &VisibilityFilter) -> ApiResult<Edits> + Send + 'static,
) -> ApiResult<CommitOutcome> {
    commit_boxed(node, visibility, wait, timeout, Box::new(decide)).await
}

impl Agent {
    /// Writes the edits that `decide` returns as one commit, without waiting for other nodes.
    pub(crate) async fn commit_locally(
        &self,
        caller: &Caller,
        decide: impl FnOnce(&Replica, &Views, &VisibilityFilter) -> ApiResult<Edits> + Send + 'static,
    ) -> ApiResult<()> {
        let visibility = self.visibility_filter(caller);
        commit_boxed(&self.node, &visibility, Wait::Local, None, Box::new(decide)).await.map(drop)
    }
}

type Decision = Box<dyn FnOnce(&Replica, &Views, &VisibilityFilter) -> ApiResult<Edits> + Send>;

/// Like [`commit_and_wait`], but not generic, so it is compiled only once.
async fn commit_boxed(
    node: &Node,
    visibility: &VisibilityFilter,
    wait: Wait,
    timeout: Option<Span>,
    decide: Decision,
) -> ApiResult<CommitOutcome> {
    let membership = require_membership(node)?;
    let member_count = u32::try_from(membership.roster().count()).unwrap_or(u32::MAX);
    if wait.needed(member_count) > member_count.max(1) {
        let message =
            format!("the cluster has {member_count} nodes, so a write cannot wait for {wait}");
        return Err(bad_request(message));
    }

    let actor = visibility.caller.actor();
    let timeout = timeout.map_or(WAIT_DEFAULT, Span::duration).min(WAIT_MAX);
    let deadline = Instant::now() + timeout;
    let needs_receipts = wait != Wait::Local;
    let VisibilityFilter { policy, caller } = visibility.clone();
    let pin_form = membership.pin_form();

    let transaction = membership.replica.transact(actor, needs_receipts, move |replica, views| {
        let policy =
            Policy { roster: views.roster.clone(), access: views.access.clone(), ..policy };
        let visibility = VisibilityFilter::new(policy, caller);
        let edits = decide(replica, views, &visibility)?;
        Ok(((), with_storage_pins(edits, replica, pin_form, &visibility)))
    });
    let ((), AcknowledgedWrite { mut written, receipts }) =
        transaction.await.map_err(|error| match error {
            TransactionError::Decided(error) => error,
            TransactionError::Failed(failure) => visibility.redacted_write_error(failure),
        })?;

    let has_changes = written.iter().any(|written| written.change.is_some());
    written.retain(|written| !written.path.is_reserved());
    let wait_outcome = match &receipts {
        // The write changed nothing, so there is nothing to replicate. Report it as present on all
        // nodes.
        Some(receipts) if receipts.is_empty() => all_nodes_wait_outcome(&membership.roster(), wait),
        Some(receipts) => {
            wait_for_replication(&membership.members, node, visibility, wait, deadline, receipts)
                .await
        }
        None => local_only_wait_outcome(&membership.roster(), wait),
    };
    Ok(CommitOutcome { written, has_changes, wait: wait_outcome })
}

/// Commits repeatedly until `decide` changes nothing. Returns the number of commits and the
/// replication status of the last one. With nothing to write, there is nothing to wait for.
pub(crate) async fn commit_until_unchanged(
    node: &Node,
    visibility: &VisibilityFilter,
    wait: Wait,
    timeout: Option<Span>,
    decide: impl FnOnce(&Replica, &Views, &VisibilityFilter) -> ApiResult<Edits>
    + Clone
    + Send
    + 'static,
) -> ApiResult<(usize, WaitOutcome)> {
    let first = commit_and_wait(node, visibility, wait, timeout, decide.clone()).await?;
    if !first.has_changes {
        return Ok((0, first.wait));
    }
    let mut commits = 1;
    let mut last_wait = first.wait;
    while commits < COMMITS_MAX {
        let committed = commit_and_wait(node, visibility, wait, timeout, decide.clone()).await?;
        if !committed.has_changes {
            break;
        }
        commits += 1;
        last_wait = committed.wait;
    }
    Ok((commits, last_wait))
}

pub(crate) fn single_write_outcome(
    CommitOutcome { mut written, wait, .. }: CommitOutcome,
) -> ApiResult<WriteOutcome> {
    let written = written.pop();
    let written =
        written.ok_or_else(|| ApiError::new(ErrorCode::Internal, "nothing was written"))?;
    Ok(WriteOutcome {
        path: written.path.to_string(),
        stamp: written.stamp.map(|stamp| stamp.to_string()).unwrap_or_default(),
        etag: written.tag,
        changed: written.change.is_some(),
        wait,
    })
}

fn all_nodes_wait_outcome(roster: &Roster, wait: Wait) -> WaitOutcome {
    let local = local_only_wait_outcome(roster, wait);
    WaitOutcome { reached: local.of, met: true, ..local }
}

/// Returns the replication status of a write that did not wait for acknowledgements from other
/// nodes.
pub(crate) fn local_only_wait_outcome(roster: &Roster, wait: Wait) -> WaitOutcome {
    let member_count = u32::try_from(roster.count()).unwrap_or(u32::MAX);
    let met = wait.needed(member_count) <= 1;
    WaitOutcome {
        wanted: wait,
        reached: 1,
        of: member_count,
        met,
        missing: Vec::new(),
        reasons: Vec::new(),
    }
}

/// Waits until a write has reached the requested number of nodes, or until the deadline.
async fn wait_for_replication(
    members: &Members,
    node: &Node,
    visibility: &VisibilityFilter,
    wait: Wait,
    deadline: Instant,
    receipts: &peerage_node::replica::receipts::PendingReceipts,
) -> WaitOutcome {
    let me = members.me;
    let roster = members.roster();
    let member_count = u32::try_from(roster.count()).unwrap_or(u32::MAX);
    // This node has the write, and counts without a confirmation.
    let count_reached = |nodes: &BTreeSet<_>| {
        let members = nodes.iter().filter(|id| roster.is_current(id) && **id != me);
        1 + u32::try_from(members.count()).unwrap_or(u32::MAX - 1)
    };
    let needed = wait.needed(member_count);
    let nodes =
        receipts.wait_for_confirmations(deadline, |nodes| count_reached(nodes) >= needed).await;
    let reached = count_reached(&nodes);

    let absent = roster.current().filter(|m| m.id != me && !nodes.contains(&m.id));
    let absent: Vec<_> = absent.collect();
    let lag = if reached < needed {
        replication_lag(node, visibility.notice_filter())
    } else {
        Vec::new()
    };

    let reasons = absent.iter().filter_map(|member| {
        if let Some(why) = node.mesh().peer(member.id).as_ref().and_then(describe_black_hole) {
            return Some(format!("{} is {why}", member.name));
        }
        let why = lag.iter().find(|lag| lag.name == member.name)?.message.as_ref()?;
        Some(format!("{} reports: {why}", member.name))
    });
    WaitOutcome {
        wanted: wait,
        reached,
        of: member_count,
        met: reached >= needed,
        reasons: reasons.collect(),
        missing: absent.iter().map(|member| member.name.clone()).collect(),
    }
}
