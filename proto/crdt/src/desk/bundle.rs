//! Push batching, in the manner of Nagle's algorithm (RFC 896).
//!
//! Each push costs every peer a packet and a signature check, however many changes it contains.
//! When several nodes write continuously, that dominates their work. So a write that closely
//! follows the last push waits for more, and all are sent in one frame under one signature.
//!
//! A write after a pause of 0.8 s never waits. Nor do the writes of a sole writer, starting with
//! its second batch after the others stop. Forwarded changes are batched in the same way and keep
//! their signatures.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;

use crate::change::{SIGNED_TOGETHER_MAX, signed_anew};
use crate::{SignedChange, ends_something};

/// Delay after a push, as a multiple of the mean commit time, and (below) its upper limit. The
/// commit time reflects the host's load. After one second, peers would request the changes
/// themselves.
const WAIT_COMMITS: u32 = 16;
const WAIT_MAX: Duration = Duration::from_millis(500);

/// The multiple for local changes if the last push spanned several commits, which shows that
/// batching pays off. Forwarded changes never wait this long, because they wait at every hop.
const BUSY_WAIT_COMMITS: u32 = 48;

/// Delay of a busy node per member that pushed in the meantime, in mean commit times; used if it
/// gives a longer delay. The more members push, the more time each node spends on their pushes.
const BUSY_WAIT_COMMITS_PER_NODE: u32 = 16;

/// Per-member delay limit, and (below) the overall limit, for a busy node when more than twenty
/// members push. These may exceed [`WAIT_MAX`]. With up to 32 members, each node then receives 40
/// pushes per second.
const CROWD_WAIT_PER_NODE: Duration = Duration::from_millis(25);
const CROWD_WAIT_MAX: Duration = Duration::from_millis(800);

/// Time without a local write, in mean commit times, after which a batch is sent early.
const QUIET_COMMITS: u32 = 32;

/// Inverse weight of one sample in the moving average of the commit time (as in RFC 6298).
const SMOOTHING: u32 = 8;

/// Batch size in bytes that triggers an immediate push. A batch is also sent once another commit
/// would not fit under one signature.
const BYTES_MAX: usize = 64 * 1024;

/// Durable changes that are waiting to be pushed. All times are monotonic.
#[derive(Debug, Default)]
pub struct Bundle {
    own: Waiting,
    passed_on: Waiting,
    /// The members that have pushed since this node last pushed its own changes. Bounded by the
    /// roster.
    company: BTreeSet<NodeId>,
    /// Number of members that pushed while this busy node's previous batch waited. They batch too,
    /// so their next push may be a while away.
    company_before: usize,
    /// When the latest local change was added.
    written: Duration,
    /// Whether the last push of local changes spanned several commits.
    is_busy: bool,
    /// Moving average of the commit time. Invariant: [`WAIT_COMMITS`] times this is at most
    /// [`WAIT_MAX`].
    commit: Duration,
    /// Whether the node is about to stop.
    is_stopping: bool,
}

#[derive(Debug, Default)]
struct Waiting {
    changes: Vec<SignedChange>,
    /// Number of commits that the changes belong to.
    commits: usize,
    /// Number of changes in the largest of these commits.
    largest: usize,
    /// Total size of the changes.
    bytes: usize,
    /// Whether any of the changes must be pushed immediately.
    is_urgent: bool,
    /// When this queue was last pushed.
    pushed: Option<Duration>,
}

impl Waiting {
    fn add(&mut self, changes: Vec<SignedChange>, is_urgent: fn(&SignedChange) -> bool) {
        self.commits += usize::from(!changes.is_empty());
        self.largest = self.largest.max(changes.len());
        self.bytes += changes.iter().map(SignedChange::size_bytes).sum::<usize>();
        self.is_urgent |= changes.iter().any(is_urgent);
        self.changes.extend(changes);
    }

    fn due(&self, wait: Option<Duration>) -> Option<Duration> {
        let has_room =
            self.changes.len() + self.largest <= SIGNED_TOGETHER_MAX && self.bytes < BYTES_MAX;
        let wait = wait.filter(|_| has_room && !self.is_urgent);
        let due = self.pushed.zip(wait).map(|(pushed, wait)| pushed + wait);
        (!self.changes.is_empty()).then_some(due.unwrap_or_default())
    }

    fn take(&mut self, now: Duration) -> Vec<SignedChange> {
        let pushed = if self.commits > 0 { Some(now) } else { self.pushed };
        mem::replace(self, Self { pushed, ..Self::default() }).changes
    }
}

impl Bundle {
    /// Records the duration of a commit.
    pub fn note_commit(&mut self, took: Duration) {
        let longest = WAIT_MAX / WAIT_COMMITS;
        let sum = self.commit * (SMOOTHING - 1) + took.min(2 * longest);
        self.commit = (sum / SMOOTHING).min(longest);
    }

    /// Records that another member pushed changes.
    pub fn note_company(&mut self, member: NodeId) {
        self.company.insert(member);
    }

    /// Disables batching because the node is shutting down.
    pub fn end_waiting(&mut self) {
        self.is_stopping = true;
    }

    /// Queues the outgoing changes of one commit. `me` is the local node.
    pub fn add(&mut self, me: NodeId, changes: Vec<SignedChange>, now: Duration) {
        let (own, passed_on): (Vec<_>, _) =
            changes.into_iter().partition(|it| it.dot.writer.node == me);
        if !own.is_empty() {
            self.written = now;
        }
        self.own.add(own, |change| change.path.is_reserved());
        self.passed_on.add(passed_on, |change| ends_something(change));
    }

    /// Returns when the batch should be pushed, or `None` if it is empty. Local changes to system
    /// records never wait, and neither does a forwarded member removal.
    pub fn due(&self) -> Option<Duration> {
        let usual = self.commit * WAIT_COMMITS;
        let own = if self.is_busy { self.busy_wait() } else { usual };
        let [own, passed_on] = [own, usual].map(|wait| (!self.is_stopping).then_some(wait));
        let own = self.own.due(own.filter(|_| self.company() > 0));
        let own = own.map(|due| due.min(self.written + self.commit * QUIET_COMMITS));
        own.into_iter().chain(self.passed_on.due(passed_on)).min()
    }

    /// Returns how many other members pushed since the last batch, or while it waited.
    fn company(&self) -> u32 {
        self.company.len().max(self.company_before) as u32
    }

    /// Returns how long a busy node delays its changes after its last push.
    fn busy_wait(&self) -> Duration {
        let company = self.company();
        let commits = BUSY_WAIT_COMMITS.max(BUSY_WAIT_COMMITS_PER_NODE * company);
        (self.commit * commits).min((CROWD_WAIT_PER_NODE * company).clamp(WAIT_MAX, CROWD_WAIT_MAX))
    }

    /// Takes the changes to push now. `key` is the local node's key.
    pub(super) fn take(&mut self, key: &Keypair, now: Duration) -> Vec<SignedChange> {
        let (commits, mut own) = (self.own.commits, self.own.take(now));
        if commits > 0 {
            self.is_busy = commits > 1;
            let company = mem::take(&mut self.company).len();
            self.company_before = if self.is_busy { company } else { 0 };
        }
        if commits > 1 {
            own = signed_anew(&own, key);
        }
        [self.passed_on.take(now), own].concat()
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

    fn key() -> Keypair {
        Keypair::from_seed([1; 32])
    }

    /// Returns `count` changes of one writer, each in its own commit.
    fn written(count: usize) -> Vec<SignedChange> {
        let mut replica = Replica::new(DataCenterId([1; 16]), key(), Limits::default());
        let write = |n| {
            let set = [("f".parse().unwrap(), "x".repeat(300).into())].into();
            let (edit, now) = (Edit { set, ..Edit::default() }, Now { mono: MS, wall_ms: 1_000 });
            let path = format!("x/{n}").parse().unwrap();
            replica.write(&path, edit, Actor::agent(), 1, now).unwrap().0.change.unwrap()
        };
        (0..count).map(write).collect()
    }

    #[test]
    fn a_write_waits_only_soon_after_a_push_and_while_others_write_too() {
        let (mut bundle, changes) = (Bundle::default(), written(SIGNED_TOGETHER_MAX + 1));
        bundle.note_commit(SMOOTHING * MS);
        bundle.note_company(NodeId([2; 32]));
        assert_eq!(bundle.due(), None);
        bundle.add(key().node_id(), changes[..1].to_vec(), 5 * MS);
        assert_eq!(bundle.due(), Some(Duration::ZERO), "it is the first");
        assert_eq!(bundle.take(&key(), 5 * MS).len(), 1);
        bundle.add(key().node_id(), changes[1..2].to_vec(), 5 * MS);
        assert_eq!(bundle.due(), Some(Duration::ZERO), "nobody else writes");
        bundle.note_company(NodeId([2; 32]));
        assert_eq!(bundle.due(), Some((5 + WAIT_COMMITS) * MS));
        (0..SMOOTHING).for_each(|_| bundle.note_commit(Duration::from_secs(9)));
        assert_eq!(bundle.due(), Some(5 * MS + WAIT_MAX));
        bundle.add(key().node_id(), changes[2..].to_vec(), 5 * MS);
        assert_eq!(bundle.due(), Some(Duration::ZERO), "it is full");
    }

    /// Returns a batcher with a commit time of 1 ms that pushed `commits` commits at time 0. Then
    /// `active_peers` members pushed, and the next local change was written at `at`.
    fn after_a_push(commits: usize, company: u8, at: Duration) -> Bundle {
        let (mut bundle, changes, me) = (Bundle::default(), written(3), key().node_id());
        bundle.note_commit(SMOOTHING * MS);
        bundle.note_company(NodeId([255; 32]));
        changes[..commits].iter().for_each(|it| bundle.add(me, vec![it.clone()], Duration::ZERO));
        bundle.take(&key(), Duration::ZERO);
        (0..2 * company).for_each(|n| bundle.note_company(NodeId([n / 2; 32])));
        bundle.add(me, changes[2..].to_vec(), at);
        bundle
    }

    #[test]
    fn a_write_waits_longer_only_while_pushes_are_of_several_commits_and_the_more_nodes_write() {
        let due = |commits, company| after_a_push(commits, company, CROWD_WAIT_MAX).due().unwrap();
        assert_eq!([due(1, 1), due(1, 31)], [WAIT_COMMITS * MS; 2]);
        assert_eq!(due(2, 1), BUSY_WAIT_COMMITS * MS);
        assert_eq!(due(2, 9), 9 * BUSY_WAIT_COMMITS_PER_NODE * MS);
        assert_eq!(due(2, 100), CROWD_WAIT_MAX);
    }

    /// If the first commit after a batch were pushed alone whenever no peer's batch arrived in
    /// between, the delay would restart from its minimum.
    #[test]
    fn a_busy_node_goes_on_waiting_until_nobody_has_pushed_during_a_whole_bundle() {
        let (mut bundle, changes) = (after_a_push(2, 9, MS), written(2));
        let mut next_wait = || {
            bundle.add(key().node_id(), changes[..1].to_vec(), SECOND);
            bundle.take(&key(), SECOND);
            bundle.add(key().node_id(), changes[1..].to_vec(), 2 * SECOND);
            bundle.due().unwrap().saturating_sub(SECOND)
        };
        assert_eq!(next_wait(), 9 * BUSY_WAIT_COMMITS_PER_NODE * MS);
        assert_eq!(next_wait(), Duration::ZERO);
    }

    #[test]
    fn on_a_slow_disk_a_write_waits_more_than_half_a_second_only_where_many_nodes_push() {
        let due = |company| {
            let mut bundle = after_a_push(2, company, MS);
            (0..SMOOTHING).for_each(|_| bundle.note_commit(Duration::from_secs(9)));
            bundle.due().unwrap()
        };
        assert_eq!([1, 20, 24, 100].map(due), [500, 500, 600, 800].map(|ms| ms * MS));
    }

    /// A batch with a few changes too many would make every member verify a second signature.
    #[test]
    fn a_full_bundle_has_one_signature() {
        let mut bundle = after_a_push(2, 9, MS);
        bundle.take(&key(), MS);
        bundle.note_company(NodeId([2; 32]));
        for commit in written(2 * SIGNED_TOGETHER_MAX).chunks(3) {
            if bundle.due().is_none_or(|due| due > MS) {
                bundle.add(key().node_id(), commit.to_vec(), MS);
            }
        }
        let signed_with = Vec::from_iter(bundle.take(&key(), MS).iter().map(|it| it.bytes()[1]));
        assert_eq!(signed_with, [63; 63]);
    }

    #[test]
    fn a_bundle_leaves_soon_after_its_node_has_stopped_writing() {
        let mut bundle = after_a_push(2, 31, MS);
        // A commit with only remote changes does not extend the delay.
        bundle.add(key().node_id(), Vec::new(), 9 * MS);
        assert_eq!(bundle.due(), Some((1 + QUIET_COMMITS) * MS));
    }

    #[test]
    fn changes_of_others_wait_soon_after_a_push_and_keep_their_signatures() {
        let (mut bundle, changes, me) =
            (Bundle::default(), written(3), Keypair::from_seed([2; 32]));
        bundle.note_commit(SMOOTHING * MS);
        bundle.add(me.node_id(), changes[..1].to_vec(), 5 * MS);
        assert_eq!(bundle.due(), Some(Duration::ZERO));
        bundle.take(&me, MS);
        changes[1..]
            .iter()
            .for_each(|change| bundle.add(me.node_id(), vec![change.clone()], 5 * MS));
        assert_eq!(bundle.due(), Some((1 + WAIT_COMMITS) * MS));
        bundle.end_waiting();
        assert_eq!(bundle.due(), Some(Duration::ZERO));
        let sent = bundle.take(&me, MS);
        assert!(sent.iter().map(SignedChange::bytes).eq(changes[1..].iter().map(|it| it.bytes())));
    }

    #[test]
    fn a_removal_of_a_member_is_passed_on_at_once() {
        let (mut bundle, me) = (Bundle::default(), Keypair::from_seed([2; 32]));
        bundle.note_commit(SMOOTHING * MS);
        bundle.add(me.node_id(), written(1), 5 * MS);
        bundle.take(&me, MS);
        let mut replica = Replica::new(DataCenterId([1; 16]), key(), Limits::default());
        let edit = Edit { set: [("removed".parse().unwrap(), 1.into())].into(), ..Edit::default() };
        let (path, now) = (Path::of_member(&me.node_id()), Now { mono: MS, wall_ms: 1_000 });
        let removal = replica.write(&path, edit, Actor::agent(), 1, now).unwrap().0.change;
        bundle.add(me.node_id(), Vec::from_iter(removal), 5 * MS);
        assert_eq!(bundle.due(), Some(Duration::ZERO));
    }

    #[test]
    fn the_changes_of_a_bundle_are_the_same_ones_and_share_a_signature() {
        let (mut bundle, mut changes) = (Bundle::default(), written(6));
        // One signature can only cover consecutive sequence numbers.
        changes.remove(4);
        changes.iter().for_each(|change| bundle.add(key().node_id(), vec![change.clone()], 5 * MS));
        let sent = bundle.take(&key(), MS);
        let read = sent.iter().map(|change| SignedChange::verify(change.bytes()).unwrap());
        assert!(read.zip(&changes).all(|(read, change)| read.is(change) && *read == **change));
        let signed_with = sent.iter().map(|change| change.bytes()[1]).collect::<Vec<_>>();
        assert_eq!(signed_with, [4, 4, 4, 4, 1]);
    }
}
