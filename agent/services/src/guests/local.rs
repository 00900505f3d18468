//! A snapshot of this node's guests, which can be read or watched.

use std::sync::Arc;
use std::time::Duration;

use peerage_engines::EngineSite;
use peerage_model::guests::{Inventory, Load, Summary};
use peerage_node::membership::Membership;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Minimum interval between updates of the summary in the node metadata.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(15);

/// Timeout for all engines to report. A hung engine is detected within 10 s.
const COMPLETE_TIMEOUT: Duration = Duration::from_secs(15);

/// A snapshot of this node's guests. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct LocalGuests {
    pub(super) inventory: Arc<Inventory>,
    pub(super) summary: Summary,
    /// The previous inventory and its digest. Used to send a delta to a member that still has that
    /// inventory.
    pub(super) before: Option<(u64, Arc<Inventory>)>,
    /// The CPU and memory usage of each guest, in the order of the inventory. `sample` changes with
    /// each new measurement.
    pub(super) loads: Arc<[Load]>,
    pub(super) sample: u64,
    /// The discovered engines.
    pub(super) sites: Arc<[EngineSite]>,
    pub(super) stage: InventoryStage,
}

/// How completely the engines have reported since the agent started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum InventoryStage {
    /// Too few guest engines have reported for the inventory to be shown.
    #[default]
    Starting,
    /// A guest engine has not reported yet. The guests of the other engines are shown, but this
    /// incomplete inventory is not replicated to other nodes.
    Partial,
    /// Every engine has reported its guests or an error.
    Complete,
}

impl LocalGuests {
    /// Waits until the snapshot can be shown, which is at most a second after the agent starts.
    pub(super) async fn wait_ready(own: &watch::Receiver<Self>) -> Self {
        Self::wait_for_stage(own, InventoryStage::Partial).await
    }

    /// Waits until every engine has reported, or until a timeout.
    pub(super) async fn wait_complete(own: &watch::Receiver<Self>) -> Self {
        let _ =
            timeout(COMPLETE_TIMEOUT, Self::wait_for_stage(own, InventoryStage::Complete)).await;
        own.borrow().clone()
    }

    async fn wait_for_stage(own: &watch::Receiver<Self>, stage: InventoryStage) -> Self {
        own.clone()
            .wait_for(|own| own.stage >= stage)
            .await
            .map(|own| own.clone())
            .unwrap_or_default()
    }
}

/// Keeps the summary in the node metadata up to date. A node without engines publishes none.
pub(super) async fn publish_summary(
    mut own: watch::Receiver<LocalGuests>,
    membership: &Membership,
) {
    let mut published = None;
    loop {
        let of = |own: &LocalGuests| {
            (own.stage == InventoryStage::Complete && !own.inventory.sources.is_empty())
                .then_some(own.summary)
        };
        let Ok(summary) = own.wait_for(|own| of(own) != published).await.map(|own| of(&own)) else {
            return;
        };
        membership.vitals.update(|vitals| vitals.guests = summary);
        published = summary;
        sleep(SUMMARY_INTERVAL).await;
    }
}
