//! This node's guests, and its view of the guests on other nodes.
//!
//! The logic is in [`peerage_model::guests`]. `collector` owns and publishes the data from the
//! engines, `rpc` serves it to other members, `remote` watches other members while a client is
//! interested, and `replication` stores inventories for when their nodes are offline. Data that
//! cannot be fetched now is shown as last known, with its age.

mod answering;
mod census;
mod drain;
mod history;
mod keeper;
mod own;
mod power;
mod sampling;
mod shelf;
mod source;
mod survey;

use std::collections::BTreeMap;
use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use peerage_engines::Places;
use peerage_helper::Hands;
use peerage_mesh::Session;
use peerage_model::guests::{Detail, GuestKey, Inventory};
use peerage_node::node::Node;
use peerage_types::id::NodeId;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use self::history::History;
use self::keeper::Keeper;
use self::own::Own;
use self::shelf::Shelf;
use self::survey::Survey;

pub use drain::{Drain, Drains};
pub use power::{Power, PowerCounts, Wish};
pub use survey::Seen;

/// Subdirectory of the data directory for guest state.
const FOLDER: &str = "guests";

/// Timeout for a stopping node to send its last inventory to its replicas.
const FAREWELL_MAX: Duration = Duration::from_millis(500);

/// A handle to the guest service. Cheap to clone.
#[derive(Clone)]
pub struct Guests {
    node: Arc<Node>,
    own: watch::Receiver<Own>,
    history: History,
    shelf: Shelf,
    /// Counts changes to the known guests, on this node or others.
    news: watch::Sender<u64>,
    /// The components that run while the node is in a cluster.
    shared: watch::Sender<Option<(Arc<Survey>, Arc<Keeper>)>>,
    /// Starts and stops the guests of this node.
    pub power: Arc<Power>,
    /// Drains and resumes this node.
    pub drains: Arc<Drains>,
}

impl Guests {
    /// Spawns the tasks that discover and watch this host's engines. `sessions` carries other
    /// members' requests.
    pub fn spawn(
        node: Arc<Node>,
        places: Places,
        hands: Hands,
        data: &Path,
        sessions: mpsc::Receiver<Session>,
    ) -> Self {
        let (shelf, history, news) =
            (Shelf::new(data.join(FOLDER)), History::new(node.clone()), watch::Sender::new(0));
        let (own, lost_units) =
            census::spawn(places, hands.clone(), shelf.clone(), history.clone(), news.clone());
        let guests = Self::of(own, lost_units, hands, shelf, history, news);
        tokio::spawn(guests.clone().take_part(sessions));
        guests
    }

    /// Creates a service without guests or tasks, for a node without a real host, such as a
    /// simulated one.
    pub fn none(node: Arc<Node>, hands: Hands, data: &Path) -> Self {
        let (own, lost_units) = (watch::channel(Own::default()).1, mpsc::channel(1).0);
        Self::of(
            own,
            lost_units,
            hands,
            Shelf::new(data.join(FOLDER)),
            History::new(node),
            watch::Sender::new(0),
        )
    }

    fn of(
        own: watch::Receiver<Own>,
        lost_units: mpsc::Sender<GuestKey>,
        hands: Hands,
        shelf: Shelf,
        history: History,
        news: watch::Sender<u64>,
    ) -> Self {
        let node = history.node.clone();
        let power =
            Arc::new(Power::new(own.clone(), hands, shelf.clone(), history.clone(), lost_units));
        let drains = Arc::new(Drains::new(node.clone(), own.clone(), power.clone()));
        Self { node, own, history, shelf, news, shared: watch::Sender::new(None), power, drains }
    }

    /// Returns the guests of these nodes, and keeps watching the nodes for a minute. Waits up to a
    /// second for nodes that were not being watched; a node with no data by then is omitted.
    pub async fn survey(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, Seen> {
        let others = async {
            if let Some(survey) = self.following() {
                survey.settled(nodes).await;
            }
        };
        tokio::join!(Own::ready(&self.own), others);
        self.glance(nodes)
    }

    /// Like [`survey`](Self::survey), but returns the cached data without waiting.
    pub fn glance(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, Seen> {
        let mut seen = self.following().map(|survey| survey.glance(nodes)).unwrap_or_default();
        let Own { inventory, loads, .. } = self.own.borrow().clone();
        seen.insert(self.node.id(), Seen { inventory, loads, age: None });
        seen
    }

    /// Queries another node again. The next [`survey`](Self::survey) waits up to a second for the
    /// response.
    pub fn refresh(&self, node: NodeId) {
        if let Some(survey) = self.following() {
            survey.refresh(node);
        }
    }

    /// Returns the inventories of this node and of all recently watched nodes.
    pub fn known(&self) -> Vec<(NodeId, Arc<Inventory>)> {
        let mut known = self.following().map(|survey| survey.known()).unwrap_or_default();
        known.push((self.node.id(), self.inventory()));
        known
    }

    /// Returns this node's inventory.
    pub fn inventory(&self) -> Arc<Inventory> {
        self.own.borrow().inventory.clone()
    }

    /// Returns the history of a guest. It is empty if the guest's node does not respond.
    pub async fn detail(&self, node: NodeId, guest: GuestKey) -> Detail {
        match self.following().filter(|_| node != self.node.id()) {
            Some(survey) => survey.detail(node, guest).await.unwrap_or_default(),
            None => self.history.detail(&guest),
        }
    }

    /// Returns a watch on a counter that increases whenever the known guests change. Load samples
    /// and ages do not count as changes.
    pub fn news(&self) -> watch::Receiver<u64> {
        self.news.subscribe()
    }

    /// Sends the latest inventory to its replicas, and saves the local state to disk.
    pub async fn stop(&self) {
        let keeper = self.shared.borrow().as_ref().map(|(_, keeper)| keeper.clone());
        let keeping = async {
            if let Some(keeper) = keeper {
                tokio::join!(keeper.hand_over(), keeper.save());
            }
        };
        let saving = census::save(&self.own, &self.shelf, self.node.now().wall_ms);
        let _ = timeout(FAREWELL_MAX, async { tokio::join!(keeping, saving) }).await;
    }

    fn following(&self) -> Option<Arc<Survey>> {
        self.shared.borrow().as_ref().map(|(survey, _)| survey.clone())
    }

    /// Shares guest data with each cluster that the node is in.
    async fn take_part(self, mut sessions: mpsc::Receiver<Session>) {
        let mut memberships = self.node.memberships();
        loop {
            let membership = memberships.borrow_and_update().clone();
            let working = async {
                let Some(membership) = membership else { return self.shared.send_replace(None) };
                let keeper = Arc::new(Keeper::new(
                    self.node.clone(),
                    membership.clone(),
                    self.own.clone(),
                    self.shelf.clone(),
                ));
                let survey = Arc::new(Survey::new(
                    self.node.clone(),
                    membership.clone(),
                    keeper.clone(),
                    self.news.clone(),
                ));
                self.shared.send_replace(Some((survey.clone(), keeper.clone())));
                tokio::join!(
                    answering::answer(&mut sessions, &self.own, &self.history, &keeper),
                    own::tell_summary(self.own.clone(), &membership),
                    keeper.run(),
                    survey.run(),
                    self.drains.note_interruption(&membership),
                );
                None
            };
            tokio::select! {
                () = async { working.await; pending().await } => {}
                changed = memberships.changed() => if changed.is_err() { return },
            }
            if let Some(survey) = self.following() {
                survey.end();
            }
        }
    }
}
