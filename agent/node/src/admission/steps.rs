//! Progress reporting for a running join.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// A cloneable handle to the progress of a join.
#[derive(Debug, Clone, Default)]
pub struct JoinProgress(Arc<Mutex<Option<JoinProgressState>>>);

#[derive(Debug)]
struct JoinProgressState {
    started_at: Instant,
    steps: Vec<Step>,
}

/// A completed step of a join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The step's identifier.
    pub word: &'static str,
    /// The step's subject, such as an address or a seed name.
    pub detail: String,
    /// The time since the join started.
    pub after: Duration,
}

impl JoinProgress {
    /// The first step of a join: a seed member has responded. Recording it clears the steps from
    /// earlier seeds.
    pub const REACHED: &'static str = "reached";
    /// The seed has accepted the request. It can still refuse a node that it cannot reach.
    pub const WELCOME: &'static str = "welcome";
    /// The settings have been received.
    pub const SETTINGS: &'static str = "settings";
    /// The seed has admitted this node.
    pub const ADMITTED: &'static str = "admitted";

    /// Starts tracking a join, until the returned guard is dropped.
    pub fn begin(&self) -> JoinProgressGuard {
        *self.lock() = Some(JoinProgressState { started_at: Instant::now(), steps: Vec::new() });
        JoinProgressGuard(self.clone())
    }

    /// Records a completed step.
    pub fn record(&self, step_name: &'static str, detail: impl Into<String>) {
        if let Some(state) = &mut *self.lock() {
            if step_name == Self::REACHED {
                state.steps.clear();
            }
            let after = state.started_at.elapsed();
            state.steps.push(Step { word: step_name, detail: detail.into(), after });
        }
    }

    /// Returns the steps so far, or `None` if no join is running.
    pub fn completed_steps(&self) -> Option<Vec<Step>> {
        self.lock().as_ref().map(|state| state.steps.clone())
    }

    fn lock(&self) -> MutexGuard<'_, Option<JoinProgressState>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Clears the join progress when dropped.
#[derive(Debug)]
pub struct JoinProgressGuard(JoinProgress);

impl Drop for JoinProgressGuard {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}
