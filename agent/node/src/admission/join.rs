//! The joiner's side of the join protocol.
//!
//! The seeds in the Join Information are tried in order. The seed's data is held in memory until
//! the admission arrives, and is then written in a single commit. A failure before that commit
//! leaves this node unchanged; after it, this node is a member.

use std::fmt;
use std::time::Duration;

use peerage_cluster::admission::exchange::{JoinerFrame, MemberFrame};
use peerage_cluster::admission::refusal::Refusal;
use peerage_cluster::admission::verdict::{JoinRequest, prove};
use peerage_cluster::invitation::{Invitation, JoinInformation, Secret, Seed};
use peerage_cluster::roster::Roster;
use peerage_cluster::wire::{WIRE_VERSION, WIRE_VERSION_OLDEST};
use peerage_crdt::sync::{FRAME_BYTES_MAX, ProvenVector, verify_changes};
use peerage_crdt::{GcWatermark, Limits, Outputs, Replica, ReplicaSnapshot, Resync, SignedChange};
use peerage_host::clock::Clock;
use peerage_mesh::{read_frame, small_mtu_hint, write_frame};
use peerage_store::{Store, StoreError};
use peerage_types::address::Address;
use peerage_types::codec::DecodeError;
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use peerage_types::links::canonical;
use peerage_types::time::HumanDuration;
use quinn::{Connection, RecvStream, SendStream};
use rand::RngExt;
use serde_bytes::ByteBuf;
use tokio::time::{Instant, timeout};

use super::steps::JoinProgress;
use crate::admission::binding;

/// Timeout for dialling one address of a seed.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for the seed's next frame. It covers the seed's queries to other members and the
/// dial-back.
const FRAME_TIMEOUT: Duration = Duration::from_secs(20);

/// How long to keep retrying seeds that are busy or disconnect midway. Many hosts may be joining at
/// once.
const BUSY_FOR: Duration = Duration::from_secs(30);

/// Range of the random retry delay in milliseconds, which keeps joiners from retrying in lockstep.
const BUSY_WAIT_MS: std::ops::Range<u64> = 50..500;

/// Maximum number of times that a seed member at capacity is dialled again before the next one is
/// tried.
const FULL_TRIES: usize = 8;

/// Disk space in bytes reserved for the admission and the agent's own metadata.
const ADMISSION_RESERVE_BYTES: usize = 64 * 1024;

/// Why joining failed. This node is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// None of the seed members named in the token responds.
    #[error("none of the nodes in the Join Information could be reached within {}: {}", HumanDuration(*.after), .tried.join("; "))]
    Unreachable {
        /// Each address with its error.
        tried: Vec<String>,
        /// The total time spent on the attempts.
        after: Duration,
    },
    /// A seed rejected this node.
    #[error("{member} refused: {refusal}")]
    Refused {
        /// The seed.
        member: String,
        /// The reason.
        refusal: Refusal,
    },
    /// A seed responded, then timed out or violated the protocol.
    #[error("the join was interrupted: {0}")]
    BrokeOff(String),
    /// The seed sent a message that requires a newer version.
    #[error("the admitting node runs a newer version: {0}")]
    Newer(DecodeError),
    /// The data received from the seed member could not be stored. This node has not been admitted.
    #[error("this node cannot store the data from {seed}: {error}")]
    Disk {
        /// The seed.
        seed: String,
        /// The storage error.
        error: StoreError,
    },
}

impl JoinError {
    fn broke_off(cause: impl ToString) -> Self {
        Self::BrokeOff(cause.to_string())
    }

    /// Whether another seed might admit this node.
    fn is_seed_specific(&self) -> bool {
        match self {
            Self::Refused { refusal, .. } => refusal.is_seed_specific(),
            Self::BrokeOff(_) | Self::Newer(_) => true,
            Self::Unreachable { .. } | Self::Disk { .. } => false,
        }
    }

    /// Whether a retry with the same seed might succeed.
    fn is_transient(&self) -> bool {
        matches!(self, Self::BrokeOff(_) | Self::Refused { refusal: Refusal::Busy(_), .. })
    }

    /// Returns how informative this error is, for choosing among the errors of several seeds.
    fn informativeness(&self) -> u8 {
        match self {
            Self::Refused { refusal, .. } => refusal.weight(),
            Self::BrokeOff(_) | Self::Newer(_) | Self::Unreachable { .. } | Self::Disk { .. } => {
                Refusal::Busy(String::new()).weight()
            }
        }
    }
}

/// The result of trying every seed member once without being admitted.
struct FailedJoinRound {
    /// The most informative error.
    error: JoinError,
    /// Whether a retry with one of the seeds might succeed.
    is_transient: bool,
}

impl FailedJoinRound {
    fn combine_with(self, next: Self) -> Self {
        let is_transient = self.is_transient || next.is_transient;
        let prefers_next = next.error.informativeness() >= self.error.informativeness();
        let error = if prefers_next { next.error } else { self.error };
        Self { error, is_transient }
    }
}

/// A seed that has accepted the request, with the stream for the rest of the exchange.
struct SeedSession {
    seed: String,
    send: SendStream,
    recv: RecvStream,
}

/// The result of a successful join, to be written in one commit.
#[derive(Debug)]
pub struct Admission {
    /// The replica with the cluster's data and this node's admission.
    pub replica: Replica,
    /// The storage writes that persist the replica.
    pub outputs: Outputs,
    /// The name of the admitting seed.
    pub seed: String,
}

/// A node that wants to join a cluster.
#[derive(Debug, Clone)]
pub struct Joiner {
    /// The joining node's key pair.
    pub key: Keypair,
    /// The requested node name.
    pub name: String,
    /// The addresses that the joining node advertises.
    pub addresses: Vec<Address>,
    /// The version of the joining node's agent.
    pub version: String,
    /// Whether to take over the name of an offline member, which is then removed.
    pub replace: bool,
    /// The size limits for the joining node's replica.
    pub limits: Limits,
    /// The store for the replica.
    pub store: Store,
    /// The clock.
    pub clock: Clock,
    /// Where progress is recorded.
    pub steps: JoinProgress,
}

/// Opens connections that use the join protocol.
pub trait Dialler: Send + Sync {
    /// Connects to `node` at an IP address or name, and verifies its key.
    fn dial(
        &self,
        node: NodeId,
        address: Address,
    ) -> impl Future<Output = Result<Connection, SeedDialError>> + Send;
}

/// Why dialling a seed failed.
#[derive(Debug)]
pub enum SeedDialError {
    /// The host is at capacity and refused the connection.
    Full,
    /// Any other failure, as a message.
    Failed(String),
}

impl fmt::Display for SeedDialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full => f.write_str("it cannot accept more connections right now, try again"),
            Self::Failed(cause) => f.write_str(cause),
        }
    }
}

impl Joiner {
    /// Joins the cluster through the seeds of an invitation.
    ///
    /// # Errors
    /// [`JoinError`]; this node is unchanged, and the Join Information can be used again.
    pub async fn join(
        &self,
        information: &JoinInformation,
        secret: &Secret,
        dialler: &impl Dialler,
    ) -> Result<Admission, JoinError> {
        let deadline = Instant::now() + BUSY_FOR;
        let invitation = &information.invitation;
        loop {
            let round = self.try_seeds(invitation, dialler, |connection| async move {
                self.join_through_seed(invitation, secret, &connection).await
            });
            let failed_round = match round.await {
                Ok(admission) => return Ok(admission),
                Err(failed_round) => failed_round,
            };
            if !failed_round.is_transient || Instant::now() > deadline {
                return Err(failed_round.error);
            }
            let wait = rand::rng().random_range(BUSY_WAIT_MS);
            tokio::time::sleep(Duration::from_millis(wait)).await;
        }
    }

    /// Performs a dry run of the join, disconnecting just before admission. Returns the name of the
    /// seed that would admit this node.
    ///
    /// # Errors
    /// The [`JoinError`] that [`join`](Self::join) would return.
    pub async fn check(
        &self,
        information: &JoinInformation,
        secret: &Secret,
        dialler: &impl Dialler,
    ) -> Result<String, JoinError> {
        let invitation = &information.invitation;
        let round = self.try_seeds(invitation, dialler, |connection| async move {
            let is_dry_run = true;
            Ok(self.send_join_request(invitation, secret, &connection, is_dry_run).await?.seed)
        });
        round.await.map_err(|failed_round| failed_round.error)
    }

    /// Runs `exchange` against each seed member in order until one succeeds.
    #[expect(clippy::result_large_err, reason = "it runs once for each attempt to join")]
    async fn try_seeds<T, F>(
        &self,
        invitation: &Invitation,
        dialler: &impl Dialler,
        exchange: impl Fn(Connection) -> F,
    ) -> Result<T, FailedJoinRound>
    where
        F: Future<Output = Result<T, JoinError>>,
    {
        let start = Instant::now();
        let mut tried = Vec::new();
        let mut failed_round: Option<FailedJoinRound> = None;
        for seed in &invitation.terms().seeds {
            let Some(connection) = dial_seed(seed, dialler, &mut tried).await else { continue };
            self.steps
                .record(JoinProgress::REACHED, canonical(connection.remote_address()).to_string());
            let outcome = exchange(connection.clone()).await;
            connection.close(0u32.into(), b"done");
            let error = match outcome {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            // Give up unless the failure is specific to this seed or transient. A seed that now
            // belongs to another cluster counts as seed-specific.
            if !error.is_seed_specific() {
                return Err(FailedJoinRound { is_transient: false, error });
            }
            let next = FailedJoinRound { is_transient: error.is_transient(), error };
            failed_round = Some(match failed_round {
                Some(before) => before.combine_with(next),
                None => next,
            });
        }
        Err(failed_round.unwrap_or_else(|| FailedJoinRound {
            is_transient: false,
            error: JoinError::Unreachable { tried, after: start.elapsed() },
        }))
    }

    /// Sends the join request and waits for the seed's welcome. Neither side has written anything
    /// at that point.
    async fn send_join_request(
        &self,
        invitation: &Invitation,
        secret: &Secret,
        connection: &Connection,
        is_dry_run: bool,
    ) -> Result<SeedSession, JoinError> {
        let binding = binding(connection)
            .map_err(|refusal| JoinError::Refused { member: "this node".into(), refusal })?;
        let terms = invitation.terms();
        let me = self.key.node_id();
        let request = JoinRequest {
            terms: invitation.body().to_vec(),
            terms_signature: invitation.signature().to_vec(),
            proof: prove(terms, &secret.key(), me, &self.name, &binding).to_vec(),
            name: self.name.clone(),
            addresses: self.addresses.clone(),
            version: self.version.clone(),
            wire_version: WIRE_VERSION,
            wire_version_oldest: WIRE_VERSION_OLDEST,
            wall_ms: self.clock.now().wall_ms,
            replace: self.replace,
            only_looks: is_dry_run,
        };
        let (mut send, mut recv) = connection.open_bi().await.map_err(JoinError::broke_off)?;
        write_joiner_frame(&mut send, &JoinerFrame::Request(request)).await?;
        let name_of_seed = format!("the node at {}", canonical(connection.remote_address()));
        match read_member_frame(&mut recv).await? {
            MemberFrame::Welcome { member } => Ok(SeedSession { seed: member, send, recv }),
            other => Err(unexpected_frame_error(other, &name_of_seed)),
        }
    }

    async fn join_through_seed(
        &self,
        invitation: &Invitation,
        secret: &Secret,
        connection: &Connection,
    ) -> Result<Admission, JoinError> {
        let terms = invitation.terms();
        let me = self.key.node_id();
        let is_dry_run = false;
        let SeedSession { seed, mut send, mut recv } =
            self.send_join_request(invitation, secret, connection, is_dry_run).await?;
        self.steps.record(JoinProgress::WELCOME, &seed);

        let snapshot = receive_snapshot(&mut recv, &seed).await?;
        let empty_replica = Replica::new(terms.datacenter, self.key.clone(), self.limits.clone());
        let Resync { mut replica, commit, .. } =
            empty_replica.resync_from(snapshot, self.clock.now());
        let mut outputs = Outputs { commit, ..Outputs::default() };
        self.steps.record(JoinProgress::SETTINGS, outputs.commit.ops.len().to_string());

        // Test that the disk has enough space before reporting ready. Once admitted, this node
        // counts as a member even if it cannot store the data.
        let probe = self.store.probe_write(replica.bytes() + ADMISSION_RESERVE_BYTES).await;
        probe.map_err(|error| JoinError::Disk { seed: seed.clone(), error })?;

        write_joiner_frame(&mut send, &JoinerFrame::Ready).await?;
        match read_member_frame(&mut recv).await? {
            MemberFrame::Admitted(changes) => {
                self.merge_admission_changes(&mut replica, &mut outputs, changes)?
            }
            other => return Err(unexpected_frame_error(other, &seed)),
        }
        self.steps.record(JoinProgress::ADMITTED, &seed);
        if !Roster::of(&replica).is_current(&me) {
            return Err(JoinError::BrokeOff(format!(
                "{seed} did not send this node's admission record"
            )));
        }
        Ok(Admission { replica, outputs, seed })
    }

    fn merge_admission_changes(
        &self,
        replica: &mut Replica,
        outputs: &mut Outputs,
        changes: Vec<ByteBuf>,
    ) -> Result<(), JoinError> {
        let changes = verify_received_changes(changes)?;
        let relay = false;
        for change in &changes {
            outputs.extend(replica.merge(change.clone(), relay, self.clock.now()));
        }
        if !changes.iter().all(|change| replica.knows(&change.dot)) {
            return Err(JoinError::BrokeOff("the admitting node sent incomplete settings".into()));
        }
        Ok(())
    }
}

/// Reads and verifies the seed's copy of the replica.
async fn receive_snapshot(recv: &mut RecvStream, seed: &str) -> Result<ReplicaSnapshot, JoinError> {
    let mut changes = Vec::new();
    let mut gc_watermark_bytes = Vec::new();
    let ProvenVector { vector, tallies } = loop {
        match read_member_frame(recv).await? {
            MemberFrame::Changes(chunk) => changes.extend(verify_received_changes(chunk)?),
            MemberFrame::Floor(part) => gc_watermark_bytes.extend_from_slice(&part),
            MemberFrame::Done(vector) => break vector,
            other => return Err(unexpected_frame_error(other, seed)),
        }
    };
    let gc_watermark = GcWatermark::decode(&gc_watermark_bytes).map_err(JoinError::broke_off)?;
    let snapshot = ReplicaSnapshot { changes, vector, tallies, floor: gc_watermark };
    if !snapshot.is_complete() {
        return Err(JoinError::BrokeOff("the admitting node sent incomplete settings".into()));
    }
    Ok(snapshot)
}

fn verify_received_changes(changes: Vec<ByteBuf>) -> Result<Vec<SignedChange>, JoinError> {
    verify_changes(changes).map_err(JoinError::broke_off)
}

/// Dials all addresses of a seed concurrently. Adds each failure to `tried`.
async fn dial_seed(
    seed: &Seed,
    dialler: &impl Dialler,
    tried: &mut Vec<String>,
) -> Option<Connection> {
    let mut dialling = futures_util::stream::FuturesUnordered::new();
    for address in &seed.addresses {
        dialling.push(async move {
            (address.clone().canonical(), dial_seed_at(seed, address, dialler).await)
        });
    }
    while let Some((address, outcome)) = futures_util::StreamExt::next(&mut dialling).await {
        match outcome {
            Ok(connection) => return Some(connection),
            Err(cause) => tried.push(format!("{address}: {cause}")),
        }
    }
    None
}

async fn dial_seed_at(
    seed: &Seed,
    address: &Address,
    dialler: &impl Dialler,
) -> Result<Connection, SeedDialError> {
    // A host name gets a longer limit, so that the dialler's own timeout fires first. Its error
    // lists the resolved addresses.
    let time_limit = if address.ip().is_some() { DIAL_TIMEOUT } else { 2 * DIAL_TIMEOUT };
    let mut retries = 0;
    let dialling = async {
        loop {
            match dialler.dial(seed.node, address.clone()).await {
                // The seed has no free handshake slot. Slots free up quickly, so retry after a
                // short wait.
                Err(SeedDialError::Full) if retries < FULL_TRIES => {
                    retries += 1;
                    let wait = rand::rng().random_range(BUSY_WAIT_MS);
                    tokio::time::sleep(Duration::from_millis(wait)).await;
                }
                dialled => return dialled,
            }
        }
    };
    if let Ok(dialled) = timeout(time_limit, dialling).await {
        return dialled;
    }

    let hint = address.ip().and_then(small_mtu_hint);
    let cause = hint.unwrap_or_else(|| format!("no answer within {}", HumanDuration(time_limit)));
    Err(SeedDialError::Failed(cause))
}

fn unexpected_frame_error(frame: MemberFrame, member: &str) -> JoinError {
    match frame {
        MemberFrame::Refused(refusal) => JoinError::Refused { member: member.to_owned(), refusal },
        _ => JoinError::BrokeOff(format!("{member} sent an unexpected message")),
    }
}

async fn write_joiner_frame(send: &mut SendStream, frame: &JoinerFrame) -> Result<(), JoinError> {
    let bytes = frame.encode();
    let written = timeout(FRAME_TIMEOUT, write_frame(send, &bytes, FRAME_BYTES_MAX)).await;
    let written =
        written.map_err(|_| JoinError::BrokeOff("the admitting node stopped reading".into()))?;
    written.map_err(JoinError::broke_off)
}

async fn read_member_frame(recv: &mut RecvStream) -> Result<MemberFrame, JoinError> {
    let frame = timeout(FRAME_TIMEOUT, read_frame(recv, FRAME_BYTES_MAX))
        .await
        .map_err(|_| JoinError::BrokeOff("the admitting node stopped responding".into()))?
        .map_err(JoinError::broke_off)?
        .ok_or_else(|| JoinError::BrokeOff("the admitting node closed the connection".into()))?;
    MemberFrame::decode(&frame).map_err(|error| match error {
        DecodeError::Unknown(_) => JoinError::Newer(error),
        _ => JoinError::BrokeOff(error.to_string()),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    fn failed_round_with(error: JoinError) -> FailedJoinRound {
        FailedJoinRound { is_transient: error.is_transient(), error }
    }

    fn refusal_error(refusal: Refusal) -> JoinError {
        JoinError::Refused { member: "pve-1".into(), refusal }
    }

    /// The position of a seed in the list must not decide which error is shown or whether to retry.
    #[test]
    fn best_error_is_shown_and_busy_seeds_are_retried() {
        let clock_off = || refusal_error(Refusal::ClockOff { ahead_ms: 1, member: "pve-1".into() });
        let elsewhere = || {
            refusal_error(Refusal::WrongDataCenter { wanted: "a".into(), found: None, ended: None })
        };
        let broke_off = || JoinError::BrokeOff("the admitting node closed the connection".into());
        for [less, more] in [[broke_off(), clock_off()], [elsewhere(), broke_off()]] {
            let less = failed_round_with(less);
            let more = failed_round_with(more);
            let expected = more.error.to_string();
            let both = less.combine_with(more);
            assert_eq!((both.error.to_string(), both.is_transient), (expected, true));
        }
        let both = failed_round_with(clock_off()).combine_with(failed_round_with(broke_off()));
        assert!(both.error.to_string().contains("clock") && both.is_transient, "{}", both.error);
        assert!(
            !failed_round_with(clock_off())
                .combine_with(failed_round_with(elsewhere()))
                .is_transient
        );
    }

    /// A dialler that fails with "at capacity" a given number of times, and then with "no
    /// response".
    struct FullFor(AtomicUsize);

    impl Dialler for FullFor {
        async fn dial(&self, _: NodeId, _: Address) -> Result<Connection, SeedDialError> {
            let left = self.0.load(Ordering::Relaxed);
            self.0.store(left.wrapping_sub(1), Ordering::Relaxed);
            Err(if left > 0 { SeedDialError::Full } else { SeedDialError::Failed("silent".into()) })
        }
    }

    /// A seed whose slots are briefly taken by unauthenticated peers must not be reported as
    /// unreachable.
    #[tokio::test(start_paused = true)]
    async fn full_seed_is_redialled_a_few_times() {
        let seed =
            Seed { node: NodeId([1; 32]), addresses: vec!["10.0.0.1:4747".parse().unwrap()] };
        for (full, expected) in [
            (3, "silent"),
            (FULL_TRIES, "silent"),
            (FULL_TRIES + 1, "cannot accept more connections"),
        ] {
            let dialler = FullFor(full.into());
            let mut tried = Vec::new();
            assert!(dial_seed(&seed, &dialler, &mut tried).await.is_none());
            assert!(tried[0].contains(expected), "{full}: {tried:?}");
        }
    }
}
