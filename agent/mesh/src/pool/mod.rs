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
mod ack_timeout;
pub(super) mod icmp_refused;
mod path_manager;
pub(super) mod pending;
pub(super) mod relay;
mod replace;
mod stall;

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use peerage_base::log_throttle::KeyedLogThrottle;
use peerage_base::task::spawn;
use peerage_cluster::mesh::{AdaptiveTimeout, DIAL_TIMEOUT, DialDelay, Routes, permits_per_dial};
use peerage_cluster::wire::ALPN_MEMBER;
use peerage_types::address::Address;
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use quinn::Connection;
use tokio::sync::{Notify, Semaphore, SemaphorePermit, broadcast, oneshot};
use tokio::time::{Instant, sleep, timeout};

use self::pending::{Outgoing, PendingDial};
use super::paths::candidates::DialCandidate;
use super::paths::dial::{Addresses, DialError, DialTiming, Dialler};
use super::paths::relay::RelayPaths;
use super::peer::Peer;
use super::peer::router::Router;
use super::peer::stats::{Counters, Event};
use super::wire::gate::DynGate;
use super::wire::hello::{HelloOutcome, initiate_hello};

/// Maximum number of concurrent dials of each kind. Initial dials, failovers and path upgrades have
/// separate limits, so that many offline nodes cannot delay a failover.
pub(super) const DIALS_MAX: usize = 32;
pub(super) const FAILOVERS_MAX: usize = 32;
pub(super) const UPGRADES_MAX: usize = 8;

/// Expected upper bound for a handshake between hosts that are slow but alive.
const HANDSHAKE_USUAL: Duration = Duration::from_secs(1);

/// Maximum number of relays that are tried concurrently to reach one node.
const RELAYS_TRIED_MAX: usize = 3;

/// Delay before relays are tried, if no other member is known to reach the node.
const RELAY_DELAY: Duration = Duration::from_secs(2);

pub(super) struct Pool {
    pub(super) own_id: NodeId,
    pub(super) key: Keypair,
    pub(super) dialler: Dialler,
    pub(super) gate: Arc<dyn DynGate>,
    pub(super) addresses: Arc<dyn Addresses>,
    pub(super) router: Arc<Router>,
    pub(super) counters: Arc<Counters>,
    pub(super) events: broadcast::Sender<Event>,
    pub(super) relays: Arc<RelayPaths>,
    /// Throttles log messages about rejected nodes.
    pub(super) refusals: KeyedLogThrottle<(NodeId, String)>,
    /// The origin of the monotonic time that is passed to the sans-IO core.
    start: Instant,
    ack_timeout: Mutex<AdaptiveTimeout>,
    /// This host's overload factor, by which timeouts are stretched; 1 if it is not overloaded.
    pub(super) overload_factor: AtomicU32,
    pub(super) dials: Semaphore,
    pub(super) failovers: Semaphore,
    pub(super) upgrades: Semaphore,
    /// Wakes pending dials so that they re-check whether they should try relays now.
    pub(super) relays_due: Notify,
    state: RwLock<PoolState>,
}

#[derive(Default)]
pub(super) struct PoolState {
    pub(super) stopped: bool,
    pub(super) peers: HashMap<NodeId, Arc<Peer>>,
    pub(super) routes: Routes,
    /// The dials of nodes without a connection.
    dials: HashMap<NodeId, PendingDial>,
    /// The last dial error of each node in backoff.
    errors: HashMap<NodeId, Arc<DialError>>,
    /// Wakes the path manager task of a peer, if it has one.
    path_managers: HashMap<NodeId, Arc<Notify>>,
}

impl PoolState {
    /// Returns whether the dial that `dial_token` identifies has ended or was replaced by a later one.
    fn is_dial_over(&self, id: NodeId, dial_token: &Arc<()>) -> bool {
        self.dials.get(&id).is_none_or(|dial| !Arc::ptr_eq(&dial.token, dial_token))
    }
}

/// One or more permits from a dial semaphore.
pub(super) struct DialPermit<'t>(Option<SemaphorePermit<'t>>);

impl DialPermit<'_> {
    /// Releases all permits but one.
    fn release_extra_permits(&mut self) {
        if let Some(permits) = &mut self.0 {
            drop(permits.split(permits.num_permits().saturating_sub(1)));
        }
    }

    /// Runs `dial` under this permit. If it takes longer than a normal handshake, all permits but
    /// one are released, because the dial then only waits for a silent host and uses no CPU.
    pub(super) async fn run_dial<T>(&mut self, dial: impl Future<Output = T>) -> T {
        let mut dial = pin!(dial);
        tokio::select! {
            biased;
            result = &mut dial => result,
            () = sleep(HANDSHAKE_USUAL) => {
                self.release_extra_permits();
                dial.await
            }
        }
    }
}

impl Pool {
    pub(super) fn new(
        key: Keypair,
        dialler: Dialler,
        gate: Arc<dyn DynGate>,
        addresses: Arc<dyn Addresses>,
        router: Arc<Router>,
        events: broadcast::Sender<Event>,
        relays: Arc<RelayPaths>,
    ) -> Self {
        Self {
            own_id: key.node_id(),
            key,
            dialler,
            gate,
            addresses,
            router,
            counters: Arc::default(),
            events,
            relays,
            refusals: KeyedLogThrottle::new(),
            start: Instant::now(),
            ack_timeout: Mutex::default(),
            overload_factor: AtomicU32::new(1),
            dials: Semaphore::new(DIALS_MAX),
            failovers: Semaphore::new(FAILOVERS_MAX),
            upgrades: Semaphore::new(UPGRADES_MAX),
            relays_due: Notify::new(),
            state: RwLock::default(),
        }
    }

    pub(super) fn peer(&self, id: NodeId) -> Option<Arc<Peer>> {
        self.read_state().peers.get(&id).cloned()
    }

    pub(super) fn peers(&self) -> Vec<Arc<Peer>> {
        self.read_state().peers.values().cloned().collect()
    }

    /// Sends on the active connection. Without one, starts a dial and buffers `outgoing`, unless
    /// the node is in backoff. Returns `false` if the data was dropped, which is counted.
    pub(super) fn send(self: &Arc<Self>, id: NodeId, outgoing: Outgoing) -> bool {
        if let Some((found, bound)) = outgoing.size_limit_violation() {
            tracing::error!(found, bound, "what was to be sent is over its bound");
            outgoing.count_as_dropped(&self.counters);
            return false;
        }
        if let Some(peer) = self.peer(id) {
            self.expect_ack(&peer);
            return outgoing.send_to(&peer);
        }
        let mut state = self.write_state();
        // The node may have connected since the check above.
        if let Some(peer) = state.peers.get(&id).cloned() {
            self.expect_ack(&peer);
            return outgoing.send_to(&peer);
        }
        let skip_backoff = false;
        match self.ensure_dial(&mut state, id, skip_backoff) {
            Ok(dial) => dial.buffer_outgoing(outgoing, &self.counters),
            Err(_) => {
                outgoing.count_as_dropped(&self.counters);
                false
            }
        }
    }

    /// Returns the active connection, dialling if necessary. With `skip_backoff`, dials even during
    /// a backoff.
    pub(super) async fn get_or_dial(
        self: &Arc<Self>,
        id: NodeId,
        skip_backoff: bool,
    ) -> Result<Arc<Peer>, DialError> {
        let connected = {
            let mut state = self.write_state();
            if let Some(peer) = state.peers.get(&id) {
                return Ok(peer.clone());
            }
            let (waiter, connected) = oneshot::channel();
            self.ensure_dial(&mut state, id, skip_backoff)?.waiters.push(waiter);
            connected
        };
        connected.await.unwrap_or(Err(DialError::Stopped))
    }

    /// Starts dialling a node unless it is connected or in backoff.
    pub(super) fn dial_in_background(self: &Arc<Self>, id: NodeId) {
        let mut state = self.write_state();
        if !state.peers.contains_key(&id) {
            let skip_backoff = false;
            // The result is ignored: an error only means that the node cannot be dialled right now.
            let _ = self.ensure_dial(&mut state, id, skip_backoff);
        }
    }

    /// Starts a background dial to a node to which a peer asked us to relay packets. The dial does
    /// not use relays itself. Otherwise each relay would dial in turn, until all members were
    /// dialling a dead node.
    pub(super) fn dial_for_relaying(self: &Arc<Self>, id: NodeId) {
        let mut state = self.write_state();
        let is_new = !state.peers.contains_key(&id) && !state.dials.contains_key(&id);
        let is_due = is_new && !state.routes.is_backing_off(id, self.now());
        let skip_backoff = false;
        if is_due && let Ok(dial) = self.ensure_dial(&mut state, id, skip_backoff) {
            dial.is_for_relaying = true;
        }
    }

    /// Returns the pending dial of an unconnected node, starting one if there is none.
    pub(super) fn ensure_dial<'t>(
        self: &Arc<Self>,
        state: &'t mut PoolState,
        id: NodeId,
        skip_backoff: bool,
    ) -> Result<&'t mut PendingDial, DialError> {
        if state.stopped {
            return Err(DialError::Stopped);
        }
        if id == self.own_id {
            return Err(DialError::Own);
        }
        if !state.dials.contains_key(&id) {
            state.routes.begin_dial(id, skip_backoff, self.now()).map_err(|delay| {
                match (delay, state.errors.get(&id)) {
                    (DialDelay::Resting(wait), Some(last)) => {
                        DialError::Resting { wait, last: last.clone() }
                    }
                    (DialDelay::Resting(wait) | DialDelay::Unmet(wait), _) => {
                        DialError::Unmet { wait }
                    }
                }
            })?;
            let dial_token = state.dials.entry(id).or_default().token.clone();
            self.spawn_dial(id, dial_token);
        }
        let dial = state.dials.entry(id).or_default();
        // This node now needs the connection itself, so a dial for relaying may use relays too.
        let was_for_relaying = std::mem::take(&mut dial.is_for_relaying);
        if was_for_relaying {
            self.relays_due.notify_waiters();
        }
        Ok(dial)
    }

    fn spawn_dial(self: &Arc<Self>, id: NodeId, dial_token: Arc<()>) {
        spawn(self.clone().run_pending_dial(id, dial_token));
    }

    async fn run_pending_dial(self: Arc<Self>, id: NodeId, dial_token: Arc<()>) {
        let mut permit = self.acquire_dial_permit(&self.dials, DIALS_MAX).await;
        if self.is_dial_over(id, &dial_token) {
            return;
        }
        let addresses = self.known_addresses(id);
        let hello_result = permit.run_dial(async {
            let connection = tokio::select! {
                biased;
                () = self.wait_until_dial_is_over(id, &dial_token) => return Ok(None),
                connection = self.dial_directly_or_via_relays(id, &addresses) => connection?,
            };
            if self.is_dial_over(id, &dial_token) {
                // The peer connected to us in the meantime. Drop our connection, because it is
                // newer and would needlessly replace that one.
                return Ok(None);
            }
            self.exchange_hellos(id, connection, None).await.map(Some)
        });
        match hello_result.await {
            Ok(Some(peer)) => self.install_connection(peer),
            Ok(None) => {}
            Err(error) => self.on_dial_failed(id, &dial_token, addresses, error),
        }
    }

    /// Whether the dial is over, because the node connected to us meanwhile or the mesh has
    /// stopped.
    fn is_dial_over(&self, id: NodeId, dial_token: &Arc<()>) -> bool {
        self.read_state().is_dial_over(id, dial_token)
    }

    /// Waits until the dial is no longer needed, usually because the node has connected to us. Letting
    /// it continue would cost both nodes a second handshake.
    async fn wait_until_dial_is_over(&self, id: NodeId, dial_token: &Arc<()>) {
        let in_progress = {
            let state = self.read_state();
            let dial = state.dials.get(&id).filter(|_| !state.is_dial_over(id, dial_token));
            dial.map(|dial| dial.in_progress.subscribe())
        };
        if let Some(mut in_progress) = in_progress {
            // Nothing is ever sent, so this returns only when the sender is dropped.
            let _ = in_progress.changed().await;
        }
    }

    /// Connects to a node directly or through relays.
    ///
    /// Relays are tried early if another member is known to reach the node, and later otherwise.
    /// Without such a hint, an overloaded host tries no relays: other hosts are likely overloaded
    /// too, so the node is probably slow rather than unreachable.
    ///
    /// The caller sends a hello only on the returned connection, because a hello on a connection
    /// that is then dropped would make the node lose its existing one.
    async fn dial_directly_or_via_relays(
        &self,
        id: NodeId,
        addresses: &[Address],
    ) -> Result<Connection, DialError> {
        self.count_dial_and_check_membership()?;
        let candidates = DialCandidate::from_addresses(addresses);
        let direct =
            self.dialler.race_candidates(id, ALPN_MEMBER, &candidates, DialTiming::DEFAULT);
        let direct_failed = Notify::new();
        // The relays start at the first of three signals: a hint, a timeout or the direct failure.
        let relayed = async {
            let hinted = async {
                self.wait_for_relay_condition(|| self.is_reachable_via_relay(id)).await;
                sleep(self.relay_delay()).await;
            };
            tokio::select! {
                () = hinted => {}
                () = self.sleep_while_overloaded(self.relay_delay_without_hint(id)) => {}
                () = direct_failed.notified() => {}
            }
            self.wait_for_relay_condition(|| self.is_dial_for_own_traffic(id)).await;
            let relays = self.relay_candidates(id, None);
            self.dialler.race_candidates(id, ALPN_MEMBER, &relays, DialTiming::DEFAULT).await
        };

        let mut direct = pin!(direct);
        let mut relayed = pin!(relayed);
        tokio::select! {
            biased;
            reached = &mut direct => match reached {
                Err(direct_error) if !addresses.is_empty() && self.should_try_relays(id) => {
                    direct_failed.notify_one();
                    match timeout(DIAL_TIMEOUT, relayed).await {
                        Ok(Ok(connection)) => Ok(connection),
                        _ => Err(direct_error),
                    }
                }
                reached => reached,
            },
            reached = &mut relayed => match reached {
                Ok(connection) => Ok(connection),
                Err(_) => direct.await,
            },
        }
    }

    /// Returns the delay before relays are tried if no other member is known to reach the node. It
    /// is shorter after a failed dial.
    fn relay_delay_without_hint(&self, id: NodeId) -> Duration {
        let has_failed = self.read_state().routes.has_failed(id);
        if has_failed { self.relay_delay() } else { RELAY_DELAY }
    }

    /// Waits until `condition` returns true. It is re-checked each time `relays_due` is notified.
    async fn wait_for_relay_condition(&self, condition: impl Fn() -> bool) {
        loop {
            let next = self.relays_due.notified();
            if condition() {
                return;
            }
            next.await;
        }
    }

    /// Sleeps for `wait`, and repeats as long as this host is overloaded.
    async fn sleep_while_overloaded(&self, wait: Duration) {
        loop {
            sleep(wait).await;
            if !self.is_overloaded() {
                return;
            }
        }
    }

    fn should_try_relays(&self, id: NodeId) -> bool {
        if self.is_overloaded() && !self.is_reachable_via_relay(id) {
            return false;
        }
        self.is_dial_for_own_traffic(id)
    }

    fn is_dial_for_own_traffic(&self, id: NodeId) -> bool {
        self.read_state().dials.get(&id).is_some_and(|dial| !dial.is_for_relaying)
    }

    fn is_overloaded(&self) -> bool {
        self.overload_factor.load(Ordering::Relaxed) > 1
    }

    fn is_reachable_via_relay(&self, id: NodeId) -> bool {
        self.read_state().routes.has_relay_hint(id)
    }

    /// Returns the delay before relays are tried. It is longer when this host is overloaded.
    pub(super) fn relay_delay(&self) -> Duration {
        self.lock_ack_timeout().relay_delay(self.overload_factor.load(Ordering::Relaxed))
    }

    pub(super) fn ack_timeout_for(&self, rtt: Duration) -> Duration {
        self.lock_ack_timeout().timeout(rtt, self.overload_factor.load(Ordering::Relaxed))
    }

    /// Acquires a dial permit from a semaphore of size `capacity`. When this host is overloaded,
    /// each dial takes several permits, which lowers the concurrency.
    pub(super) async fn acquire_dial_permit<'t>(
        &self,
        semaphore: &'t Semaphore,
        capacity: usize,
    ) -> DialPermit<'t> {
        let permit_count =
            || permits_per_dial(capacity, self.overload_factor.load(Ordering::Relaxed));
        // The semaphore is never closed.
        let mut permit = DialPermit(semaphore.acquire_many(permit_count()).await.ok());
        // The overload may have ended during the wait.
        if permit_count() == 1 {
            permit.release_extra_permits();
        }
        permit
    }

    /// Dials the candidates in parallel and returns the first connection to the node.
    pub(super) async fn race_to_member(
        &self,
        id: NodeId,
        candidates: &[DialCandidate],
        timing: DialTiming,
    ) -> Result<Connection, DialError> {
        self.count_dial_and_check_membership()?;
        self.dialler.race_candidates(id, ALPN_MEMBER, candidates, timing).await
    }

    fn count_dial_and_check_membership(&self) -> Result<(), DialError> {
        self.counters.dials.add(1);
        self.gate.hello().map(drop).ok_or(DialError::Standalone)
    }

    /// Exchanges hellos on a new connection. Not cancel-safe.
    pub(super) async fn exchange_hellos(
        &self,
        id: NodeId,
        connection: Connection,
        supersedes: Option<u64>,
    ) -> Result<Peer, DialError> {
        let outcome = initiate_hello(&connection, id, supersedes, &*self.gate).await?;
        Ok(self.new_peer(id, connection, outcome))
    }

    fn new_peer(&self, id: NodeId, connection: Connection, outcome: HelloOutcome) -> Peer {
        Peer::new(id, connection, outcome, self.counters.clone(), self.relays.clone())
    }

    /// Returns a node's addresses, best first.
    pub(super) fn known_addresses(&self, id: NodeId) -> Vec<Address> {
        let roster = self.addresses.of(id);
        self.read_state().routes.addresses(id, roster)
    }

    /// Returns a few relay candidates for a node, most promising first.
    pub(super) fn relay_candidates(
        &self,
        id: NodeId,
        except: Option<NodeId>,
    ) -> Vec<DialCandidate> {
        let usable =
            self.peers().into_iter().filter(|peer| Some(peer.id) != except && peer.can_relay());
        let usable = usable.map(|peer| peer.id).collect();
        let ranked = self.read_state().routes.order_relays(id, usable, &mut rand::rng());
        let relays = ranked.into_iter().filter_map(|relay| self.relays.get_or_insert(id, relay));
        relays.take(RELAYS_TRIED_MAX).map(DialCandidate::Relay).collect()
    }

    /// Handles a failed dial: notifies the waiters and starts the backoff. Does nothing if the node
    /// has connected to us in the meantime. If the node was reported online during the dial, dials
    /// once more first.
    fn on_dial_failed(
        self: &Arc<Self>,
        id: NodeId,
        dial_token: &Arc<()>,
        addresses: Vec<Address>,
        error: DialError,
    ) {
        self.counters.dials_failed.add(1);
        tracing::debug!(peer = %id.short(), %error, "a dial failed");
        if let DialError::Refused(refusal) = &error {
            self.gate.refused(id, refusal.clone());
        }
        let mut state = self.write_state();
        if state.is_dial_over(id, dial_token) {
            return;
        }
        state.routes.dial_failed(id, error.failure_kind(), self.now(), rand::random());
        if matches!(error, DialError::Unreachable { .. })
            && state.routes.retry_dial_if_node_returned(id, self.now())
        {
            return self.spawn_dial(id, dial_token.clone());
        }
        match state.routes.has_failed(id) {
            true => state.errors.insert(id, Arc::new(error.clone())),
            false => state.errors.remove(&id),
        };
        let Some(dial) = state.dials.remove(&id) else { return };
        if dial.is_for_relaying {
            // This dial tried only direct paths. The node could still be reachable through a relay,
            // so it is not reported as unreachable.
            return state.routes.record_relay_dial_failure(id);
        }
        dial.fail_waiters(&error, &self.counters);
        self.emit(Event::Unreachable { peer: id, addresses, error });
    }

    fn emit(&self, event: Event) {
        // Sending fails only if there are no subscribers, which is fine.
        let _ = self.events.send(event);
    }

    /// Prevents new dials and fails the pending ones.
    pub(super) fn stop(&self) {
        let mut state = self.write_state();
        state.stopped = true;
        for (_, dial) in state.dials.drain() {
            dial.fail_waiters(&DialError::Stopped, &self.counters);
        }
    }

    /// Returns the monotonic time for the sans-IO core.
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn lock_ack_timeout(&self) -> MutexGuard<'_, AdaptiveTimeout> {
        self.ack_timeout.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn read_state(&self) -> RwLockReadGuard<'_, PoolState> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn write_state(&self) -> RwLockWriteGuard<'_, PoolState> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}
