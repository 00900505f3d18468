//! Counts the guests of the cluster. Those of an offline node are unknown, not gone.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::guests::GetTree;
use tokio::time::timeout;

use crate::view::View;

/// Maximum number of offline nodes whose stored inventory is fetched for one page.
const FETCHED_MAX: usize = 16;

/// How long the page waits for those inventories.
const FETCH_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct GuestCounts {
    pub(super) all: usize,
    pub(super) running: usize,
    pub(super) crashed: usize,
    pub(super) unknown: usize,
}

impl GuestCounts {
    fn unknown(all: usize) -> Self {
        Self { all, unknown: all, ..Self::default() }
    }
}

/// The counts of each node, by its ID.
pub(super) struct ClusterGuests(BTreeMap<String, GuestCounts>);

impl ClusterGuests {
    /// Takes the counts from the node metadata. The metadata of an offline node expires, and still
    /// counts the VMs that were recovered elsewhere, so its stored inventory is counted instead.
    pub(super) async fn count(view: &View) -> Self {
        let mut counts = BTreeMap::new();
        for member in view.current_members() {
            let Some(summary) = member.guests else { continue };
            let all = summary.vms as usize + summary.containers as usize;
            let running = summary.running as usize;
            let crashed = summary.crashed as usize;
            let of_node = match member.state {
                MemberState::Down => GuestCounts::unknown(all),
                _ => GuestCounts { all, running, crashed, unknown: 0 },
            };
            counts.insert(member.id.clone(), of_node);
        }

        let outdated = view.current_members().filter(|member| {
            let has_vms = member.guests.is_some_and(|summary| summary.vms > 0);
            let has_no_metadata = member.vitals_age_s.is_none();
            let may_be_wrong = has_vms || has_no_metadata;
            member.state == MemberState::Down && may_be_wrong
        });
        let fetches = outdated.take(FETCHED_MAX).map(|member| {
            let request = GetTree { target: format!("node:{}", member.id), bare: false };
            timeout(FETCH_TIMEOUT, view.visible_items(request))
        });
        // A fetch that timed out is skipped.
        let branches = join_all(fetches).await.into_iter().flatten().flatten();
        for branch in branches.filter(|branch| branch.known) {
            counts.insert(branch.id, GuestCounts::unknown(branch.guests.len()));
        }
        Self(counts)
    }

    pub(super) fn of(&self, member: &Member) -> GuestCounts {
        self.0.get(&member.id).copied().unwrap_or_default()
    }

    /// Returns the number of offline nodes of which not even the number of guests is known.
    pub(super) fn uncounted_nodes(&self, view: &View) -> usize {
        let offline = view
            .current_members()
            .filter(|member| member.state == MemberState::Down && member.vitals_age_s.is_none());
        offline.filter(|member| !self.0.contains_key(&member.id)).count()
    }

    pub(super) fn total(&self) -> GuestCounts {
        let mut total = GuestCounts::default();
        for counts in self.0.values() {
            total.all += counts.all;
            total.running += counts.running;
            total.crashed += counts.crashed;
            total.unknown += counts.unknown;
        }
        total
    }
}
