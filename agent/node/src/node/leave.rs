//! Graceful leave: the node checks that another member has all its changes, notifies the others,
//! and archives its data.

use std::path::PathBuf;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;
use peerage_cluster::leave_check::Loss;
use peerage_cluster::roster::{Roster, member_path};
use peerage_cluster::wire::CloseCode;
use peerage_crdt::Actor;
use peerage_host::clock::rfc3339;
use peerage_types::id::{DataCenterId, NodeId};
use rand::seq::SliceRandom;
use tokio::time::{Instant, timeout};

use super::notice::LEFT_HINT;
use super::{Node, NodeError, Notice};
use crate::membership::Membership;

/// Timeout for the live members to acknowledge the leave.
const LEAVE_ACK_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for any member to confirm that it has all of this node's changes.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of concurrent sync sessions before a leave. An unresponsive member occupies one
/// slot.
const CONCURRENT_SYNCS: usize = 4;

/// The result of leaving a cluster.
#[derive(Debug, Clone)]
pub struct LeaveOutcome {
    /// The Data Center's name.
    pub datacenter_name: String,
    /// The id of the cluster that was left.
    pub datacenter: DataCenterId,
    /// The names of the members that acknowledged the leave.
    pub told: Vec<String>,
    /// The path of the archived data.
    pub backup: PathBuf,
    /// Instructions for the operator if there were other members and none acknowledged.
    pub unheard: Option<Notice>,
}

impl Node {
    /// Leaves the cluster: notifies the others, archives the data and makes the node standalone.
    /// Without `force`, another member must have all of this node's changes.
    ///
    /// # Errors
    /// [`NodeError`]; after [`NodeError::Loss`] the node is still a member.
    pub async fn leave(&self, actor: Actor, force: bool) -> Result<LeaveOutcome, NodeError> {
        let mut transition = self.transition.lock().await;
        self.check_not_duplicate()?;
        let membership = self.membership().ok_or(NodeError::Standalone)?;
        // From here on this node acknowledges no write, since the write might be lost with the
        // node.
        let _closed = membership.replica.close();
        // Barrier: earlier writes are on disk after this, so the sessions below include them.
        membership.replica.read(|_| ()).await?;
        if !force && let Some(loss) = changes_lost_by_leaving(&membership).await? {
            return Err(NodeError::Loss(loss));
        }

        // Write the departure, and give the live members a moment to store it.
        let me = self.id();
        let roster = membership.roster();
        let alive = membership.members.alive();
        let who = actor.who.clone();
        let edit = Roster::leave_edit(self.now().wall_ms);
        let replica = &membership.replica;
        let wants_receipts = true;
        let acknowledged =
            replica.write_unchecked(member_path(&me), edit, actor, wants_receipts).await?;
        let acked_by = match &acknowledged.receipts {
            Some(receipts) => {
                let deadline = Instant::now() + LEAVE_ACK_TIMEOUT;
                receipts.wait_for_confirmations(deadline, |nodes| nodes.is_superset(&alive)).await
            }
            None => Default::default(),
        };

        // The record is read from the replica, so it must be built before the membership stops.
        let datacenter = &roster.datacenter_name;
        let past =
            self.last_membership_record(&membership, format!("left {datacenter}: {who}")).await;
        let send_leave = true;
        membership.stop(send_leave).await;
        self.deps.mesh.disconnect_all(CloseCode::Leaving, "this node is leaving the cluster");

        let is_confirmed = !acked_by.is_empty() || roster.others(me).next().is_none();
        let unheard = (!is_confirmed).then(|| unacknowledged_leave_notice(&roster.name_of(&me)));
        // Persisted, so that Join Information left in the configuration does not rejoin the node
        // automatically.
        let notice = Notice {
            message: format!(
                "{who} removed this node from {datacenter} at {}{}",
                rfc3339(self.now().wall_ms),
                unheard
                    .as_ref()
                    .map_or_else(String::new, |unheard| format!("; {}", unheard.message))
            ),
            hint: match &unheard {
                Some(unheard) => format!("{}; {LEFT_HINT}", unheard.hint),
                None => LEFT_HINT.into(),
            },
            removed: false,
        };
        let backup = self.become_standalone(&mut transition, notice, past, "left").await?;
        let heard = if is_confirmed { "" } else { ", but no other member confirmed it" };
        self.publish_event("left", format!("{who} left {datacenter}{heard}"));
        Ok(LeaveOutcome {
            datacenter_name: roster.datacenter_name.clone(),
            datacenter: membership.datacenter,
            told: acked_by.iter().map(|id| roster.name_of(id)).collect(),
            backup,
            unheard,
        })
    }
}

/// Returns the changes that would be lost if the node left now. A completed sync session proves
/// that a member has stored all of this node's changes. A leaving member runs no sessions, so two
/// nodes that leave at once cannot rely on each other.
async fn changes_lost_by_leaving(membership: &Membership) -> Result<Option<Loss>, NodeError> {
    let Membership { members, sessions, replica, .. } = membership;
    let mut reachable: Vec<NodeId> = members.reachable_members().into_iter().collect();
    reachable.shuffle(&mut rand::rng());
    let is_confirmed = {
        let syncs = stream::iter(reachable.clone()).map(|member| sessions.synchronise(member));
        let any_synced =
            syncs.buffer_unordered(CONCURRENT_SYNCS).any(|is_synced| async move { is_synced });
        timeout(SYNC_TIMEOUT, any_synced).await.unwrap_or(false)
    };
    let stored_elsewhere = sessions.seen_elsewhere();
    let loss =
        replica.read(move |replica| Loss::of(replica, &reachable, is_confirmed, &stored_elsewhere));
    Ok(loss.await?)
}

fn unacknowledged_leave_notice(name: &str) -> Notice {
    Notice {
        message: "no other member confirmed the departure, so they will show this node as offline"
            .into(),
        hint: format!(
            "this agent informs the members that contact it while it runs; if it is stopped \
             before that, run `peerage node remove {name}` on one of them"
        ),
        removed: false,
    }
}
