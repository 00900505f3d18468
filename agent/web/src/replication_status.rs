//! Replication status: which members have the same settings as this node. Shown after a write, and
//! updated while the page is open.

use maud::{Markup, html};
use peerage_api::members::{Member, MemberState};

use super::view::View;

/// Whether a member has the latest settings.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MemberSyncState {
    InSync,
    /// Online and still syncing.
    Syncing,
    /// The member is offline and cannot sync.
    Offline,
}

impl View {
    /// Returns the number of members in sync with this node, and the total.
    pub(super) fn sync_counts(&self) -> (usize, usize) {
        let Some(own) = self.own_digest() else { return (0, 0) };
        let held = self
            .current_members()
            .filter(|member| sync_state(member, Some(own)) == MemberSyncState::InSync)
            .count();
        (held, self.current_members().count())
    }

    /// Returns whether any member is still syncing the latest settings.
    pub(super) fn is_syncing(&self) -> bool {
        let own = self.own_digest();
        own.is_some()
            && self
                .current_members()
                .any(|member| sync_state(member, own) == MemberSyncState::Syncing)
    }

    fn own_digest(&self) -> Option<&str> {
        self.current_members().find(|member| member.is_self)?.digest.as_deref()
    }

    /// Renders the replication status: a strip with one mark per member, then a list of the members
    /// that are not in sync, with the reason.
    pub(super) fn replication_status(&self) -> Markup {
        let (words, own) = (&self.messages().state, self.own_digest());
        if own.is_none() {
            // Render nothing if this node's settings digest is unavailable, which means that the
            // user is not allowed to view this node.
            return Markup::default();
        }
        let (count, all) = self.sync_counts();
        let others: Vec<_> = self
            .current_members()
            .filter(|m| sync_state(m, own) != MemberSyncState::InSync)
            .collect();
        html! {
            div.roll role="img" aria-label=((words.held_roll)(count, all)) {
                @for member in self.current_members() {
                    @match sync_state(member, own) {
                        MemberSyncState::InSync => { i {} }
                        MemberSyncState::Syncing => { i.none {} }
                        MemberSyncState::Offline => { i.stale {} }
                    }
                }
            }
            // While a sync is in progress, the page refreshes sooner.
            p data-again[self.is_syncing()] { ((words.held)(count, all)) }
            @if !others.is_empty() {
                ul {
                    @for member in others {
                        @let absent = sync_state(member, own) == MemberSyncState::Offline;
                        li {
                            span.s.wrap.(if absent { "stale" } else { "turning" }) {
                                span {
                                    b { (member.name) } " "
                                    (if absent { words.offline } else { words.taking })
                                    @for notice in &member.notices { ". " span lang="en" { (notice.message) } }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn sync_state(member: &Member, own: Option<&str>) -> MemberSyncState {
    match &member.state {
        _ if member.is_self => MemberSyncState::InSync,
        MemberState::Down => MemberSyncState::Offline,
        _ if own.is_some() && member.digest.as_deref() == own => MemberSyncState::InSync,
        _ => MemberSyncState::Syncing,
    }
}
