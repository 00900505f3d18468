//! A polling driver for engines without events. It reads their guests from files every second.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerage_model::guests::{Guest, Health};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::driver::{Driver, Trouble};

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Reads an engine's guests. May block.
pub(super) trait Look: Send + 'static {
    fn look(&mut self) -> Result<Vec<Guest>, Trouble>;
}

/// Adapts a [`Look`] to a driver. A hung file read occupies at most one thread.
pub(super) struct Polled<L>(Arc<Mutex<L>>);

impl<L> Polled<L> {
    pub(super) fn new(look: L) -> Self {
        Self(Arc::new(Mutex::new(look)))
    }
}

impl<L: Look> Driver for Polled<L> {
    async fn connect(&mut self) -> Result<(), Trouble> {
        Ok(())
    }

    async fn follow(&mut self) -> Result<(), Trouble> {
        Ok(())
    }

    async fn list(&mut self) -> Result<Vec<Guest>, Trouble> {
        let look = self.0.clone();
        let looking = spawn_blocking(move || match look.try_lock() {
            Ok(mut look) => look.look(),
            Err(_) => Err(Trouble::new(Health::Hung, "its files do not answer")),
        });
        looking.await.map_err(Trouble::failed)?
    }

    async fn changed(&mut self) -> bool {
        sleep(LOOK_EVERY).await;
        true
    }

    async fn ping(&mut self) -> Result<(), Trouble> {
        Ok(())
    }

    async fn disconnect(&mut self) {}
}
