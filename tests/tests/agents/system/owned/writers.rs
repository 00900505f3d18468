//! Honest people who write settings on all honest nodes, and remember what was acknowledged.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

/// Below what path they write.
const WORK: &str = "work";

/// How many documents each writes, in turn.
const DOCUMENTS: u64 = 100;

/// How long each rests after a write.
const REST: Duration = Duration::from_millis(200);

/// How long a write may take.
const WRITE_WITHIN: Duration = Duration::from_secs(5);

/// What was acknowledged.
#[derive(Default)]
pub(crate) struct Writers {
    /// The last number that each document was given.
    kept: BTreeMap<String, u64>,
    writes: usize,
    longest: Duration,
}

impl Writers {
    /// Writes on all nodes for as long as something lasts.
    ///
    /// # Panics
    /// When a write is refused, or takes too long.
    pub(crate) fn write_during(fleet: &Fleet, deed: impl FnOnce()) -> Self {
        let is_over = AtomicBool::new(false);
        let mut all = Self::default();
        thread::scope(|scope| {
            let is_over = &is_over;
            let write = |agent| scope.spawn(move || Self::write(agent, is_over));
            let writers: Vec<_> = fleet.iter().map(write).collect();
            let over = Over(is_over);
            deed();
            drop(over);
            for writer in writers {
                let one = writer.join().expect("each write is taken");
                all.kept.extend(one.kept);
                all.writes += one.writes;
                all.longest = all.longest.max(one.longest);
            }
        });
        all
    }

    fn write(agent: &Agent, is_over: &AtomicBool) -> Self {
        let mut one = Self::default();
        for n in 1.. {
            if is_over.load(Ordering::Relaxed) {
                break;
            }
            let path = format!("{WORK}/{}/{}", agent.name(), n % DOCUMENTS);
            let begun = Instant::now();
            agent.set(&path, json!({"n": n}));
            let took = begun.elapsed();
            assert!(took < WRITE_WITHIN, "a write on {} took {took:?}", agent.name());
            one.kept.insert(path, n);
            one.writes += 1;
            one.longest = one.longest.max(took);
            thread::sleep(REST);
        }
        one
    }

    /// Checks that each node holds all that was acknowledged.
    ///
    /// # Panics
    /// When one does not.
    #[track_caller]
    pub(crate) fn are_all_on(&self, fleet: &Fleet) {
        for agent in fleet.iter() {
            let found = documents_below(agent, WORK);
            let is_lost = |(path, n): &(&String, &u64)| found.get(*path) != Some(&json!({"n": n}));
            let lost: Vec<_> = self.kept.iter().filter(is_lost).collect();
            assert!(lost.is_empty(), "{} lacks {lost:?}", agent.name());
        }
    }
}

impl fmt::Display for Writers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} writes, each within {:?}", self.writes, self.longest)
    }
}

/// Ends what goes on in other threads, also where a check fails meanwhile.
pub(crate) struct Over<'a>(pub(crate) &'a AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The documents below a path, with their fields.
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
