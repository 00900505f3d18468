//! Brings the lists of guests up to date with a job's work.

use std::time::Duration;

use peerage_inventory::{Engine, GuestKey, Inventory};
use peerage_types::id::NodeId;
use tokio::time::{sleep, timeout};

use super::Guests;
use super::collector::CollectorRequest;
use super::local::LocalGuests;

/// How long to wait for an engine's own event before its guests are listed again. Without running
/// guests it may only be polled, so the wait is shorter.
const EVENT_WAIT: Duration = Duration::from_secs(1);
const IDLE_EVENT_WAIT: Duration = Duration::from_millis(150);

/// Timeout for the new listing.
const LISTING_TIMEOUT: Duration = Duration::from_secs(5);

/// How long another node may take to notice a change, and how often its cached list is read.
const REMOTE_TIMEOUT: Duration = Duration::from_secs(15);
const REMOTE_INTERVAL: Duration = Duration::from_millis(20);

impl Guests {
    /// Waits until every engine has reported, or until a timeout.
    pub async fn wait_for_inventory(&self) {
        LocalGuests::wait_complete(&self.local_guests).await;
    }

    /// Waits until the inventory `is_current`, or until a timeout.
    pub async fn wait_for_listing(&self, engine: Engine, is_current: impl Fn(&Inventory) -> bool) {
        let inventory = LocalGuests::wait_complete(&self.local_guests).await.inventory;
        let is_active =
            inventory.guests.iter().any(|guest| guest.engine == engine && !guest.state.is_off());
        let limit = if is_active { EVENT_WAIT } else { IDLE_EVENT_WAIT };
        let mut local = self.local_guests.clone();
        if timeout(limit, local.wait_for(|local| is_current(&local.inventory))).await.is_err() {
            let _ = self.collector.send(CollectorRequest::Relist(engine)).await;
            let _ = timeout(LISTING_TIMEOUT, local.wait_for(|local| is_current(&local.inventory)))
                .await;
        }
    }

    /// Waits briefly for a guest that this node does not list yet.
    pub async fn wait_until_listed(&self, key: &GuestKey) {
        if self.local_guests.borrow().inventory.guest(key).is_none() {
            self.wait_for_listing(key.engine, |inventory| inventory.guest(key).is_some()).await;
        }
    }

    /// Waits briefly until this node no longer lists a guest.
    pub async fn wait_until_unlisted(&self, key: &GuestKey) {
        self.wait_for_listing(key.engine, |inventory| inventory.guest(key).is_none()).await;
    }

    /// Waits until another node's inventory `is_current`. Returns false after a timeout.
    pub async fn wait_for_remote_listing(
        &self,
        node: NodeId,
        is_current: impl Fn(&Inventory) -> bool,
    ) -> bool {
        let wait = async {
            while !self
                .cached_guests(&[node])
                .get(&node)
                .is_some_and(|cached| cached.age.is_none() && is_current(&cached.inventory))
            {
                sleep(REMOTE_INTERVAL).await;
            }
        };
        timeout(REMOTE_TIMEOUT, wait).await.is_ok()
    }
}
