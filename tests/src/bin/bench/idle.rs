//! What an idle agent costs, and what an agent costs that holds documents.

use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::figures::quantile;
use peerage_tests::process::{cpu_seconds, own_bytes, rss_bytes, wake_ups, written_bytes};
use peerage_tests::{Agent, Fleet};
use serde_json::json;

/// How long a fleet is left alone before it counts as idle. An agent gives freed memory back every 20 s.
const SETTLE: Duration = Duration::from_secs(25);

/// How long one run measures.
const WINDOW: Duration = Duration::from_secs(12);

/// How many documents are held.
const DOCUMENTS: usize = 1000;

/// How large each is, in bytes.
const DOCUMENT_BYTES: usize = 1024;

/// The meters of an agent that only grow.
struct Meter {
    cpu_seconds: f64,
    wake_ups: f64,
    written_bytes: f64,
    traffic_bytes: Option<f64>,
}

impl Meter {
    fn read(agent: &Agent) -> Self {
        let traffic = agent.status()["traffic"].clone();
        let sum = traffic["bytes_in"].as_f64().zip(traffic["bytes_out"].as_f64());
        Self {
            cpu_seconds: cpu_seconds(agent.pid()),
            wake_ups: wake_ups(agent.pid()),
            written_bytes: written_bytes(agent.pid()),
            traffic_bytes: sum.map(|(bytes_in, bytes_out)| bytes_in + bytes_out),
        }
    }
}

/// Leaves the fleet alone and reads the meters before and after.
pub(crate) fn idle(fleet: &Fleet, runs: usize, cell: &mut impl FnMut(&str, String)) {
    thread::sleep(SETTLE);
    let (mut cpu, mut rss, mut disk, mut traffic) = (vec![], vec![], vec![], vec![]);
    let mut woken = Vec::new();
    for _ in 0..runs {
        let before: Vec<_> = fleet.iter().map(Meter::read).collect();
        let started = Instant::now();
        thread::sleep(WINDOW);
        let seconds = started.elapsed().as_secs_f64();
        for (agent, before) in fleet.iter().zip(before) {
            let after = Meter::read(agent);
            cpu.push((after.cpu_seconds - before.cpu_seconds) / seconds * 100.0);
            disk.push((after.written_bytes - before.written_bytes) / seconds * 60.0);
            woken.push((after.wake_ups - before.wake_ups) / seconds);
            rss.push(rss_bytes(agent.pid()));
            if let (Some(after), Some(before)) = (after.traffic_bytes, before.traffic_bytes) {
                traffic.push((after - before) / seconds);
            }
        }
    }
    // One tick of the kernel's clock in a window is a coarse measure of one agent: the mean of all
    // is the finer one.
    let mean = cpu.iter().sum::<f64>() / cpu.len() as f64;
    cell("idle, per agent: CPU (mean)", format!("{mean:.2} %"));
    cell("idle, per agent: memory (RSS)", megabytes(quantile(&rss, 0.5)));
    cell("idle, per agent: of that in no file", memory(fleet, own_bytes));
    cell("idle, per agent: wake-ups", format!("{:.1}/s", quantile(&woken, 0.5)));
    let rate = match traffic.is_empty() {
        true => "not told".to_owned(),
        false => format!("{:.0} B/s", quantile(&traffic, 0.5)),
    };
    cell("idle, per agent: network, in and out", rate);
    cell("idle, per agent: written to disk (most)", format!("{:.0} B/min", quantile(&disk, 1.0)));
}

/// Reads the memory of idle agents that serve no pages.
pub(crate) fn without_web(nodes: usize, cell: &mut impl FnMut(&str, String)) {
    let agent = |i| Agent::named(&format!("pve-{i}")).env("PEERAGE_WEB", "off");
    let fleet = Fleet::found_of((1..=nodes).map(agent).collect());
    thread::sleep(SETTLE);
    assert!(fleet[0].status()["web"]["port"].is_null(), "the web is off");
    cell("idle with the web off, per agent: memory (RSS)", memory(&fleet, rss_bytes));
    cell("idle with the web off, per agent: of that in no file", memory(&fleet, own_bytes));
}

/// The median of what the agents hold.
fn memory(fleet: &Fleet, of: fn(u32) -> f64) -> String {
    megabytes(quantile(&Vec::from_iter(fleet.iter().map(|agent| of(agent.pid()))), 0.5))
}

/// Writes documents, and reads the memory of the agents that hold them.
pub(crate) fn documents(fleet: &Fleet, cell: &mut impl FnMut(&str, String)) {
    for i in 0..DOCUMENTS {
        let agent = &fleet[i % fleet.len()];
        agent.set(&format!("bench/doc-{i:04}"), json!({"text": "x".repeat(DOCUMENT_BYTES)}));
    }
    fleet.converged();
    cell("memory (RSS) with 1,000 documents of 1 KB", memory(fleet, rss_bytes));
}

fn megabytes(bytes: f64) -> String {
    format!("{:.1} MB", bytes / 1e6)
}
