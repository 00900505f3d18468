//! Progress reporting for a running join.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// A cloneable handle to the progress of a join.
#[derive(Debug, Clone, Default)]
pub struct Steps(Arc<Mutex<Option<Way>>>);

#[derive(Debug)]
struct Way {
    begun: Instant,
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

impl Steps {
    /// The first step: a seed has responded. It resets the progress made with earlier seeds.
    pub const REACHED: &'static str = "reached";
    /// The seed has accepted the request and dialled this node back.
    pub const WELCOME: &'static str = "welcome";
    /// The settings have been received.
    pub const SETTINGS: &'static str = "settings";
    /// The seed has admitted this node.
    pub const ADMITTED: &'static str = "admitted";

    /// Starts tracking a join, until the returned guard is dropped.
    pub fn begin(&self) -> OnTheWay {
        *self.way() = Some(Way { begun: Instant::now(), steps: Vec::new() });
        OnTheWay(self.clone())
    }

    /// Records a completed step.
    pub fn take(&self, word: &'static str, detail: impl Into<String>) {
        if let Some(way) = &mut *self.way() {
            if word == Self::REACHED {
                way.steps.clear();
            }
            let after = way.begun.elapsed();
            way.steps.push(Step { word, detail: detail.into(), after });
        }
    }

    /// Returns the steps so far, or `None` if no join is running.
    pub fn taken(&self) -> Option<Vec<Step>> {
        self.way().as_ref().map(|way| way.steps.clone())
    }

    fn way(&self) -> MutexGuard<'_, Option<Way>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Clears the join progress when dropped.
#[derive(Debug)]
pub struct OnTheWay(Steps);

impl Drop for OnTheWay {
    fn drop(&mut self) {
        *self.0.way() = None;
    }
}
