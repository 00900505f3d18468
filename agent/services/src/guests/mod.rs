//! The guests of this node, and what it knows of the guests of the others.
//!
//! The rules are [`peerage_model::guests`]. `census` owns what the engines tell, and publishes it. `answering` tells
//! it to other members, `survey` asks them while somebody looks, and `keeper` holds inventories for the time when their
//! nodes are dead. What cannot be known now is shown as it was last known, with its age.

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

/// The folder in the agent's data folder with what is kept about guests.
const FOLDER: &str = "guests";

/// How long a node that stops tries to bring its last inventory to its keepers.
const FAREWELL_MAX: Duration = Duration::from_millis(500);

/// The work on guests. Cheap to clone.
#[derive(Clone)]
pub struct Guests {
    node: Arc<Node>,
    own: watch::Receiver<Own>,
    history: History,
    shelf: Shelf,
    /// Counts the changes of what is known of guests, here or on other nodes.
    news: watch::Sender<u64>,
    /// What runs while the node is in a Data Center.
    shared: watch::Sender<Option<(Arc<Survey>, Arc<Keeper>)>>,
    /// Starts and stops the guests of this node.
    pub power: Arc<Power>,
    /// Drains and resumes this node.
    pub drains: Arc<Drains>,
}

impl Guests {
    /// Finds the engines of this host and follows them from now on. `sessions` are the questions of other members.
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

    /// No guests, and no tasks: for a node without a host to look at, as a simulated one is.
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

    /// The guests of these nodes. It waits at most a second for nodes that were not looked at lately; a node of which
    /// nothing is known then is left out. The nodes are followed for a minute from now on.
    pub async fn survey(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, Seen> {
        let others = async {
            if let Some(survey) = self.following() {
                survey.settled(nodes).await;
            }
        };
        tokio::join!(Own::ready(&self.own), others);
        self.glance(nodes)
    }

    /// As [`survey`](Self::survey), without waiting.
    pub fn glance(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, Seen> {
        let mut seen = self.following().map(|survey| survey.glance(nodes)).unwrap_or_default();
        let Own { inventory, loads, .. } = self.own.borrow().clone();
        seen.insert(self.node.id(), Seen { inventory, loads, age: None });
        seen
    }

    /// Asks another node again. The next [`survey`](Self::survey) waits up to a second for its answer.
    pub fn refresh(&self, node: NodeId) {
        if let Some(survey) = self.following() {
            survey.refresh(node);
        }
    }

    /// The inventories of all nodes that were looked at lately, and that of this node.
    pub fn known(&self) -> Vec<(NodeId, Arc<Inventory>)> {
        let mut known = self.following().map(|survey| survey.known()).unwrap_or_default();
        known.push((self.node.id(), self.inventory()));
        known
    }

    /// The inventory of this node.
    pub fn inventory(&self) -> Arc<Inventory> {
        self.own.borrow().inventory.clone()
    }

    /// The history of a guest; empty where its node does not answer.
    pub async fn detail(&self, node: NodeId, guest: GuestKey) -> Detail {
        match self.following().filter(|_| node != self.node.id()) {
            Some(survey) => survey.detail(node, guest).await.unwrap_or_default(),
            None => self.history.detail(&guest),
        }
    }

    /// A number that grows with each change of what is known of guests. Loads and ages are no changes.
    pub fn news(&self) -> watch::Receiver<u64> {
        self.news.subscribe()
    }

    /// Gives the keepers what they lack, and puts what is kept here on the disk.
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

    /// Shares guests in each Data Center that the node is in.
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
