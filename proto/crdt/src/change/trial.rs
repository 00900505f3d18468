//! A trial: a change that takes itself back.
//!
//! It says until when it holds, and what holds after that. So each node shows the earlier values again by
//! its own clock, though nobody reaches it. Whoever confirms a trial writes its values again, as a change
//! that stays: that one supersedes the trial, whenever it comes.

use std::time::Duration;

use peerage_types::codec;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Change;
use crate::path::Field;
use crate::small_map::SmallMap;

/// How long a trial may last.
pub const TRIAL_MAX: Duration = Duration::from_secs(24 * 3600);

/// What becomes of a change that nobody confirms.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Trial {
    /// Until when the change holds, in milliseconds since 1970.
    #[serde(rename = "until")]
    pub until_ms: u64,
    /// What its fields hold after that. A field that is not named here is not there then.
    #[serde(default, skip_serializing_if = "SmallMap::is_empty")]
    pub before: SmallMap<Field, Value>,
}

impl Trial {
    /// What is wrong with it; none where nothing is.
    pub(super) fn fault(&self, change: &Change) -> Option<&'static str> {
        let is_deep = |value: &Value| codec::json_depth(value) > codec::JSON_DEPTH_MAX;
        if change.path.is_reserved() || change.remove {
            return Some("that a record or a removal is a trial");
        }
        if self.until_ms > change.at.wall_ms().saturating_add(TRIAL_MAX.as_millis() as u64) {
            return Some("that a trial lasts longer than a day");
        }
        let touches = |field: &Field| change.touched().any(|touched| touched == field);
        if !self.before.keys().all(touches) {
            return Some("what was before in a field that it does not touch");
        }
        if self.before.values().any(is_deep) {
            return Some("a value that nests too deep");
        }
        None
    }
}

impl Change {
    /// Whether it gives a field a value, now or when its trial ends.
    pub(crate) fn gives(&self, field: &Field) -> bool {
        let gives_back = |trial: &Trial| trial.before.contains_key(field);
        self.set.contains_key(field) || self.trial.as_deref().is_some_and(gives_back)
    }

    /// What holds in its place at a time (milliseconds since 1970), if it is a trial that is over then.
    pub fn over_at(&self, now_ms: u64) -> Option<&Trial> {
        self.trial.as_deref().filter(|trial| trial.until_ms <= now_ms)
    }
}
