//! A document: what its changes say together, whatever the order in which they came.
//!
//! The state is a function of the *set* of changes merged, which makes the merge commutative,
//! associative and idempotent (Shapiro et al., "Conflict-free Replicated Data Types", 2011). For
//! each field, the changes that touched it and that no other change had seen are its *siblings*.
//! The field shows the latest sibling; the other siblings were written without knowledge of it, and
//! stay as conflicts until a change has seen them. A removal hides the writes that did not know of
//! it and are not later. So stamps decide between concurrent changes only: a write supersedes every
//! change that it saw, and no removal that it saw hides it, whatever the clocks said.
//!
//! For each field, a change names all changes that its writer had seen there, not only the last
//! (dotted version vector sets: Almeida et al., "Scalable and Accurate Causality Tracking for
//! Eventually Consistent Stores", 2014). So the siblings alone name everything that was superseded.
//! A node may forget the changes in between, and a node that comes late or restarts still sees no
//! false conflict.

mod settled;
mod trying;
mod undoing;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use peerage_types::codec::json_bytes;
use serde_json::Value;

use super::change::{Change, NAMED_MAX, QUOTED, SignedChange, Stamp, TWICE};
use super::path::{Field, Path};
use super::register::{Extent, Kept, Part, RareRegister, Register};
use super::sizes::{Role, Sizes};
use super::small_map::SmallMap;
use super::vector::{Dot, Writer, digest};

pub use trying::{Trials, Tried};
pub use undoing::Undoing;

/// Of how many fields a removal names the siblings where it cannot name all.
const FIELDS_NAMED_MAX: usize = NAMED_MAX / 2;

/// How two writes to one field are settled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Law {
    /// The later stamp wins; of concurrent writes the earlier stays as a conflict.
    LastWriterWins,
    /// Once set, set for ever: no change takes it back. Every change that set it is kept, and the
    /// earliest shows.
    Terminal,
}

/// The terminal fields by which something ends, in all of the Data Center's own records.
pub(super) const ENDING_FIELDS: [&str; 2] = ["removed", "revoked"];

/// The other terminal fields in the record of a member.
const MEMBER_FIELDS: [&str; 4] = ["admitted", "again", QUOTED, TWICE];

/// Whether a field of this document is terminal.
pub(super) fn is_terminal(path: &Path, field: &Field) -> bool {
    path.is_reserved() && ENDING_FIELDS.contains(&field.as_str())
        || path.is_of_member() && MEMBER_FIELDS.contains(&field.as_str())
}

fn law(path: &Path, field: &Field) -> Law {
    if is_terminal(path, field) { Law::Terminal } else { Law::LastWriterWins }
}

/// One side of a conflict: a change, and what it says of the field in question.
#[derive(Debug, Clone)]
pub struct Side {
    /// The whole change, for the part shown may make sense only beside the rest.
    pub change: SignedChange,
    /// The value that the change gives the field; `None` where it takes the field away.
    pub value: Option<Value>,
}

/// Writes to one field that did not know of each other.
#[derive(Debug, Clone)]
pub struct Conflict {
    /// The field.
    pub field: Field,
    /// What the field shows everywhere.
    pub winner: Side,
    /// The sides that the field does not show, latest first.
    pub losers: Vec<Side>,
}

/// What a document can forget when room is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Yield {
    /// A change that is wholly superseded.
    Whole(Stamp, Dot),
    /// The superseded values of a change that is not wholly superseded.
    Part(Stamp, Dot),
}

impl Yield {
    fn of(kept: &Kept) -> Option<Self> {
        let (stamp, dot) = (kept.change.stamp(), kept.change.dot);
        match kept.role() {
            Role::History => Some(Self::Whole(stamp, dot)),
            _ => kept.can_be_abridged().then_some(Self::Part(stamp, dot)),
        }
    }
}

/// What the changes to one path say together.
#[derive(Debug, Clone, Default)]
pub struct Document {
    fields: SmallMap<Field, Register>,
    /// The removals that no other change had seen: they are in conflict with what the document
    /// shows.
    removals: RareRegister,
    /// The removals that no other removal has taken over. Only they name what they superseded,
    /// whatever was written since; and they hide concurrent writes that are not later.
    tombs: RareRegister,
    /// All changes that are kept, in the order of their stamps.
    history: SmallMap<Stamp, Kept>,
    /// The stamps of the changes in `history` that are wholly superseded.
    superseded: SmallMap<Stamp, ()>,
    /// How many bytes the changes take. Invariant: the sum over `history`.
    sizes: Sizes,
    /// What the [`tag`](Self::tag) is made of: the sum of [`SignedChange::mark`] over the changes that
    /// are not wholly superseded.
    tag: u64,
    /// The fields that are in a conflict.
    contested: SmallMap<Field, ()>,
    /// Whether any register may have doubts.
    has_doubts: bool,
    /// Whether a change was ever a trial.
    has_trials: bool,
    /// How many fields show.
    shown: u32,
    /// How many bytes these take as JSON, with their names.
    shown_bytes: usize,
}

impl Document {
    /// Merges a change that was not merged before. Answers with the changes that can be forgotten
    /// now, wholly or in part. The merged change is among them if other changes had superseded a
    /// part of it before it came.
    ///
    /// `known` tells up to which number all of a writer's changes have come.
    pub(super) fn merge(
        &mut self,
        change: SignedChange,
        known: &dyn Fn(&Writer) -> u64,
    ) -> Vec<Yield> {
        let (yields, is_removal) = self.take_in(change.clone(), known);
        if is_removal {
            self.look_at_all();
        } else {
            let fields = change.set.keys().chain(&change.unset).chain(change.based_on.keys());
            let mut fields = Vec::from_iter(fields);
            fields.sort_unstable();
            fields.dedup();
            fields.into_iter().for_each(|field| self.look_at(field));
        }
        yields
    }

    /// As [`merge`](Self::merge), for many changes: [`look_at_all`](Self::look_at_all) must follow
    /// the last. Also answers whether other removals count now, which can alter what any field
    /// shows.
    pub(super) fn take_in(
        &mut self,
        change: SignedChange,
        known: &dyn Fn(&Writer) -> u64,
    ) -> (Vec<Yield>, bool) {
        let stamp = change.stamp();
        self.keep(change.clone());
        self.has_doubts |= change.names().any(|dot| known(&dot.writer) < dot.seq);
        let mut touched = vec![stamp];
        for field in change.set.keys().chain(&change.unset) {
            if law(&change.path, field) == Law::Terminal {
                self.merge_terminal(field, &change);
            } else if self.fields.entry(field).insert(&change, Part::Field(field)) {
                self.hold(stamp, Some(field));
            }
        }
        for (field, seen) in &change.based_on {
            if law(&change.path, field) == Law::LastWriterWins {
                let part = Part::Field(field);
                let gone = self.fields.entry(field).supersede(&change, seen, part, known);
                self.let_go(gone, Some(field), &mut touched);
            }
        }
        if change.remove {
            let held = [
                self.removals.insert(&change, Part::Removals),
                self.tombs.insert(&change, Part::Tombs),
            ];
            held.into_iter().filter(|held| *held).for_each(|_| self.hold(stamp, None));
            let over = change.takes_over.as_ref().unwrap_or(&change.removals_seen);
            let gone = self.tombs.supersede(&change, over, Part::Tombs, known);
            self.let_go(gone, None, &mut touched);
        }
        let gone = match &change.removals_seen[..] {
            [] => Vec::new(),
            seen => self.removals.supersede(&change, seen, Part::Removals, known),
        };
        let is_removal = change.remove || !gone.is_empty();
        self.let_go(gone, None, &mut touched);
        touched.sort_unstable();
        touched.dedup();
        let kept = touched.iter().filter_map(|stamp| self.history.get(stamp));
        (kept.filter_map(Yield::of).collect(), is_removal)
    }

    /// Whether a change names others that have not come.
    pub(super) fn has_doubts(&self) -> bool {
        self.has_doubts
    }

    /// Whether a change names others of this writer that have not come.
    pub(super) fn doubts(&self, writer: &Writer) -> bool {
        let registers = || self.fields.values().chain([&*self.removals, &*self.tombs]);
        self.has_doubts && registers().any(|register| register.doubts(writer))
    }

    /// Believes what changes named of a writer up to the number up to which all of its changes have come.
    pub(super) fn settle_doubts(&mut self, known: &dyn Fn(&Writer) -> u64) {
        if !mem::take(&mut self.has_doubts) {
            return;
        }
        let fields = self.fields.iter_mut().map(|(_, register)| register);
        let removals = [&mut self.removals, &mut self.tombs].into_iter();
        let removals =
            removals.filter(|register| register.has_doubts()).map(|register| &mut **register);
        for register in fields.chain(removals) {
            register.settle_doubts(known);
            self.has_doubts |= register.has_doubts();
        }
    }

    /// Works out anew what all fields show.
    pub(super) fn look_at_all(&mut self) {
        let fields: Vec<Field> = self.fields.keys().cloned().collect();
        fields.iter().for_each(|field| self.look_at(field));
    }

    /// Works out anew what a field shows, and whether it is in a conflict.
    fn look_at(&mut self, field: &Field) {
        let is_contested =
            self.fields.get(field).is_some_and(|register| self.conflict(field, register).is_some());
        let bytes = self.shown(field).map_or(0, |(value, _)| shown_bytes(field, value));
        let Some(register) = self.fields.get_mut(field) else { return };
        let before = mem::replace(&mut register.shown_bytes, bytes);
        self.shown = self.shown + u32::from(bytes > 0) - u32::from(before > 0);
        self.shown_bytes = self.shown_bytes + bytes as usize - before as usize;
        if is_contested {
            self.contested.insert(field.clone(), ());
        } else {
            self.contested.remove(field);
        }
    }

    /// Whether other changes have superseded all values that a change leaves out. A change that
    /// leaves out any other value must not be merged: it would take that value away.
    pub(super) fn has_superseded_what_is_left_out_of(&self, change: &SignedChange) -> bool {
        let seen = |field| {
            let register = self.fields.get(field);
            register.is_some_and(|register| register.has_seen(change, Part::Field(field)))
        };
        change.left_out().all(seen)
    }

    fn merge_terminal(&mut self, field: &Field, change: &SignedChange) {
        if change.set.contains_key(field) && self.fields.entry(field).insert_terminal(change) {
            self.hold(change.stamp(), Some(field));
        }
    }

    /// Adds a change that is a sibling of no register yet.
    fn keep(&mut self, change: SignedChange) {
        self.has_trials |= change.trial.is_some();
        let (stamp, kept) = (change.stamp(), Kept::new(change));
        self.sizes += kept.sizes();
        self.history.insert(stamp, kept);
        self.superseded.insert(stamp, ());
    }

    /// A change is a sibling now: of a field, or of the removals.
    fn hold(&mut self, stamp: Stamp, field: Option<&Field>) {
        self.adjust(stamp, |kept| kept.hold(field));
    }

    /// These changes are siblings no more: of a field, or of the removals.
    fn let_go(&mut self, gone: Vec<Stamp>, field: Option<&Field>, touched: &mut Vec<Stamp>) {
        for stamp in &gone {
            self.adjust(*stamp, |kept| kept.let_go(field));
        }
        touched.extend(gone);
    }

    fn adjust(&mut self, stamp: Stamp, step: impl FnOnce(&mut Kept)) {
        let Some(kept) = self.history.get_mut(&stamp) else { return };
        let was_needed = kept.role() != Role::History;
        self.sizes -= kept.sizes();
        step(kept);
        self.sizes += kept.sizes();
        match (was_needed, kept.role() != Role::History) {
            (false, true) => {
                self.tag = self.tag.wrapping_add(kept.change.mark());
                self.superseded.remove(&stamp);
            }
            (true, false) => {
                self.tag = self.tag.wrapping_sub(kept.change.mark());
                self.superseded.insert(stamp, ());
            }
            _ => {}
        }
    }

    /// How many bytes the changes to this document take.
    pub(super) fn sizes(&self) -> Sizes {
        self.sizes
    }

    /// How many live bytes of this document would stop being live after a write that has seen all
    /// changes to the fields that it touches.
    pub(super) fn freed_by(&self, change: &Change) -> usize {
        let also = change.unset.iter().filter(|field| !change.set.contains_key(*field));
        let mut gone: BTreeMap<Stamp, Vec<&Field>> = BTreeMap::new();
        for field in change.set.keys().chain(also) {
            if law(&change.path, field) == Law::LastWriterWins
                && let Some(register) = self.fields.get(field)
            {
                let siblings = register.siblings().iter().map(|sibling| sibling.stamp());
                siblings.for_each(|stamp| gone.entry(stamp).or_default().push(field));
            }
        }
        let freed = |(stamp, fields): (&Stamp, &Vec<_>)| {
            self.history.get(stamp).map_or(0, |kept| kept.freed_without(fields))
        };
        gone.iter().map(freed).sum()
    }

    /// Whether a change had seen all siblings of the fields that it touches; of all fields, if it is a removal.
    pub(super) fn was_seen_by(&self, change: &Change) -> bool {
        let saw = |field: &Field| {
            let seen = || change.based_on.get(field).into_iter().flatten();
            self.siblings(field.as_str())
                .all(|sibling| seen().any(|dot| dot.stands_for(&sibling.dot)))
        };
        if change.remove { self.fields.keys().all(saw) } else { change.touched().all(saw) }
    }

    /// Whether a write to these fields would settle a conflict: a field has several siblings, or
    /// the document shows fields although a removal is in conflict with them.
    pub(super) fn is_contested<'a>(&self, mut fields: impl Iterator<Item = &'a Field>) -> bool {
        (!self.removals.siblings().is_empty() && self.exists())
            || fields.any(|f| self.fields.get(f).is_some_and(|r| r.siblings().len() > 1))
    }

    /// Takes a superseded change out; `false` where the document has no such change.
    pub(super) fn forget(&mut self, stamp: Stamp, dot: Dot) -> bool {
        let is_it = |kept: &Kept| kept.change.dot == dot && kept.role() == Role::History;
        if !self.history.get(&stamp).is_some_and(is_it) {
            return false;
        }
        if let Some(kept) = self.history.remove(&stamp) {
            self.sizes -= kept.sizes();
            self.superseded.remove(&stamp);
        }
        true
    }

    /// Leaves the superseded values out of a change that is not wholly superseded. Answers with the
    /// abridged change, if anything was left out.
    pub(super) fn abridge(&mut self, stamp: Stamp, dot: Dot) -> Option<SignedChange> {
        let kept = self.history.get(&stamp)?;
        if kept.change.dot != dot || !kept.can_be_abridged() {
            return None;
        }
        let is_needed = |field| self.fields.get(field).is_some_and(|register| register.holds(&dot));
        let idle = kept.change.set.keys().filter(|field| !is_needed(*field)).cloned().collect();
        let abridged = kept.change.without(&idle);
        self.adjust(stamp, |kept| kept.abridge(abridged.clone()));
        for field in abridged.touched() {
            let register = self.fields.get_mut(field);
            register.into_iter().for_each(|register| register.take_abridged(&abridged));
        }
        if abridged.remove {
            self.removals.take_abridged(&abridged);
            self.tombs.take_abridged(&abridged);
        }
        Some(abridged)
    }

    /// The fields that the document shows, each with its value and the change that set it.
    pub fn fields(&self) -> impl Iterator<Item = (&Field, &Value, &SignedChange)> {
        self.fields.keys().filter_map(|field| {
            let (value, change) = self.shown(field)?;
            Some((field, value, change))
        })
    }

    /// The value that a field shows.
    pub fn value(&self, field: &str) -> Option<&Value> {
        let (field, _) = self.fields.get_key_value(field)?;
        Some(self.shown(field)?.0)
    }

    fn shown(&self, field: &Field) -> Option<(&Value, &SignedChange)> {
        let change = self.speaker(field, self.fields.get(field)?)?;
        Some((self.said(change, field)?, change))
    }

    /// The change that decides a field: the latest of its siblings that no removal hides. A trial that is
    /// over decides only where nothing else does.
    fn speaker<'a>(&self, field: &Field, register: &'a Register) -> Option<&'a SignedChange> {
        let first = register.siblings().first()?;
        if law(&first.path, field) == Law::Terminal {
            return Some(first);
        }
        let mut open = register.siblings().iter().rev().filter(|it| self.hidden_by(it).is_none());
        let latest = open.next()?;
        if !self.is_over(latest) {
            return Some(latest);
        }
        let lasting = open.find(|change| !self.is_over(change));
        lasting.or(Some(latest).filter(|trial| self.has_seen_removals(trial)))
    }

    /// Whether a change knew of all removals. One that a trial did not know of counts once the trial is over.
    fn has_seen_removals(&self, change: &SignedChange) -> bool {
        let knew =
            |tomb: &SignedChange| change.removals_seen.iter().any(|s| s.stands_for(&tomb.dot));
        self.tombs.siblings().iter().all(knew)
    }

    /// The latest of the removals that hide a change: the change did not know of them, and is not
    /// later.
    fn hidden_by(&self, change: &SignedChange) -> Option<&SignedChange> {
        let tombs = self.tombs.siblings().iter().rev();
        let mut later = tombs.take_while(|tomb| tomb.stamp() >= change.stamp());
        let knew = |dot: &Dot| {
            let seen = &change.removals_seen;
            let found = seen.binary_search_by_key(&dot.writer, |seen| seen.writer);
            found.is_ok_and(|at| seen[at].stands_for(dot))
        };
        later.find(|tomb| !knew(&tomb.dot))
    }

    /// The changes that touched a field and that no other change to it had seen, earliest first.
    /// The field shows the last, unless a removal hides it; the others were written without
    /// knowledge of the last.
    pub fn siblings(&self, field: &str) -> impl Iterator<Item = &SignedChange> {
        self.fields.get(field).map(Register::siblings).into_iter().flatten()
    }

    /// The changes that set a terminal field, and that are kept only inside other changes which quote them.
    pub fn quoted<'d>(&'d self, field: &'d str) -> impl Iterator<Item = &'d SignedChange> {
        let sets = move |change: &&SignedChange| {
            change
                .set
                .get_key_value(field)
                .is_some_and(|(field, _)| is_terminal(&change.path, field))
        };
        self.siblings(QUOTED).filter_map(SignedChange::quoted).filter(sets)
    }

    /// Whether any field shows.
    pub fn exists(&self) -> bool {
        self.shown > 0
    }

    /// Whether a change that is not kept here would decide any field.
    pub(super) fn lacks(&self, change: &SignedChange) -> bool {
        let decides = |field: &Field| match law(&change.path, field) {
            Law::Terminal => change.set.contains_key(field),
            Law::LastWriterWins => {
                let register = self.fields.get(field);
                register.is_none_or(|register| !register.has_seen(change, Part::Field(field)))
            }
        };
        let removes = || {
            !self.removals.has_seen(change, Part::Removals)
                || !self.tombs.has_seen(change, Part::Tombs)
        };
        change.touched().any(decides) || (change.remove && removes())
    }

    /// The document without one of its changes. `known` is as for [`merge`](Self::merge).
    pub(super) fn without(&self, dot: &Dot, known: &dyn Fn(&Writer) -> u64) -> Self {
        let mut document = Self::default();
        for kept in self.history.values().filter(|kept| kept.change.dot != *dot) {
            document.take_in(kept.change.clone(), &|_| 0);
        }
        document.settle_doubts(known);
        document.look_at_all();
        document.end_trials_of(self);
        document
    }

    /// All that the document can forget.
    pub(super) fn yields(&self) -> Vec<Yield> {
        self.history.values().filter_map(Yield::of).collect()
    }

    /// What the [`tag`](Self::tag) is made of.
    pub(super) fn mark(&self) -> u64 {
        self.tag
    }

    /// Sixteen hex digits that are the same where the same changes decide the document, those in a
    /// conflict included. A writer sends the tag that it saw, so that its write is refused if the
    /// document has changed since.
    pub fn tag(&self) -> String {
        let ended = if self.has_trials { self.mark_of_ended() } else { 0 };
        digest(&self.tag.wrapping_add(ended))
    }

    /// The stamp of the [`latest`](Self::latest) change.
    pub fn stamp(&self) -> Option<Stamp> {
        self.latest().map(|change| change.stamp())
    }

    /// The latest change that is not wholly superseded; where all are, the latest of all.
    pub fn latest(&self) -> Option<&SignedChange> {
        let mut kept = self.history.values().rev();
        let held = kept.find(|kept| kept.role() != Role::History);
        held.or_else(|| self.history.values().next_back()).map(|kept| &kept.change)
    }

    /// The latest stamp of all changes that are kept.
    pub(super) fn latest_stamp(&self) -> Option<Stamp> {
        self.history.keys().next_back().copied()
    }

    /// The changes that are kept, earliest first, each with `true` unless it is wholly superseded.
    pub fn history(&self) -> impl Iterator<Item = (&SignedChange, bool)> {
        self.history.values().map(|kept| (&kept.change, kept.role() != Role::History))
    }

    /// For each of these fields, the changes that a write to it names as seen.
    pub(super) fn seen<'a>(
        &self,
        fields: impl Iterator<Item = &'a Field>,
        known: &dyn Fn(&Writer) -> u64,
        extent: Extent,
    ) -> SmallMap<Field, Box<[Dot]>> {
        let held = fields.filter_map(|field| {
            let dots = self.fields.get(field)?.dots(known, extent);
            (!dots.is_empty()).then(|| (field.clone(), dots))
        });
        held.collect()
    }

    /// The fields that a removal supersedes: all that were ever touched. Where it names siblings only,
    /// those that show a value or would show one, as many as it can name. It hides the others, too,
    /// since it is later than they are, but they are in conflict with it.
    pub(super) fn touched_fields(&self, extent: Extent) -> impl Iterator<Item = &Field> {
        let is_all = extent == Extent::All;
        let sets = move |field: &Field, register: &Register| {
            is_all || register.siblings().iter().any(|change| change.gives(field))
        };
        let touched = self.fields.iter().filter(move |(field, register)| sets(field, register));
        touched.map(|(field, _)| field).take(if is_all { usize::MAX } else { FIELDS_NAMED_MAX })
    }

    /// The removals that a write must name as seen.
    pub(super) fn removals_seen(
        &self,
        known: &dyn Fn(&Writer) -> u64,
        extent: Extent,
    ) -> Box<[Dot]> {
        self.removals.dots(known, extent)
    }

    /// The removals that a new removal takes over: those that were merged here, and those that
    /// these took over.
    pub(super) fn removals_met(
        &self,
        known: &dyn Fn(&Writer) -> u64,
        extent: Extent,
    ) -> Box<[Dot]> {
        self.tombs.dots(known, extent)
    }

    /// Whether a write of this value to this field would change nothing and settle nothing.
    pub(super) fn says_already(&self, field: &Field, value: Option<&Value>) -> bool {
        let siblings = self.fields.get(field).map(Register::siblings).unwrap_or_default();
        // What is written anew confirms a trial.
        if siblings.iter().any(|change| change.trial.is_some() && !self.is_over(change)) {
            return false;
        }
        let siblings = siblings.len();
        match value {
            None => siblings == 0 || (siblings == 1 && self.is_unset(field)),
            Some(_) => siblings == 1 && self.shown(field).map(|(v, _)| v) == value,
        }
    }

    fn is_unset(&self, field: &Field) -> bool {
        let latest = self.fields.get(field).and_then(|register| register.siblings().last());
        latest.is_some_and(|change| match change.trial.as_ref().filter(|_| self.is_over(change)) {
            Some(trial) => !trial.before.contains_key(field),
            None => change.unset.contains(field),
        })
    }

    /// The fields whose writers did not know of each other and did not say the same.
    pub fn conflicts(&self) -> Vec<Conflict> {
        let registers = self.contested.keys().filter_map(|field| self.fields.get_key_value(field));
        registers.filter_map(|(field, register)| self.conflict(field, register)).collect()
    }

    /// Whether any field is in a conflict.
    pub(super) fn has_conflicts(&self) -> bool {
        !self.contested.is_empty()
    }

    fn conflict(&self, field: &Field, register: &Register) -> Option<Conflict> {
        let (siblings, removals) = (register.siblings(), self.removals.siblings());
        let latest = siblings.last()?;
        if law(&latest.path, field) == Law::Terminal {
            return None;
        }
        let hidden = self.hidden_by(latest);
        if siblings.len() == 1 && hidden.is_none() && removals.is_empty() {
            return None;
        }
        let side = |change: &SignedChange| Side {
            value: self.said(change, field).cloned(),
            change: change.clone(),
        };
        let removal = |change: &SignedChange| Side { value: None, change: change.clone() };
        let winner = match self.speaker(field, register) {
            Some(speaker) => side(speaker),
            // The removal did not know of these writes; it hides them all.
            None => removal(hidden?),
        };
        let others = siblings.iter().rev().filter(|change| !self.is_over(change)).map(side);
        let others = others.filter(|other| other.change.dot != winner.change.dot);
        let removals = removals.iter().rev().map(removal);
        let losers: Vec<Side> =
            others.chain(removals).filter(|side| side.value != winner.value).collect();
        (!losers.is_empty()).then(|| Conflict { field: field.clone(), winner, losers })
    }

    /// A field whose value just after a change is not known any more: the value is left out, or a
    /// later change had seen a change to the field that was forgotten. `None` where every field is
    /// known, or no change prints that stamp.
    pub fn forgotten_as_of(&self, stamp_text: &str) -> Option<&Field> {
        let (past, later) = self.parted_at(self.stamped(stamp_text)?);
        self.unknown(&past, &later).pop_first()
    }

    /// The document as it was at a time (milliseconds since 1970), made of the changes that are still
    /// kept; and the fields of which it is not known any more how they stood. A change that is dated later
    /// than now does not tell when it was made. Trials that went on then count as [`Trials`] says.
    pub fn at_time(
        &self,
        at_ms: u64,
        now_ms: u64,
        trials: Trials,
    ) -> (BTreeMap<Field, Value>, BTreeSet<&Field>) {
        let changes = || self.history.values().map(|kept| &kept.change);
        let (past, later): (Vec<_>, Vec<_>) =
            changes().partition(|change| change.at.wall_ms() <= at_ms);
        let mut then = Self::default();
        for change in &past {
            then.merge((*change).clone(), &|_| u64::MAX);
        }
        then.end_trials(trials.end_ms(at_ms));
        let fields = then.fields().map(|(field, value, _)| (field.clone(), value.clone()));
        let mut unknown = self.unknown(&past, &later);
        let ahead = changes().filter(|change| change.at.wall_ms() > now_ms);
        unknown.extend(ahead.flat_map(|change| change.touched()));
        (fields.collect(), unknown)
    }

    /// The fields of which the changes until some moment do not tell how they stood then.
    fn unknown<'d>(
        &self,
        past: &[&'d SignedChange],
        later: &[&'d SignedChange],
    ) -> BTreeSet<&'d Field> {
        let known: BTreeSet<Dot> = self.history.values().map(|kept| kept.change.dot).collect();
        let mut unknown = BTreeSet::new();
        for change in past {
            if change.remove {
                unknown.clear();
            }
            unknown
                .retain(|field| !change.set.contains_key(*field) && !change.unset.contains(*field));
            unknown.extend(change.left_out());
        }
        // A forgotten change that no earlier change had seen may have been the latest one then.
        let told = |field: &Field, dot: &Dot| {
            let mut seen = past.iter().filter_map(|change| change.based_on.get(field)).flatten();
            known.contains(dot) || seen.any(|seen| seen.stands_for(dot))
        };
        let seen = later.iter().flat_map(|change| &change.based_on);
        let lost = seen.filter(|(field, dots)| dots.iter().any(|dot| !told(field, dot)));
        unknown.extend(lost.map(|(field, _)| field));
        unknown
    }

    /// The fields with their values just after a change, which `revert` writes again. It is made of
    /// the changes that are still kept: see [`forgotten_as_of`](Self::forgotten_as_of). `None`
    /// where no change prints that stamp. Trials that went on then count as [`Trials`] says.
    pub fn as_of(&self, stamp_text: &str, trials: Trials) -> Option<BTreeMap<Field, Value>> {
        let until = self.stamped(stamp_text)?;
        let (past, _) = self.parted_at(until);
        let mut then = Self::default();
        for change in past {
            then.merge(change.clone(), &|_| u64::MAX);
        }
        then.end_trials(trials.end_ms(until.at.wall_ms()));
        Some(then.fields().map(|(field, value, _)| (field.clone(), value.clone())).collect())
    }

    /// The change whose stamp prints as this text.
    fn stamped(&self, stamp_text: &str) -> Option<&SignedChange> {
        let kept = self.history.iter().find(|(stamp, _)| stamp.to_string() == stamp_text);
        kept.map(|(_, kept)| &kept.change)
    }

    /// Splits the changes into `until` with all before it, and all after it. The changes that a
    /// change saw come before it; of two changes that did not see each other, the one with the
    /// earlier stamp comes first.
    fn parted_at(&self, until: &SignedChange) -> (Vec<&SignedChange>, Vec<&SignedChange>) {
        let changes = self.history.values().map(|kept| &kept.change);
        changes.partition(|change| {
            let is_it = change.dot == until.dot;
            let in_time = change.stamp() <= until.stamp() && !saw(change, &until.dot);
            is_it || saw(until, &change.dot) || in_time
        })
    }

    /// Takes out superseded changes, oldest first, but for the `keep` latest. A change goes where
    /// it is older than `before_ms`, or where the document's changes take more than `bytes`, if
    /// `forgettable` allows it. Answers with the changes that went.
    pub(super) fn prune(
        &mut self,
        keep: usize,
        before_ms: u64,
        bytes: usize,
        forgettable: impl Fn(&Dot) -> bool,
    ) -> Vec<SignedChange> {
        let mut excess = self.superseded.len().saturating_sub(keep);
        let mut size = self.sizes.total();
        let mut forgotten = Vec::new();
        for stamp in self.superseded.keys() {
            let Some(kept) = self.history.get(stamp) else { continue };
            if excess == 0 || (stamp.at.wall_ms() >= before_ms && size <= bytes) {
                break;
            }
            if forgettable(&kept.change.dot) {
                excess -= 1;
                size -= kept.sizes().total();
                forgotten.push(kept.change.clone());
            }
        }
        forgotten.retain(|change| self.forget(change.stamp(), change.dot));
        forgotten
    }

    /// The name of a field that any kept change has touched, as the document holds it.
    pub fn field(&self, name: &Field) -> Option<&Field> {
        self.fields.get_key_value(name).map(|(field, _)| field)
    }

    /// How many fields show.
    pub(super) fn count(&self) -> usize {
        self.shown as usize
    }

    /// As [`count`](Self::count), with an edit applied.
    pub(super) fn count_with(
        &self,
        set: &BTreeMap<Field, Value>,
        unset: &BTreeSet<Field>,
    ) -> usize {
        let shows = |field: &&Field| self.bytes_of(field) > 0;
        let new = set.keys().filter(|field| !shows(field)).count();
        let gone = unset.iter().filter(shows).filter(|field| !set.contains_key(*field)).count();
        self.count() + new - gone
    }

    /// The JSON size of the fields that show, names included.
    pub(super) fn size(&self) -> usize {
        self.shown_bytes
    }

    /// As [`size`](Self::size), with an edit applied.
    pub(super) fn size_with<'a>(
        &self,
        set: impl Iterator<Item = (&'a Field, &'a Value)> + Clone,
        unset: impl Iterator<Item = &'a Field>,
    ) -> usize {
        let gone: BTreeSet<&Field> = set.clone().map(|(field, _)| field).chain(unset).collect();
        let gone: usize = gone.into_iter().map(|field| self.bytes_of(field)).sum();
        let new: usize = set.map(|(field, value)| shown_bytes(field, value) as usize).sum();
        self.size() - gone + new
    }

    /// Whether all that is counted is what a look at the whole document finds.
    #[cfg(test)]
    pub(super) fn is_counted_right(&self) -> bool {
        let contested = |field: &&Field| {
            self.fields.get(*field).and_then(|register| self.conflict(field, register)).is_some()
        };
        let sizes: Vec<usize> =
            self.fields().map(|(field, value, _)| shown_bytes(field, value) as usize).collect();
        let live = self.history().filter(|(_, is_live)| *is_live);
        let superseded = self.history().filter(|(_, is_live)| !is_live);
        self.contested.keys().eq(self.fields.keys().filter(contested))
            && (self.shown, self.shown_bytes) == (sizes.len() as u32, sizes.iter().sum())
            && self.superseded.keys().copied().eq(superseded.map(|(change, _)| change.stamp()))
            && self.tag == live.fold(0, |tag: u64, (change, _)| tag.wrapping_add(change.mark()))
    }

    /// How many bytes a field takes as JSON, with its name; 0 where it does not show.
    fn bytes_of(&self, field: &Field) -> usize {
        self.fields.get(field).map_or(0, |register| register.shown_bytes as usize)
    }
}

/// Whether a change says that its writer had seen another one of the document.
fn saw(change: &Change, other: &Dot) -> bool {
    let of_fields = change.based_on.values().flatten();
    of_fields.chain(&change.removals_seen).any(|seen| seen.stands_for(other))
}

/// How many bytes a field takes as JSON, with its name. A document has far less than 4 GB.
fn shown_bytes(field: &Field, value: &Value) -> u32 {
    u32::try_from(field.as_str().len() + json_bytes(value)).unwrap_or(u32::MAX)
}
