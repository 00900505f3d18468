//! Measures the resource use of an idle agent, with and without documents.

use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::bench::stats::{format_median_range, quantile};
use peerage_tests::process::{
    anon_rss_bytes, cpu_seconds, rss_bytes, voluntary_context_switches, written_bytes,
};
use peerage_tests::{Agent, Fleet, binary};
use serde_json::json;

/// Time to wait before measuring an idle cluster. It exceeds the 20 s interval at which an agent
/// returns freed memory to the OS.
const SETTLE: Duration = Duration::from_secs(25);

/// Duration of one measurement.
const WINDOW: Duration = Duration::from_secs(12);

/// Long enough for a new resource record from each of 64 nodes.
const COMPARISON_WINDOW: Duration = Duration::from_secs(60);

/// The number of agents that are restarted before the traffic is measured, and the length of each window
/// in which it is measured.
const RESTARTS: usize = 3;
const TRAFFIC_WINDOW: Duration = Duration::from_secs(30);

/// Number of documents to store.
const DOCUMENTS: usize = 1000;

/// Size of each document, in bytes.
const DOCUMENT_BYTES: usize = 1024;

/// A sample of an agent's monotonic resource counters.
struct ResourceCounters {
    cpu_seconds: f64,
    wake_ups: f64,
    written_bytes: f64,
    traffic_bytes: Option<f64>,
}

impl ResourceCounters {
    fn sample(agent: &Agent) -> Self {
        let traffic = agent.status()["traffic"].clone();
        let sum = traffic["bytes_in"].as_f64().zip(traffic["bytes_out"].as_f64());
        Self {
            cpu_seconds: cpu_seconds(agent.pid()),
            wake_ups: voluntary_context_switches(agent.pid()),
            written_bytes: written_bytes(agent.pid()),
            traffic_bytes: sum.map(|(bytes_in, bytes_out)| bytes_in + bytes_out),
        }
    }
}

/// Measures the CPU, memory, network and disk use of idle agents, by sampling their counters before
/// and after a period without activity.
pub(crate) fn measure_idle(
    fleet: &Fleet,
    runs: usize,
    record_result: &mut impl FnMut(&str, String),
) {
    thread::sleep(SETTLE);
    let (mut cpu, mut rss, mut disk, mut traffic) = (vec![], vec![], vec![], vec![]);
    let mut woken = Vec::new();
    for _ in 0..runs {
        let before: Vec<_> = fleet.iter().map(ResourceCounters::sample).collect();
        let started = Instant::now();
        thread::sleep(WINDOW);
        let seconds = started.elapsed().as_secs_f64();
        for (agent, before) in fleet.iter().zip(before) {
            let after = ResourceCounters::sample(agent);
            cpu.push((after.cpu_seconds - before.cpu_seconds) / seconds * 100.0);
            disk.push((after.written_bytes - before.written_bytes) / seconds * 60.0);
            woken.push((after.wake_ups - before.wake_ups) / seconds);
            rss.push(rss_bytes(agent.pid()));
            if let (Some(after), Some(before)) = (after.traffic_bytes, before.traffic_bytes) {
                traffic.push((after - before) / seconds);
            }
        }
    }
    // Use the mean over all agents, because the kernel counts CPU time in ticks that are too coarse
    // for one idle agent.
    let mean = cpu.iter().sum::<f64>() / cpu.len() as f64;
    record_result("idle, per agent: CPU (mean)", format!("{mean:.2} %"));
    record_result("idle, per agent: memory (RSS)", format_megabytes(quantile(&rss, 0.5)));
    record_result(
        "idle, per agent: of that in no file",
        format_median_memory(fleet, anon_rss_bytes),
    );
    record_result("idle, per agent: wake-ups", format!("{:.1}/s", quantile(&woken, 0.5)));
    let rate = match traffic.is_empty() {
        true => "not reported".to_owned(),
        false => format!("{:.0} B/s", quantile(&traffic, 0.5)),
    };
    record_result("idle, per agent: network, in and out", rate);
    record_result(
        "idle, per agent: written to disk (most)",
        format!("{:.0} B/min", quantile(&disk, 1.0)),
    );
}

/// Measures the traffic of an idle cluster, and how soon it returns to that level after a few agents
/// are killed and restarted.
pub(crate) fn measure_traffic_after_restarts(
    fleet: &mut Fleet,
    record_result: &mut impl FnMut(&str, String),
) {
    let measure_window = |fleet: &Fleet| {
        let total = || {
            fleet.iter().filter_map(|it| ResourceCounters::sample(it).traffic_bytes).sum::<f64>()
        };
        let (before, started) = (total(), Instant::now());
        thread::sleep(TRAFFIC_WINDOW);
        let rate = (total() - before) / started.elapsed().as_secs_f64() / fleet.len() as f64;
        format!("{:.2} kB/s", rate / 1e3)
    };
    thread::sleep(2 * COMPARISON_WINDOW);
    record_result("Before the restarts", measure_window(fleet));
    for victim in 0..RESTARTS.min(fleet.len()) {
        let name = fleet[victim].name().to_owned();
        fleet[victim].kill();
        fleet.wait_for_member_state(&name, &["down"], crate::STATE_TIMEOUT);
        fleet[victim].restart();
        fleet.wait_all_alive();
    }
    for window in 0..3 {
        let [from, to] = [window, window + 1].map(|it| it * TRAFFIC_WINDOW.as_secs());
        record_result(&format!("{from} to {to} s after them"), measure_window(fleet));
    }
}

/// Measures what an idle agent uses beyond one of the latest release. Both clusters run at once.
pub(crate) fn compare_with_old_version(
    nodes: usize,
    runs: usize,
    record_result: &mut impl FnMut(&str, String),
) {
    let Some(old) = binary::old_version_binary(binary::LATEST_RELEASE) else {
        return eprintln!("  not measured: PEERAGE_OLD_BINS has no binary of the latest release");
    };
    let fleets = [old.as_path(), binary::peerage_binary()].map(|program| {
        Fleet::create_from_agents(
            (1..=nodes).map(|i| Agent::new(&format!("pve-{i}")).with_binary(program)).collect(),
        )
    });
    thread::sleep(COMPARISON_WINDOW);
    // The mean per agent of the counters for kB of traffic and for CPU time, and of the memory in MB.
    let sample = |fleet: &Fleet| {
        let counters = Vec::from_iter(fleet.iter().map(ResourceCounters::sample));
        let sums: [f64; 3] = [
            counters.iter().filter_map(|it| it.traffic_bytes).sum::<f64>() / 1e3,
            counters.iter().map(|it| it.cpu_seconds * 100.0).sum(),
            fleet.iter().map(|agent| rss_bytes(agent.pid()) / 1e6).sum(),
        ];
        (Instant::now(), sums.map(|sum| sum / nodes as f64))
    };
    let window = |_| {
        let before = fleets.each_ref().map(sample);
        thread::sleep(COMPARISON_WINDOW);
        [0, 1].map(|n| {
            let ((began, earlier), (ended, later)) = (before[n], sample(&fleets[n]));
            let rate = |at: usize| (later[at] - earlier[at]) / (ended - began).as_secs_f64();
            [rate(0), rate(1), later[2]]
        })
    };
    let windows = Vec::from_iter((0..runs).map(window));
    for (at, (name, unit)) in
        [("network", "kB/s"), ("CPU", "%"), ("memory (RSS)", "MB")].into_iter().enumerate()
    {
        let row = |value: fn(f64, f64) -> f64| {
            Vec::from_iter(windows.iter().map(|[old, new]| value(old[at], new[at])))
        };
        record_result(
            &format!("Idle agent of the latest release: {name}"),
            format_median_range(&row(|old, _| old), unit),
        );
        record_result(
            &format!("Added since the latest release: {name}"),
            format_median_range(&row(|old, new| new - old), unit),
        );
    }
}

/// Measures the memory of idle agents with the web UI turned off.
pub(crate) fn measure_memory_without_web_ui(
    nodes: usize,
    record_result: &mut impl FnMut(&str, String),
) {
    let agent = |i| Agent::new(&format!("pve-{i}")).env("PEERAGE_WEB", "off");
    let fleet = Fleet::create_from_agents((1..=nodes).map(agent).collect());
    thread::sleep(SETTLE);
    assert!(fleet[0].status()["web"]["port"].is_null(), "the web is off");
    record_result(
        "idle with the web off, per agent: memory (RSS)",
        format_median_memory(&fleet, rss_bytes),
    );
    record_result(
        "idle with the web off, per agent: of that in no file",
        format_median_memory(&fleet, anon_rss_bytes),
    );
}

/// Formats the median of a memory metric over all agents.
fn format_median_memory(fleet: &Fleet, metric: fn(u32) -> f64) -> String {
    format_megabytes(quantile(&Vec::from_iter(fleet.iter().map(|agent| metric(agent.pid()))), 0.5))
}

/// Writes documents, then measures the agents' memory.
pub(crate) fn measure_memory_with_documents(
    fleet: &Fleet,
    record_result: &mut impl FnMut(&str, String),
) {
    for i in 0..DOCUMENTS {
        let agent = &fleet[i % fleet.len()];
        agent.set_fields(&format!("bench/doc-{i:04}"), json!({"text": "x".repeat(DOCUMENT_BYTES)}));
    }
    fleet.wait_converged();
    record_result(
        "memory (RSS) with 1,000 documents of 1 KB",
        format_median_memory(fleet, rss_bytes),
    );
}

fn format_megabytes(bytes: f64) -> String {
    format!("{:.1} MB", bytes / 1e6)
}
