//! How far this node has come on its way into a Data Center, for whoever looks meanwhile.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// The steps that were taken. Cheap to clone; clones share them.
#[derive(Debug, Clone, Default)]
pub struct Steps(Arc<Mutex<Option<Way>>>);

#[derive(Debug)]
struct Way {
    begun: Instant,
    steps: Vec<Step>,
}

/// A step that was taken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// Its word.
    pub word: &'static str,
    /// Whom or what it is about.
    pub detail: String,
    /// How long after the beginning.
    pub after: Duration,
}

impl Steps {
    /// The first step: a seed answers at an address. What another seed was asked before does not count
    /// any more.
    pub const REACHED: &'static str = "reached";
    /// The seed lets this node in, and has reached it at its own addresses.
    pub const WELCOME: &'static str = "welcome";
    /// The settings are here.
    pub const SETTINGS: &'static str = "settings";
    /// The seed has admitted this node.
    pub const ADMITTED: &'static str = "admitted";

    /// Begins the way, which ends when the guard is dropped.
    pub fn begin(&self) -> OnTheWay {
        *self.way() = Some(Way { begun: Instant::now(), steps: Vec::new() });
        OnTheWay(self.clone())
    }

    /// Notes a step.
    pub fn take(&self, word: &'static str, detail: impl Into<String>) {
        if let Some(way) = &mut *self.way() {
            if word == Self::REACHED {
                way.steps.clear();
            }
            let after = way.begun.elapsed();
            way.steps.push(Step { word, detail: detail.into(), after });
        }
    }

    /// The steps that were taken so far; `None` where nobody is on the way.
    pub fn taken(&self) -> Option<Vec<Step>> {
        self.way().as_ref().map(|way| way.steps.clone())
    }

    fn way(&self) -> MutexGuard<'_, Option<Way>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A node that is on its way, for as long as this value lives.
#[derive(Debug)]
pub struct OnTheWay(Steps);

impl Drop for OnTheWay {
    fn drop(&mut self) {
        *self.0.way() = None;
    }
}
