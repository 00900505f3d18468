//! A polling driver for engines without events. It reads their guests from files every second.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerage_base::task::spawn_blocking;
use peerage_inventory::{Guest, Health};
use tokio::time::sleep;

use super::driver::{Driver, EngineError};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Reads an engine's guests. May block.
pub(super) trait GuestScanner: Send + 'static {
    fn scan_guests(&mut self) -> Result<Vec<Guest>, EngineError>;
}

/// Adapts a [`GuestScanner`] to a driver. A hung file read occupies at most one thread.
pub(super) struct PollingDriver<L>(Arc<Mutex<L>>);

impl<L> PollingDriver<L> {
    pub(super) fn new(scanner: L) -> Self {
        Self(Arc::new(Mutex::new(scanner)))
    }
}

impl<L: GuestScanner> Driver for PollingDriver<L> {
    async fn connect(&mut self) -> Result<(), EngineError> {
        Ok(())
    }

    async fn subscribe(&mut self) -> Result<(), EngineError> {
        Ok(())
    }

    async fn list_guests(&mut self) -> Result<Vec<Guest>, EngineError> {
        let scanner = self.0.clone();
        let looking = spawn_blocking(move || match scanner.try_lock() {
            Ok(mut scanner) => scanner.scan_guests(),
            Err(_) => Err(EngineError::new(Health::Hung, "reading its files timed out")),
        });
        looking.await.map_err(EngineError::failed)?
    }

    async fn wait_for_change(&mut self) -> bool {
        sleep(POLL_INTERVAL).await;
        true
    }

    async fn ping(&mut self) -> Result<(), EngineError> {
        Ok(())
    }

    async fn disconnect(&mut self) {}
}
