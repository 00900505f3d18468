//! Measures sustained write throughput.

use std::time::{Duration, Instant};

use peerage_tests::bench::comparison::{BenchResults, Unit};
use tokio::task::JoinSet;

use crate::side::{Client, StoreUnderTest, time_until_converged};

/// Numbers of concurrent connections to measure, spread over the nodes.
pub(crate) const CONNECTIONS: [usize; 2] = [16, 192];

/// Duration of a run.
const RUN_DURATION: Duration = Duration::from_secs(4);

/// Number of keys that each connection cycles through.
const KEYS: u64 = 64;

/// Measures write throughput, including the time to converge.
pub(crate) async fn measure_throughput(
    store: &impl StoreUnderTest,
    connections: usize,
    run: usize,
    results: &mut BenchResults,
) {
    let mut clients = Vec::new();
    for connection in 0..connections {
        clients.push(
            store.connect_client(connection % store.node_count()).await.expect("it responds"),
        );
    }
    let started = Instant::now();
    let mut writers = JoinSet::new();
    for (connection, mut client) in clients.into_iter().enumerate() {
        writers.spawn_local(async move {
            let mut written = 0;
            while started.elapsed() < RUN_DURATION {
                let key = format!("bench/{connection}/{}", written % KEYS);
                client.write(&key, &format!("{run:03}{written:0253}")).await;
                written += 1;
            }
            written
        });
    }
    let written: u64 = writers.join_all().await.into_iter().sum();
    let took = time_until_converged(store, started).await;
    let row = format!("Sustained writes over {connections} connections");
    results.add_samples(&row, Unit::PerSecond, vec![written as f64 / took.as_secs_f64()]);
}
