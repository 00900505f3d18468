//! Replication status: which members have the same settings as this node. Shown after a write, and
//! updated while the page is open.

use maud::{Markup, html};
use peerage_api::cluster::members::{Member, MemberState};

use crate::view::View;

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
    pub(crate) fn sync_counts(&self) -> (usize, usize) {
        let Some(local_digest) = self.local_settings_digest() else { return (0, 0) };
        let states = self.current_members().map(|member| sync_state(member, Some(local_digest)));
        let in_sync = states.filter(|state| *state == MemberSyncState::InSync).count();
        (in_sync, self.current_members().count())
    }

    /// Returns whether any member is still syncing the latest settings.
    pub(crate) fn is_syncing(&self) -> bool {
        let local_digest = self.local_settings_digest();
        local_digest.is_some()
            && self
                .current_members()
                .any(|member| sync_state(member, local_digest) == MemberSyncState::Syncing)
    }

    /// Renders whether a member has the same settings as this node.
    pub(crate) fn render_sync_state(&self, member: &Member) -> Markup {
        let digest = self.local_settings_digest();
        match sync_state(member, digest) {
            MemberSyncState::InSync => html! { span.s.pass { (self.messages().cluster.in_sync) } },
            MemberSyncState::Syncing if digest.is_some() => {
                html! { span.s.turning { (self.messages().cluster.syncing) } }
            }
            _ => html! { span.s.stale { (self.messages().lists.unknown) } },
        }
    }

    fn local_settings_digest(&self) -> Option<&str> {
        self.current_members().find(|member| member.is_self)?.digest.as_deref()
    }

    /// Renders the replication status: a strip with one mark per member, then a list of the members
    /// that are not in sync, with the reason.
    pub(crate) fn render_replication_status(&self) -> Markup {
        let labels = &self.messages().state;
        let local_digest = self.local_settings_digest();
        if local_digest.is_none() {
            // Render nothing if this node's settings digest is unavailable, which means that the
            // user is not allowed to view this node.
            return Markup::default();
        }
        let (in_sync, total) = self.sync_counts();
        let lagging: Vec<_> = self
            .current_members()
            .filter(|member| sync_state(member, local_digest) != MemberSyncState::InSync)
            .collect();
        html! {
            div.roll role="img" aria-label=((labels.held_roll)(in_sync, total)) {
                @for member in self.current_members() {
                    @match sync_state(member, local_digest) {
                        MemberSyncState::InSync => { i {} }
                        MemberSyncState::Syncing => { i.none {} }
                        MemberSyncState::Offline => { i.stale {} }
                    }
                }
            }
            // While a sync is in progress, the page refreshes sooner.
            p data-again[self.is_syncing()] { ((labels.held)(in_sync, total)) }
            @if !lagging.is_empty() {
                ul {
                    @for member in lagging {
                        @let is_offline = sync_state(member, local_digest) == MemberSyncState::Offline;
                        li {
                            span.s.wrap.(if is_offline { "stale" } else { "turning" }) {
                                span {
                                    b { (member.name) } " "
                                    (if is_offline { labels.offline } else { labels.taking })
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn sync_state(member: &Member, local_digest: Option<&str>) -> MemberSyncState {
    match &member.state {
        _ if member.is_self => MemberSyncState::InSync,
        MemberState::Down => MemberSyncState::Offline,
        _ if local_digest.is_some() && member.digest.as_deref() == local_digest => {
            MemberSyncState::InSync
        }
        _ => MemberSyncState::Syncing,
    }
}
