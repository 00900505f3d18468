//! Copies a document from another cluster together with its conflicts.
//!
//! A conflict is a pair of concurrent changes, and one writer's changes are never concurrent. The
//! copy therefore signs the document's live changes again under several incarnations of this node,
//! one for each original writer. It keeps their order and translates their causal context.

use std::collections::BTreeMap;

use peerage_types::time::Now;

use super::change::{Change, SignedChange, sign_all};
use super::small_map::SmallMap;
use super::vector::{Dot, Writer};
use super::{Document, Notify, Outputs, Replica, WriteError};

/// The copies of one writer's changes, oldest first, each with its original sequence number.
type Copies = Vec<(u64, SignedChange)>;

impl Replica {
    /// Writes a copy of `document`, which has no trials and does not exist here yet. `incarnation`
    /// must be random; calls with the same one share their writers.
    ///
    /// # Errors
    /// [`WriteError`] if a change exceeds a limit or the quota. Nothing is changed.
    pub fn copy_document(
        &mut self,
        document: &Document,
        incarnation: u64,
        now: Now,
    ) -> Result<Outputs, WriteError> {
        let mut by_writer: BTreeMap<Writer, Copies> = BTreeMap::new();
        let mut clock = self.clock.clone();
        let mut changes = Vec::new();
        for (original, _) in document.history().filter(|(_, is_live)| *is_live) {
            // Continue the hash chain of the writer that stands in for the original one.
            let (last, before) =
                match by_writer.get(&original.dot.writer).and_then(|copies| copies.last()) {
                    Some((_, previous)) => (previous.dot, Some(previous.hash())),
                    None => {
                        // The first change of this writer: give it the next incarnation. The offset
                        // leaves the version tag in the low bits intact.
                        let incarnation = incarnation.wrapping_add((by_writer.len() as u64) << 48);
                        let writer = Writer { node: self.node_id(), incarnation };
                        let last = Dot { writer, seq: self.vector.seen(&writer) };
                        (last, self.hash_of(&last))
                    }
                };
            let based_on = original
                .based_on
                .iter()
                .map(|(field, dots)| (field.clone(), translate_context(dots, &by_writer)));
            let copy = SignedChange::unsigned(Change {
                datacenter: self.datacenter,
                dot: Dot { seq: last.seq + 1, ..last },
                before,
                at: clock.tick(now),
                path: original.path.clone(),
                set: original.set.clone(),
                detached: SmallMap::default(),
                unset: original.unset.clone(),
                remove: original.remove,
                based_on: based_on.filter(|(_, dots)| !dots.is_empty()).collect(),
                removals_seen: translate_context(&original.removals_seen, &by_writer),
                takes_over: original
                    .takes_over
                    .as_ref()
                    .map(|dots| translate_context(dots, &by_writer)),
                commit: None,
                trial: None,
                actor: original.actor.clone(),
            });
            copy.check_limits()
                .map_err(|why| WriteError::Unfit { path: copy.path.clone(), why })?;
            by_writer
                .entry(original.dot.writer)
                .or_default()
                .push((original.dot.seq, copy.clone()));
            changes.push(copy);
        }

        self.check_quota(changes.iter())?;
        self.clock = clock;
        let mut outputs = Outputs::default();
        for change in changes {
            sign_all(std::slice::from_ref(&change), &self.key);
            outputs.extend(self.apply_new_change(change.clone(), Notify::WithCommit, now));
            outputs.send.push(change);
        }
        Ok(outputs)
    }
}

/// Maps each dot to the latest copy that it covers. Dots that cover none are dropped.
fn translate_context(dots: &[Dot], by_writer: &BTreeMap<Writer, Copies>) -> Box<[Dot]> {
    let mut dots = Vec::from_iter(dots.iter().filter_map(|dot| {
        let (_, copy) = by_writer.get(&dot.writer)?.iter().rfind(|(seq, _)| *seq <= dot.seq)?;
        Some(copy.dot)
    }));
    dots.sort_unstable();
    dots.into()
}
