//! A snapshot of this node's guests, which can be read or watched.

use std::sync::Arc;
use std::time::Duration;

use peerage_engines::EngineSite;
use peerage_inventory::{Engine, Guest, GuestKey, Health, Inventory, Load, Source, State, Summary};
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
    /// A partial inventory, completed with the last known guests of the engines that it lacks.
    pub(super) with_unreported: Option<Arc<Inventory>>,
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
    /// Returns the snapshot for clients and other nodes, from which no guest vanishes when the agent
    /// restarts. The field `inventory` has only the guests that an engine has reported.
    pub(super) fn shown(&self) -> Self {
        let Some(inventory) = self.with_unreported.clone() else { return self.clone() };
        let loads = inventory.guests.iter().map(|guest| self.load_of(guest).unwrap_or_default());
        Self { loads: loads.collect(), summary: inventory.summary(), inventory, ..self.clone() }
    }

    fn load_of(&self, guest: &Guest) -> Option<Load> {
        self.loads.get(self.inventory.position(guest.engine, guest.key())?).copied()
    }

    /// Returns the digest of the inventory, once every engine has reported.
    pub(super) fn complete_digest(&self) -> Option<u64> {
        (self.stage == InventoryStage::Complete).then_some(self.summary.digest)
    }

    /// Returns the summary for other nodes, if the inventory is complete and has an engine.
    pub(super) fn shared_summary(&self) -> Option<Summary> {
        (self.stage == InventoryStage::Complete && !self.inventory.sources.is_empty())
            .then_some(self.summary)
    }

    pub(super) fn state_of(&self, key: &GuestKey) -> Option<State> {
        self.inventory.guest(key).map(|guest| guest.state)
    }

    pub(super) fn is_running(&self, key: &GuestKey) -> bool {
        self.state_of(key) == Some(State::Running)
    }

    pub(super) fn is_halted_by_error(&self, key: &GuestKey) -> bool {
        self.inventory.guest(key).is_some_and(Guest::is_halted_by_error)
    }

    pub(super) fn site(&self, source: Source) -> Option<&EngineSite> {
        self.sites.iter().find(|site| site.source == source)
    }

    pub(super) fn libvirt_site(&self) -> Option<&EngineSite> {
        self.sites.iter().find(|site| site.source.engine == Engine::Libvirt)
    }

    /// Returns the first snapshot that can be shown if that has the guest, and else a complete one.
    pub(super) async fn wait_for_guest(
        local_guests: &watch::Receiver<Self>,
        key: &GuestKey,
    ) -> Self {
        let ready = Self::wait_ready(local_guests).await;
        if ready.inventory.guest(key).is_some() {
            return ready;
        }
        Self::wait_complete(local_guests).await
    }

    /// Waits until the snapshot can be shown, which is at most a second after the agent starts.
    pub(super) async fn wait_ready(local_guests: &watch::Receiver<Self>) -> Self {
        Self::wait_for_stage(local_guests, InventoryStage::Partial).await
    }

    /// Waits until every engine has reported, or until a timeout.
    pub(super) async fn wait_complete(local_guests: &watch::Receiver<Self>) -> Self {
        let complete = Self::wait_for_stage(local_guests, InventoryStage::Complete);
        let _ = timeout(COMPLETE_TIMEOUT, complete).await;
        local_guests.borrow().clone()
    }

    async fn wait_for_stage(local_guests: &watch::Receiver<Self>, stage: InventoryStage) -> Self {
        let mut local_guests = local_guests.clone();
        let reached = local_guests.wait_for(|local| local.stage >= stage).await;
        reached.map(|local| local.clone()).unwrap_or_default()
    }
}

/// Returns whether an engine answers, so that its listing is up to date.
pub(super) fn is_healthy(inventory: &Inventory, source: Source) -> bool {
    inventory.status(source).is_some_and(|status| status.health == Health::Ok)
}

/// Keeps the summary in the node metadata up to date. A node without engines publishes none.
pub(super) async fn publish_summary(
    mut local_guests: watch::Receiver<LocalGuests>,
    membership: &Membership,
) {
    let mut published = None;
    loop {
        let changed = local_guests.wait_for(|local| local.shared_summary() != published);
        let Ok(summary) = changed.await.map(|local| local.shared_summary()) else { return };
        membership.vitals.update(|vitals| vitals.guests = summary);
        published = summary;
        sleep(SUMMARY_INTERVAL).await;
    }
}
