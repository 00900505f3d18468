//! `Register`: the writes that decide one field of a document. `Kept`: a change, and how many
//! registers need it.

use std::ops::{Deref, DerefMut};
use std::slice;
use std::sync::LazyLock;

use super::change::{Change, SignedChange, Stamp};
use super::path::Field;
use super::sizes::{Role, Sizes};
use super::vector::{Dot, Vector, Writer};

/// How far ahead of what has come a write names changes of which it heard by others.
const AHEAD_MAX: u64 = 4096;

/// How many such changes are kept in mind for one register.
const DOUBTS_MAX: usize = 4096;

/// How many such changes a write names.
const DOUBTS_NAMED_MAX: usize = 64;

/// How much a write names of what it saw of a register. Nobody takes a change that names very much.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// All of it.
    All,
    /// At most so many siblings, the latest. Others stay beside the write, as conflicts; and a node
    /// that gets an old change late may show it as one, too.
    Siblings(usize),
}

/// What changes named that had not come. Nearly always there is nothing.
type Doubts = Option<Box<Vec<(Dot, Dot)>>>;

/// Which part of a document a register is for.
#[derive(Debug, Clone, Copy)]
pub(super) enum Part<'f> {
    Field(&'f Field),
    /// The removals that no other change had seen.
    Removals,
    /// The removals that no other removal has taken over.
    Tombs,
}

impl Part<'_> {
    /// What a change names of this part.
    fn named_by<'c>(&self, change: &'c Change) -> &'c [Dot] {
        let named = match self {
            Self::Field(field) => change.based_on.get(*field),
            Self::Removals => Some(&change.removals_seen),
            Self::Tombs => Some(change.takes_over.as_ref().unwrap_or(&change.removals_seen)),
        };
        named.map_or(&[], |named| named)
    }
}

/// The writes to one field (or the removals of the document) that no known change supersedes.
#[derive(Debug, Clone, Default)]
pub(super) struct Register {
    siblings: Siblings,
    /// What the merged changes had seen of this register: for each writer, the number of its latest
    /// change. A writer has seen its own earlier changes, so the number stands for these, too.
    /// Invariant: `seen` covers no sibling.
    seen: Vector,
    /// What changes named that had not come: the change, and what it named.
    doubts: Doubts,
    /// How many bytes the field takes as JSON, with its name; 0 where it does not show.
    pub(super) shown_bytes: u32,
}

impl Register {
    /// Takes a change in, unless a merged change had seen it. Answers whether the change became a
    /// sibling.
    pub(super) fn insert(&mut self, change: &SignedChange, part: Part) -> bool {
        if self.has_seen(change, part) {
            return false;
        }
        self.add(change);
        true
    }

    fn add(&mut self, change: &SignedChange) {
        if self.siblings.is_empty() {
            self.siblings = Siblings::One(change.clone());
            return;
        }
        let place = self.siblings.partition_point(|sibling| sibling.stamp() < change.stamp());
        let mut siblings = match std::mem::take(&mut self.siblings) {
            Siblings::Others(others) => others.into_vec(),
            Siblings::One(one) => vec![one],
        };
        siblings.reserve_exact(1);
        siblings.insert(place, change.clone());
        self.siblings = Siblings::Others(siblings.into());
    }

    /// Takes a change to a terminal field in, unless it is a sibling already. Answers whether it became one.
    pub(super) fn insert_terminal(&mut self, change: &SignedChange) -> bool {
        let is_new =
            self.siblings.binary_search_by_key(&change.stamp(), |sibling| sibling.stamp()).is_err();
        if is_new {
            self.add(change);
        }
        is_new
    }

    /// Takes the abridged copy of a sibling in place of the whole one.
    pub(super) fn take_abridged(&mut self, change: &SignedChange) {
        let whole = self.siblings.iter_mut().filter(|sibling| sibling.dot == change.dot);
        whole.for_each(|whole| *whole = change.clone());
    }

    /// The siblings, in the order of their stamps.
    pub(super) fn siblings(&self) -> &[SignedChange] {
        &self.siblings
    }

    /// Whether this change is a sibling.
    pub(super) fn holds(&self, dot: &Dot) -> bool {
        self.siblings.iter().any(|sibling| sibling.dot == *dot)
    }

    /// Whether a merged change had seen this change to the register.
    pub(super) fn has_seen(&self, change: &Change, part: Part) -> bool {
        let doubts = self.doubts.iter().flat_map(|doubts| doubts.iter());
        let had_seen = |(by, named): &(Dot, Dot)| {
            named.stands_for(&change.dot) && !part.named_by(change).iter().any(|d| d.stands_for(by))
        };
        self.seen.covers(&change.dot) || doubts.into_iter().any(had_seen)
    }

    /// Notes that a merged change had seen these changes. Answers with the siblings that it
    /// supersedes.
    ///
    /// A change cannot have seen another one that was made with knowledge of it, whatever it says: so
    /// nobody supersedes what others will write later.
    pub(super) fn supersede(
        &mut self,
        by: &Change,
        seen: &[Dot],
        part: Part,
        known: &dyn Fn(&Writer) -> u64,
    ) -> Vec<Stamp> {
        for dot in seen {
            let come = known(&dot.writer).min(dot.seq);
            self.seen.raise(dot.writer, come);
            let doubts = self.doubts.as_ref().map_or(0, |doubts| doubts.len());
            if come < dot.seq && doubts < DOUBTS_MAX {
                self.doubts.get_or_insert_default().push((by.dot, *dot));
            }
        }
        let superseded = |sibling: &&SignedChange| {
            seen.iter().any(|dot| dot.stands_for(&sibling.dot))
                && !part.named_by(sibling).iter().any(|dot| dot.stands_for(&by.dot))
        };
        let gone: Vec<_> = self.siblings.iter().filter(superseded).map(|s| s.stamp()).collect();
        if !gone.is_empty() {
            let stay = self.siblings.iter().filter(|sibling| !superseded(sibling));
            self.siblings = stay.cloned().collect();
        }
        gone
    }

    /// Whether a change named others that have not come.
    pub(super) fn has_doubts(&self) -> bool {
        self.doubts.is_some()
    }

    /// Whether a change names others of this writer that have not come.
    pub(super) fn doubts(&self, writer: &Writer) -> bool {
        self.doubts.iter().flat_map(|doubts| doubts.iter()).any(|(_, dot)| dot.writer == *writer)
    }

    /// Believes what was named of a writer up to the number up to which all of its changes have come.
    pub(super) fn settle_doubts(&mut self, known: &dyn Fn(&Writer) -> u64) {
        let Some(doubts) = &mut self.doubts else { return };
        doubts.retain(|(_, named)| {
            let come = known(&named.writer).min(named.seq);
            self.seen.raise(named.writer, come);
            come < named.seq
        });
        if doubts.is_empty() {
            self.doubts = None;
        }
    }

    /// Whether no merged change had seen any change to this register.
    pub(super) fn has_seen_nothing(&self) -> bool {
        self.seen.is_empty() && self.doubts.is_none()
    }

    /// Names these changes no longer as seen.
    pub(super) fn forget_seen(&mut self, is_settled: impl Fn(&Dot) -> bool) {
        self.seen.retain(|writer, seq| !is_settled(&Dot { writer: *writer, seq }));
        self.doubts.take_if(|doubts| {
            doubts.retain(|(_, named)| !is_settled(named));
            doubts.is_empty()
        });
    }

    /// Notes that a change to this register was seen, unless it is a sibling.
    pub(super) fn note_seen(&mut self, dot: &Dot) {
        if !self.holds(dot) {
            self.seen.raise(dot.writer, dot.seq);
        }
    }

    /// Takes a sibling out that nothing supersedes. Answers whether it was one.
    pub(super) fn take_out(&mut self, dot: &Dot) -> bool {
        let held = self.holds(dot);
        if held {
            let stay = self.siblings.iter().filter(|sibling| sibling.dot != *dot);
            self.siblings = stay.cloned().collect();
        }
        held
    }

    /// Whether the register says nothing.
    pub(super) fn is_empty(&self) -> bool {
        self.siblings.is_empty() && self.has_seen_nothing()
    }

    /// What a write says that it saw: for each writer, the latest change to this register.
    pub(super) fn dots(&self, known: &dyn Fn(&Writer) -> u64, extent: Extent) -> Box<[Dot]> {
        let (mut seen, most) = match extent {
            Extent::All => (self.seen.clone(), usize::MAX),
            Extent::Siblings(most) => (Vector::default(), most),
        };
        // What is on its way is named, too; and what nobody can have written is not.
        let doubts = self.doubts.iter().flat_map(|doubts| doubts.iter());
        let doubts = doubts.filter(|_| extent == Extent::All);
        let plausible =
            |(_, named): &&(Dot, Dot)| named.seq <= known(&named.writer).saturating_add(AHEAD_MAX);
        for (_, Dot { writer, seq }) in doubts.filter(plausible).take(DOUBTS_NAMED_MAX) {
            seen.raise(*writer, *seq);
        }
        for sibling in self.siblings().iter().rev().take(most) {
            seen.raise(sibling.dot.writer, sibling.dot.seq);
        }
        seen.iter().map(|(writer, seq)| Dot { writer: *writer, seq: *seq }).collect()
    }
}

/// The siblings of a register, in the order of their stamps. Nearly always it is one, which then
/// needs no memory but this.
#[derive(Debug, Clone)]
enum Siblings {
    One(SignedChange),
    /// None, or more than one.
    Others(Box<[SignedChange]>),
}

impl Default for Siblings {
    fn default() -> Self {
        Self::Others(Box::default())
    }
}

impl FromIterator<SignedChange> for Siblings {
    fn from_iter<I: IntoIterator<Item = SignedChange>>(siblings: I) -> Self {
        let mut siblings = siblings.into_iter();
        match (siblings.next(), siblings.next()) {
            (Some(one), None) => Self::One(one),
            (first, second) => {
                Self::Others(first.into_iter().chain(second).chain(siblings).collect())
            }
        }
    }
}

impl Deref for Siblings {
    type Target = [SignedChange];

    fn deref(&self) -> &[SignedChange] {
        match self {
            Self::One(one) => slice::from_ref(one),
            Self::Others(others) => others,
        }
    }
}

impl DerefMut for Siblings {
    fn deref_mut(&mut self) -> &mut [SignedChange] {
        match self {
            Self::One(one) => slice::from_mut(one),
            Self::Others(others) => others,
        }
    }
}

/// A register that most documents do not need: it takes memory once it is changed.
#[derive(Debug, Clone, Default)]
pub(super) struct RareRegister(Option<Box<Register>>);

impl Deref for RareRegister {
    type Target = Register;

    fn deref(&self) -> &Register {
        static EMPTY: LazyLock<Register> = LazyLock::new(Register::default);
        self.0.as_ref().map_or(&*EMPTY, Box::as_ref)
    }
}

impl DerefMut for RareRegister {
    fn deref_mut(&mut self) -> &mut Register {
        self.0.get_or_insert_default()
    }
}

/// A change that is kept, and how many registers need it. Invariant: `values` and `marks` together
/// count the registers in which the change is a sibling.
#[derive(Debug, Clone)]
pub(super) struct Kept {
    pub(super) change: SignedChange,
    /// In how many fields the change is a sibling that sets a value, which shows or is in a
    /// conflict.
    values: u32,
    /// In how many registers it is a sibling that takes the field or the document away.
    marks: u32,
    /// How many bytes the values take that can be left out, because no register needs them.
    idle_bytes: u32,
    /// Whether it is a trial that has ended here.
    pub(super) is_over: bool,
}

impl Kept {
    /// A change that nothing holds yet.
    pub(super) fn new(change: SignedChange) -> Self {
        let idle_bytes = change.set.keys().map(|field| weight(&change, field)).sum();
        Self { change, values: 0, marks: 0, idle_bytes, is_over: false }
    }

    pub(super) fn role(&self) -> Role {
        match (self.values, self.marks) {
            (0, 0) => Role::History,
            (0, _) => Role::Marker,
            _ => Role::Live,
        }
    }

    /// How many bytes the change takes. Values that can be left out count as history, whatever the
    /// rest is.
    pub(super) fn sizes(&self) -> Sizes {
        let size = self.change.size_bytes();
        // Two changes with one stamp, which no honest writer makes, could make it more.
        let idle = size.min(self.idle_bytes as usize);
        let mut sizes = Sizes { history: idle, ..Sizes::default() };
        *sizes.of(self.role()) += size - idle;
        sizes
    }

    /// Whether a register needs the change, but not all of its values.
    pub(super) fn can_be_abridged(&self) -> bool {
        self.role() != Role::History && self.idle_bytes > 0
    }

    /// Takes the copy that leaves out the values which no register needs.
    pub(super) fn abridge(&mut self, abridged: SignedChange) {
        (self.change, self.idle_bytes) = (abridged, 0);
    }

    /// The change is a sibling of this field's register now; `None` means a register of removals.
    pub(super) fn hold(&mut self, field: Option<&Field>) {
        *self.count(field) += 1;
        let needed = field.map_or(0, |field| weight(&self.change, field));
        self.idle_bytes = self.idle_bytes.saturating_sub(needed);
    }

    /// The change is no sibling of that register any more.
    pub(super) fn let_go(&mut self, field: Option<&Field>) {
        let count = self.count(field);
        *count = count.saturating_sub(1);
        let idle = field.map_or(0, |field| weight(&self.change, field));
        self.idle_bytes = self.idle_bytes.saturating_add(idle);
    }

    /// How many live bytes of the change would stop being live if these fields, in which it is a
    /// sibling, were written anew.
    pub(super) fn freed_without(&self, fields: &[&Field]) -> usize {
        let values = || fields.iter().filter(|field| self.change.gives(field));
        match self.role() {
            Role::Live if self.values as usize <= values().count() => self.sizes().live,
            Role::Live => values().map(|field| self.change.weight(field)).sum(),
            Role::Marker | Role::History => 0,
        }
    }

    /// The count for this field's register: `values` or `marks`. `None` means a register of
    /// removals.
    fn count(&mut self, field: Option<&Field>) -> &mut u32 {
        match field.is_some_and(|field| self.change.gives(field)) {
            true => &mut self.values,
            false => &mut self.marks,
        }
    }
}

/// As [`SignedChange::weight`]. A change has far less than 4 GB.
fn weight(change: &SignedChange, field: &Field) -> u32 {
    change.weight(field) as u32
}
