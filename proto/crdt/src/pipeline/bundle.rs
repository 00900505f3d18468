//! Push batching, in the manner of Nagle's algorithm (RFC 896).
//!
//! Each push costs every peer a packet and a signature check, however many changes it contains.
//! When several nodes write continuously, that dominates their work. So a write that closely
//! follows the last push waits for more, and all are sent in one frame under one signature.
//!
//! A write after a pause of 0.8 s never waits. Nor do the writes of a sole writer, starting with
//! its second batch after the others stop. Forwarded changes are batched only if they arrive
//! in quick succession, and keep their signatures.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;

use crate::change::{SIGNATURE_BATCH_MAX, sign_again_in_batches};
use crate::{SignedChange, terminates_record};

/// Delay between one push and the next, as a multiple of the mean commit time, which reflects the
/// host's load. [`WAIT_MAX`] caps the delay, because after one second peers would request the
/// changes themselves.
const WAIT_COMMITS: u32 = 16;
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Delay before the next push of local changes, as a multiple of the mean commit time, when the
/// node is busy: its last push combined several commits, so batching pays off. Forwarded changes
/// use a shorter delay, because they wait at every hop.
const BUSY_WAIT_COMMITS: u32 = 48;

/// Push delay of a busy node for each other member that is also pushing, as a multiple of the mean
/// commit time. It applies if the total exceeds [`BUSY_WAIT_COMMITS`]. The delay grows because each
/// node must process every member's pushes.
const BUSY_WAIT_COMMITS_PER_NODE: u32 = 16;

/// Upper limit on a busy node's push delay, per member that is pushing. With more than twenty such
/// members the limit exceeds [`WAIT_MAX`], up to [`CROWD_WAIT_MAX`]. With up to 32 members, each
/// node then receives 40 pushes per second.
const CROWD_WAIT_PER_NODE: Duration = Duration::from_millis(25);
const CROWD_WAIT_MAX: Duration = Duration::from_millis(800);

/// Upper limit on the delay between pushes of forwarded changes, unless the last one combined several
/// commits. Such a delay adds up over the hops, and only pays off under sustained writes.
const FORWARD_WAIT_MAX: Duration = Duration::from_millis(10);

/// Time without a local write, in mean commit times, after which a batch is sent early.
const QUIET_COMMITS: u32 = 32;

/// Inverse weight of one sample in the moving average of the commit time (as in RFC 6298).
const SMOOTHING: u32 = 8;

/// Batch size in bytes that triggers an immediate push. A batch is also sent once another commit
/// would not fit under one signature.
const BYTES_MAX: usize = 64 * 1024;

/// Changes that are waiting to be pushed. All times are monotonic.
#[derive(Debug, Default)]
pub struct PushBatcher {
    own: PushQueue,
    forwarded: PushQueue,
    /// The members that have pushed to this node since it last pushed its own changes. The set
    /// cannot grow beyond the cluster's size.
    active_peers: BTreeSet<NodeId>,
    /// Number of members that pushed while this node's previous batch was waiting; 0 unless this
    /// node is busy. They still count as active, because they batch too and so push only at
    /// intervals.
    active_peers_before: usize,
    /// When the latest local change was added.
    last_write: Duration,
    /// Whether the last push of local changes spanned several commits.
    is_busy: bool,
    /// Whether the last push of forwarded changes spanned several commits.
    is_busy_forwarding: bool,
    /// Moving average of the commit time. Invariant: [`WAIT_COMMITS`] times this is at most
    /// [`WAIT_MAX`].
    mean_commit_time: Duration,
    /// Whether the node is about to stop.
    is_stopping: bool,
}

#[derive(Debug, Default)]
struct PushQueue {
    changes: Vec<SignedChange>,
    /// Number of commits that the queued changes belong to.
    commits: usize,
    /// Number of changes in the largest queued commit.
    largest_commit_len: usize,
    /// Total size of the changes.
    bytes: usize,
    /// Whether any of the changes must be pushed immediately.
    is_urgent: bool,
    /// When this queue was last pushed.
    last_push: Option<Duration>,
}

impl PushQueue {
    fn add_commit(&mut self, changes: Vec<SignedChange>, is_urgent: fn(&SignedChange) -> bool) {
        self.commits += usize::from(!changes.is_empty());
        self.largest_commit_len = self.largest_commit_len.max(changes.len());
        self.bytes += changes.iter().map(SignedChange::size_bytes).sum::<usize>();
        self.is_urgent |= changes.iter().any(is_urgent);
        self.changes.extend(changes);
    }

    /// Returns when to push, given the minimum `delay` after the last push, or `None` if the queue
    /// is empty. Zero means at once, as does a `delay` of `None`.
    fn deadline(&self, delay: Option<Duration>) -> Option<Duration> {
        if self.changes.is_empty() {
            return None;
        }
        let has_capacity = self.changes.len() + self.largest_commit_len <= SIGNATURE_BATCH_MAX
            && self.bytes < BYTES_MAX;
        match (self.last_push, delay) {
            (Some(last_push), Some(delay)) if has_capacity && !self.is_urgent => {
                Some(last_push + delay)
            }
            _ => Some(Duration::ZERO),
        }
    }

    fn take_changes(&mut self, now: Duration) -> Vec<SignedChange> {
        let last_push = if self.commits > 0 { Some(now) } else { self.last_push };
        mem::replace(self, Self { last_push, ..Self::default() }).changes
    }
}

impl PushBatcher {
    /// Records the duration of a commit.
    pub fn note_commit(&mut self, duration: Duration) {
        let mean_max = WAIT_MAX / WAIT_COMMITS;
        let sample = duration.min(2 * mean_max);
        let weighted_sum = self.mean_commit_time * (SMOOTHING - 1) + sample;
        self.mean_commit_time = (weighted_sum / SMOOTHING).min(mean_max);
    }

    /// Records that another member pushed changes.
    pub fn note_peer_push(&mut self, member: NodeId) {
        self.active_peers.insert(member);
    }

    /// Returns whether local changes are being written fast enough to share pushes.
    pub fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// Disables batching because the node is shutting down.
    pub fn disable_batching(&mut self) {
        self.is_stopping = true;
    }

    /// Queues the outgoing changes of one commit. `me` is the local node.
    pub fn add(&mut self, me: NodeId, changes: Vec<SignedChange>, now: Duration) {
        let (own, forwarded): (Vec<_>, _) =
            changes.into_iter().partition(|change| change.dot.writer.node == me);
        if !own.is_empty() {
            self.last_write = now;
        }
        self.own.add_commit(own, |change| change.path.is_reserved());
        self.forwarded.add_commit(forwarded, |change| terminates_record(change));
    }

    /// Returns when the batch should be pushed, or `None` if it is empty. Local changes to system
    /// records never wait, and neither does a forwarded member removal.
    pub fn due(&self) -> Option<Duration> {
        let usual_delay = self.mean_commit_time * WAIT_COMMITS;
        let own_delay = if self.is_busy { self.busy_delay() } else { usual_delay };
        let forward_delay =
            if self.is_busy_forwarding { usual_delay } else { usual_delay.min(FORWARD_WAIT_MAX) };

        // A sole writer does not batch, and a batch ends early once local writes pause.
        let batches_own = !self.is_stopping && self.active_peer_count() > 0;
        let quiet_at = self.last_write + self.mean_commit_time * QUIET_COMMITS;
        let own_due =
            self.own.deadline(batches_own.then_some(own_delay)).map(|due| due.min(quiet_at));
        let forward_due = self.forwarded.deadline((!self.is_stopping).then_some(forward_delay));
        own_due.into_iter().chain(forward_due).min()
    }

    /// Returns how many other members are pushing: those that pushed since this node's last batch,
    /// or during the wait for that batch, whichever is more.
    fn active_peer_count(&self) -> u32 {
        self.active_peers.len().max(self.active_peers_before) as u32
    }

    /// Returns the delay between pushes for a busy node, one whose last push combined several
    /// commits.
    fn busy_delay(&self) -> Duration {
        let active_peers = self.active_peer_count();
        let commits = BUSY_WAIT_COMMITS.max(BUSY_WAIT_COMMITS_PER_NODE * active_peers);
        let delay_max = (CROWD_WAIT_PER_NODE * active_peers).clamp(WAIT_MAX, CROWD_WAIT_MAX);
        (self.mean_commit_time * commits).min(delay_max)
    }

    /// Takes the changes to push now. `key` is the local node's key.
    pub(super) fn take_batch(&mut self, key: &Keypair, now: Duration) -> Vec<SignedChange> {
        let commits = self.own.commits;
        let mut own = self.own.take_changes(now);
        if commits > 0 {
            self.is_busy = commits > 1;
            let active_peers = mem::take(&mut self.active_peers).len();
            self.active_peers_before = if self.is_busy { active_peers } else { 0 };
        }
        if commits > 1 {
            own = sign_again_in_batches(&own, key);
        }
        if self.forwarded.commits > 0 {
            self.is_busy_forwarding = self.forwarded.commits > 1;
        }
        [self.forwarded.take_changes(now), own].concat()
    }
}

#[cfg(test)]
mod tests {
    use peerage_types::id::DataCenterId;
    use peerage_types::time::Now;

    use super::*;
    use crate::{Actor, Edit, Limits, Path, Replica};

    const MS: Duration = Duration::from_millis(1);
    const SECOND: Duration = Duration::from_secs(1);

    fn test_key() -> Keypair {
        Keypair::from_seed([1; 32])
    }

    /// Returns `count` changes of one writer, each in its own commit.
    fn sample_changes(count: usize) -> Vec<SignedChange> {
        let mut replica = Replica::new(DataCenterId([1; 16]), test_key(), Limits::default());
        let changes = (0..count).map(|n| {
            let set = [("f".parse().unwrap(), "x".repeat(300).into())].into();
            let edit = Edit { set, ..Edit::default() };
            let now = Now { mono: MS, wall_ms: 1_000 };
            let path = format!("x/{n}").parse().unwrap();
            replica.write(&path, edit, Actor::agent(), 1, now).unwrap().0.change.unwrap()
        });
        changes.collect()
    }

    #[test]
    fn write_waits_only_after_a_push_with_other_writers() {
        let mut batcher = PushBatcher::default();
        let changes = sample_changes(SIGNATURE_BATCH_MAX + 1);
        batcher.note_commit(SMOOTHING * MS);
        batcher.note_peer_push(NodeId([2; 32]));
        assert_eq!(batcher.due(), None);
        batcher.add(test_key().node_id(), changes[..1].to_vec(), 5 * MS);
        assert_eq!(batcher.due(), Some(Duration::ZERO), "it is the first");
        assert_eq!(batcher.take_batch(&test_key(), 5 * MS).len(), 1);
        batcher.add(test_key().node_id(), changes[1..2].to_vec(), 5 * MS);
        assert_eq!(batcher.due(), Some(Duration::ZERO), "nobody else writes");
        batcher.note_peer_push(NodeId([2; 32]));
        assert_eq!(batcher.due(), Some((5 + WAIT_COMMITS) * MS));
        (0..SMOOTHING).for_each(|_| batcher.note_commit(Duration::from_secs(9)));
        assert_eq!(batcher.due(), Some(5 * MS + WAIT_MAX));
        batcher.add(test_key().node_id(), changes[2..].to_vec(), 5 * MS);
        assert_eq!(batcher.due(), Some(Duration::ZERO), "it is full");
    }

    /// Returns a batcher whose mean commit time is 1 ms. It pushed `commits` commits at time 0,
    /// then received pushes from `active_peers` members, and has one local change queued at time
    /// `at`.
    fn batcher_after_push(commits: usize, active_peers: u8, at: Duration) -> PushBatcher {
        let mut batcher = PushBatcher::default();
        let changes = sample_changes(3);
        let me = test_key().node_id();
        batcher.note_commit(SMOOTHING * MS);
        batcher.note_peer_push(NodeId([255; 32]));
        changes[..commits]
            .iter()
            .for_each(|change| batcher.add(me, vec![change.clone()], Duration::ZERO));
        batcher.take_batch(&test_key(), Duration::ZERO);
        (0..2 * active_peers).for_each(|n| batcher.note_peer_push(NodeId([n / 2; 32])));
        batcher.add(me, changes[2..].to_vec(), at);
        batcher
    }

    #[test]
    fn busy_delay_grows_with_the_number_of_writers() {
        let due = |commits, active_peers| {
            batcher_after_push(commits, active_peers, CROWD_WAIT_MAX).due().unwrap()
        };
        assert_eq!([due(1, 1), due(1, 31)], [WAIT_COMMITS * MS; 2]);
        assert_eq!(due(2, 1), BUSY_WAIT_COMMITS * MS);
        assert_eq!(due(2, 9), 9 * BUSY_WAIT_COMMITS_PER_NODE * MS);
        assert_eq!(due(2, 100), CROWD_WAIT_MAX);
    }

    /// A busy node keeps its long push delay for one more batch even if no peer pushed in between.
    /// Otherwise each pause between the peers' batches would reset the delay to its minimum.
    #[test]
    fn busy_node_batches_until_peers_are_quiet() {
        let mut batcher = batcher_after_push(2, 9, MS);
        let changes = sample_changes(2);
        let mut next_wait = || {
            batcher.add(test_key().node_id(), changes[..1].to_vec(), SECOND);
            batcher.take_batch(&test_key(), SECOND);
            batcher.add(test_key().node_id(), changes[1..].to_vec(), 2 * SECOND);
            batcher.due().unwrap().saturating_sub(SECOND)
        };
        assert_eq!(next_wait(), 9 * BUSY_WAIT_COMMITS_PER_NODE * MS);
        assert_eq!(next_wait(), Duration::ZERO);
    }

    #[test]
    fn delay_exceeds_half_a_second_only_with_many_peers() {
        for (active_peers, due_ms) in [(1, 500), (20, 500), (24, 600), (100, 800)] {
            let mut batcher = batcher_after_push(2, active_peers, MS);
            for _ in 0..SMOOTHING {
                batcher.note_commit(Duration::from_secs(9));
            }
            assert_eq!(batcher.due(), Some(due_ms * MS), "{active_peers}");
        }
    }

    /// A batch must be sent before it outgrows one signature. Otherwise every member would have to
    /// verify a second signature for a few extra changes.
    #[test]
    fn full_batch_has_one_signature() {
        let mut batcher = batcher_after_push(2, 9, MS);
        batcher.take_batch(&test_key(), MS);
        batcher.note_peer_push(NodeId([2; 32]));
        for commit in sample_changes(2 * SIGNATURE_BATCH_MAX).chunks(3) {
            if batcher.due().is_none_or(|due| due > MS) {
                batcher.add(test_key().node_id(), commit.to_vec(), MS);
            }
        }
        let signed_with = Vec::from_iter(
            batcher.take_batch(&test_key(), MS).iter().map(|change| change.bytes()[1]),
        );
        assert_eq!(signed_with, [63; 63]);
    }

    #[test]
    fn batch_is_sent_soon_after_writes_stop() {
        let mut batcher = batcher_after_push(2, 31, MS);
        // A commit with only remote changes does not extend the delay.
        batcher.add(test_key().node_id(), Vec::new(), 9 * MS);
        assert_eq!(batcher.due(), Some((1 + QUIET_COMMITS) * MS));
    }

    #[test]
    fn forwarded_changes_are_batched_and_keep_signatures() {
        let mut batcher = PushBatcher::default();
        let changes = sample_changes(3);
        let me = Keypair::from_seed([2; 32]);
        batcher.note_commit(SMOOTHING * MS);
        batcher.add(me.node_id(), changes[..1].to_vec(), 5 * MS);
        assert_eq!(batcher.due(), Some(Duration::ZERO));
        batcher.take_batch(&me, MS);
        changes[1..]
            .iter()
            .for_each(|change| batcher.add(me.node_id(), vec![change.clone()], 5 * MS));
        assert_eq!(batcher.due(), Some(MS + FORWARD_WAIT_MAX));
        batcher.disable_batching();
        assert_eq!(batcher.due(), Some(Duration::ZERO));
        let sent = batcher.take_batch(&me, MS);
        assert!(
            sent.iter()
                .map(SignedChange::bytes)
                .eq(changes[1..].iter().map(|change| change.bytes()))
        );
    }

    #[test]
    fn forwarding_waits_longer_only_after_a_push_of_several_commits() {
        let mut batcher = PushBatcher::default();
        let me = Keypair::from_seed([2; 32]);
        batcher.note_commit(SMOOTHING * MS);
        batcher.add(me.node_id(), sample_changes(1), MS);
        batcher.add(me.node_id(), sample_changes(1), MS);
        for wait in [WAIT_COMMITS * MS, FORWARD_WAIT_MAX] {
            batcher.take_batch(&me, MS);
            batcher.add(me.node_id(), sample_changes(1), MS);
            assert_eq!(batcher.due(), Some(MS + wait));
        }
    }

    #[test]
    fn member_removal_is_forwarded_immediately() {
        let mut batcher = PushBatcher::default();
        let me = Keypair::from_seed([2; 32]);
        batcher.note_commit(SMOOTHING * MS);
        batcher.add(me.node_id(), sample_changes(1), 5 * MS);
        batcher.take_batch(&me, MS);
        let mut replica = Replica::new(DataCenterId([1; 16]), test_key(), Limits::default());
        let edit = Edit { set: [("removed".parse().unwrap(), 1.into())].into(), ..Edit::default() };
        let path = Path::of_member(&me.node_id());
        let now = Now { mono: MS, wall_ms: 1_000 };
        let removal = replica.write(&path, edit, Actor::agent(), 1, now).unwrap().0.change;
        batcher.add(me.node_id(), Vec::from_iter(removal), 5 * MS);
        assert_eq!(batcher.due(), Some(Duration::ZERO));
    }

    #[test]
    fn batched_changes_keep_identity_and_share_a_signature() {
        let mut batcher = PushBatcher::default();
        let mut changes = sample_changes(6);
        // Leave a gap, because one signature can only cover consecutive sequence numbers.
        changes.remove(4);
        changes
            .iter()
            .for_each(|change| batcher.add(test_key().node_id(), vec![change.clone()], 5 * MS));
        let sent = batcher.take_batch(&test_key(), MS);
        let read = sent.iter().map(|change| SignedChange::verify(change.bytes()).unwrap());
        assert!(
            read.zip(&changes)
                .all(|(read, change)| read.is_same_change(change) && *read == **change)
        );
        let signed_with = sent.iter().map(|change| change.bytes()[1]).collect::<Vec<_>>();
        assert_eq!(signed_with, [4, 4, 4, 4, 1]);
    }
}
