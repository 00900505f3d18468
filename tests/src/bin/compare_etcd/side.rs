//! The traits through which the benchmark drives both peerage and etcd.

use std::io;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::connection::WatchStream;

/// Maximum time to wait for the nodes to reach the state that a benchmark is timing.
const STATE_TIMEOUT: Duration = Duration::from_secs(120);

/// Interval between polls. Polling more often would take CPU time away from the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A replicated store under test. Each node is a process with a disk, identified by index.
pub(crate) trait StoreUnderTest {
    /// The client for one node.
    type Client: Client + 'static;

    /// Returns the number of nodes.
    fn node_count(&self) -> usize;

    /// Opens a client connection to a node.
    async fn connect_client(&self, node: usize) -> io::Result<Self::Client>;

    /// Returns a node that can be killed without stalling the others.
    async fn node_to_kill(&self) -> usize;

    /// Kills a node.
    fn kill_node(&mut self, node: usize);

    /// Restarts a node with its data, without waiting for it to respond.
    fn start_node(&mut self, node: usize);

    /// Returns the process ID of a node.
    fn pid(&self, node: usize) -> u32;
}

/// A connection to one node, for sequential requests.
pub(crate) trait Client {
    /// Writes a value; returns once it is acknowledged.
    async fn write(&mut self, key: &str, value: &str);

    /// Writes all key-value pairs atomically.
    async fn write_many(&mut self, documents: Vec<(String, String)>);

    /// Writes a value and waits until all nodes have acknowledged it. Returns `false` if the system
    /// does not support that.
    async fn write_and_wait_for_all(&mut self, key: &str, value: &str) -> bool;

    /// Returns a fingerprint that is equal on nodes with the same data.
    async fn fingerprint(&mut self) -> io::Result<String>;

    /// Streams the values written under `key` from now on, as this node applies them.
    async fn watch(self, key: &str) -> WatchStream;
}

/// Returns the fingerprint of a node's data, or `None` if the node does not respond.
pub(crate) async fn node_fingerprint(store: &impl StoreUnderTest, node: usize) -> Option<String> {
    store.connect_client(node).await.ok()?.fingerprint().await.ok()
}

/// Waits until all nodes except `stopped_node` hold the same data, and returns the time since
/// `started`.
///
/// # Panics
/// On timeout.
pub(crate) async fn time_until_converged_except(
    store: &impl StoreUnderTest,
    stopped_node: Option<usize>,
    started: Instant,
) -> Duration {
    let mut clients = Vec::new();
    for node in (0..store.node_count()).filter(|node| Some(*node) != stopped_node) {
        let client = loop {
            match store.connect_client(node).await {
                Ok(client) => break client,
                Err(_) => sleep_until_next_poll(started).await,
            }
        };
        clients.push(client);
    }
    loop {
        let mut states = Vec::new();
        for client in &mut clients {
            states.push(client.fingerprint().await.ok());
        }
        if states[0].is_some() && states.iter().all(|state| *state == states[0]) {
            return started.elapsed();
        }
        sleep_until_next_poll(started).await;
    }
}

/// Waits until all nodes hold the same data, and returns the time since `started`.
///
/// # Panics
/// On timeout.
pub(crate) async fn time_until_converged(
    store: &impl StoreUnderTest,
    started: Instant,
) -> Duration {
    time_until_converged_except(store, None, started).await
}

/// Sleeps until the next poll.
///
/// # Panics
/// If the timeout has elapsed since `started`.
pub(crate) async fn sleep_until_next_poll(started: Instant) {
    assert!(started.elapsed() < STATE_TIMEOUT, "the nodes never got there");
    sleep(POLL_INTERVAL).await;
}
