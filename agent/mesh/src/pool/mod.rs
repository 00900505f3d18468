//! The connection pool: at most one active connection per member, dialled on demand.
//!
//! The pool is the only owner of the connection, dial and backoff state. Its lock is held for a few
//! map operations and never across an await. [`peerage_cluster::mesh`] makes the decisions; the
//! pool supplies time and randomness.
//!
//! `accept` serves inbound connections, `pending` buffers data during a dial, and `replace`
//! installs new connections. `ack_timeout` detects unresponsive paths, `stall` MTU black holes, and
//! `icmp_refused` closed ports; `path_manager` then looks for another path. `relay` forwards
//! relayed packets.

pub(super) mod accept;
mod doubt;
pub(super) mod refusing;
pub(super) mod relay;
mod stall;
mod succession;
mod tending;
pub(super) mod waiting;

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use peerage_base::repeats::Lines;
use peerage_cluster::mesh::{DIAL_TIMEOUT, Held, Patience, Routes, places_of_a_dial};
use peerage_cluster::wire::ALPN_MEMBER;
use peerage_types::address::Address;
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use quinn::Connection;
use tokio::sync::{Notify, Semaphore, SemaphorePermit, broadcast, oneshot};
use tokio::time::{Instant, sleep, timeout};

use self::waiting::{Dial, Outgoing};
use super::paths::detour::Detours;
use super::paths::dial::{Addresses, DialError, Dialler, Pace, STAGGER};
use super::paths::ways::Way;
use super::peer::Peer;
use super::peer::report::{Counters, Event};
use super::peer::router::Router;
use super::wire::hello::{AnyGate, greet};

/// Maximum number of concurrent dials of each kind. Initial dials, failovers and path upgrades have
/// separate limits, so that many offline nodes cannot delay a failover.
pub(super) const DIALS_MAX: usize = 32;
pub(super) const RESCUES_MAX: usize = 32;
pub(super) const BETTERMENTS_MAX: usize = 8;

/// Expected upper bound for a handshake between hosts that are slow but alive.
const HANDSHAKE_USUAL: Duration = Duration::from_secs(1);

/// Maximum number of relays tried at once for a node.
const DETOURS_TRIED_MAX: usize = 3;

/// Delay before relays are tried, if no other member is known to reach the node.
const DETOURS_AFTER: Duration = Duration::from_secs(2);

/// Timing for dialling a node that has no connection.
const DIAL: Pace = Pace { timeout: DIAL_TIMEOUT, detours_after: STAGGER };

pub(super) struct Pool {
    pub(super) own: NodeId,
    pub(super) key: Keypair,
    pub(super) dialler: Dialler,
    pub(super) gate: Arc<dyn AnyGate>,
    pub(super) addresses: Arc<dyn Addresses>,
    pub(super) router: Arc<Router>,
    pub(super) counters: Arc<Counters>,
    pub(super) events: broadcast::Sender<Event>,
    pub(super) detours: Arc<Detours>,
    /// Throttles log messages about rejected nodes.
    pub(super) refusals: Lines<(NodeId, String)>,
    /// The origin of the monotonic time that is passed to the sans-IO core.
    start: Instant,
    patience: Mutex<Patience>,
    /// The factor by which this host is running slow, at least 1.
    pub(super) lateness: AtomicU32,
    dials: Semaphore,
    pub(super) rescues: Semaphore,
    pub(super) betterments: Semaphore,
    /// Wakes the dials that are waiting for a reason to try relays.
    pub(super) detours_due: Notify,
    table: RwLock<Table>,
}

#[derive(Default)]
pub(super) struct Table {
    pub(super) stopped: bool,
    pub(super) peers: HashMap<NodeId, Arc<Peer>>,
    pub(super) routes: Routes,
    /// The dials of nodes without a connection.
    dials: HashMap<NodeId, Dial>,
    /// The last dial error of each node in backoff.
    errors: HashMap<NodeId, Arc<DialError>>,
    /// Wakes the path manager task of a peer, if it has one.
    tended: HashMap<NodeId, Arc<Notify>>,
}

impl Table {
    fn is_over(&self, id: NodeId, mark: &Arc<()>) -> bool {
        self.dials.get(&id).is_none_or(|dial| !Arc::ptr_eq(&dial.mark, mark))
    }
}

/// One or more permits from a dial semaphore.
pub(super) struct Turn<'t>(Option<SemaphorePermit<'t>>);

impl Turn<'_> {
    /// Releases all permits but one.
    fn keep_one(&mut self) {
        if let Some(held) = &mut self.0 {
            drop(held.split(held.num_permits().saturating_sub(1)));
        }
    }

    /// Runs `work` under this permit. After the usual handshake time, the dial is only waiting for
    /// a silent host and uses no CPU, so all permits but one are released.
    pub(super) async fn make_room<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        tokio::select! {
            biased;
            done = &mut work => done,
            () = sleep(HANDSHAKE_USUAL) => {
                self.keep_one();
                work.await
            }
        }
    }
}

impl Pool {
    pub(super) fn new(
        key: Keypair,
        dialler: Dialler,
        gate: Arc<dyn AnyGate>,
        addresses: Arc<dyn Addresses>,
        router: Arc<Router>,
        events: broadcast::Sender<Event>,
        detours: Arc<Detours>,
    ) -> Self {
        Self {
            own: key.node_id(),
            key,
            dialler,
            gate,
            addresses,
            router,
            counters: Arc::default(),
            events,
            detours,
            refusals: Lines::new(),
            start: Instant::now(),
            patience: Mutex::default(),
            lateness: AtomicU32::new(1),
            dials: Semaphore::new(DIALS_MAX),
            rescues: Semaphore::new(RESCUES_MAX),
            betterments: Semaphore::new(BETTERMENTS_MAX),
            detours_due: Notify::new(),
            table: RwLock::default(),
        }
    }

    pub(super) fn peer(&self, id: NodeId) -> Option<Arc<Peer>> {
        self.read().peers.get(&id).cloned()
    }

    pub(super) fn peers(&self) -> Vec<Arc<Peer>> {
        self.read().peers.values().cloned().collect()
    }

    /// Sends on the active connection. Without one, starts a dial and buffers `outgoing`, unless
    /// the node is in backoff. Returns `false` if the data was dropped, which is counted.
    pub(super) fn send(self: &Arc<Self>, id: NodeId, outgoing: Outgoing) -> bool {
        if let Some((found, bound)) = outgoing.excess() {
            tracing::error!(found, bound, "what was to be sent is over its bound");
            outgoing.drop_counted(&self.counters);
            return false;
        }
        if let Some(peer) = self.peer(id) {
            self.expect_answer(&peer);
            return outgoing.leave(&peer);
        }
        let mut table = self.write();
        // The node may have connected since the check above.
        if let Some(peer) = table.peers.get(&id).cloned() {
            self.expect_answer(&peer);
            return outgoing.leave(&peer);
        }
        match self.dial_in(&mut table, id, false) {
            Ok(dial) => dial.queue(outgoing, &self.counters),
            Err(_) => {
                outgoing.drop_counted(&self.counters);
                false
            }
        }
    }

    /// Returns the active connection, dialling if necessary. With `on_news`, skips any backoff.
    pub(super) async fn reach(
        self: &Arc<Self>,
        id: NodeId,
        on_news: bool,
    ) -> Result<Arc<Peer>, DialError> {
        let connected = {
            let mut table = self.write();
            if let Some(peer) = table.peers.get(&id) {
                return Ok(peer.clone());
            }
            let (waiter, connected) = oneshot::channel();
            self.dial_in(&mut table, id, on_news)?.waiters.push(waiter);
            connected
        };
        connected.await.unwrap_or(Err(DialError::Stopped))
    }

    /// Starts dialling a node unless it is connected or in backoff.
    pub(super) fn seek(self: &Arc<Self>, id: NodeId) {
        let mut table = self.write();
        if !table.peers.contains_key(&id) {
            // The result is not needed. A failure starts the backoff.
            let _ = self.dial_in(&mut table, id, false);
        }
    }

    /// Like [`Self::seek`], for a node that a peer wants us to relay to. Relaying needs a direct
    /// connection, so this dial uses no relays. Otherwise each relay would dial in turn, until all
    /// members dial a dead node.
    pub(super) fn seek_to_carry(self: &Arc<Self>, id: NodeId) {
        let mut table = self.write();
        let is_new = !table.peers.contains_key(&id) && !table.dials.contains_key(&id);
        let is_due = is_new && !table.routes.rests(id, self.now());
        if is_due && let Ok(dial) = self.dial_in(&mut table, id, false) {
            dial.is_to_carry = true;
        }
    }

    /// Returns the pending dial of an unconnected node, starting one if there is none.
    pub(super) fn dial_in<'t>(
        self: &Arc<Self>,
        table: &'t mut Table,
        id: NodeId,
        on_news: bool,
    ) -> Result<&'t mut Dial, DialError> {
        if table.stopped {
            return Err(DialError::Stopped);
        }
        if id == self.own {
            return Err(DialError::Own);
        }
        if !table.dials.contains_key(&id) {
            table.routes.begin_dial(id, on_news, self.now()).map_err(|held| {
                match (held, table.errors.get(&id)) {
                    (Held::Resting(wait), Some(last)) => {
                        DialError::Resting { wait, last: last.clone() }
                    }
                    (Held::Resting(wait) | Held::Unmet(wait), _) => DialError::Unmet { wait },
                }
            })?;
            let mark = table.dials.entry(id).or_default().mark.clone();
            self.spawn_dial(id, mark);
        }
        let dial = table.dials.entry(id).or_default();
        if std::mem::take(&mut dial.is_to_carry) {
            self.detours_due.notify_waiters();
        }
        Ok(dial)
    }

    fn spawn_dial(self: &Arc<Self>, id: NodeId, mark: Arc<()>) {
        tokio::spawn(self.clone().dial(id, mark));
    }

    async fn dial(self: Arc<Self>, id: NodeId, mark: Arc<()>) {
        let mut turn = self.turn(&self.dials, DIALS_MAX).await;
        if self.is_over(id, &mark) {
            return;
        }
        let addresses = self.known_addresses(id);
        let greeted = turn.make_room(async {
            let connection = self.dial_everywhere(id, &addresses).await?;
            if self.is_over(id, &mark) {
                // The peer connected to us meanwhile. `precedence` would prefer our later
                // connection and replace theirs, so ours is dropped.
                return Ok(None);
            }
            self.greeted(id, connection, None).await.map(Some)
        });
        match greeted.await {
            Ok(Some(peer)) => self.install(peer),
            Ok(None) => {}
            Err(error) => self.fail(id, &mark, addresses, error),
        }
    }

    /// Whether the dial is over, because the node connected to us meanwhile or the mesh has
    /// stopped.
    fn is_over(&self, id: NodeId, mark: &Arc<()>) -> bool {
        self.read().is_over(id, mark)
    }

    /// Connects to a node directly or through relays.
    ///
    /// Relays are tried early if another member is known to reach the node, and later otherwise.
    /// Without such a hint, a slow host tries no relays: other hosts may be slow too, so the node
    /// is probably slow rather than unreachable.
    ///
    /// The caller sends a hello only on the returned connection, because a hello on a connection
    /// that is then dropped would make the node lose its existing one.
    async fn dial_everywhere(
        &self,
        id: NodeId,
        addresses: &[Address],
    ) -> Result<Connection, DialError> {
        self.begin_dial()?;
        let direct = Way::to_each(addresses);
        let direct = self.dialler.race_over(id, ALPN_MEMBER, &direct, DIAL);
        let failed = Notify::new();
        let around = async {
            let heard = async {
                self.until(|| self.is_heard_elsewhere(id)).await;
                sleep(self.detours_after()).await;
            };
            tokio::select! {
                () = heard => {}
                () = self.in_time(self.detours_unheard(id)) => {}
                () = failed.notified() => {}
            }
            self.until(|| self.dials_for_itself(id)).await;
            self.dialler.race_over(id, ALPN_MEMBER, &self.detours_to(id, None), DIAL).await
        };
        let (mut direct, mut around) = (pin!(direct), pin!(around));
        tokio::select! {
            biased;
            reached = &mut direct => match reached {
                Err(direct) if !addresses.is_empty() && self.may_go_round(id) => {
                    failed.notify_one();
                    let around = timeout(DIAL_TIMEOUT, around).await;
                    around.ok().and_then(Result::ok).ok_or(direct)
                }
                reached => reached,
            },
            reached = &mut around => match reached {
                Ok(connection) => Ok(connection),
                Err(_) => direct.await,
            },
        }
    }

    /// Returns the delay before relays are tried if no other member is known to reach the node. It
    /// is shorter after a failed dial.
    fn detours_unheard(&self, id: NodeId) -> Duration {
        let failed = self.read().routes.has_failed(id);
        if failed { self.detours_after() } else { DETOURS_AFTER }
    }

    /// Waits until `holds` returns true, re-checking whenever relays may have become due.
    async fn until(&self, holds: impl Fn() -> bool) {
        loop {
            let next = self.detours_due.notified();
            if holds() {
                return;
            }
            next.await;
        }
    }

    /// Sleeps for `wait`, and repeats as long as this host is running slow.
    async fn in_time(&self, wait: Duration) {
        loop {
            sleep(wait).await;
            if !self.is_late() {
                return;
            }
        }
    }

    fn may_go_round(&self, id: NodeId) -> bool {
        (!self.is_late() || self.is_heard_elsewhere(id)) && self.dials_for_itself(id)
    }

    fn dials_for_itself(&self, id: NodeId) -> bool {
        self.read().dials.get(&id).is_some_and(|dial| !dial.is_to_carry)
    }

    fn is_late(&self) -> bool {
        self.lateness.load(Ordering::Relaxed) > 1
    }

    fn is_heard_elsewhere(&self, id: NodeId) -> bool {
        self.read().routes.is_heard_elsewhere(id)
    }

    /// Returns the delay before relays are tried. It is longer on slow hosts.
    pub(super) fn detours_after(&self) -> Duration {
        self.patience().before_detours(self.lateness.load(Ordering::Relaxed))
    }

    /// Returns the ACK timeout for this round-trip time.
    pub(super) fn patience_with(&self, rtt: Duration) -> Duration {
        self.patience().with(rtt, self.lateness.load(Ordering::Relaxed))
    }

    /// Acquires a dial permit from a semaphore of size `turns`. On a slow host, each dial takes
    /// several permits.
    pub(super) async fn turn<'t>(&self, of: &'t Semaphore, turns: usize) -> Turn<'t> {
        let places = || places_of_a_dial(turns, self.lateness.load(Ordering::Relaxed));
        // The semaphore is never closed.
        let mut turn = Turn(of.acquire_many(places()).await.ok());
        if places() == 1 {
            turn.keep_one();
        }
        turn
    }

    /// Races these candidates to connect to a node.
    pub(super) async fn race(
        &self,
        id: NodeId,
        ways: &[Way],
        pace: Pace,
    ) -> Result<Connection, DialError> {
        self.begin_dial()?;
        self.dialler.race_over(id, ALPN_MEMBER, ways, pace).await
    }

    fn begin_dial(&self) -> Result<(), DialError> {
        self.counters.dials.add(1);
        self.gate.hello().map(drop).ok_or(DialError::Standalone)
    }

    /// Exchanges hellos on a new connection. Not cancel-safe.
    pub(super) async fn greeted(
        &self,
        id: NodeId,
        connection: Connection,
        supersedes: Option<u64>,
    ) -> Result<Peer, DialError> {
        let greeted = greet(&connection, id, supersedes, &*self.gate).await?;
        let (counters, detours) = (self.counters.clone(), self.detours.clone());
        Ok(Peer::new(id, connection, greeted, true, counters, detours))
    }

    /// Returns a node's addresses, best first.
    pub(super) fn known_addresses(&self, id: NodeId) -> Vec<Address> {
        let roster = self.addresses.of(id);
        self.read().routes.addresses(id, roster)
    }

    /// Returns a few relay candidates for a node, most promising first.
    pub(super) fn detours_to(&self, id: NodeId, except: Option<NodeId>) -> Vec<Way> {
        let others = self.peers().into_iter().filter(|it| Some(it.id) != except && it.may_carry());
        let others = others.map(|other| other.id).collect();
        let through = self.read().routes.detours(id, others, &mut rand::rng());
        let detours = through.into_iter().filter_map(|other| self.detours.to(id, other));
        detours.take(DETOURS_TRIED_MAX).map(Way::Detour).collect()
    }

    /// Handles a failed dial: notifies the waiters and starts the backoff. Does neither, and sends
    /// no event, if the node has connected to us in the meantime. If the node was reported back
    /// during the dial, retries once first.
    fn fail(
        self: &Arc<Self>,
        id: NodeId,
        mark: &Arc<()>,
        addresses: Vec<Address>,
        error: DialError,
    ) {
        self.counters.dials_failed.add(1);
        tracing::debug!(peer = %id.short(), %error, "a dial failed");
        if let DialError::Refused(refusal) = &error {
            self.gate.refused(id, refusal.clone());
        }
        let mut table = self.write();
        if table.is_over(id, mark) {
            return;
        }
        table.routes.dial_failed(id, error.failure(), self.now(), rand::random());
        if matches!(error, DialError::Unreachable { .. })
            && table.routes.dials_again(id, self.now())
        {
            return self.spawn_dial(id, mark.clone());
        }
        match table.routes.has_failed(id) {
            true => table.errors.insert(id, Arc::new(error.clone())),
            false => table.errors.remove(&id),
        };
        let Some(dial) = table.dials.remove(&id) else { return };
        if dial.is_to_carry {
            // A relay may still reach the node, so this failure is no evidence against it.
            return table.routes.failed_to_carry(id);
        }
        dial.fail(&error, &self.counters);
        // There may be no subscribers.
        let _ = self.events.send(Event::Unreachable { peer: id, addresses, error });
    }

    /// Prevents new dials and fails the pending ones.
    pub(super) fn stop(&self) {
        let mut table = self.write();
        table.stopped = true;
        for (_, dial) in table.dials.drain() {
            dial.fail(&DialError::Stopped, &self.counters);
        }
    }

    /// Returns the monotonic time for the sans-IO core.
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn patience(&self) -> MutexGuard<'_, Patience> {
        self.patience.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Table> {
        self.table.write().unwrap_or_else(PoisonError::into_inner)
    }
}
