//! Measures single-write latency: until acknowledged, and until visible on all nodes.

use std::time::{Duration, Instant};

use peerage_tests::bench::comparison::{BenchResults, Unit};
use peerage_tests::bench::stats::quantile;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::side::{Client, StoreUnderTest};

/// Number of measured writes.
const WRITES: u64 = 300;

/// Number of unmeasured warm-up writes.
const WARMUP_WRITES: u64 = 20;

/// Interval between writes, so that they do not overlap.
const PAUSE: Duration = Duration::from_millis(10);

/// Timeout for one write to reach all nodes.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// The key to which the latency benchmark writes.
const KEY: &str = "bench/one";

/// Returns `number` padded to 256 bytes.
fn padded_value(number: u64) -> String {
    format!("{number:0256}")
}

/// Measures the latency of single writes, sent to each node in turn.
pub(crate) async fn measure_latency(store: &impl StoreUnderTest, results: &mut BenchResults) {
    let (sender, mut seen) = mpsc::unbounded_channel();
    let mut watches = JoinSet::new();
    let mut clients = Vec::new();
    for node in 0..store.node_count() {
        let client = store.connect_client(node).await.expect("it responds");
        let mut watch = client.watch(KEY).await;
        let sender = sender.clone();
        watches.spawn_local(async move {
            while let Some(numbers) = watch.next_numbers().await {
                let now = Instant::now();
                for number in numbers {
                    // A send error is ignored, because the receiver is dropped when the measurement
                    // ends.
                    let _ = sender.send((number, now));
                }
            }
        });
        clients.push(store.connect_client(node).await.expect("it responds"));
    }
    let (mut acknowledged, mut shown, mut on_all) = (Vec::new(), Vec::new(), Vec::new());
    for number in 0..WARMUP_WRITES + 2 * WRITES {
        sleep(PAUSE).await;
        let at = number as usize % clients.len();
        let client = &mut clients[at];
        let started = Instant::now();
        let by_all = number >= WARMUP_WRITES + WRITES;
        if !by_all {
            client.write(KEY, &padded_value(number)).await;
        } else if !client.write_and_wait_for_all(KEY, &padded_value(number)).await {
            break;
        }
        let took = started.elapsed();
        let mut last = started;
        let mut missing = store.node_count();
        while missing > 0 {
            let next = timeout(WRITE_TIMEOUT, seen.recv()).await.expect("all see it in time");
            let (seen, at) = next.expect("the watches go on");
            if seen == number {
                last = last.max(at);
                missing -= 1;
            }
        }
        match number {
            _ if number < WARMUP_WRITES => {}
            _ if by_all => on_all.push(took.as_secs_f64()),
            _ => {
                acknowledged.push(took.as_secs_f64());
                shown.push((last - started).as_secs_f64());
            }
        }
    }
    let rows = [
        ("Write, until acknowledged", acknowledged),
        ("Write, until visible on all", shown),
        ("Write, until acknowledged by all", on_all),
    ];
    for (row, times) in rows {
        if !times.is_empty() {
            results.add_samples(
                &format!("{row}: median"),
                Unit::Seconds,
                vec![quantile(&times, 0.5)],
            );
            results.add_samples(
                &format!("{row}: p99"),
                Unit::Seconds,
                vec![quantile(&times, 0.99)],
            );
        }
    }
}
