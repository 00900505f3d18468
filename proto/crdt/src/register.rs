//! The multi-value register behind each field of a document ([`Register`]), and the
//! reference-counted history entry of a change ([`TrackedChange`]).

use std::ops::{Deref, DerefMut};
use std::slice;
use std::sync::LazyLock;

use super::change::{Change, SignedChange, Stamp};
use super::path::Field;
use super::sizes::{Role, Sizes};
use super::vector::{Dot, VersionVector, Writer};

/// Maximum number of sequence numbers by which a reference can be ahead of the changes received
/// from its writer. A reference that is further ahead is implausible, and is not copied into new
/// writes.
const AHEAD_MAX: u64 = 4096;

/// Maximum number of references to not-yet-received changes that one register stores.
const UNRESOLVED_MAX: usize = 4096;

/// Maximum number of references to not-yet-received changes that a new write copies into its causal
/// context.
const UNRESOLVED_PER_WRITE_MAX: usize = 64;

/// How much of a register's causal context a write includes. Peers reject changes with too many
/// references.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ContextScope {
    /// The full context.
    All,
    /// Only the register's current values (siblings), newest first and at most this many. The other
    /// siblings remain as conflicts, and a node that receives an old change late might show it as a
    /// conflict too.
    Siblings(usize),
}

/// A reference to a change that has not arrived.
#[derive(Debug, Clone, Copy)]
struct UnresolvedRef {
    /// The change whose causal context holds the reference.
    referrer: Dot,
    target: Dot,
}

/// The part of a document that a register represents.
#[derive(Debug, Clone, Copy)]
pub(super) enum RegisterKind<'f> {
    Field(&'f Field),
    /// Removals of the document that no later change lists in its causal context.
    Removals,
    /// Removals of the document that no later removal has replaced.
    Tombstones,
}

impl RegisterKind<'_> {
    /// Returns the dots that `change` references for this register.
    fn references_of<'c>(&self, change: &'c Change) -> &'c [Dot] {
        match self {
            Self::Field(field) => change.based_on.get(*field).map_or(&[], |dots| dots),
            Self::Removals => &change.removals_seen,
            Self::Tombstones => change.replaced_removals(),
        }
    }

    /// Returns whether `change` has seen `dot` in this register.
    fn is_seen_by(&self, change: &Change, dot: &Dot) -> bool {
        self.references_of(change).iter().any(|seen| seen.covers(dot))
    }
}

/// A multi-value register: the writes to one field (or the removals of the document) that no known
/// change supersedes.
#[derive(Debug, Clone, Default)]
pub(super) struct Register {
    siblings: Siblings,
    /// The causal context: for each writer, the sequence number up to which its writes to this
    /// register are superseded. Invariant: it covers no change in `siblings`.
    seen: VersionVector,
    /// References to changes that have not arrived yet. `None` instead of empty.
    #[expect(
        clippy::box_collection,
        reason = "it is rarely set, and boxing keeps a register small"
    )]
    unresolved: Option<Box<Vec<UnresolvedRef>>>,
    /// JSON size of the field including its name; 0 if it is not live.
    pub(super) json_bytes: u32,
}

impl Register {
    /// Adds a change as a sibling, unless it is already superseded. Returns whether it was added.
    pub(super) fn insert_unless_superseded(
        &mut self,
        change: &SignedChange,
        kind: RegisterKind,
    ) -> bool {
        if self.has_seen(change, kind) {
            return false;
        }
        self.insert_sibling(change);
        true
    }

    fn insert_sibling(&mut self, change: &SignedChange) {
        if self.siblings.is_empty() {
            self.siblings = Siblings::One(change.clone());
            return;
        }
        let index = self.siblings.partition_point(|sibling| sibling.stamp() < change.stamp());
        let mut siblings = match std::mem::take(&mut self.siblings) {
            Siblings::Others(others) => others.into_vec(),
            Siblings::One(one) => vec![one],
        };
        siblings.reserve_exact(1);
        siblings.insert(index, change.clone());
        self.siblings = Siblings::Others(siblings.into());
    }

    /// Adds a change to the register of a write-once field, unless it is already present. Returns
    /// whether it was added.
    pub(super) fn insert_terminal(&mut self, change: &SignedChange) -> bool {
        let is_new =
            self.siblings.binary_search_by_key(&change.stamp(), |sibling| sibling.stamp()).is_err();
        if is_new {
            self.insert_sibling(change);
        }
        is_new
    }

    /// Replaces the stored copy of a change with `change`, a copy that omits superseded values.
    pub(super) fn replace_with_abridged(&mut self, change: &SignedChange) {
        for sibling in self.siblings.iter_mut().filter(|sibling| sibling.dot == change.dot) {
            *sibling = change.clone();
        }
    }

    /// Returns the siblings in stamp order.
    pub(super) fn siblings(&self) -> &[SignedChange] {
        &self.siblings
    }

    /// Returns whether the change with this dot is a sibling.
    pub(super) fn has_sibling(&self, dot: &Dot) -> bool {
        self.siblings.iter().any(|sibling| sibling.dot == *dot)
    }

    /// Returns whether a merged change supersedes `change` in this register. A reference that was
    /// made before `change` arrived does not count if `change` has itself seen the referrer; see
    /// [`Self::supersede_siblings`].
    pub(super) fn has_seen(&self, change: &Change, kind: RegisterKind) -> bool {
        self.seen.covers(&change.dot)
            || self.unresolved().iter().any(|UnresolvedRef { referrer, target }| {
                target.covers(&change.dot) && !kind.is_seen_by(change, referrer)
            })
    }

    fn unresolved(&self) -> &[UnresolvedRef] {
        self.unresolved.as_deref().map_or(&[], Vec::as_slice)
    }

    /// Records that `change` supersedes the dots `seen`. Removes the superseded siblings and returns
    /// their stamps.
    ///
    /// A sibling that itself references `change` is never superseded, whatever `change` claims. This
    /// stops a node from superseding the future writes of others.
    pub(super) fn supersede_siblings(
        &mut self,
        change: &Change,
        seen: &[Dot],
        kind: RegisterKind,
        seen_seq: &dyn Fn(&Writer) -> u64,
    ) -> Vec<Stamp> {
        for dot in seen {
            let received = seen_seq(&dot.writer).min(dot.seq);
            self.seen.raise(dot.writer, received);
            if received < dot.seq && self.unresolved().len() < UNRESOLVED_MAX {
                let reference = UnresolvedRef { referrer: change.dot, target: *dot };
                self.unresolved.get_or_insert_default().push(reference);
            }
        }

        let (superseded, remaining): (Vec<_>, Vec<_>) = self.siblings.iter().partition(|sibling| {
            seen.iter().any(|dot| dot.covers(&sibling.dot))
                && !kind.is_seen_by(sibling, &change.dot)
        });
        let stamps: Vec<Stamp> = superseded.iter().map(|sibling| sibling.stamp()).collect();
        if !stamps.is_empty() {
            self.siblings = remaining.into_iter().cloned().collect();
        }
        stamps
    }

    /// Returns whether a change references others that have not arrived.
    pub(super) fn has_unresolved_references(&self) -> bool {
        self.unresolved.is_some()
    }

    /// Returns whether a change references changes of `writer` that have not arrived.
    pub(super) fn has_unresolved_references_to(&self, writer: &Writer) -> bool {
        self.unresolved().iter().any(|reference| reference.target.writer == *writer)
    }

    /// Resolves the references that were waiting for missing changes. `seen_seq` returns the sequence
    /// number up to which all of a writer's changes have arrived.
    pub(super) fn resolve_references(&mut self, seen_seq: &dyn Fn(&Writer) -> u64) {
        let Some(pending) = &mut self.unresolved else { return };
        pending.retain(|UnresolvedRef { target, .. }| {
            let received = seen_seq(&target.writer).min(target.seq);
            self.seen.raise(target.writer, received);
            received < target.seq
        });
        if pending.is_empty() {
            self.unresolved = None;
        }
    }

    /// Returns whether the causal context is empty.
    pub(super) fn has_empty_context(&self) -> bool {
        self.seen.is_empty() && self.unresolved.is_none()
    }

    /// Removes the dots that satisfy `is_stable` from the causal context.
    pub(super) fn trim_context(&mut self, is_stable: impl Fn(&Dot) -> bool) {
        self.seen.retain(|writer, seq| !is_stable(&Dot { writer: *writer, seq }));
        let Some(pending) = &mut self.unresolved else { return };
        pending.retain(|reference| !is_stable(&reference.target));
        if pending.is_empty() {
            self.unresolved = None;
        }
    }

    /// Adds a dot to the causal context, unless it is a sibling.
    pub(super) fn mark_superseded(&mut self, dot: &Dot) {
        if !self.has_sibling(dot) {
            self.seen.raise(dot.writer, dot.seq);
        }
    }

    /// Removes a sibling without superseding it. Returns whether it was present.
    pub(super) fn remove_sibling(&mut self, dot: &Dot) -> bool {
        let is_present = self.has_sibling(dot);
        if is_present {
            let remaining = self.siblings.iter().filter(|sibling| sibling.dot != *dot);
            self.siblings = remaining.cloned().collect();
        }
        is_present
    }

    /// Returns whether the register has neither siblings nor a causal context.
    pub(super) fn is_empty(&self) -> bool {
        self.siblings.is_empty() && self.has_empty_context()
    }

    /// Returns the causal context for a new write: the latest change of each writer to this
    /// register.
    pub(super) fn causal_context(
        &self,
        seen_seq: &dyn Fn(&Writer) -> u64,
        scope: ContextScope,
    ) -> Box<[Dot]> {
        let (mut seen, unresolved, siblings_max) = match scope {
            ContextScope::All => (self.seen.clone(), self.unresolved(), usize::MAX),
            ContextScope::Siblings(count) => (VersionVector::default(), &[][..], count),
        };
        // Also reference changes that are still in transit, unless their sequence number is
        // implausibly far ahead.
        let targets = unresolved.iter().map(|reference| reference.target);
        let plausible =
            targets.filter(|dot| dot.seq <= seen_seq(&dot.writer).saturating_add(AHEAD_MAX));
        for dot in plausible.take(UNRESOLVED_PER_WRITE_MAX) {
            seen.raise(dot.writer, dot.seq);
        }
        for sibling in self.siblings().iter().rev().take(siblings_max) {
            seen.raise(sibling.dot.writer, sibling.dot.seq);
        }
        seen.iter().map(|(writer, seq)| Dot { writer: *writer, seq: *seq }).collect()
    }
}

/// The siblings of a register, in stamp order. The usual single sibling needs no allocation.
#[derive(Debug, Clone)]
enum Siblings {
    One(SignedChange),
    /// No siblings, or two or more.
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

/// A register that is allocated on first mutation, because most documents never use it.
#[derive(Debug, Clone, Default)]
pub(super) struct LazyRegister(Option<Box<Register>>);

impl Deref for LazyRegister {
    type Target = Register;

    fn deref(&self) -> &Register {
        static EMPTY: LazyLock<Register> = LazyLock::new(Register::default);
        self.0.as_ref().map_or(&*EMPTY, Box::as_ref)
    }
}

impl DerefMut for LazyRegister {
    fn deref_mut(&mut self) -> &mut Register {
        self.0.get_or_insert_default()
    }
}

/// A stored change with its reference counts. Invariant: `value_refs` plus `tombstone_refs` is the number of
/// registers in which the change is a sibling.
#[derive(Debug, Clone)]
pub(super) struct TrackedChange {
    pub(super) change: SignedChange,
    /// Number of fields for which this change provides the current value or a conflicting one.
    value_refs: u32,
    /// Number of registers in which this change is a deletion (of the field or the document) that
    /// nothing has superseded.
    tombstone_refs: u32,
    /// Size of the superseded values that could be omitted.
    omittable_bytes: u32,
    /// Whether the change is a trial (it reverts unless confirmed) whose deadline has passed on
    /// this node.
    pub(super) is_expired: bool,
}

impl TrackedChange {
    /// Creates an entry that no register references yet.
    pub(super) fn new(change: SignedChange) -> Self {
        let omittable_bytes =
            change.set.keys().map(|field| omittable_bytes_u32(&change, field)).sum();
        Self { change, value_refs: 0, tombstone_refs: 0, omittable_bytes, is_expired: false }
    }

    pub(super) fn storage_role(&self) -> Role {
        match (self.value_refs, self.tombstone_refs) {
            (0, 0) => Role::History,
            (0, _) => Role::Tombstone,
            _ => Role::Live,
        }
    }

    /// Returns whether the change is fully superseded, so that it is only history.
    pub(super) fn is_superseded(&self) -> bool {
        self.storage_role() == Role::History
    }

    /// Returns the storage used by the change. Its superseded values that could be dropped always
    /// count as history, even if the rest of the change is live.
    pub(super) fn sizes(&self) -> Sizes {
        let size = self.change.size_bytes();
        // Cap the droppable bytes at the change's size, because a malicious writer could inflate
        // the counter with two changes that have the same stamp.
        let omittable = size.min(self.omittable_bytes as usize);
        let mut sizes = Sizes { history: omittable, ..Sizes::default() };
        *sizes.category_mut(self.storage_role()) += size - omittable;
        sizes
    }

    /// Returns whether the change is still partly in effect, but has superseded values that can be
    /// dropped.
    pub(super) fn can_be_abridged(&self) -> bool {
        !self.is_superseded() && self.omittable_bytes > 0
    }

    /// Replaces the change with a copy that omits its superseded values.
    pub(super) fn replace_with_abridged(&mut self, abridged: SignedChange) {
        (self.change, self.omittable_bytes) = (abridged, 0);
    }

    /// Records that the change became a sibling of `field`, or of a removal register if `field` is
    /// `None`.
    pub(super) fn add_register_ref(&mut self, field: Option<&Field>) {
        *self.ref_count_mut(field) += 1;
        let needed = field.map_or(0, |field| omittable_bytes_u32(&self.change, field));
        self.omittable_bytes = self.omittable_bytes.saturating_sub(needed);
    }

    /// Records that the change was superseded in `field`, or in a removal register if `field` is
    /// `None`.
    pub(super) fn remove_register_ref(&mut self, field: Option<&Field>) {
        let count = self.ref_count_mut(field);
        *count = count.saturating_sub(1);
        let omittable = field.map_or(0, |field| omittable_bytes_u32(&self.change, field));
        self.omittable_bytes = self.omittable_bytes.saturating_add(omittable);
    }

    /// Returns how many live bytes would be freed by overwriting `fields`, in which the change is a
    /// sibling.
    pub(super) fn bytes_freed_by_overwriting(&self, fields: &[&Field]) -> usize {
        let values = fields.iter().filter(|field| self.change.sets_or_restores(field));
        match self.storage_role() {
            // All of its values are overwritten, so the whole change stops being live.
            Role::Live if self.value_refs as usize <= values.clone().count() => self.sizes().live,
            Role::Live => values.map(|field| self.change.omittable_bytes(field)).sum(),
            Role::Tombstone | Role::History => 0,
        }
    }

    /// Returns the reference count that applies to `field`, or to a removal register if `field` is
    /// `None`.
    fn ref_count_mut(&mut self, field: Option<&Field>) -> &mut u32 {
        match field.is_some_and(|field| self.change.sets_or_restores(field)) {
            true => &mut self.value_refs,
            false => &mut self.tombstone_refs,
        }
    }
}

/// Returns [`SignedChange::omittable_bytes`] as a `u32`. Changes are far smaller than 4 GB.
fn omittable_bytes_u32(change: &SignedChange, field: &Field) -> u32 {
    change.omittable_bytes(field) as u32
}
