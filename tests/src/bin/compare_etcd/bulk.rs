//! Measures bulk import, startup and catch-up with 10,000 documents.

use std::time::Instant;

use peerage_tests::comparison::{BenchResults, Unit};
use peerage_tests::process::anon_rss_bytes;
use tokio::task::JoinSet;

use crate::side::{
    Client, StoreUnderTest, node_fingerprint, until_converged, until_converged_except,
    wait_next_poll,
};

/// Number of documents, each of `DOCUMENT_BYTES` bytes.
const DOCUMENTS: usize = 10_000;
const DOCUMENT_BYTES: usize = 1000;

/// Number of documents per request. This is etcd's default limit for a transaction
/// (`--max-txn-ops`).
const BATCH_SIZE: usize = 128;

/// Number of concurrent import connections, spread over the nodes.
const IMPORTERS: usize = 16;

/// Returns the documents for a run. Their values differ between runs.
fn documents(run: usize) -> Vec<(String, String)> {
    let text = format!("{run}{}", "x".repeat(DOCUMENT_BYTES - 1));
    (0..DOCUMENTS).map(|i| (format!("bench/{i}"), text.clone())).collect()
}

/// Writes the documents in batches, through all nodes except `stopped_node`.
async fn import(side: &impl StoreUnderTest, away: Option<usize>, documents: Vec<(String, String)>) {
    let mut shares = vec![Vec::new(); IMPORTERS];
    for (number, document) in documents.into_iter().enumerate() {
        shares[number / BATCH_SIZE % IMPORTERS].push(document);
    }
    let running = (0..side.nodes()).filter(|node| Some(*node) != away).cycle();
    let mut importers = JoinSet::new();
    for (node, mut share) in running.zip(shares) {
        let mut client = side.client(node).await.expect("it answers");
        importers.spawn_local(async move {
            while !share.is_empty() {
                client.write_many(share.drain(..share.len().min(BATCH_SIZE)).collect()).await;
            }
        });
    }
    importers.join_all().await;
}

/// Measures an import as one atomic request, which only peerage supports.
pub(crate) async fn measure_atomic_import(side: impl StoreUnderTest, figures: &mut BenchResults) {
    let (all, mut client) = (documents(0), side.client(0).await.expect("it answers"));
    let started = Instant::now();
    client.write_many(all).await;
    let rate = vec![DOCUMENTS as f64 / until_converged(&side, started).await.as_secs_f64()];
    figures.add("import of the same as one commit, until all hold them", Unit::PerSecond, rate);
}

/// Measures a batched import, a restart with the data, and catching up on missed writes.
pub(crate) async fn measure_bulk(mut side: impl StoreUnderTest, figures: &mut BenchResults) {
    let first = documents(0);
    let started = Instant::now();
    import(&side, None, first).await;
    let rate = vec![DOCUMENTS as f64 / until_converged(&side, started).await.as_secs_f64()];

    let victim = side.victim().await;
    let held = node_fingerprint(&side, victim).await;
    side.kill(victim);
    let started = Instant::now();
    side.start(victim);
    while node_fingerprint(&side, victim).await != held {
        wait_next_poll(started).await;
    }
    let start = vec![started.elapsed().as_secs_f64()];
    until_converged(&side, started).await;
    let memory = vec![anon_rss_bytes(side.pid(victim))];

    side.kill(victim);
    import(&side, Some(victim), documents(1)).await;
    until_converged_except(&side, Some(victim), Instant::now()).await;
    let started = Instant::now();
    side.start(victim);
    let missed = vec![until_converged(&side, started).await.as_secs_f64()];
    figures.add("import of 10,000 documents of 1 kB, until all hold them", Unit::PerSecond, rate);
    figures.add("start of a node that holds them, until it answers", Unit::Seconds, start);
    figures.add("its memory then, without what is in files", Unit::Bytes, memory);
    figures.add(
        "start of a node that missed 10,000 writes, until it holds them",
        Unit::Seconds,
        missed,
    );
}
