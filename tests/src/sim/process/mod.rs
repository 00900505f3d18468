//! A simulated agent: the real write pipeline, driven as the agent's replica task drives it, plus
//! minimal stand-ins for peer authentication, sync sessions and operator requests. It uses no
//! threads and never blocks.
//!
//! An action that must wait for a commit is queued in the pipeline as a reply (`DeferredAction`) and runs
//! when the pipeline returns it.

mod gc_round;
mod peer_auth;
mod session;

use std::collections::{BTreeMap, BTreeSet};

use peerage_cluster::roster::{self, MembershipState, Roster};
use peerage_crdt::pipeline::{AcceptedWrite, PipelineAction, PostCommit, WritePipeline};
use peerage_crdt::sync::ProvenVector;
use peerage_crdt::{
    Actor, Commit, Dot, Edit, GcCertificate, Path, Replica, SignedChange, WriteError, Writer,
};
use peerage_types::id::NodeId;
use peerage_types::time::Now;

use self::gc_round::PendingGcRound;
use self::session::SimSyncSession;
use super::injected_bugs::InjectedBug;
use super::network::Body;

/// Maximum number of admission records that a node attaches to a message to prove its membership.
const ADMISSION_CHAIN_MAX: usize = 8;

/// An output of a process, which the simulation carries out or checks.
#[derive(Debug)]
pub enum Effect {
    /// Send a message to another node.
    Send {
        /// The receiver.
        to: NodeId,
        /// The changes that admitted this node.
        vouched: Vec<SignedChange>,
        /// The payload.
        body: Body,
    },
    /// The write with this change ID was acknowledged to its caller.
    Acknowledge(Dot),
    /// A local read returned these changes, all of which this node wrote itself.
    Show(Vec<Dot>),
    /// This process accepted a message from the node with this ID.
    Admit(NodeId),
    /// A sync session completed. After the first one, this node has joined.
    Joined,
    /// This node has resynced from a member's snapshot.
    Resynced,
    /// Asks the simulation to store the pending commit, and then to call [`Process::on_stored`] or
    /// [`Process::on_store_failed`].
    Store,
}

/// An action deferred until a commit is durable.
#[derive(Debug)]
enum DeferredAction {
    Acknowledge(Dot),
    Show(Vec<Dot>),
    /// A batch of changes from this sync session was merged. The session ends if the commit fails.
    Merged {
        session: u64,
    },
    /// All changes from this sync session are stored, so the peer's version vector can be merged
    /// into ours.
    Absorb {
        session: u64,
        seen: ProvenVector,
    },
    /// The snapshot received in this sync session has replaced the state on disk.
    Resynced {
        session: u64,
    },
    /// A GC certificate is stored and can be broadcast.
    BroadcastCertificate(GcCertificate),
    /// The peer's GC certificates are stored, so the sync session can restart with a new summary.
    Reopen {
        session: u64,
    },
    SyncWithNewcomer {
        newcomer: NodeId,
        session: u64,
    },
    Send {
        to: NodeId,
        body: Body,
    },
    /// An unknown sender attached admission records to prove its membership, and one of them is now
    /// stored. The remaining records are processed next, and then the message itself.
    Authenticate {
        from: NodeId,
        vouched: Vec<SignedChange>,
        body: Body,
    },
}

/// One run of an agent on a host, from start to exit.
#[derive(Debug)]
pub struct Process {
    /// Distinguishes this run from earlier ones on the same host.
    pub run: u64,
    incarnation: u64,
    bug: Option<InjectedBug>,
    pipeline: WritePipeline<DeferredAction>,
    /// Whether this node has joined the cluster, that is, completed at least one sync session with
    /// a member.
    joined: bool,
    /// The roster as of the last published commit.
    roster: Roster,
    sessions: BTreeMap<u64, SimSyncSession>,
    /// The GC round that this node has proposed.
    gc_round: Option<PendingGcRound>,
    /// The changes published to local watchers.
    published: BTreeSet<Dot>,
    /// Changes that a peer sent to prove its membership. They are published at once, even if other
    /// changes of the same commit have not arrived.
    proofs: BTreeSet<Dot>,
}

impl Process {
    /// Creates an agent from a recovered replica and the `joined` flag on disk.
    pub fn new(
        run: u64,
        incarnation: u64,
        replica: Replica,
        joined: bool,
        bug: Option<InjectedBug>,
    ) -> Self {
        Self {
            run,
            incarnation,
            bug,
            joined,
            roster: Roster::of(&replica),
            pipeline: WritePipeline::new(replica),
            sessions: BTreeMap::new(),
            gc_round: None,
            published: BTreeSet::new(),
            proofs: BTreeSet::new(),
        }
    }

    /// Returns the replica.
    pub fn replica(&self) -> &Replica {
        self.pipeline.replica()
    }

    /// Returns the roster as of the last commit.
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Returns the roster including uncommitted changes, on which decisions are based.
    pub fn pending_roster(&self) -> Roster {
        self.roster.with_changes(self.replica(), self.replica().unnotified_records())
    }

    /// Returns whether this node has joined and is a current member of its own roster.
    pub fn is_member(&self) -> bool {
        self.joined && self.roster.is_current(&self.replica().node_id())
    }

    /// Returns whether this node knows that it was removed, and so no longer communicates.
    pub fn knows_it_was_removed(&self) -> bool {
        let me = self.roster.member(&self.replica().node_id());
        me.is_some_and(|m| matches!(m.standing, MembershipState::Removed(_)))
    }

    /// Returns whether a resync is in progress, during which requests must wait.
    pub fn is_resyncing(&self) -> bool {
        self.pipeline.remaining_capacity() == 0
    }

    /// Returns the digest that nodes compare to detect divergence.
    pub fn digest(&self) -> String {
        self.replica().digest()
    }

    /// Returns the other current members, or nothing if this node has not joined or was removed.
    pub fn peers(&self) -> Vec<NodeId> {
        let me = self.replica().node_id();
        let others = self.roster.current().map(|m| m.id).filter(|id| *id != me);
        if self.joined && !self.knows_it_was_removed() { others.collect() } else { Vec::new() }
    }

    /// Writes `edits` as one commit, to be acknowledged once stored, and returns the changes. An
    /// edit that changes nothing yields no change, but is still acknowledged only once the existing
    /// change is stored.
    ///
    /// # Errors
    /// Those of [`Replica::write_all`].
    pub fn write_edits(
        &mut self,
        edits: Vec<(Path, Edit)>,
        now: Now,
    ) -> Result<(Vec<SignedChange>, Vec<Effect>), WriteError> {
        let actor = Actor { who: "root".into(), via: "simulation".into() };
        let paths: Vec<Path> = edits.iter().map(|(path, _)| path.clone()).collect();
        let accepted = self.pipeline.write(edits, actor, self.incarnation, false, now)?;
        let AcceptedWrite { written, .. } = accepted;
        let dots = written.iter().filter_map(|written| match &written.change {
            Some(change) => Some(change.dot),
            None => self.latest_change(&written.path),
        });
        let dots: Vec<Dot> = dots.collect();
        let changes: Vec<_> = written.into_iter().filter_map(|written| written.change).collect();
        let mut effects = Vec::new();
        match self.bug {
            Some(InjectedBug::PushesBeforeCommit) => self.push_to_peers(&changes, &mut effects),
            Some(InjectedBug::AcknowledgesBeforeCommit) => {
                effects.extend(dots.iter().copied().map(Effect::Acknowledge));
            }
            _ => {}
        }
        dots.into_iter()
            .for_each(|dot| self.pipeline.reply_after_commit(DeferredAction::Acknowledge(dot)));
        self.simulate_read(&paths, &mut effects);
        self.drive_pipeline(now, &mut effects);
        Ok((changes, effects))
    }

    fn latest_change(&self, path: &Path) -> Option<Dot> {
        Some(self.replica().document(path)?.history().last()?.0.dot)
    }

    /// Simulates a local read of the documents at `paths`. Only this writer's changes are reported,
    /// because received ones may be visible before they are stored here. Those include the changes
    /// of an earlier incarnation that this node's disk has lost.
    fn simulate_read(&mut self, paths: &[Path], effects: &mut Vec<Effect>) {
        let me = Writer { node: self.replica().node_id(), incarnation: self.incarnation };
        let documents = paths.iter().filter_map(|path| self.replica().document(path));
        let visible_dots = documents.flat_map(|document| document.fields()).map(|(_, _, c)| c.dot);
        let visible_dots: Vec<Dot> = visible_dots.filter(|dot| dot.writer == me).collect();
        if self.bug == Some(InjectedBug::ShowsBeforeCommit) {
            effects.push(Effect::Show(visible_dots));
        } else if let Some(DeferredAction::Show(visible_dots)) =
            self.pipeline.release_or_hold_read_reply(DeferredAction::Show(visible_dots))
        {
            effects.push(Effect::Show(visible_dots));
        }
    }

    /// Opens a sync session with a newly admitted node as soon as its admission is stored.
    pub fn sync_with_newcomer(&mut self, newcomer: NodeId, session: u64, now: Now) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.pipeline.reply_after_commit(DeferredAction::SyncWithNewcomer { newcomer, session });
        self.drive_pipeline(now, &mut effects);
        effects
    }

    /// Polls the write pipeline after an input and handles its outputs.
    fn drive_pipeline(&mut self, now: Now, effects: &mut Vec<Effect>) {
        while let Some(next) = self.pipeline.poll() {
            match next {
                PipelineAction::Commit(_) => {
                    effects.push(Effect::Store);
                    let early = self.pipeline.take_early_pushes();
                    if self.bug != Some(InjectedBug::PushesBeforeCommit) {
                        self.push_to_peers(&early, effects);
                    }
                }
                PipelineAction::Release(post_commit) => {
                    self.run_post_commit(post_commit, now, effects)
                }
            }
        }
    }

    /// Returns the commit that is being stored.
    pub fn pending_commit(&self) -> Option<&Commit> {
        self.pipeline.commit_in_flight()
    }

    /// Handles a successful commit, and returns the effects that were waiting for it.
    pub fn on_stored(&mut self, now: Now) -> Vec<Effect> {
        let mut effects = Vec::new();
        let post_commit = self.pipeline.committed();
        self.run_post_commit(post_commit, now, &mut effects);
        self.drive_pipeline(now, &mut effects);
        effects
    }

    /// Handles a failed commit by switching to the replica reloaded from disk, with a new
    /// incarnation (writer ID). Pending writes fail, and sync sessions whose changes were lost are
    /// ended.
    pub fn on_store_failed(&mut self, stored: Replica, incarnation: u64) {
        for action in self.pipeline.failed() {
            match action {
                DeferredAction::Merged { session }
                | DeferredAction::Absorb { session, .. }
                | DeferredAction::Resynced { session }
                | DeferredAction::Reopen { session } => self.end_session(session),
                _ => {}
            }
        }
        self.incarnation = incarnation;
        self.gc_round = None;
        let unpublished = self.pipeline.reloaded(stored);
        self.roster = Roster::of(self.replica());
        self.check_atomic_publish(&unpublished);
    }

    fn run_post_commit(
        &mut self,
        post_commit: PostCommit<DeferredAction>,
        now: Now,
        effects: &mut Vec<Effect>,
    ) {
        let PostCommit { news: changes, push, replies, is_reloaded, .. } = post_commit;
        self.check_atomic_publish(&changes);
        if is_reloaded {
            self.roster = Roster::of(self.replica());
        }
        let records = changes.iter().map(|change| &change.path).filter(|path| path.is_reserved());
        let records: BTreeSet<&Path> = records.collect();
        if !records.is_empty() {
            self.roster = self.roster.with_changes(self.replica(), records);
        }
        if self.bug != Some(InjectedBug::PushesBeforeCommit) {
            self.push_to_peers(&push, effects);
        }
        for action in replies {
            match action {
                DeferredAction::Acknowledge(dot) => effects.push(Effect::Acknowledge(dot)),
                DeferredAction::Show(dots) => effects.push(Effect::Show(dots)),
                DeferredAction::Merged { .. } => {}
                DeferredAction::Absorb { seen, .. } => {
                    self.joined = true;
                    effects.push(Effect::Joined);
                    self.pipeline.absorb(&seen);
                }
                DeferredAction::Resynced { session } => {
                    self.end_session(session);
                    self.joined = true;
                    effects.extend([Effect::Resynced, Effect::Joined]);
                }
                DeferredAction::BroadcastCertificate(agreed) => {
                    self.broadcast_certificate(&agreed, effects)
                }
                DeferredAction::Reopen { session } => self.reopen_session(session, effects),
                DeferredAction::SyncWithNewcomer { newcomer, session } => {
                    self.start_session(newcomer, session, effects)
                }
                DeferredAction::Send { to, body } => self.send_message(to, body, effects),
                DeferredAction::Authenticate { from, vouched: admissions, body } => {
                    self.authenticate_sender(from, admissions, body, now, effects);
                }
            }
        }
    }

    /// Checks that the changes of one commit are published atomically: once one is published, so
    /// are all of that commit's changes that are stored here.
    fn check_atomic_publish(&mut self, changes: &[SignedChange]) {
        self.published.extend(changes.iter().map(|change| change.dot));
        if self.bug.is_some() {
            // Skip this assertion if a bug is injected, so that the invariant checks get to report
            // the bug.
            return;
        }
        let replica = self.pipeline.replica();
        for change in changes.iter().filter(|change| !self.proofs.contains(&change.dot)) {
            let Some(commit) = change.commit else { continue };
            let writer = change.dot.writer;
            let stored_dots = (commit.first..=commit.last).map(|seq| Dot { writer, seq });
            let mut stored_dots = stored_dots.filter(|dot| replica.change(dot).is_some());
            let last = Dot { writer, seq: commit.last };
            assert!(replica.knows(&last), "{change:?} is published before its commit is complete");
            assert!(
                stored_dots.all(|dot| self.published.contains(&dot)),
                "{change:?} is published without the rest of its commit"
            );
        }
    }

    fn push_to_peers(&self, changes: &[SignedChange], effects: &mut Vec<Effect>) {
        let floor = self.replica().stored_gc_watermark().version().id;
        for change in changes {
            for peer in self.peers() {
                self.send_message(peer, Body::Push(change.clone(), floor), effects);
            }
        }
    }

    fn send_message(&self, to: NodeId, body: Body, effects: &mut Vec<Effect>) {
        if !self.knows_it_was_removed() {
            let me = self.replica().node_id();
            let admissions = roster::admission_chain(self.replica(), &me, ADMISSION_CHAIN_MAX);
            effects.push(Effect::Send { to, vouched: admissions, body });
        }
    }
}
