//! Tests that the write pipeline releases only durable state, for any order of requests and any
//! commit outcome.

use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::tests::laws::{
    DC, load_replica, new_replica, node_key, set_field_edit, test_actor, test_field, time_at_ms,
};
use crate::{HOLD_MAX, Limits, VersionVector};

const PATHS: [&str; 3] = ["a", "b", "c"];

fn nth_path(n: usize) -> Path {
    PATHS[n % PATHS.len()].parse().unwrap()
}

/// Returns limits with so little history that the replica evicts constantly.
fn minimal_history_limits() -> Limits {
    let history_age = Duration::ZERO;
    Limits { history_changes: 1, history_age, history_bytes: 0, ..Limits::default() }
}

fn new_pipeline<R>() -> WritePipeline<R> {
    WritePipeline::new(Replica::new(DC, node_key(3), minimal_history_limits()))
}

/// Writes a value to documents, as one commit.
fn write_documents<R>(
    pipeline: &mut WritePipeline<R>,
    paths: &[usize],
    value: u8,
    receipt: bool,
) -> AcceptedWrite {
    let edits = paths.iter().map(|n| (nth_path(*n), set_field_edit(0, value))).collect();
    pipeline
        .write(edits, test_actor(), 1, receipt, time_at_ms(1000))
        .expect("the write is in bounds")
}

fn start_commit<R>(pipeline: &mut WritePipeline<R>) -> Arc<Commit> {
    match pipeline.poll() {
        Some(PipelineAction::Commit(commit)) => commit,
        _ => panic!("nothing is to be committed"),
    }
}

fn dots_of(changes: &[SignedChange]) -> Vec<Dot> {
    changes.iter().map(|change| change.dot).collect()
}

/// Returns the changes of one commit by another node.
fn remote_commit(paths: &[usize]) -> Vec<SignedChange> {
    let edits = paths.iter().map(|n| (nth_path(*n), set_field_edit(1, 1))).collect();
    let (_, outputs) = new_replica(0).write_all(edits, test_actor(), 1, time_at_ms(1000)).unwrap();
    outputs.send
}

#[test]
fn requests_during_a_commit_join_the_next() {
    let mut pipeline = new_pipeline();
    let first =
        write_documents(&mut pipeline, &[0], 1, false).written.remove(0).change.unwrap().dot;
    pipeline.reply_after_commit("first");
    let commit = start_commit(&mut pipeline);
    assert_eq!(commit.ops.len(), 1);
    let second = write_documents(&mut pipeline, &[1, 2], 2, true).asked;
    pipeline.reply_after_commit("second");
    assert!(pipeline.poll().is_none(), "one commit runs at a time");
    let released = pipeline.committed();
    assert_eq!((dots_of(&released.push), dots_of(&released.news)), (vec![first], vec![first]));
    assert_eq!((released.replies, released.ask.len()), (vec!["first"], 0));
    let Some(PipelineAction::Commit(commit)) = pipeline.poll() else {
        panic!("the second write waits")
    };
    assert_eq!(commit.ops.len(), 2);
    let released = pipeline.committed();
    assert_eq!((released.replies, released.push.len()), (vec!["second"], 0));
    assert_eq!(BTreeSet::from_iter(dots_of(&released.ask)), second);
    assert!(pipeline.poll().is_none());
}

#[test]
fn only_reads_that_saw_a_local_write_wait() {
    let mut pipeline = new_pipeline();
    assert_eq!(pipeline.release_or_hold_read_reply("before"), Some("before"));
    assert!(pipeline.merge(remote_commit(&[0]), false, time_at_ms(1000)));
    assert_eq!(pipeline.release_or_hold_read_reply("of others"), Some("of others"));
    let _ = write_documents(&mut pipeline, &[1], 1, false);
    assert_eq!(pipeline.release_or_hold_read_reply("gathered"), None);
    let _ = start_commit(&mut pipeline);
    assert_eq!(pipeline.release_or_hold_read_reply("committing"), None);
    assert_eq!(pipeline.committed().replies, ["gathered"]);
    let Some(PipelineAction::Release(released)) = pipeline.poll() else {
        panic!("nothing is left to store")
    };
    assert_eq!((released.replies, released.stored), (vec!["committing"], false));
    assert_eq!(pipeline.release_or_hold_read_reply("after"), Some("after"));
}

#[test]
fn only_remote_changes_notify_early_until_a_failure() {
    let mut pipeline = new_pipeline::<()>();
    let theirs = remote_commit(&[0]);
    let _ = (write_documents(&mut pipeline, &[1], 1, false), start_commit(&mut pipeline));
    assert_eq!(
        (pipeline.take_early_notifications().len(), pipeline.committed().news.len()),
        (0, 1)
    );
    let _ = (pipeline.merge(theirs.clone(), true, time_at_ms(1000)), start_commit(&mut pipeline));
    assert_eq!(
        (dots_of(&pipeline.take_early_notifications()), pipeline.take_early_notifications().len()),
        (dots_of(&theirs), 0)
    );
    let _ = (pipeline.failed(), pipeline.reloaded(Disk::default().load_replica()));
    let _ = (pipeline.merge(theirs, true, time_at_ms(1000)), start_commit(&mut pipeline));
    assert_eq!(
        (pipeline.take_early_notifications().len(), pipeline.committed().news.len()),
        (0, 1)
    );
}

#[test]
fn noop_write_with_receipt_pushes_existing_change() {
    let mut pipeline = new_pipeline::<()>();
    let stands =
        write_documents(&mut pipeline, &[0], 1, false).written.remove(0).change.unwrap().dot;
    let _ = (start_commit(&mut pipeline), pipeline.committed());
    assert!(write_documents(&mut pipeline, &[0], 1, false).asked.is_empty());
    assert!(pipeline.poll().is_none());
    assert_eq!(write_documents(&mut pipeline, &[0], 1, true).asked, [stands].into());
    let Some(PipelineAction::Release(released)) = pipeline.poll() else {
        panic!("there is nothing to store")
    };
    assert_eq!((dots_of(&released.ask), released.push.len()), (vec![stands], 0));
}

#[test]
fn incomplete_commit_is_notified_after_timeout() {
    let mut pipeline = new_pipeline::<()>();
    pipeline.merge([remote_commit(&[0, 1]).remove(0)], false, time_at_ms(1000));
    let _ = start_commit(&mut pipeline);
    assert!(pipeline.committed().news.is_empty());
    let due = pipeline.overdue_at().unwrap();
    assert!(pipeline.notify_overdue(time_at_ms(1000)).is_empty());
    assert_eq!(pipeline.notify_overdue(Now { mono: due, wall_ms: 1000 }).len(), 1);
    let Some(PipelineAction::Release(released)) = pipeline.poll() else {
        panic!("there is nothing to store")
    };
    assert_eq!(released.news.len(), 1);
    assert_eq!(pipeline.overdue_at(), None);
}

/// The change that completes a multi-document commit is lost in a failed disk write. The commit's
/// earlier changes must not count as notified, or watchers would never see them.
#[test]
fn failed_commit_does_not_lose_notifications() {
    let mut pipeline = new_pipeline();
    let changes = remote_commit(&[0, 1]);
    pipeline.merge([changes[0].clone()], false, time_at_ms(1000));
    let first = start_commit(&mut pipeline);
    assert!(pipeline.committed().news.is_empty());
    pipeline.merge([changes[1].clone()], false, time_at_ms(1000));
    pipeline.reply_after_commit("merged");
    let _ = start_commit(&mut pipeline);
    pipeline.reply_after_commit("decided meanwhile");
    assert_eq!(pipeline.failed(), ["merged", "decided meanwhile"]);
    assert!(pipeline.poll().is_none(), "the disk is read first");
    let mut disk = Disk::default();
    disk.apply_commit(&first);
    assert!(pipeline.reloaded(disk.load_replica()).is_empty());
    assert!(pipeline.replica().change(&changes[1].dot).is_none());
    pipeline.merge([changes[1].clone()], false, time_at_ms(1000));
    let _ = start_commit(&mut pipeline);
    assert_eq!(dots_of(&pipeline.committed().news), dots_of(&changes));
}

/// A model of the state on disk.
#[derive(Debug, Default)]
struct Disk {
    changes: BTreeMap<Dot, Arc<[u8]>>,
    seen: VersionVector,
    /// Every change that was ever stored, including superseded ones.
    ever_stored: BTreeSet<Dot>,
}

impl Disk {
    fn apply_commit(&mut self, commit: &Commit) {
        for op in &commit.ops {
            match op {
                StoreOp::Put(change) => {
                    self.changes.insert(change.dot, change.bytes());
                    self.ever_stored.insert(change.dot);
                }
                StoreOp::Forget(dot) => drop(self.changes.remove(dot)),
                StoreOp::Seen(writer, seq) => drop(self.seen.raise(*writer, *seq)),
                StoreOp::Tally(_) => {}
                StoreOp::Cut(_) | StoreOp::Floor(_) => {
                    unreachable!("these tests run no GC rounds")
                }
            }
        }
    }

    fn has_stored(&self, dot: &Dot) -> bool {
        self.ever_stored.contains(dot) || self.seen.covers(dot)
    }

    fn load_replica(&self) -> Replica {
        let changes =
            self.changes.values().map(|bytes| SignedChange::decode_trusted(bytes.clone()).unwrap());
        load_replica(3, minimal_history_limits(), changes, self.seen.clone(), 1000)
    }
}

/// A request to the pipeline, or the outcome of a commit.
#[derive(Debug, Clone)]
enum Input {
    Write {
        paths: u8,
        value: u8,
        receipt: bool,
    },
    Merge {
        change: prop::sample::Index,
        proof: bool,
    },
    Session {
        peer: usize,
    },
    Compact,
    Read,
    Wait,
    Next,
    Committed,
    /// The commit fails. If `kept` is set, it reaches the disk anyway.
    Failed {
        kept: bool,
    },
}

fn arbitrary_inputs() -> impl Strategy<Value = Vec<Input>> {
    let index = any::<prop::sample::Index>;
    let input = prop_oneof![
        4 => (1u8..8, 0u8..3, any::<bool>())
            .prop_map(|(paths, value, receipt)| Input::Write { paths, value, receipt }),
        4 => (index(), prop::bool::weighted(0.2))
            .prop_map(|(change, proof)| Input::Merge { change, proof }),
        1 => (0usize..2).prop_map(|peer| Input::Session { peer }),
        1 => Just(Input::Compact),
        3 => Just(Input::Read),
        1 => Just(Input::Wait),
        6 => Just(Input::Next),
        4 => Just(Input::Committed),
        1 => any::<bool>().prop_map(|kept| Input::Failed { kept }),
    ];
    prop::collection::vec(input, 1..60)
}

/// Returns two other nodes and all their changes.
fn peers_with_changes() -> ([Replica; 2], Vec<SignedChange>) {
    let mut peers = [new_replica(0), new_replica(1)];
    let mut changes = Vec::new();
    for n in 0..12u8 {
        let paths = (0..PATHS.len()).filter(|path| (n + 1) >> path & 1 == 1);
        let value = |path| (test_field(path as u8), json!(n.to_string().repeat(60)));
        let edit = |path| Edit { set: [value(path)].into(), ..Edit::default() };
        let edits = paths.map(|n| (nth_path(n), edit(n))).collect();
        let writer = &mut peers[usize::from(n % 2)];
        let (_, outputs) =
            writer.write_all(edits, test_actor(), 1, time_at_ms(1000 + u64::from(n))).unwrap();
        changes.extend(outputs.send);
    }
    (peers, changes)
}

/// A reply to a caller, with the changes that must be durable before it is sent.
#[derive(Debug)]
enum Reply {
    /// The reply to a write or merge. `upon` lists the changes that the replica held when it
    /// applied the request, and `wrote` the changes that the request produced.
    Decided { upon: BTreeSet<Dot>, wrote: BTreeSet<Dot> },
    /// A read saw these local writes.
    Showed(BTreeSet<Dot>),
}

/// Drives a pipeline and checks all of its outputs.
struct PipelineHarness {
    pipeline: WritePipeline<Reply>,
    disk: Disk,
    now: Now,
    incarnation: u64,
    requests: usize,
    replies: usize,
    notified: BTreeSet<Dot>,
    pushed: BTreeSet<Dot>,
}

impl PipelineHarness {
    fn new() -> Self {
        Self {
            pipeline: new_pipeline(),
            disk: Disk::default(),
            now: time_at_ms(2000),
            incarnation: 1,
            requests: 0,
            replies: 0,
            notified: BTreeSet::new(),
            pushed: BTreeSet::new(),
        }
    }

    /// Returns the changes in the replica, durable or not.
    fn applied_dots(&self) -> BTreeSet<Dot> {
        let log = self.pipeline.replica().log.iter();
        log.flat_map(|(writer, log)| log.keys().map(|seq| Dot { writer: *writer, seq: *seq }))
            .collect()
    }

    fn local_dots(&self) -> BTreeSet<Dot> {
        let me = self.pipeline.replica().node_id();
        self.applied_dots().into_iter().filter(|dot| dot.writer.node == me).collect()
    }

    fn queue_reply(&mut self, wrote: BTreeSet<Dot>) {
        self.requests += 1;
        let upon = self.applied_dots();
        self.pipeline.reply_after_commit(Reply::Decided { upon, wrote });
    }

    fn handle_input(&mut self, input: Input, peers: &[Replica], changes: &[SignedChange]) {
        let at = self.now;
        match input {
            Input::Write { paths, value, receipt } => {
                let paths = (0..PATHS.len()).filter(|path| paths >> path & 1 == 1);
                let edits = paths.map(|n| (nth_path(n), set_field_edit(0, value))).collect();
                let written =
                    self.pipeline.write(edits, test_actor(), self.incarnation, receipt, at);
                let written = written.expect("the write is in bounds").written;
                let wrote = written.into_iter().filter_map(|written| written.change);
                self.queue_reply(wrote.map(|change| change.dot).collect());
            }
            Input::Merge { change, proof } => {
                let change = changes[change.index(changes.len())].clone();
                let all = match proof {
                    true => self.pipeline.merge_proof([change], true, at),
                    false => self.pipeline.merge([change], true, at),
                };
                assert!(all);
                self.queue_reply(BTreeSet::new());
            }
            Input::Session { peer } => {
                let of_peer =
                    |change: &&SignedChange| change.dot.writer.node == peers[peer].node_id();
                self.pipeline.merge(changes.iter().filter(of_peer).cloned(), false, at);
                self.pipeline.absorb(&peers[peer].delta(&VersionVector::default()).1);
                self.queue_reply(BTreeSet::new());
            }
            Input::Compact => {
                self.pipeline.compact();
                self.queue_reply(BTreeSet::new());
            }
            Input::Read => {
                self.requests += 1;
                let showed = Reply::Showed(self.local_dots());
                if let Some(reply) = self.pipeline.release_or_hold_read_reply(showed) {
                    self.check_reply(reply);
                }
            }
            Input::Wait => {
                self.now.mono += HOLD_MAX;
                let _ = self.pipeline.notify_overdue(self.now);
            }
            Input::Next => match (self.pipeline.commit_in_flight().is_some(), self.pipeline.poll())
            {
                (true, next) => assert!(next.is_none(), "two commits run at once"),
                (false, Some(PipelineAction::Release(released))) => self.check_outputs(released),
                (false, _) => {}
            },
            Input::Committed => {
                if let Some(commit) = self.pipeline.commit_in_flight() {
                    self.disk.apply_commit(commit);
                    let released = self.pipeline.committed();
                    self.check_outputs(released);
                }
            }
            Input::Failed { kept } => {
                let Some(commit) = self.pipeline.commit_in_flight() else { return };
                if kept {
                    self.disk.apply_commit(commit);
                }
                self.replies += self.pipeline.failed().len();
                self.incarnation += 1;
                let unnotified = self.pipeline.reloaded(self.disk.load_replica());
                self.check_notifications(&unnotified);
            }
        }
        assert!(
            self.disk.load_replica().vector().dominates(self.pipeline.replica().durable_vector())
        );
    }

    fn check_outputs(&mut self, released: PostCommit<Reply>) {
        let PostCommit { news: changes_to_notify, push, ask, replies, .. } = released;
        self.check_notifications(&changes_to_notify);
        for change in push.iter().chain(&ask) {
            assert!(self.disk.has_stored(&change.dot), "{change:?} is pushed and is not on disk");
            self.pushed.insert(change.dot);
        }
        replies.into_iter().for_each(|reply| self.check_reply(reply));
    }

    fn check_notifications(&mut self, changes_to_notify: &[SignedChange]) {
        for change in changes_to_notify {
            assert!(self.disk.has_stored(&change.dot), "{change:?} is notified but not on disk");
            assert!(self.notified.insert(change.dot), "{change:?} is notified twice");
        }
    }

    fn check_reply(&mut self, reply: Reply) {
        self.replies += 1;
        let (Reply::Decided { upon: dots, .. } | Reply::Showed(dots)) = &reply;
        for dot in dots {
            assert!(self.disk.has_stored(dot), "{dot:?} is in a reply but not on disk");
        }
        if let Reply::Decided { wrote, .. } = reply {
            assert!(wrote.is_subset(&self.pushed), "a write is acknowledged and not pushed");
        }
    }

    /// Runs the pipeline until all commits and notifications have finished.
    fn run_until_idle(&mut self) {
        for input in [Input::Committed, Input::Wait] {
            self.handle_input(input, &[], &[]);
            while let Some(next) = self.pipeline.poll() {
                match next {
                    PipelineAction::Release(released) => self.check_outputs(released),
                    PipelineAction::Commit(_) => self.handle_input(Input::Committed, &[], &[]),
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn only_durable_state_is_released(inputs in arbitrary_inputs()) {
        let (peers, changes) = peers_with_changes();
        let mut harness = PipelineHarness::new();
        for input in inputs {
            harness.handle_input(input, &peers, &changes);
        }
        harness.run_until_idle();
        prop_assert_eq!(harness.requests, harness.replies, "every request gets exactly one reply");
        let decided = harness.applied_dots();
        prop_assert!(decided.is_subset(&harness.notified), "every applied change is notified");
        prop_assert_eq!(harness.pipeline.replica().digest(), harness.disk.load_replica().digest());
        prop_assert!(harness.pipeline.replica().undurable.is_empty());
    }
}

#[test]
fn remote_settings_are_forwarded_once_and_before_their_commit() {
    let mut pipeline = new_pipeline::<()>();
    let changes = remote_commit(&[0, 1]);
    pipeline.merge(changes.clone(), true, time_at_ms(1000));
    assert_eq!(dots_of(&pipeline.take_early_forwards()), dots_of(&changes));
    start_commit(&mut pipeline);
    assert!(pipeline.committed().push.is_empty());
}

#[test]
fn early_forwarding_neither_reveals_nor_overtakes_a_local_write() {
    for is_committing in [false, true] {
        let mut pipeline = new_pipeline::<()>();
        write_documents(&mut pipeline, &[2], 1, false);
        if is_committing {
            start_commit(&mut pipeline);
        }
        pipeline.merge(remote_commit(&[0]), true, time_at_ms(1000));
        assert!(pipeline.take_early_forwards().is_empty());
    }
}

#[test]
fn local_setting_is_pushed_once_and_acknowledged_only_after_its_commit() {
    let mut pipeline = new_pipeline();
    write_documents(&mut pipeline, &[0, 1], 1, false);
    pipeline.reply_after_commit("written");
    assert!(pipeline.take_early_pushes().is_empty(), "the commit has not begun");

    start_commit(&mut pipeline);
    assert_eq!(pipeline.take_early_pushes().len(), 2);

    let released = pipeline.committed();
    assert!(released.push.is_empty());
    assert_eq!((released.replies, released.news.len()), (vec!["written"], 2));
}

#[test]
fn commit_with_a_system_record_or_a_receipt_is_pushed_only_when_durable() {
    for (path, receipt) in [(Path::of_member(&node_key(1).node_id()), false), (nth_path(1), true)] {
        let mut pipeline = new_pipeline::<()>();
        let edits = vec![(nth_path(0), set_field_edit(0, 1)), (path, set_field_edit(0, 1))];
        pipeline.write(edits, test_actor(), 1, receipt, time_at_ms(1000)).unwrap();
        start_commit(&mut pipeline);

        assert!(pipeline.take_early_pushes().is_empty());
        let released = pipeline.committed();
        assert_eq!(released.push.len() + released.ask.len(), 2);
    }
}
