//! Measures what certificates cost three nodes: mesh traffic per renewal, and idle CPU and memory.

use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::acme::{Policy, Setup, Site};
use peerage_tests::process::{cpu_seconds, rss_bytes};
use serde_json::json;

use crate::Row;

const NODES: usize = 3;

const VALIDITY_SECONDS: u64 = 90 * 24 * 3600;

/// Number of certificates added before waiting for them to be issued.
const BATCH: usize = 50;

/// Time allowed for the last acknowledgements of a renewal.
const AFTERMATH: Duration = Duration::from_secs(2);

/// Measures the bytes that all nodes send for one renewal, minus the idle traffic.
pub(crate) fn mesh(runs: usize, idle: Duration) -> Option<Vec<Row>> {
    let site = site()?;
    let sent = || -> f64 {
        site.fleet.iter().filter_map(|it| it.status()["traffic"]["bytes_out"].as_f64()).sum()
    };
    site.add("own", json!({"shape": "node", "nodes": ["pve-1"]}));
    site.add("shared", json!({}));
    let certs = ["own", "shared"].map(|name| site.fleet[0].valid(name));
    thread::sleep(idle / 4);
    let before = sent();
    thread::sleep(idle / 2);
    let idle_rate = (sent() - before) / (idle / 2).as_secs_f64();
    let rows = certs.map(|mut cert| {
        let name =
            format!("sent by {NODES} nodes together for a renewal: {} certificate", cert.name);
        let figures = (0..runs).map(|_| {
            let (before, started) = (sent(), Instant::now());
            site.fleet[0].renew(&cert.name);
            cert = site.fleet[0].renewed(&cert);
            thread::sleep(AFTERMATH);
            (sent() - before - idle_rate * started.elapsed().as_secs_f64()) / 1e3
        });
        Row { name, unit: "KB", figures: figures.collect() }
    });
    Some(rows.into())
}

/// Measures each agent's CPU and memory, without certificates and with `certificates` shared ones.
pub(crate) fn idle(certificates: usize, window: Duration) -> Option<Vec<Row>> {
    let site = site()?;
    let without = at_rest(&site, 0, window);
    let names = Vec::from_iter((0..certificates).map(|number| format!("c{number}")));
    for batch in names.chunks(BATCH) {
        batch.iter().for_each(|name| site.add(name, json!({"folder": site.folder(name)})));
        batch.iter().for_each(|name| drop(site.fleet[0].valid(name)));
    }
    Some(without.into_iter().chain(at_rest(&site, certificates, window)).collect())
}

fn at_rest(site: &Site, certificates: usize, window: Duration) -> [Row; 2] {
    let pids = site.fleet.iter().map(|agent| agent.pid());
    thread::sleep(window / 4);
    let before = Vec::from_iter(pids.clone().map(|pid| (pid, cpu_seconds(pid))));
    thread::sleep(window);
    let cpu = before
        .iter()
        .map(|(pid, before)| (cpu_seconds(*pid) - before) / window.as_secs_f64() * 100.0);
    let name = |what| format!("an idle agent with {certificates} shared certificates: {what}");
    [
        Row { name: name("CPU"), unit: "%", figures: cpu.collect() },
        Row {
            name: name("RSS"),
            unit: "MB",
            figures: pids.map(|pid| rss_bytes(pid) / 1e6).collect(),
        },
    ]
}

fn site() -> Option<Site> {
    let policy = Policy { validity_seconds: VALIDITY_SECONDS, ..Policy::default() };
    Site::with(NODES, Setup { policy, ..Setup::default() })
}
