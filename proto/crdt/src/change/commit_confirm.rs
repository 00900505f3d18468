//! Trials: changes that revert automatically unless confirmed (confirmed commit, RFC 6241 section
//! 8.4).
//!
//! A trial carries its deadline and the values to restore, so each node reverts it by its own
//! clock, even if the node is unreachable. Confirming a trial writes the same values again as a
//! permanent change, which supersedes the trial whenever it arrives.

use std::time::Duration;

use peerage_types::codec;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Change;
use crate::path::Field;
use crate::small_map::SmallMap;

/// Maximum duration of a trial.
pub const TRIAL_MAX: Duration = Duration::from_secs(24 * 3600);

/// The deadline and fallback values of a change that reverts unless confirmed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PendingConfirm {
    /// The deadline, in milliseconds since the Unix epoch.
    #[serde(rename = "until")]
    pub until_ms: u64,
    /// The field values after the deadline. A touched field that is not listed becomes unset.
    #[serde(default, skip_serializing_if = "SmallMap::is_empty")]
    pub before: SmallMap<Field, Value>,
}

impl PendingConfirm {
    /// Returns why this trial is invalid for `change`, or `None` if it is valid.
    pub(super) fn validation_error(&self, change: &Change) -> Option<&'static str> {
        if change.path.is_reserved() || change.remove {
            return Some("a system record or a removal cannot be written as a trial");
        }
        if self.until_ms > change.at.wall_ms().saturating_add(TRIAL_MAX.as_millis() as u64) {
            return Some("the trial lasts longer than a day");
        }
        if !self.before.keys().all(|field| change.touched_fields().any(|touched| touched == field))
        {
            return Some("the temporary change would revert a field that it does not modify");
        }
        if self.before.values().any(|value| codec::json_depth(value) > codec::JSON_DEPTH_MAX) {
            return Some("a value is nested too deeply");
        }
        None
    }
}

impl Change {
    /// Returns whether the change sets `field`, either now or when its trial expires.
    pub(crate) fn sets_or_restores(&self, field: &Field) -> bool {
        self.set.contains_key(field)
            || self.trial.as_ref().is_some_and(|trial| trial.before.contains_key(field))
    }

    /// Returns the trial data if this change is a trial that has expired at `now_ms` (milliseconds
    /// since the Unix epoch).
    pub fn expired_trial(&self, now_ms: u64) -> Option<&PendingConfirm> {
        self.trial.as_deref().filter(|trial| trial.until_ms <= now_ms)
    }
}
