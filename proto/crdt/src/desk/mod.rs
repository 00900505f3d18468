//! The desk serves a replica: it decides requests in memory as they come, has them committed in
//! groups, and lets nothing of them out before their commit is on disk.
//!
//! One commit runs at a time. What is decided meanwhile gathers for the next one, so that one fsync
//! serves all requests that waited for it. Nothing that follows from a decision leaves the desk
//! before it is on disk: no push, no acknowledgement, no view, not even the answer to a read that
//! saw a write of this node. When a commit fails, all that was decided since the last good one is
//! void: every caller that waits is told so, and the desk goes on from what the disk holds.
//!
//! There are two exceptions. Watchers on this node hear of a setting that another node has on its disk
//! as soon as reads show it ([`Desk::tell_early`]).
//! And a view is read from [`Desk::replica`], in which a document that was just
//! committed may already be written again. The view then shows that second write one commit early.
//!
//! The desk has no clock, no disk and no channels. Its owner hands requests in, asks for
//! [`Desk::proceed`], commits what that says, reports how the commit ended, and carries out the
//! [`Speech`] that it gets. `R` is the owner's type of an answer to a caller.

mod bundle;
mod pacing;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use peerage_types::time::Now;

use super::sync::Seen;
use super::{
    Actor, Agreed, Commit, Consent, Cut, Dot, Edit, Field, Holdings, Outputs, Path, Replica,
    Return, SignedChange, StoreOp, WriteError, Written,
};

pub use bundle::Bundle;
pub use pacing::Pacing;

/// How many answers may wait for one commit before further callers must wait.
pub const GROUP_MAX: usize = 512;

/// One process's replica, and the decisions that are not on disk yet.
#[derive(Debug)]
pub struct Desk<R> {
    replica: Replica,
    /// What was decided and waits for the next commit.
    gathering: Group<R>,
    /// The commit that runs, and its group. Invariant: the commit is not empty, and the group's own
    /// `commit` is, because it was moved here.
    committing: Option<(Arc<Commit>, Group<R>)>,
    /// The returns that follow once all that was decided is on disk.
    returning: VecDeque<Returning<R>>,
    /// What the replica becomes once the commit that runs is on disk.
    next: Option<Replica>,
    /// Set after a failed commit, until the replica is loaded from the disk again: the changes that
    /// were about to be told.
    lost: Option<BTreeSet<Dot>>,
    /// Whether any commit has failed.
    has_failed: bool,
}

/// A member's holdings, to be taken over.
#[derive(Debug)]
struct Returning<R> {
    holdings: Holdings,
    now: Now,
    reply: R,
}

/// What comes next at the desk.
#[derive(Debug)]
#[must_use = "those who asked wait for it"]
pub enum Next<R> {
    /// To be put on disk, all of it or nothing. The owner then calls [`Desk::committed`] or
    /// [`Desk::failed`].
    Commit(Arc<Commit>),
    /// Nothing had to be put on disk: the owner carries this out at once.
    Speak(Speech<R>),
}

/// What may leave the desk, because all changes that it names are on disk. The fields stand in the
/// order in which they take effect: a caller that is answered finds the views as of its commit, and
/// a watcher that is told of a change finds it acknowledged.
#[derive(Debug)]
#[must_use = "those who asked wait for it"]
pub struct Speech<R> {
    /// The changes that are new in the documents. The owner updates the views by them first, and
    /// tells them to the watchers on this node after all else.
    pub news: Vec<SignedChange>,
    /// Trials that ended: the owner tells them to the watchers on this node.
    pub ended: Vec<SignedChange>,
    /// To be pushed to other nodes.
    pub push: Vec<SignedChange>,
    /// To be pushed to other nodes, which are to say when they have it on disk.
    pub ask: Vec<SignedChange>,
    /// The answers to be given to the callers.
    pub replies: Vec<R>,
    /// Whether the disk holds something else than before.
    pub stored: bool,
    /// Whether documents may have changed that no change in `news` names: the owner reads all views
    /// anew.
    pub anew: bool,
}

/// What became of a write that was decided. It is not on disk yet.
#[derive(Debug)]
pub struct Accepted {
    /// What became of each document, in the order of the edits.
    pub written: Vec<Written>,
    /// The changes of which the other nodes are asked for receipts, where that was wanted.
    pub asked: BTreeSet<Dot>,
}

/// What was decided together.
#[derive(Debug)]
struct Group<R> {
    outputs: Outputs,
    /// The changes to be pushed for which receipts are wanted.
    asked: BTreeSet<Dot>,
    /// Whether a write of this node is in it, which no read may show before it is on disk.
    writes: bool,
    replies: Vec<R>,
}

impl<R> Default for Group<R> {
    fn default() -> Self {
        let (outputs, asked) = (Outputs::default(), BTreeSet::new());
        Self { outputs, asked, writes: false, replies: Vec::new() }
    }
}

impl<R> Group<R> {
    fn is_empty(&self) -> bool {
        let Outputs { commit, send, notify, ended, .. } = &self.outputs;
        let told = [send, notify, ended];
        self.replies.is_empty() && commit.is_empty() && told.iter().all(|told| told.is_empty())
    }
}

impl<R> Desk<R> {
    /// The desk of a replica that is wholly on disk.
    pub fn new(replica: Replica) -> Self {
        let (gathering, committing, returning) = (Group::default(), None, VecDeque::new());
        Self {
            replica,
            gathering,
            committing,
            returning,
            next: None,
            lost: None,
            has_failed: false,
        }
    }

    /// The replica with all that was decided, on disk or not. The latest changes of this node may not
    /// be signed yet: they have no bytes.
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// As [`replica`](Self::replica), with all changes signed: for whoever may want their bytes.
    pub fn signed_replica(&mut self) -> &Replica {
        self.replica.sign();
        &self.replica
    }

    /// Empties a bundle, and answers with the changes to be pushed.
    pub fn unbundle(&self, bundle: &mut Bundle, now: Duration) -> Vec<SignedChange> {
        bundle.take(&self.replica.key, now)
    }

    /// What is being committed now.
    pub fn committing(&self) -> Option<&Commit> {
        self.committing.as_ref().map(|(commit, _)| &**commit)
    }

    /// How many answers the next commit still has room for: while there is none, callers wait. There
    /// is none, either, while this node returns.
    pub fn room(&self) -> usize {
        if !self.returning.is_empty() || self.next.is_some() {
            return 0;
        }
        GROUP_MAX.saturating_sub(self.gathering.replies.len())
    }

    /// Writes as one commit, as [`Replica::write_all`]. With `receipt`, the other nodes are asked
    /// to say when they have the changes. Where a document says already what an edit sets, the
    /// changes that say it are pushed again.
    ///
    /// # Errors
    /// [`WriteError`], and nothing changed.
    pub fn write(
        &mut self,
        edits: Vec<(Path, Edit)>,
        actor: Actor,
        incarnation: u64,
        receipt: bool,
        now: Now,
    ) -> Result<Accepted, WriteError> {
        let fields_of = |edit: &Edit| edit.set.keys().cloned().collect::<BTreeSet<_>>();
        let touched = receipt.then(|| edits.iter().map(|(_, edit)| fields_of(edit)).collect());
        let touched: Vec<BTreeSet<Field>> = touched.unwrap_or_default();
        let (written, outputs) = self.replica.write_unsigned(edits, actor, incarnation, now)?;
        self.gathering.writes |= !outputs.commit.is_empty();
        self.gather(outputs);
        let mut asked = BTreeSet::new();
        for (written, fields) in written.iter().zip(&touched) {
            match &written.change {
                Some(change) => drop(asked.insert(change.dot)),
                // Other nodes may lack the earlier changes that say the same.
                None => {
                    let standing = saying(&self.replica, &written.path, fields);
                    asked.extend(standing.keys());
                    self.gathering.outputs.send.extend(standing.into_values());
                }
            }
        }
        self.gathering.asked.extend(&asked);
        Ok(Accepted { written, asked })
    }

    /// Merges changes from elsewhere, as [`Replica::merge`]. Answers with whether all were taken.
    pub fn merge(
        &mut self,
        changes: impl IntoIterator<Item = SignedChange>,
        relay: bool,
        now: Now,
    ) -> bool {
        self.bring(changes, |replica, change| replica.merge(change, relay, now))
    }

    /// As [`merge`](Self::merge), for changes that each prove something, such as an admission, as
    /// [`Replica::merge_proof`].
    pub fn merge_proof(
        &mut self,
        changes: impl IntoIterator<Item = SignedChange>,
        relay: bool,
        now: Now,
    ) -> bool {
        self.bring(changes, |replica, change| replica.merge_proof(change, relay, now))
    }

    fn bring(
        &mut self,
        changes: impl IntoIterator<Item = SignedChange>,
        merge: impl Fn(&mut Replica, SignedChange) -> Outputs,
    ) -> bool {
        let mut all = true;
        for change in changes {
            let outputs = merge(&mut self.replica, change);
            all &= !outputs.untaken;
            self.gather(outputs);
        }
        all
    }

    /// Writes what merges have called for ([`Outputs::testimony`]), so that it gets on disk together with
    /// them. `incarnation` draws a number at random. Answers with what could not be written.
    pub fn testify(&mut self, mut incarnation: impl FnMut() -> u64, now: Now) -> Vec<WriteError> {
        let testimony = mem::take(&mut self.gathering.outputs.testimony);
        let write = |(path, edit)| {
            let edits = self.replica.lacks_testimony(&path, &edit).then(|| vec![(path, edit)])?;
            self.write(edits, Actor::agent(), incarnation(), false, now).err()
        };
        testimony.into_iter().filter_map(write).collect()
    }

    /// Takes over what a peer has seen at the end of a session, as [`Replica::absorb`].
    pub fn absorb(&mut self, seen: &Seen) {
        let outputs = self.replica.absorb(seen);
        self.gather(outputs);
    }

    /// Adds a cut to which all members have agreed, as [`Replica::add`]. Answers with whether this
    /// node could add it.
    pub fn add(&mut self, agreed: &Agreed) -> bool {
        let outputs = self.replica.add(agreed);
        let added = outputs.is_some();
        outputs.into_iter().for_each(|outputs| self.gather(outputs));
        added
    }

    /// Agrees to a cut, as [`Replica::agree`].
    ///
    /// # Errors
    /// [`Objection`](super::Objection).
    pub fn agree(&mut self, cut: &Cut) -> Result<Consent, super::Objection> {
        self.replica.agree(cut)
    }

    /// Has this node return, as [`Replica::returned`], once all that was decided is on disk, unless it
    /// stands on as high a floor by then. The
    /// answer is given when the return is on disk, too. Until then nothing more can be asked: see
    /// [`room`](Self::room).
    pub fn take_over(&mut self, holdings: Holdings, now: Now, reply: R) {
        self.returning.push_back(Returning { holdings, now, reply });
    }

    /// Forgets history, as [`Replica::compact`]. Answers with how many changes are forgotten or
    /// abridged.
    pub fn compact(&mut self) -> u64 {
        let outputs = self.replica.compact();
        let forgets = |op: &&StoreOp| matches!(op, StoreOp::Forget(_) | StoreOp::Put(_));
        let forgotten = outputs.commit.ops.iter().filter(forgets).count();
        self.gather(outputs);
        forgotten as u64
    }

    /// Keeps the answer to a decided request until all that was decided so far is on disk. This
    /// holds also where the request changed nothing, for what it found may not be on disk yet.
    pub fn answer_after_commit(&mut self, reply: R) {
        debug_assert!(self.lost.is_none(), "nothing is decided upon what is lost");
        self.gathering.replies.push(reply);
    }

    /// Takes in the answer to a read of the replica, and gives it back where the caller may have it
    /// at once. While a write of this node is not on disk yet, the answer may show that write, so
    /// it waits for the commit.
    #[must_use = "an answer that comes back is to be given"]
    pub fn answer_read(&mut self, reply: R) -> Option<R> {
        let writing = self.committing.as_ref().is_some_and(|(_, group)| group.writes);
        if !writing && !self.gathering.writes {
            return Some(reply);
        }
        self.answer_after_commit(reply);
        None
    }

    /// When [`tell_overdue`](Self::tell_overdue) has something to tell (monotonic); none where
    /// nothing waits.
    pub fn overdue_at(&self) -> Option<Duration> {
        self.replica.overdue_at().into_iter().chain(self.replica.trials_due()).min()
    }

    /// Lets the changes be told that have waited too long for the rest of their commit, and the trials
    /// that are over. Answers with the former.
    pub fn tell_overdue(&mut self, now: Now) -> &[SignedChange] {
        if self.replica.trials_due().is_some_and(|due| due <= now.mono) {
            let outputs = self.replica.end_trials(now);
            self.gather(outputs);
        }
        let before = self.gathering.outputs.notify.len();
        if self.replica.overdue_at().is_some_and(|due| due <= now.mono) {
            let outputs = self.replica.tell_overdue(now);
            self.gather(outputs);
        }
        &self.gathering.outputs.notify[before..]
    }

    fn gather(&mut self, outputs: Outputs) {
        debug_assert!(self.lost.is_none(), "nothing is decided upon what is lost");
        debug_assert!(self.next.is_none(), "nothing is decided upon what a return replaces");
        self.gathering.outputs.extend(outputs);
    }

    /// What the owner has to do next. None while a commit runs, between [`failed`](Self::failed)
    /// and [`reloaded`](Self::reloaded), and where nothing was decided.
    pub fn proceed(&mut self) -> Option<Next<R>> {
        if self.committing.is_some() || self.lost.is_some() {
            return None;
        }
        if self.gathering.is_empty() {
            return self.returning.pop_front().map(|returning| self.depart(returning));
        }
        self.replica.sign();
        let mut group = mem::take(&mut self.gathering);
        let commit = mem::take(&mut group.outputs.commit);
        if commit.is_empty() {
            return Some(Next::Speak(speech(group, false)));
        }
        let commit = Arc::new(commit);
        self.committing = Some((commit.clone(), group));
        Some(Next::Commit(commit))
    }

    /// The news of the commit that runs, or else of the next one, where watchers need not wait for this disk: settings
    /// that were written alone, and that other nodes have on their disks. If the commit fails, they are told once more
    /// when they come again, and from then on nothing is told early.
    pub fn tell_early(&mut self) -> Vec<SignedChange> {
        let group = self.committing.as_mut().map_or(&mut self.gathering, |(_, group)| group);
        let is_plain =
            |change: &SignedChange| !change.path.is_reserved() && change.commit.is_none();
        let waits = self.has_failed
            || self.next.is_some()
            || group.writes
            || !group.outputs.notify.iter().all(is_plain);
        if waits { Vec::new() } else { mem::take(&mut group.outputs.notify) }
    }

    /// Whether the next commit has something for the disk, and nothing to send or to tell afterwards.
    pub fn is_silent(&self) -> bool {
        let Outputs { commit, send, notify, ended, .. } = &self.gathering.outputs;
        !commit.is_empty() && [send, notify, ended].iter().all(|told| told.is_empty())
    }

    fn depart(&mut self, returning: Returning<R>) -> Next<R> {
        let Returning { holdings, now, reply } = returning;
        let mut group = Group { replies: vec![reply], ..Group::default() };
        if holdings.floor.mark() <= self.replica.stored_floor().mark() {
            // Another return, or a cut, has brought this node there meanwhile.
            return Next::Speak(speech(group, false));
        }
        let Return { replica, commit, news } = self.replica.returned(holdings, now);
        group.outputs.notify = news;
        let commit = Arc::new(commit);
        self.next = Some(replica);
        self.committing = Some((commit.clone(), group));
        Next::Commit(commit)
    }

    /// The commit that runs is on disk. Answers with what may leave the desk now.
    ///
    /// # Panics
    /// Where no commit runs.
    pub fn committed(&mut self) -> Speech<R> {
        let (commit, group) = self.committing.take().expect("a commit that ends has begun");
        let next = self.next.take();
        let anew = next.is_some();
        match next {
            Some(next) => self.replica = next,
            None => self.replica.committed(&commit),
        }
        Speech { anew, ..speech(group, true) }
    }

    /// The commit that runs has failed, and with it all that was decided meanwhile. Gives back the
    /// answers of all callers that waited: nothing that they asked for took place. Until
    /// [`reloaded`](Self::reloaded) the desk must not be asked for anything.
    ///
    /// # Panics
    /// Where no commit runs.
    pub fn failed(&mut self) -> Vec<R> {
        let (_, failed) = self.committing.take().expect("a commit that ends has begun");
        let gathered = mem::take(&mut self.gathering);
        let news = failed.outputs.notify.iter().chain(&gathered.outputs.notify);
        self.lost = Some(news.map(|change| change.dot).collect());
        (self.next, self.has_failed) = (None, true);
        let returning = self.returning.drain(..).map(|returning| returning.reply);
        failed.replies.into_iter().chain(gathered.replies).chain(returning).collect()
    }

    /// Goes on from what the disk holds after a failed commit. Answers with the changes on disk
    /// that were never told: the owner tells them now. From here on this process writes under a new
    /// incarnation, because nobody can know whether the failed commit is on disk after all.
    pub fn reloaded(&mut self, replica: Replica) -> Vec<SignedChange> {
        let before = mem::replace(&mut self.replica, replica);
        let unsaid = self.lost.take().unwrap_or_default();
        self.replica.take_over(&before, &unsaid)
    }
}

/// What may leave the desk of a group that is on disk.
fn speech<R>(group: Group<R>, stored: bool) -> Speech<R> {
    let Group { outputs: Outputs { send, notify, ended, .. }, asked, replies, .. } = group;
    let (ask, push) = match asked.is_empty() {
        true => (Vec::new(), send),
        false => send.into_iter().partition(|change| asked.contains(&change.dot)),
    };
    Speech { news: notify, ended, push, ask, replies, stored, anew: false }
}

/// The changes that say what these fields of a document show.
fn saying(replica: &Replica, path: &Path, fields: &BTreeSet<Field>) -> BTreeMap<Dot, SignedChange> {
    let shown = replica.document(path).into_iter().flat_map(|document| document.fields());
    let shown = shown.filter(|(field, _, _)| fields.contains(*field));
    shown.map(|(_, _, change)| (change.dot, change.clone())).collect()
}
