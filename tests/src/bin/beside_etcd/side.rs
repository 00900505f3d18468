//! What both sides of the comparison can be asked to do.

use std::io;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::connection::Watch;

/// How long a measured state may take before the bench gives up.
const GIVE_UP: Duration = Duration::from_secs(120);

/// The pause between two looks at a state. Looking takes time of the same processors.
const PAUSE: Duration = Duration::from_millis(5);

/// Nodes that hold the same, each a process with a disk. They are told by their index.
pub(crate) trait Side {
    /// What one speaks with a node through.
    type Client: Client + 'static;

    /// How many nodes there are.
    fn nodes(&self) -> usize;

    /// Connects with a node.
    async fn client(&self, node: usize) -> io::Result<Self::Client>;

    /// A node whose end does not hold up the others.
    async fn victim(&self) -> usize;

    /// Kills a node.
    fn kill(&mut self, node: usize);

    /// Starts a node again, with what it has on disk, and does not wait until it answers.
    fn start(&mut self, node: usize);

    /// The process of a node.
    fn pid(&self, node: usize) -> u32;
}

/// A connection with one node, for one question after the other.
pub(crate) trait Client {
    /// Writes a value; returns once it is acknowledged.
    async fn write(&mut self, key: &str, value: &str);

    /// Writes all of this or nothing, a key and a value each.
    async fn write_many(&mut self, documents: Vec<(String, String)>);

    /// As [`Client::write`], acknowledged by all nodes. Returns whether the side can do that.
    async fn write_on_all(&mut self, key: &str, value: &str) -> bool;

    /// What tells whether two nodes hold the same.
    async fn state(&mut self) -> io::Result<String>;

    /// Tells each value that is written under this key from now on, as this node comes to hold it.
    async fn watch(self, key: &str) -> Watch;
}

/// What a node holds; `None` where it does not answer.
pub(crate) async fn state(side: &impl Side, node: usize) -> Option<String> {
    side.client(node).await.ok()?.state().await.ok()
}

/// How long it takes, from `started` on, until all nodes but one that does not run hold the same.
///
/// # Panics
/// When it takes too long to be measured.
pub(crate) async fn until_same_but(
    side: &impl Side,
    away: Option<usize>,
    started: Instant,
) -> Duration {
    let mut clients = Vec::new();
    for node in (0..side.nodes()).filter(|node| Some(*node) != away) {
        let client = loop {
            match side.client(node).await {
                Ok(client) => break client,
                Err(_) => wait(started).await,
            }
        };
        clients.push(client);
    }
    loop {
        let mut states = Vec::new();
        for client in &mut clients {
            states.push(client.state().await.ok());
        }
        if states[0].is_some() && states.iter().all(|state| *state == states[0]) {
            return started.elapsed();
        }
        wait(started).await;
    }
}

/// How long it takes, from `started` on, until all nodes hold the same.
///
/// # Panics
/// As [`until_same_but`].
pub(crate) async fn until_same(side: &impl Side, started: Instant) -> Duration {
    until_same_but(side, None, started).await
}

/// Waits until the next look.
///
/// # Panics
/// When the state that began to be waited for at `started` takes too long.
pub(crate) async fn wait(started: Instant) {
    assert!(started.elapsed() < GIVE_UP, "the nodes never got there");
    sleep(PAUSE).await;
}
