//! Keeps the inventories of a few other nodes, and brings this node's own to its keepers.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use peerage_cluster::wire::StreamKind;
use peerage_model::guests::{
    ASKED, Answer, Holding, KEEPERS, Keeping, Offer, Question, Signed, first_wait, keepers,
};
use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_swim::liveness::State;
use peerage_types::id::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::own::{Own, Stage};
use super::shelf::Shelf;

/// How much is kept for other nodes, in bytes.
const KEPT_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The file of what is kept. It is written so long after a change, and then not again for so long.
const FILE: &str = "kept";
const SAVE_AFTER: Duration = Duration::from_secs(5);
const SAVE_EVERY: Duration = Duration::from_secs(600);

/// How long a keeper may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(20);

/// How long changes are gathered for one round of offers, and how long it is until the next round at most.
const SETTLE: Duration = Duration::from_millis(500);
const ROUND_MAX: Duration = Duration::from_secs(60);

pub(super) struct Keeper {
    node: Arc<Node>,
    membership: Arc<Membership>,
    own: watch::Receiver<Own>,
    shelf: Shelf,
    kept: Mutex<BTreeMap<NodeId, Kept>>,
    /// Whether the disk lacks something of `kept`.
    is_unsaved: AtomicBool,
    unsaved: Notify,
}

#[derive(Clone, Serialize, Deserialize)]
struct Kept {
    inventory: Signed,
    /// When its node last said that it holds, in milliseconds since 1970.
    true_ms: u64,
    /// An inventory without guests is not worth a write: an idle agent writes nothing.
    has_guests: bool,
}

impl Keeper {
    pub(super) fn new(
        node: Arc<Node>,
        membership: Arc<Membership>,
        own: watch::Receiver<Own>,
        shelf: Shelf,
    ) -> Self {
        let (kept, is_unsaved, unsaved) = Default::default();
        Self { node, membership, own, shelf, kept, is_unsaved, unsaved }
    }

    /// Takes an inventory that a member offers. Answers with whether it, or a later one, is kept.
    pub(super) fn keep(&self, from: NodeId, inventory: Signed, age_ms: u64) -> bool {
        let node = inventory.node;
        if node == self.membership.me || !self.membership.roster().is_current(&node) {
            return false;
        }
        let Some(opened) = inventory.open(self.membership.datacenter) else { return false };
        let mut kept = self.kept();
        if from != node
            && kept.get(&node).is_some_and(|old| old.inventory.edition >= inventory.edition)
        {
            return true;
        }
        let others = kept.values().filter(|old| old.inventory.node != node);
        if others.map(|old| old.inventory.size_bytes()).sum::<usize>() + inventory.size_bytes()
            > KEPT_BYTES_MAX
        {
            return false;
        }
        let (true_ms, has_guests) =
            (self.node.now().wall_ms.saturating_sub(age_ms), !opened.guests.is_empty());
        let digest = inventory.digest;
        let old = kept.insert(node, Kept { inventory, true_ms, has_guests });
        if old.map_or(has_guests, |old| {
            old.inventory.digest != digest && (has_guests || old.has_guests)
        }) {
            self.note_unsaved();
        }
        true
    }

    /// Whether this inventory is kept.
    pub(super) fn renew(&self, from: NodeId, node: NodeId, digest: u64) -> bool {
        let mut kept = self.kept();
        let Some(kept) = kept.get_mut(&node).filter(|kept| kept.inventory.digest == digest) else {
            return false;
        };
        if from == node {
            kept.true_ms = self.node.now().wall_ms;
        }
        true
    }

    /// The inventory that is kept of a node, with its age in milliseconds.
    pub(super) fn recall(&self, node: NodeId) -> Option<(Box<Signed>, u64)> {
        let Kept { inventory, true_ms, .. } = self.kept().get(&node)?.clone();
        Some((Box::new(inventory), self.node.now().wall_ms.saturating_sub(true_ms)))
    }

    /// Offers, forgets and saves, for as long as the node is a member.
    pub(super) async fn run(self: &Arc<Self>) {
        for kept in self.shelf.read::<Kept>(FILE).await {
            if kept.inventory.open(self.membership.datacenter).is_some() {
                self.kept().entry(kept.inventory.node).or_insert(kept);
            }
        }
        let saving = async {
            loop {
                self.unsaved.notified().await;
                sleep(SAVE_AFTER).await;
                self.save().await;
                sleep(SAVE_EVERY).await;
            }
        };
        tokio::join!(self.offer_all(), saving);
    }

    /// Writes what is kept, if it has changed.
    pub(super) async fn save(&self) {
        if self.is_unsaved.swap(false, Ordering::Relaxed) {
            let kept = self.kept().values().filter(|kept| kept.has_guests).cloned().collect();
            self.shelf.write::<Kept>(FILE, kept).await;
        }
    }

    /// Brings the inventory of this node to its keepers now.
    pub(super) async fn hand_over(&self) {
        let own = self.own.borrow().clone();
        let holding = Holding { node: self.membership.me, digest: own.summary.digest };
        let handing = async |to| {
            if self.offer(Offer { to, holding, is_whole: false }).await == Some(false) {
                self.offer(Offer { to, holding, is_whole: true }).await;
            }
        };
        if own.stage == Stage::Whole && !own.inventory.sources.is_empty() {
            join_all(
                keepers(holding.node, self.alive().into_keys(), KEEPERS).into_iter().map(handing),
            )
            .await;
        }
    }

    async fn offer_all(self: &Arc<Self>) {
        let (me, mut own) = (self.membership.me, self.own.clone());
        let wait = first_wait(self.membership.roster().others(me).count(), &mut rand::rng());
        sleep(wait).await;
        // Each change of who is alive is an event.
        let mut events = self.node.happenings().grown();
        let (mut keeping, mut under_way) = (Keeping::new(me), JoinSet::new());
        loop {
            let (now, alive) = (self.node.now().mono, self.alive());
            self.forget(&alive);
            let of_own = |own: &Own| {
                (own.stage == Stage::Whole)
                    .then_some(Holding { node: me, digest: own.summary.digest })
            };
            let held = of_own(&own.borrow());
            let holding =
                |kept: &Kept| Holding { node: kept.inventory.node, digest: kept.inventory.digest };
            let holdings: Vec<Holding> = self.kept().values().map(holding).chain(held).collect();
            for offer in keeping.offers(now, &holdings, &alive) {
                let keeper = self.clone();
                under_way.spawn(async move { (offer, keeper.offer(offer).await) });
            }
            let wait =
                keeping.deadline().map_or(ROUND_MAX, |at| at.saturating_sub(now).min(ROUND_MAX));
            tokio::select! {
                () = sleep(wait) => {}
                Ok(()) = events.changed() => {}
                true = async { own.wait_for(|own| of_own(own) != held).await.is_ok() } => {}
                Some(Ok((offer, keeps))) = under_way.join_next() => {
                    keeping.settle(self.node.now().mono, offer, keeps);
                    continue;
                }
            }
            sleep(SETTLE).await;
            events.mark_unchanged();
        }
    }

    /// Whether the keeper has the inventory afterwards; `None` where it does not answer.
    async fn offer(
        &self,
        Offer { to, holding: Holding { node, digest }, is_whole }: Offer,
    ) -> Option<bool> {
        let question = match is_whole {
            true => {
                let (inventory, age_ms) = if node == self.membership.me {
                    (self.signed(), 0)
                } else {
                    self.recall(node)?
                };
                Question::Keep { inventory, age_ms }
            }
            false => Question::Renew { node, digest },
        };
        let question = question.encode();
        let answer = timeout(
            ANSWER_MAX,
            self.membership.mesh.dial_and_ask(to, StreamKind::Guests, &question),
        );
        match Answer::decode(&answer.await.ok()?.ok()?).ok()? {
            Answer::Keeps(keeps) => Some(keeps),
            _ => None,
        }
    }

    fn signed(&self) -> Box<Signed> {
        let (now, inventory) = (self.node.now(), self.own.borrow().inventory.clone());
        let edition = (self.node.boot(), now.mono.as_micros() as u64);
        Box::new(Signed::new(
            self.node.key(),
            self.membership.datacenter,
            edition,
            now.wall_ms,
            &inventory,
        ))
    }

    /// Forgets the nodes that are no members any more, and the living nodes that have other keepers now.
    fn forget(&self, alive: &BTreeMap<NodeId, u64>) {
        let (roster, me) = (self.membership.roster(), self.membership.me);
        self.kept().retain(|node, kept| {
            let is_keeper =
                || keepers(*node, alive.keys().copied().chain([me]), ASKED).contains(&me);
            let stays = roster.is_current(node) && (!alive.contains_key(node) || is_keeper());
            if !stays && kept.has_guests {
                self.note_unsaved();
            }
            stays
        });
    }

    /// The other members that answer, with their boot numbers. A suspicion ends within seconds, and moves no keeper.
    fn alive(&self) -> BTreeMap<NodeId, u64> {
        let (standings, roster) = (self.membership.members.standings(), self.membership.roster());
        let alive =
            standings.iter().filter(|(_, it)| matches!(it.state, State::Alive | State::Suspect));
        alive
            .filter(|(node, _)| roster.is_current(node))
            .map(|(node, it)| (*node, it.boot.unwrap_or(0)))
            .collect()
    }

    fn note_unsaved(&self) {
        self.is_unsaved.store(true, Ordering::Relaxed);
        self.unsaved.notify_one();
    }

    fn kept(&self) -> MutexGuard<'_, BTreeMap<NodeId, Kept>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
