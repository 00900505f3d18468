//! Clock skew detection: compares this node's wall clock with its peers', and blocks writes if it
//! is far off.
//!
//! Every hello carries a timestamp, and a few peers are queried every 100 s. If the local clock is
//! stepped, as detected against the monotonic clock, all samples are discarded and peers are
//! queried immediately. Writes therefore resume within a round trip of the clock being corrected.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_cluster::wire::{ClockReading, StreamKind};
use peerage_host::clock::Clock;
use peerage_mesh::{self as mesh, Mesh, Session, read_frame, write_response};
use peerage_types::id::NodeId;
use peerage_types::notice::{NoticeText, NoticeTopic};
use peerage_types::skew::{ClockOff, ClockOffset, Estimate, Level, Skew, could_be_network_delay};
use peerage_types::time::{HumanDuration, Now};
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, timeout};
use tracing::{debug, info};

use super::inbound::SharedReceiver;
use super::node_meta::NodeMetaHandle;
use super::tasks::Tasks;
use crate::notices::Notices;
use crate::replica::ReplicaHandle;

/// Interval for querying a few peers' clocks.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(100);

/// Number of peers whose clocks are queried per interval.
const SAMPLE_PEERS: usize = 3;
const SAMPLE_PEERS_AFTER_STEP: usize = 5;

/// Timeout for a peer's response. A slow response would be imprecise anyway.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval for checking whether the local wall clock was stepped.
const STEP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The smallest jump of the wall clock between two checks that counts as a step.
const STEP_MIN_MS: u64 = 300;

/// Capacity of the sample queue. Dropped samples are taken again later.
const MEASUREMENTS_MAX: usize = 64;

/// The advice shown to the operator when this node's clock is wrong.
pub const CLOCK_HINT: &str =
    "set the clock of this host with `timedatectl set-ntp true` or `chronyc makestep`";

/// The state of this node's clock relative to its peers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClockSkewStatus {
    /// The estimated offset. `None` without samples.
    pub estimate: Option<Estimate>,
    /// Whether the offset causes a warning or blocks writes.
    pub level: Level,
}

impl ClockSkewStatus {
    /// Returns the offset if it is large enough to block writes.
    pub fn blocking_offset(&self) -> Option<ClockOff> {
        let estimate = self.estimate.filter(|_| self.level == Level::Refusing)?;
        Some(ClockOff { estimate })
    }

    /// Returns a warning for the operator, or `None` if the clock is fine.
    pub fn warning(&self) -> Option<String> {
        let off = self.estimate.map(|estimate| ClockOff { estimate })?;
        match self.level {
            Level::Good => None,
            Level::Warned if off.estimate.peers == 1 => {
                Some(format!("{off}: one of the two clocks is wrong"))
            }
            Level::Warned => Some(off.to_string()),
            Level::Refusing => {
                Some(format!("{off}: writes on this node are refused until the clock is corrected"))
            }
        }
    }
}

/// A batch of clock samples.
#[derive(Debug)]
struct Measurements {
    /// How far each peer's clock is ahead of this node's.
    ahead_ms: Vec<(NodeId, i64)>,
    /// How often the local clock had been stepped when these samples were taken. Samples from
    /// before a later step are discarded.
    clock_step_count: u64,
    /// Whether these samples are the complete result of querying peers, and so are evaluated at
    /// once.
    is_round: bool,
}

/// The consumers of the clock status: local watchers, the node metadata, the replica (which blocks
/// writes) and the notices.
pub(super) struct ClockStatusSinks {
    pub(super) status: watch::Sender<ClockSkewStatus>,
    pub(super) node_meta: NodeMetaHandle,
    pub(super) replica: ReplicaHandle,
    pub(super) notices: Notices,
}

impl ClockStatusSinks {
    fn publish_status(&self, status: ClockSkewStatus) {
        self.status.send_replace(status);
        self.node_meta.update(|own| {
            own.clock_ahead_ms = status.estimate.map(|estimate| estimate.ahead_ms);
        });
        self.replica.refuse_writes(status.blocking_offset());
        let state = status.warning().map(|warning| NoticeText::new(warning, CLOCK_HINT));
        let severity = u8::from(status.level == Level::Refusing);
        self.notices.set(NoticeTopic::Clock, state.map(|state| state.grade(severity)));
    }
}

pub(super) struct ClockSkewMonitor {
    mesh: Mesh,
    members: watch::Receiver<BTreeSet<NodeId>>,
    clock: Clock,
    skew: Skew,
    /// The wall clock minus the monotonic clock, as of the last tick.
    wall_offset_ms: i64,
    /// When peers are queried next, unless the clock is stepped before.
    next_round_at: Instant,
    clock_step_count: u64,
    /// The peers whose last clock sample could have been distorted by network delay. They are
    /// queried on the next tick.
    peers_to_requery: BTreeSet<NodeId>,
    sinks: ClockStatusSinks,
    tasks: Tasks,
    measurement_sender: mpsc::Sender<Measurements>,
    measurements: mpsc::Receiver<Measurements>,
}

impl ClockSkewMonitor {
    /// Creates a monitor that compares `clock` with those of the other `members`.
    pub(super) fn new(
        mesh: Mesh,
        members: watch::Receiver<BTreeSet<NodeId>>,
        clock: Clock,
        sinks: ClockStatusSinks,
        tasks: Tasks,
    ) -> Self {
        let (measurement_sender, measurements) = mpsc::channel(MEASUREMENTS_MAX);
        Self {
            mesh,
            members,
            wall_offset_ms: 0,
            next_round_at: Instant::now(),
            clock,
            skew: Skew::default(),
            clock_step_count: 0,
            peers_to_requery: BTreeSet::new(),
            sinks,
            tasks,
            measurement_sender,
            measurements,
        }
    }

    /// Monitors the skew and serves clock queries until the membership ends.
    pub(super) async fn run(mut self, queries: SharedReceiver<Session>) {
        let mut queries = queries.lock().await;
        let mut events = self.mesh.events();
        let mut step_checks = tokio::time::interval(STEP_CHECK_INTERVAL);
        step_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.wall_offset_ms = wall_minus_monotonic_ms(self.clock.now());
        self.next_round_at = Instant::now() + SAMPLE_INTERVAL;
        for status in self.mesh.peers() {
            self.on_passive_sample(status.peer, status.clock_ahead_ms);
        }
        loop {
            tokio::select! {
                Some(measurements) = self.measurements.recv() => self.on_measurements(measurements),
                event = events.recv() => match event {
                    Ok(mesh::Event::Connected { peer, .. }) => {
                        if let Some(status) = self.mesh.peer(peer) {
                            self.on_passive_sample(peer, status.clock_ahead_ms);
                        }
                    }
                    Ok(_) | Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return,
                },
                query = queries.recv() => match query {
                    Some(query) => self.serve_clock_query(query),
                    None => return,
                },
                _ = step_checks.tick() => self.on_tick(),
            }
        }
    }

    fn on_measurements(&mut self, measurements: Measurements) {
        let Measurements { ahead_ms, clock_step_count, is_round } = measurements;
        if clock_step_count != self.clock_step_count {
            return;
        }
        for (peer, ahead_ms) in ahead_ms {
            match is_round {
                true => self.record_sample(peer, ahead_ms),
                false => self.on_passive_sample(peer, Some(ahead_ms)),
            }
        }
        if is_round {
            self.evaluate_samples();
        }
    }

    fn on_tick(&mut self) {
        let was_stepped = self.detect_clock_step();
        if was_stepped || Instant::now() >= self.next_round_at {
            let jitter = rand::rng().random_range(0.8..1.2);
            self.next_round_at = Instant::now() + SAMPLE_INTERVAL.mul_f64(jitter);
            let count = if was_stepped { SAMPLE_PEERS_AFTER_STEP } else { SAMPLE_PEERS };
            let peers = self.mesh.peers();
            let chosen = peers.sample(&mut rand::rng(), count);
            self.query_peer_clocks(chosen.map(|status| status.peer).collect());
        }

        // If some samples could have been distorted by delay, query those peers first. Their
        // responses trigger the evaluation.
        let to_requery = std::mem::take(&mut self.peers_to_requery);
        if to_requery.is_empty() {
            self.evaluate_samples();
        } else {
            self.query_peer_clocks(to_requery.into_iter().collect());
        }
    }

    /// Returns whether the clock was stepped since the last tick, and if so discards all samples.
    fn detect_clock_step(&mut self) -> bool {
        let offset_ms = wall_minus_monotonic_ms(self.clock.now());
        let step_ms = offset_ms - self.wall_offset_ms;
        self.wall_offset_ms = offset_ms;
        if step_ms.unsigned_abs() < STEP_MIN_MS {
            return false;
        }
        let way = if step_ms < 0 { "back" } else { "forward" };
        let by = HumanDuration::ms(step_ms.unsigned_abs());
        info!("the clock of this host was set {way} by {by}");
        self.clock_step_count += 1;
        self.skew.on_clock_step();
        true
    }

    /// Records a clock offset taken from a peer's hello or query. If there is none because the
    /// message was delayed, queries the peer at once. If the offset could be caused by delay,
    /// queries the peer on the next tick, so that many messages cause only one query.
    fn on_passive_sample(&mut self, peer: NodeId, ahead_ms: Option<i64>) {
        match ahead_ms {
            Some(ahead_ms) if could_be_network_delay(ahead_ms) => {
                self.peers_to_requery.insert(peer);
            }
            Some(ahead_ms) => self.record_sample(peer, ahead_ms),
            None => self.query_peer_clocks(vec![peer]),
        }
    }

    fn record_sample(&mut self, peer: NodeId, ahead_ms: i64) {
        self.skew.record_offset(peer, ahead_ms, self.clock.now().mono);
    }

    /// Evaluates the samples and publishes the status if it has changed.
    fn evaluate_samples(&mut self) {
        let level = self.skew.update_level(&self.members.borrow(), self.clock.now().mono);
        let before = *self.sinks.status.borrow();
        // If there is no new estimate, keep the previous one, so that an active warning can still
        // show the offset.
        let stale = before.estimate.filter(|_| level != Level::Good);
        let status = ClockSkewStatus { estimate: self.skew.estimate().or(stale), level };
        if status != before {
            self.sinks.publish_status(status);
        }
    }

    /// Queries each of these peers for its clock, in the background.
    fn query_peer_clocks(&self, peers: Vec<NodeId>) {
        let mesh = self.mesh.clone();
        let clock = self.clock;
        let measurement_sender = self.measurement_sender.clone();
        let clock_step_count = self.clock_step_count;
        self.tasks.spawn(async move {
            let requests = peers.into_iter().map(|peer| {
                let mesh = mesh.clone();
                async move { Some((peer, query_peer_clock(&mesh, peer, clock).await?)) }
            });
            let answers = futures_util::future::join_all(requests).await;
            let ahead_ms = answers.into_iter().flatten().collect();
            // If the queue is full, these samples are dropped and the next round takes new ones.
            let _ = measurement_sender.try_send(Measurements {
                ahead_ms,
                clock_step_count,
                is_round: true,
            });
        });
    }

    /// Responds to a clock query, and takes a sample from the query's timestamp.
    fn serve_clock_query(&self, query: Session) {
        let Session { from, mut send, mut recv } = query;
        let one_way_delay = self.mesh.peer(from).map_or(Duration::ZERO, |peer| peer.rtt / 2);
        let clock = self.clock;
        let measurement_sender = self.measurement_sender.clone();
        let clock_step_count = self.clock_step_count;
        self.tasks.spawn(async move {
            let kind = StreamKind::Clock;
            let exchange = async {
                let query = read_frame(&mut recv, kind.frame_bytes_max()).await?;
                let answer = ClockReading { wall_ms: clock.now().wall_ms };
                write_response(&mut send, kind, &answer.encode()).await?;
                // An empty query has no timestamp and is only a liveness probe.
                let Some(Ok(theirs)) = query.map(|query| ClockReading::decode(&query)) else {
                    return Ok(None);
                };
                let we_are_ahead_ms = peer_clock_ahead_ms(answer, theirs.wall_ms, one_way_delay);
                Ok::<_, mesh::FrameError>(Some(we_are_ahead_ms.saturating_neg()))
            };
            match timeout(RESPONSE_TIMEOUT, exchange).await {
                Ok(Ok(Some(ahead_ms))) => {
                    let ahead_ms = vec![(from, ahead_ms)];
                    let sample = Measurements { ahead_ms, clock_step_count, is_round: false };
                    let _ = measurement_sender.try_send(sample);
                }
                Ok(Ok(None)) => {}
                other => debug!(peer = %from.short(), ?other, "a clock query failed"),
            }
        });
    }
}

/// Returns how far a peer's clock is ahead, or `None` if it does not respond.
async fn query_peer_clock(mesh: &Mesh, peer: NodeId, clock: Clock) -> Option<i64> {
    let sent_at = clock.now();
    let query = ClockReading { wall_ms: sent_at.wall_ms }.encode();
    let answer = mesh.request(peer, StreamKind::Clock, &query, RESPONSE_TIMEOUT).await;
    let (answer, took) = answer.ok()?;
    let theirs = ClockReading::decode(&answer).ok()?;
    Some(peer_clock_ahead_ms(theirs, sent_at.wall_ms, took / 2))
}

/// Returns how far the peer's clock reading is ahead of `ours_ms`, in milliseconds. `read_delay` is
/// how long after ours the peer's clock was read.
fn peer_clock_ahead_ms(theirs: ClockReading, ours_ms: u64, read_delay: Duration) -> i64 {
    let ahead = i128::from(theirs.wall_ms) - i128::from(ours_ms) - read_delay.as_millis() as i128;
    ahead.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

/// Returns the wall clock minus the monotonic clock, which changes when the clock is stepped.
fn wall_minus_monotonic_ms(now: Now) -> i64 {
    now.wall_ms as i64 - now.mono.as_millis() as i64
}

/// Returns a warning about a member's clock offset, or `None` if it is small enough.
pub fn member_warning(ahead_ms: i64) -> Option<String> {
    let is_off = ahead_ms.unsigned_abs() >= peerage_types::skew::WARN_AT.as_millis() as u64;
    is_off.then(|| {
        format!("its clock is {} the other nodes: synchronize it (NTP)", ClockOffset(ahead_ms))
    })
}
