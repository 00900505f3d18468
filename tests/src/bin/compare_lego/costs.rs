//! Measures the cost of certificates in a cluster of three nodes: cluster traffic per renewal, and
//! idle CPU and memory.

use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::acme::{AcmeSite, PebbleConfig, SiteOptions};
use peerage_tests::process::{cpu_seconds, rss_bytes};
use serde_json::json;

use crate::Row;

const NODES: usize = 3;

const VALIDITY_SECONDS: u64 = 90 * 24 * 3600;

/// Number of certificates added before waiting for them to be issued.
const BATCH: usize = 50;

/// Time to wait after a renewal, so that its remaining acknowledgements are included in the
/// measured traffic.
const DRAIN_TIME: Duration = Duration::from_secs(2);

/// Measures the bytes that all nodes send for one renewal, minus the idle traffic.
pub(crate) fn measure_renewal_traffic(runs: usize, idle_duration: Duration) -> Option<Vec<Row>> {
    let site = start_acme_site()?;
    let sent = || -> f64 {
        site.fleet.iter().filter_map(|it| it.status()["traffic"]["bytes_out"].as_f64()).sum()
    };
    site.add_cert("own", json!({"shape": "node", "nodes": ["pve-1"]}));
    site.add_cert("shared", json!({}));
    let certs = ["own", "shared"].map(|name| site.fleet[0].wait_for_valid_cert(name));
    thread::sleep(idle_duration / 4);
    let before = sent();
    thread::sleep(idle_duration / 2);
    let idle_rate = (sent() - before) / (idle_duration / 2).as_secs_f64();
    let rows = certs.map(|mut cert| {
        let name =
            format!("sent by {NODES} nodes together for a renewal: {} certificate", cert.name);
        let figures = (0..runs).map(|_| {
            let (before, started) = (sent(), Instant::now());
            site.fleet[0].renew_cert(&cert.name);
            cert = site.fleet[0].wait_for_renewed_cert(&cert);
            thread::sleep(DRAIN_TIME);
            (sent() - before - idle_rate * started.elapsed().as_secs_f64()) / 1e3
        });
        Row { name, unit: "KB", figures: figures.collect() }
    });
    Some(rows.into())
}

/// Measures each agent's CPU and memory, without certificates and with `certificates` shared ones.
pub(crate) fn measure_idle_cost(certificates: usize, window: Duration) -> Option<Vec<Row>> {
    let site = start_acme_site()?;
    let without = measure_idle_rows(&site, 0, window);
    let names = Vec::from_iter((0..certificates).map(|number| format!("c{number}")));
    for batch in names.chunks(BATCH) {
        batch
            .iter()
            .for_each(|name| site.add_cert(name, json!({"folder": site.mounted_path(name)})));
        batch.iter().for_each(|name| drop(site.fleet[0].wait_for_valid_cert(name)));
    }
    Some(without.into_iter().chain(measure_idle_rows(&site, certificates, window)).collect())
}

fn measure_idle_rows(site: &AcmeSite, certificates: usize, window: Duration) -> [Row; 2] {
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

fn start_acme_site() -> Option<AcmeSite> {
    let policy = PebbleConfig { validity_seconds: VALIDITY_SECONDS, ..PebbleConfig::default() };
    AcmeSite::with_options(NODES, SiteOptions { policy, ..SiteOptions::default() })
}
