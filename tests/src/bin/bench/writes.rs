//! Measures write replication latency and throughput.

use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::bench::stats::{format_median_range, quantile};
use peerage_tests::client::Connection;
use peerage_tests::{Agent, Fleet, binary};
use serde_json::json;

use crate::{format_median_ms, time_until_all_satisfy};

/// Number of single writes to time.
const SINGLE_WRITES: usize = 200;

/// Size of a value, in bytes.
const VALUE_BYTES: usize = 256;

/// Interval between single writes, so that they do not overlap.
const PAUSE: Duration = Duration::from_millis(20);

/// Timeout for one write to reach all nodes.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Duration of one run of the write throughput benchmark.
const SUSTAINED_FOR: Duration = Duration::from_secs(3);

/// Total number of writers across all agents. Large enough for group commit to take effect.
const WRITERS: usize = 32;

/// Number of consecutive runs with one agent version before switching to the other, when comparing
/// with an older version.
const SERIES: usize = 3;

/// To simulate a slow member, its process is alternately stopped for this long and resumed for
/// `SLOW_RUNS`.
const SLOW_STOPPED: Duration = Duration::from_millis(490);
const SLOW_RUNS: Duration = Duration::from_millis(10);

/// Number of imported documents, each with a string of `IMPORTED_BYTES` bytes.
const IMPORTED: usize = 10_000;
const IMPORTED_BYTES: usize = 1000;

/// Number of documents that each writer cycles through.
const DOCUMENTS_PER_WRITER: u64 = 64;

/// Writes on each node in turn, and measures the time until the write is visible on all nodes.
pub(crate) fn measure_single_writes(fleet: &Fleet, record_result: &mut impl FnMut(&str, String)) {
    let (sender, seen) = mpsc::channel();
    let mut watches: Vec<_> =
        fleet.iter().map(|agent| agent.open_event_stream("watch?prefix=bench/")).collect();
    let (mut acknowledged, mut everywhere) = (Vec::new(), Vec::new());
    thread::scope(|scope| {
        for watch in &mut watches {
            let sender = sender.clone();
            scope.spawn(move || {
                for _ in 0..SINGLE_WRITES {
                    let event = watch.next(WRITE_TIMEOUT).expect("each write produces an event");
                    let sent = sender.send((event.data["set"]["i"].as_u64(), Instant::now()));
                    sent.expect("the bench waits for it");
                }
            });
        }
        let mut connections: Vec<_> =
            fleet.iter().map(|a| Connection::open(&a.socket()).expect("it responds")).collect();
        for i in 0..SINGLE_WRITES {
            thread::sleep(PAUSE);
            let body = json!({"set": {"i": i, "value": "x".repeat(VALUE_BYTES)}});
            let at = i % connections.len();
            let started = Instant::now();
            let answer =
                connections[at].request("PATCH", "settings/bench/single", Some(&body), &[]);
            assert_eq!(answer.expect("it responds").status, 200);
            acknowledged.push(started.elapsed());
            let mut last = started;
            for _ in 0..fleet.len() {
                let (write, at) = seen.recv_timeout(WRITE_TIMEOUT).expect("all see it");
                assert_eq!(write, Some(i as u64), "in order");
                last = last.max(at);
            }
            everywhere.push(last - started);
        }
    });
    record_result("one 256 B write, on its node's disk, p50", format_median_ms(&acknowledged));
    record_result("one 256 B write, readable on all, p50", format_median_ms(&everywhere));
    let p99 = quantile(&everywhere, 0.99).as_secs_f64() * 1000.0;
    record_result("one 256 B write, readable on all, p99", format!("{p99:.1} ms"));
}

/// Measures write throughput on all nodes, including the time to converge.
pub(crate) fn measure_sustained_writes(
    fleet: &Fleet,
    runs: usize,
    record_result: &mut impl FnMut(&str, String),
) {
    record_result(
        "sustained writes, all converged",
        format!("{:.0}/s", median_write_rate(fleet, runs)),
    );
}

/// Measures how a slow member affects the write throughput of the other nodes, relative to a
/// healthy cluster.
pub(crate) fn compare_with_slow_member(
    fleet: &Fleet,
    runs: usize,
    record_result: &mut impl FnMut(&str, String),
) {
    let (slow, others) = (&fleet[0], Vec::from_iter(&fleet[1..]));
    let mut ratios = Vec::new();
    for run in 0..runs {
        let usual = measure_write_rate(&others, &format!("usual/{run}"));
        let beside = thread::scope(|scope| {
            let writing = scope.spawn(|| measure_write_rate(&others, &format!("slow/{run}")));
            while !writing.is_finished() {
                slow.pause();
                thread::sleep(SLOW_STOPPED);
                slow.resume();
                thread::sleep(SLOW_RUNS);
            }
            writing.join().expect("the writers write")
        });
        fleet.wait_converged();
        ratios.push(beside / usual);
    }
    record_result(
        "sustained writes beside a slow member, against none",
        format_median_range(&ratios, ""),
    );
}

/// Compares the write throughput of a cluster with the total of the same number of single-node
/// clusters. Single nodes replicate nothing, so their total is an upper bound.
pub(crate) fn compare_with_unreplicated(
    nodes: usize,
    runs: usize,
    record_result: &mut impl FnMut(&str, String),
) {
    let (joined, lone) = (Fleet::create(nodes), Fleet::start_standalone(nodes));
    lone.iter().for_each(|agent| agent.create_cluster("lone"));
    let (joined, lone) = (Vec::from_iter(joined.iter()), Vec::from_iter(lone.iter()));
    let mut ratios = Vec::new();
    for run in 0..runs {
        let (path, started) = (format!("bench/{run}"), Instant::now());
        let alone = run_writers_on_all_agents(&lone, &path, started) as f64
            / started.elapsed().as_secs_f64();
        eprintln!("  {alone:.0} writes in a second on lone agents");
        ratios.push(measure_write_rate(&joined, &path) / alone);
    }
    record_result(
        "sustained writes, against agents that replicate nothing",
        format_median_range(&ratios, ""),
    );
}

/// Compares the throughput of this version with that of the latest release, on fresh clusters.
pub(crate) fn compare_with_old_version(
    nodes: usize,
    runs: usize,
    record_result: &mut impl FnMut(&str, String),
) {
    let Some(older) = binary::old_version_binary(binary::LATEST_RELEASE) else {
        return eprintln!("  not measured: PEERAGE_OLD_BINS has no binary of the latest release");
    };
    let rate_of = |program: &Path| {
        let agent = |i| Agent::new(&format!("pve-{i}")).with_binary(program);
        let fleet = Fleet::create_from_agents((1..=nodes).map(agent).collect());
        median_write_rate(&fleet, SERIES)
    };
    let ratio = |_| {
        let before = rate_of(&older);
        rate_of(binary::peerage_binary()) / before
    };
    let ratios = Vec::from_iter((0..runs).map(ratio));
    record_result("sustained writes, against the older version", format_median_range(&ratios, ""));
}

/// Returns the median write throughput of the cluster, in writes per second, over `runs` runs. Each
/// run writes new documents.
fn median_write_rate(fleet: &Fleet, runs: usize) -> f64 {
    let agents: Vec<_> = fleet.iter().collect();
    let rates: Vec<_> =
        (0..runs).map(|run| measure_write_rate(&agents, &format!("bench/{run}"))).collect();
    quantile(&rates, 0.5)
}

/// Returns the writes per second that `agents` sustain under `path`, including the time to
/// converge.
fn measure_write_rate(agents: &[&Agent], path: &str) -> f64 {
    let started = Instant::now();
    let written = run_writers_on_all_agents(agents, path, started);
    let writing = started.elapsed();
    let mut took = writing;
    // Repeat until all settings digests are equal in one pass. The first agent's digest is fetched
    // for each comparison, because it can still change.
    while agents.iter().any(|agent| agent.settings_digest() != agents[0].settings_digest()) {
        took = time_until_all_satisfy(agents, started, |agent| {
            agent.settings_digest() == agents[0].settings_digest()
        });
    }
    eprintln!("  {written} writes in {writing:.2?}, the same everywhere after {took:.2?}");
    written as f64 / took.as_secs_f64()
}

/// Imports many documents in one request, and measures the rate until they are on that node's disk
/// and on all nodes.
pub(crate) fn measure_import(
    fleet: &Fleet,
    runs: usize,
    record_result: &mut impl FnMut(&str, String),
) {
    let (mut here, mut everywhere) = (Vec::new(), Vec::new());
    let agents: Vec<_> = fleet.iter().collect();
    for run in 0..runs {
        let document = |i| {
            let text = format!("{run}{}", "x".repeat(IMPORTED_BYTES));
            json!({"path": format!("import/{i}"), "fields": {"text": text}})
        };
        let body = json!({"documents": (0..IMPORTED).map(document).collect::<Vec<_>>()});
        let mut connection = Connection::open(&agents[0].socket()).expect("it responds");
        let started = Instant::now();
        let answer = connection.request("POST", "apply", Some(&body), &[]).expect("it responds");
        let took = started.elapsed();
        assert_eq!(answer.status, 200, "{answer:?}");
        here.push(IMPORTED as f64 / took.as_secs_f64());
        let same = |agent: &Agent| agent.settings_digest() == agents[0].settings_digest();
        let all = time_until_all_satisfy(&agents, started, same);
        eprintln!("  {IMPORTED} documents in {took:.2?}, on all after {all:.2?}");
        everywhere.push(IMPORTED as f64 / all.as_secs_f64());
    }
    record_result("import of 10,000 documents of 1 kB", format!("{:.0}/s", quantile(&here, 0.5)));
    record_result("the same, on all", format!("{:.0}/s", quantile(&everywhere, 0.5)));
}

/// Runs concurrent writers spread over the agents, and returns the total number of acknowledged
/// writes.
fn run_writers_on_all_agents(agents: &[&Agent], path: &str, started: Instant) -> u64 {
    thread::scope(|scope| {
        let writer = |w: usize| {
            let socket = agents[w % agents.len()].socket();
            scope.spawn(move || run_writer(&socket, &format!("{path}/{w}"), started))
        };
        let writers: Vec<_> = (0..WRITERS).map(writer).collect();
        writers.into_iter().map(|writer| writer.join().expect("a writer writes")).sum()
    })
}

/// Writes for `SUSTAINED_FOR`, and returns the number of acknowledged writes.
fn run_writer(socket: &Path, path: &str, started: Instant) -> u64 {
    let mut connection = Connection::open(socket).expect("the agent answers");
    let value = "x".repeat(VALUE_BYTES);
    let mut written = 0;
    while started.elapsed() < SUSTAINED_FOR {
        let body = json!({"set": {"i": written, "value": value}});
        let path = format!("settings/{path}/{}", written % DOCUMENTS_PER_WRITER);
        let answer = connection.request("PATCH", &path, Some(&body), &[]).expect("it responds");
        assert_eq!(answer.status, 200, "{answer:?}");
        written += 1;
    }
    written
}
