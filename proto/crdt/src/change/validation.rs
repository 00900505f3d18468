//! The rules that every change must satisfy. They depend only on the change, so all nodes accept
//! the same ones.

use peerage_types::codec;

use super::{
    CHANGE_BYTES_MAX, Change, ChangeError, RECORD_CHANGE_BYTES_MAX, SignedChange, WALL_MS_MAX,
    is_small_record, max_references,
};
use crate::FIELDS_MAX;
use crate::vector::SEQ_MAX;

/// The only field of a member, invitation or cluster record that may be unset. Otherwise one member
/// could expel another by unsetting its admission, without a visible removal.
const UNSETTABLE_FIELD: &str = "seen";

impl SignedChange {
    /// Checks the limits that depend only on the change itself, and so are the same on every node.
    pub(crate) fn check_limits(&self) -> Result<(), ChangeError> {
        check_well_formed(self)?;
        let is_record = is_small_record(&self.path);
        let size_max = match is_record {
            // Evidence embeds another change.
            true if self.is_equivocation_evidence() => 2 * RECORD_CHANGE_BYTES_MAX,
            true => RECORD_CHANGE_BYTES_MAX,
            false => CHANGE_BYTES_MAX,
        };
        if self.size_bytes() > size_max {
            return Err(ChangeError::Content("it exceeds the size limit"));
        }
        let deletes_data =
            self.remove || self.unset.iter().any(|field| field.as_str() != UNSETTABLE_FIELD);
        if is_record && deletes_data {
            return Err(ChangeError::Content(
                "the change tries to delete an internal record of the \
                 cluster, or one of its fields",
            ));
        }
        if self.references().count() > max_references(&self.path) {
            return Err(ChangeError::Content("the change depends on too many other changes"));
        }
        if self.set.len() > FIELDS_MAX {
            return Err(ChangeError::Content("it sets too many fields"));
        }
        if self.is_equivocation_evidence() && !self.has_valid_evidence() {
            return Err(ChangeError::Content("its proof of conflicting signatures is invalid"));
        }
        Ok(())
    }
}

/// Checks that the content of a change is well-formed.
pub(super) fn check_well_formed(change: &Change) -> Result<(), ChangeError> {
    if !has_valid_context(change) {
        return Err(ChangeError::Content(
            "the change has an invalid list of the changes that precede it",
        ));
    }
    if change.dot.seq == 0 || change.dot.seq > SEQ_MAX {
        return Err(ChangeError::Content("its sequence number is out of range"));
    }
    if change.before.is_some() != (change.dot.seq > 1) {
        return Err(ChangeError::Content(
            "the change does not link correctly to its writer's previous change",
        ));
    }
    if change.commit.is_some_and(|commit| !commit.is_valid_for(change.dot.seq)) {
        return Err(ChangeError::Content(
            "the change has an invalid position within its transaction",
        ));
    }
    if change.at.wall_ms() > WALL_MS_MAX {
        return Err(ChangeError::Content("its time is after the year 9999"));
    }
    if change.set.values().any(|value| codec::json_depth(value) > codec::JSON_DEPTH_MAX) {
        return Err(ChangeError::Content("a value is nested too deeply"));
    }
    match change.trial.as_ref().and_then(|trial| trial.validation_error(change)) {
        Some(fault) => Err(ChangeError::Content(fault)),
        None => Ok(()),
    }
}

/// Returns whether the causal context is valid: it covers only touched fields, references only
/// earlier changes of its own writer, and lists each writer once, in sorted order.
fn has_valid_context(change: &Change) -> bool {
    let mut contexts =
        change.based_on.values().chain([&change.removals_seen]).chain(&change.takes_over);
    let is_sorted = contexts.all(|dots| dots.is_sorted_by(|a, b| a.writer < b.writer));
    let covers_only_touched_fields = change.remove
        || change.based_on.keys().all(|field| {
            change.set.contains_key(field)
                || change.detached.contains_key(field)
                || change.unset.contains(field)
        });
    let references_own_future = change.references().any(|dot| dot.covers(&change.dot));
    is_sorted && covers_only_touched_fields && !references_own_future
}
