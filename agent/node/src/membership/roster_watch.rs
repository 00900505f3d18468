//! Reacts to roster changes: publishes events and disconnects ex-members.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_cluster::roster::{MembershipState, Roster};
use peerage_cluster::wire::CloseCode;
use peerage_mesh::Mesh;
use peerage_types::id::NodeId;
use tokio::sync::{mpsc, watch};
use tracing::info;

use super::active_view::dial_after_delay;
use super::end::MembershipEnd;
use super::events::EventSink;
use super::hello::HelloState;
use super::members::Members;
use super::removal::refute::RemovalRefuter;
use super::tasks::Tasks;
use crate::feed::FeedEvent;

/// How long the connection to a removed peer stays open, so that it learns of its removal.
const REMOVAL_LINGER: Duration = Duration::from_secs(1);

/// The task that reacts to roster changes.
pub(super) struct RosterWatcher {
    pub(super) members: Members,
    /// Publishes the set of other members to the failure detector and the metadata task.
    pub(super) others: watch::Sender<BTreeSet<NodeId>>,
    pub(super) hello_state: HelloState,
    pub(super) mesh: Mesh,
    pub(super) events: EventSink,
    pub(super) refuter: RemovalRefuter,
    /// Notified when this node stops being a member.
    pub(super) ended: mpsc::Sender<MembershipEnd>,
    pub(super) tasks: Tasks,
}

impl RosterWatcher {
    /// Watches the roster until this node is no longer a member.
    pub(super) async fn watch_roster(self) {
        let me = self.members.me;
        let mut views = self.members.watch_views();
        let mut before = views.borrow_and_update().roster.clone();
        loop {
            let roster = views.borrow_and_update().roster.clone();
            for event in roster.events_since(&before) {
                let feed_event = FeedEvent::of_roster(&event, &roster);
                info!("{}", feed_event.message);
                self.events.publish(feed_event);
            }
            self.others.send_if_modified(|current| {
                let others = roster.others(me).collect();
                let changed = *current != others;
                *current = others;
                changed
            });
            self.hello_state.refresh_from_roster().await;
            self.mesh.review_paths();
            if before.member(&me).is_some_and(|me| !me.is_current()) {
                self.reconnect_active_view();
            }
            self.disconnect_ex_members(&roster);

            let has_departed = roster.member(&me).is_some_and(|me| !me.is_current());
            if has_departed && !self.refuter.try_refute_removal().await {
                let standing = self.members.roster().member(&me).map(|me| me.standing.clone());
                let standing = standing.unwrap_or(MembershipState::Member);
                let _ = self.ended.send(MembershipEnd::Departed(standing)).await;
                return;
            }
            before = roster;
            if views.changed().await.is_err() {
                return;
            }
        }
    }

    /// Reconnects to the peers that this node monitors (its active view). They refused its
    /// connections while it was not a member.
    fn reconnect_active_view(&self) {
        for peer in self.members.active_view().members {
            self.tasks.spawn(dial_after_delay(self.mesh.clone(), peer, Duration::ZERO));
        }
    }

    /// Closes the connections to ex-members after a grace period.
    fn disconnect_ex_members(&self, roster: &Roster) {
        let ex_members =
            roster.all().filter(|member| !member.is_current() && self.mesh.is_connected(member.id));
        for peer in ex_members.map(|member| member.id) {
            let members = self.members.clone();
            let mesh = self.mesh.clone();
            self.tasks.spawn(async move {
                tokio::time::sleep(REMOVAL_LINGER).await;
                if !members.roster().is_current(&peer) {
                    mesh.close(peer, CloseCode::Removed, "no longer a member");
                }
            });
        }
    }
}
