//! What is known of the guests of this node, as a value to read or to wait on.

use std::sync::Arc;
use std::time::Duration;

use peerage_engines::Site;
use peerage_model::guests::{Inventory, Load, Summary};
use peerage_node::membership::Membership;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How often the summary in the vitals changes at most.
const SUMMARY_EVERY: Duration = Duration::from_secs(15);

/// How long all engines are waited for. One that hangs is found out within 10 s.
const WHOLE_MAX: Duration = Duration::from_secs(15);

/// The guests of this node at one moment. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Own {
    pub(super) inventory: Arc<Inventory>,
    pub(super) summary: Summary,
    /// The inventory before this one with its digest, so that a member that is one change behind gets a delta.
    pub(super) before: Option<(u64, Arc<Inventory>)>,
    /// The loads, in the order of the guests, and a number that differs after each sample.
    pub(super) loads: Arc<[Load]>,
    pub(super) sample: u64,
    /// The engines that were found.
    pub(super) sites: Arc<[Site]>,
    pub(super) stage: Stage,
}

/// How much the engines have told since the agent started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// Too little to be shown.
    #[default]
    Starting,
    /// Some engine takes long. The others are shown, but the keepers keep the last whole inventory.
    Partial,
    /// Each engine has told its guests, or its trouble.
    Whole,
}

impl Own {
    /// The same, once it can be shown. That takes at most a second from the start of the agent.
    pub(super) async fn ready(own: &watch::Receiver<Self>) -> Self {
        Self::at(own, Stage::Partial).await
    }

    /// The same, once each engine has told how it stands, or has had its time.
    pub(super) async fn whole(own: &watch::Receiver<Self>) -> Self {
        let _ = timeout(WHOLE_MAX, Self::at(own, Stage::Whole)).await;
        own.borrow().clone()
    }

    async fn at(own: &watch::Receiver<Self>, stage: Stage) -> Self {
        own.clone()
            .wait_for(|own| own.stage >= stage)
            .await
            .map(|own| own.clone())
            .unwrap_or_default()
    }
}

/// Keeps the summary in the vitals up to date. A node without engines says nothing.
pub(super) async fn tell_summary(mut own: watch::Receiver<Own>, membership: &Membership) {
    let mut told = None;
    loop {
        let of = |own: &Own| {
            (own.stage == Stage::Whole && !own.inventory.sources.is_empty()).then_some(own.summary)
        };
        let Ok(summary) = own.wait_for(|own| of(own) != told).await.map(|own| of(&own)) else {
            return;
        };
        membership.vitals.tell(|vitals| vitals.guests = summary);
        told = summary;
        sleep(SUMMARY_EVERY).await;
    }
}
