//! Ten thousand documents: written at once, missed, and held.

use std::time::Instant;

use peerage_tests::comparison::{Figures, Unit};
use peerage_tests::process::own_bytes;

use crate::side::{Side, state, until_same, until_same_but, wait};

/// How many documents there are, and how large each is, in bytes.
const DOCUMENTS: usize = 10_000;
const DOCUMENT_BYTES: usize = 1000;

/// The documents of a run, which differ from those of the run before.
fn documents(run: usize) -> Vec<(String, String)> {
    let text = format!("{run}{}", "x".repeat(DOCUMENT_BYTES - 1));
    (0..DOCUMENTS).map(|i| (format!("bench/{i}"), text.clone())).collect()
}

/// Writes the documents, lets a node miss them, and starts it with them.
pub(crate) async fn many(mut side: impl Side, figures: &mut Figures) {
    let first = documents(0);
    let started = Instant::now();
    side.import(first).await;
    let import = vec![DOCUMENTS as f64 / until_same(&side, started).await.as_secs_f64()];

    let victim = side.victim().await;
    let held = state(&side, victim).await;
    side.kill(victim);
    let started = Instant::now();
    side.start(victim);
    while state(&side, victim).await != held {
        wait(started).await;
    }
    let start = vec![started.elapsed().as_secs_f64()];
    until_same(&side, started).await;
    let memory = vec![own_bytes(side.pid(victim))];

    side.kill(victim);
    side.import(documents(1)).await;
    until_same_but(&side, Some(victim), Instant::now()).await;
    let started = Instant::now();
    side.start(victim);
    let missed = vec![until_same(&side, started).await.as_secs_f64()];
    figures.add("import of 10,000 documents of 1 kB, until all hold them", Unit::PerSecond, import);
    figures.add("start of a node that holds them, until it answers", Unit::Seconds, start);
    figures.add("its memory then, without what is in files", Unit::Bytes, memory);
    figures.add(
        "start of a node that missed 10,000 writes, until it holds them",
        Unit::Seconds,
        missed,
    );
}
