//! Measures bulk import, startup and catch-up with 10,000 documents.

use std::time::Instant;

use peerage_tests::comparison::{Figures, Unit};
use peerage_tests::process::own_bytes;
use tokio::task::JoinSet;

use crate::side::{Client, Side, state, until_same, until_same_but, wait};

/// Number of documents, each of `DOCUMENT_BYTES` bytes.
const DOCUMENTS: usize = 10_000;
const DOCUMENT_BYTES: usize = 1000;

/// Documents per request: etcd's limit (`--max-txn-ops`).
const AT_ONCE: usize = 128;

/// Number of concurrent import connections, spread over the nodes.
const IMPORTERS: usize = 16;

/// Returns the documents for a run. Their values differ between runs.
fn documents(run: usize) -> Vec<(String, String)> {
    let text = format!("{run}{}", "x".repeat(DOCUMENT_BYTES - 1));
    (0..DOCUMENTS).map(|i| (format!("bench/{i}"), text.clone())).collect()
}

/// Writes the documents in batches through all nodes except `away`, which is stopped.
async fn import(side: &impl Side, away: Option<usize>, documents: Vec<(String, String)>) {
    let mut shares = vec![Vec::new(); IMPORTERS];
    for (number, document) in documents.into_iter().enumerate() {
        shares[number / AT_ONCE % IMPORTERS].push(document);
    }
    let running = (0..side.nodes()).filter(|node| Some(*node) != away).cycle();
    let mut importers = JoinSet::new();
    for (node, mut share) in running.zip(shares) {
        let mut client = side.client(node).await.expect("it answers");
        importers.spawn_local(async move {
            while !share.is_empty() {
                client.write_many(share.drain(..share.len().min(AT_ONCE)).collect()).await;
            }
        });
    }
    importers.join_all().await;
}

/// Measures an import as one atomic request, which only peerage supports.
pub(crate) async fn at_once(side: impl Side, figures: &mut Figures) {
    let (all, mut client) = (documents(0), side.client(0).await.expect("it answers"));
    let started = Instant::now();
    client.write_many(all).await;
    let rate = vec![DOCUMENTS as f64 / until_same(&side, started).await.as_secs_f64()];
    figures.add("import of the same as one commit, until all hold them", Unit::PerSecond, rate);
}

/// Measures a batched import, a restart with the data, and catching up on missed writes.
pub(crate) async fn many(mut side: impl Side, figures: &mut Figures) {
    let first = documents(0);
    let started = Instant::now();
    import(&side, None, first).await;
    let rate = vec![DOCUMENTS as f64 / until_same(&side, started).await.as_secs_f64()];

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
    import(&side, Some(victim), documents(1)).await;
    until_same_but(&side, Some(victim), Instant::now()).await;
    let started = Instant::now();
    side.start(victim);
    let missed = vec![until_same(&side, started).await.as_secs_f64()];
    figures.add("import of 10,000 documents of 1 kB, until all hold them", Unit::PerSecond, rate);
    figures.add("start of a node that holds them, until it answers", Unit::Seconds, start);
    figures.add("its memory then, without what is in files", Unit::Bytes, memory);
    figures.add(
        "start of a node that missed 10,000 writes, until it holds them",
        Unit::Seconds,
        missed,
    );
}
