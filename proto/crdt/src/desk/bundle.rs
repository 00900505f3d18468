//! Which changes are pushed together.
//!
//! A push costs every other node a packet and a signature check, whether it has one change or many.
//! While several nodes write all the time, that is most of their work. So a write that follows
//! closely on the last push waits for more, and all are pushed in one frame, under one signature (the
//! idea of Nagle's algorithm, RFC 896). A write after a pause of 0.8 s never waits. Neither do the
//! writes of a node that is the only one to write, from its second bundle after the others have stopped.
//! Changes that this node passes on for others wait in the same way, and keep their signatures.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;

use crate::change::{SIGNED_TOGETHER_MAX, signed_anew};
use crate::{SignedChange, ends_something};

/// How long changes wait after a push: so many times as long as commits lately took, and at most.
/// Commits take long where the host is busy. After a second, other nodes would ask for the changes.
const WAIT_COMMITS: u32 = 16;
const WAIT_MAX: Duration = Duration::from_millis(500);

/// The same for this node's own changes, where its last push was of several commits: waiting has paid.
/// Changes that are passed on never wait so long, since they wait on every node on their way.
const BUSY_WAIT_COMMITS: u32 = 48;

/// The more members push changes, the more of a node's time goes into their pushes. So a busy node waits as
/// long as so many commits take for each member that pushed meanwhile, if that is longer.
const BUSY_WAIT_COMMITS_PER_NODE: u32 = 16;

/// Where more than twenty members push, a busy node may wait longer than [`WAIT_MAX`]: so long for each of them,
/// and at most. Each node then gets 40 pushes in a second, from up to 32 members.
const CROWD_WAIT_PER_NODE: Duration = Duration::from_millis(25);
const CROWD_WAIT_MAX: Duration = Duration::from_millis(800);

/// A bundle leaves earlier where its node has written nothing for as long as so many commits take.
const QUIET_COMMITS: u32 = 32;

/// One commit counts for this part of the mean (as in RFC 6298).
const SMOOTHING: u32 = 8;

/// A bundle leaves at once when it has so many bytes, or when one signature would not cover another commit.
const BYTES_MAX: usize = 64 * 1024;

/// The changes that are on this node's disk, and not pushed yet. Times are on the monotonic clock.
#[derive(Debug, Default)]
pub struct Bundle {
    own: Waiting,
    passed_on: Waiting,
    /// The members that pushed changes since this node pushed its own. Bounded by the roster.
    company: BTreeSet<NodeId>,
    /// How many members had pushed while the last bundle of a busy node waited. They bundle, too, so their
    /// next pushes may be far off.
    company_before: usize,
    /// When this node's latest change was added.
    written: Duration,
    /// Whether the last push of this node's own changes was of several commits.
    is_busy: bool,
    /// How long commits lately took. Invariant: [`WAIT_COMMITS`] of them take at most [`WAIT_MAX`].
    commit: Duration,
    /// Whether the node is about to stop.
    is_stopping: bool,
}

#[derive(Debug, Default)]
struct Waiting {
    changes: Vec<SignedChange>,
    /// Of how many commits they are.
    commits: usize,
    /// How many changes the largest of these commits has.
    largest: usize,
    /// How many bytes they have.
    bytes: usize,
    /// Whether one of them must not wait.
    is_urgent: bool,
    /// When such changes were last pushed.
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
    /// A commit took so long.
    pub fn note_commit(&mut self, took: Duration) {
        let longest = WAIT_MAX / WAIT_COMMITS;
        let sum = self.commit * (SMOOTHING - 1) + took.min(2 * longest);
        self.commit = (sum / SMOOTHING).min(longest);
    }

    /// Another member pushed changes.
    pub fn note_company(&mut self, member: NodeId) {
        self.company.insert(member);
    }

    /// The node is about to stop: from now on nothing waits.
    pub fn end_waiting(&mut self) {
        self.is_stopping = true;
    }

    /// Takes in what the node `me` is to push of one commit.
    pub fn add(&mut self, me: NodeId, changes: Vec<SignedChange>, now: Duration) {
        let (own, passed_on): (Vec<_>, _) =
            changes.into_iter().partition(|it| it.dot.writer.node == me);
        if !own.is_empty() {
            self.written = now;
        }
        self.own.add(own, |change| change.path.is_reserved());
        self.passed_on.add(passed_on, |change| ends_something(change));
    }

    /// When the bundle is to leave; none while it is empty. What this node writes into the records
    /// of the Data Center, such as its members, never waits; nor does a removal of a member.
    pub fn due(&self) -> Option<Duration> {
        let usual = self.commit * WAIT_COMMITS;
        let own = if self.is_busy { self.busy_wait() } else { usual };
        let [own, passed_on] = [own, usual].map(|wait| (!self.is_stopping).then_some(wait));
        let own = self.own.due(own.filter(|_| self.company() > 0));
        let own = own.map(|due| due.min(self.written + self.commit * QUIET_COMMITS));
        own.into_iter().chain(self.passed_on.due(passed_on)).min()
    }

    /// How many other members pushed since the last bundle, or while that one waited.
    fn company(&self) -> u32 {
        self.company.len().max(self.company_before) as u32
    }

    /// How long the changes of a busy node wait after its last push.
    fn busy_wait(&self) -> Duration {
        let company = self.company();
        let commits = BUSY_WAIT_COMMITS.max(BUSY_WAIT_COMMITS_PER_NODE * company);
        (self.commit * commits).min((CROWD_WAIT_PER_NODE * company).clamp(WAIT_MAX, CROWD_WAIT_MAX))
    }

    /// The changes to be pushed now. `key` is that of this node.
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

    /// Changes of one writer, each of a commit of its own.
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

    /// A bundle whose commits take 1 ms. It pushed so many commits at the time 0, and then so many other
    /// members pushed. Its next change was written at the time `at`.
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

    /// The first commit after a bundle used to be pushed alone if no other bundle had come in between. The
    /// waits then began anew from the shortest one.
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

    /// A bundle used to leave with a few changes too many, and all members checked a second signature for these.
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
        // A commit of other nodes' changes puts nothing off.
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
        // The numbers of the changes under one signature follow on each other.
        changes.remove(4);
        changes.iter().for_each(|change| bundle.add(key().node_id(), vec![change.clone()], 5 * MS));
        let sent = bundle.take(&key(), MS);
        let read = sent.iter().map(|change| SignedChange::verify(change.bytes()).unwrap());
        assert!(read.zip(&changes).all(|(read, change)| read.is(change) && *read == **change));
        let signed_with = sent.iter().map(|change| change.bytes()[1]).collect::<Vec<_>>();
        assert_eq!(signed_with, [4, 4, 4, 4, 1]);
    }
}
