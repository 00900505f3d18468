//! Background writers on all honest nodes, which record the acknowledged writes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

/// Path prefix of the written documents.
const WORK: &str = "work";

/// Number of documents that each writer cycles through.
const DOCUMENTS: u64 = 100;

/// Delay after each write.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// A record of the background writes that the honest nodes have acknowledged.
#[derive(Default)]
pub(crate) struct Writers {
    /// The last value written to each document.
    last_values: BTreeMap<String, u64>,
    writes: usize,
    pub(crate) max_latency: Duration,
}

impl Writers {
    /// Writes on all nodes while the callback runs.
    ///
    /// # Panics
    /// If a write is refused.
    pub(crate) fn write_during(fleet: &Fleet, action: impl FnOnce()) -> Self {
        let is_over = AtomicBool::new(false);
        let mut all = Self::default();
        thread::scope(|scope| {
            let is_over = &is_over;
            let write = |agent| scope.spawn(move || Self::write_until_stopped(agent, is_over));
            let writers: Vec<_> = fleet.iter().map(write).collect();
            let over = StopFlagGuard(is_over);
            action();
            drop(over);
            for writer in writers {
                let one = writer.join().expect("each write is taken");
                all.last_values.extend(one.last_values);
                all.writes += one.writes;
                all.max_latency = all.max_latency.max(one.max_latency);
            }
        });
        all
    }

    fn write_until_stopped(agent: &Agent, is_over: &AtomicBool) -> Self {
        let mut one = Self::default();
        for n in 1.. {
            if is_over.load(Ordering::Relaxed) {
                break;
            }
            let path = format!("{WORK}/{}/{}", agent.name(), n % DOCUMENTS);
            let begun = Instant::now();
            agent.set_fields(&path, json!({"n": n}));
            let took = begun.elapsed();
            one.last_values.insert(path, n);
            one.writes += 1;
            one.max_latency = one.max_latency.max(took);
            thread::sleep(WRITE_INTERVAL);
        }
        one
    }

    /// Asserts that every node has all acknowledged writes.
    ///
    /// # Panics
    /// If a node lacks one.
    #[track_caller]
    pub(crate) fn assert_replicated(&self, fleet: &Fleet) {
        for agent in fleet.iter() {
            let found = documents_below(agent, WORK);
            let is_lost = |(path, n): &(&String, &u64)| found.get(*path) != Some(&json!({"n": n}));
            let lost: Vec<_> = self.last_values.iter().filter(is_lost).collect();
            assert!(lost.is_empty(), "{} lacks {lost:?}", agent.name());
        }
    }
}

impl fmt::Display for Writers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} writes, each within {:?}", self.writes, self.max_latency)
    }
}

/// Sets a stop flag on drop, so that background threads also end if an assertion fails.
pub(crate) struct StopFlagGuard<'a>(pub(crate) &'a AtomicBool);

impl Drop for StopFlagGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Returns the fields of each document below `path`.
#[track_caller]
pub(crate) fn documents_below(agent: &Agent, path: &str) -> BTreeMap<String, Value> {
    let found = agent.client().get(&format!("settings?prefix={path}/")).expect("it lists them");
    let found = found.as_array().cloned().unwrap_or_default();
    let document = |found: Value| {
        let path = found["path"].as_str().unwrap_or_default().to_owned();
        (path, found["fields"].clone())
    };
    found.into_iter().map(document).collect()
}
