//! Measures bulk import, startup and catch-up with 10,000 documents.

use std::time::Instant;

use peerage_tests::bench::comparison::{BenchResults, Unit};
use peerage_tests::process::anon_rss_bytes;
use tokio::task::JoinSet;

use crate::side::{
    Client, StoreUnderTest, node_fingerprint, sleep_until_next_poll, time_until_converged,
    time_until_converged_except,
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
fn generate_documents(run: usize) -> Vec<(String, String)> {
    let text = format!("{run}{}", "x".repeat(DOCUMENT_BYTES - 1));
    (0..DOCUMENTS).map(|i| (format!("bench/{i}"), text.clone())).collect()
}

/// Writes the documents in batches, through all nodes except `stopped_node`.
async fn import_documents(
    store: &impl StoreUnderTest,
    stopped_node: Option<usize>,
    documents: Vec<(String, String)>,
) {
    let mut shares = vec![Vec::new(); IMPORTERS];
    for (number, document) in documents.into_iter().enumerate() {
        shares[number / BATCH_SIZE % IMPORTERS].push(document);
    }
    let running = (0..store.node_count()).filter(|node| Some(*node) != stopped_node).cycle();
    let mut importers = JoinSet::new();
    for (node, mut share) in running.zip(shares) {
        let mut client = store.connect_client(node).await.expect("it responds");
        importers.spawn_local(async move {
            while !share.is_empty() {
                client.write_many(share.drain(..share.len().min(BATCH_SIZE)).collect()).await;
            }
        });
    }
    importers.join_all().await;
}

/// Measures an import as one atomic request, which only peerage supports.
pub(crate) async fn measure_atomic_import(store: impl StoreUnderTest, results: &mut BenchResults) {
    let (all, mut client) =
        (generate_documents(0), store.connect_client(0).await.expect("it responds"));
    let started = Instant::now();
    client.write_many(all).await;
    let rate = vec![DOCUMENTS as f64 / time_until_converged(&store, started).await.as_secs_f64()];
    results.add_samples(
        "import of the same as one commit, until all hold them",
        Unit::PerSecond,
        rate,
    );
}

/// Measures a batched import, a restart with the data, and catching up on missed writes.
pub(crate) async fn measure_import_and_restart(
    mut store: impl StoreUnderTest,
    results: &mut BenchResults,
) {
    let first = generate_documents(0);
    let started = Instant::now();
    import_documents(&store, None, first).await;
    let rate = vec![DOCUMENTS as f64 / time_until_converged(&store, started).await.as_secs_f64()];

    let victim = store.node_to_kill().await;
    let held = node_fingerprint(&store, victim).await;
    store.kill_node(victim);
    let started = Instant::now();
    store.start_node(victim);
    while node_fingerprint(&store, victim).await != held {
        sleep_until_next_poll(started).await;
    }
    let start = vec![started.elapsed().as_secs_f64()];
    time_until_converged(&store, started).await;
    let memory = vec![anon_rss_bytes(store.pid(victim))];

    store.kill_node(victim);
    import_documents(&store, Some(victim), generate_documents(1)).await;
    time_until_converged_except(&store, Some(victim), Instant::now()).await;
    let started = Instant::now();
    store.start_node(victim);
    let missed = vec![time_until_converged(&store, started).await.as_secs_f64()];
    results.add_samples(
        "import of 10,000 documents of 1 kB, until all hold them",
        Unit::PerSecond,
        rate,
    );
    results.add_samples("start of a node that holds them, until it answers", Unit::Seconds, start);
    results.add_samples("its memory then, without what is in files", Unit::Bytes, memory);
    results.add_samples(
        "start of a node that missed 10,000 writes, until it holds them",
        Unit::Seconds,
        missed,
    );
}
