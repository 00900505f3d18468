//! Benchmarks the settings consumers, which turn settings into files, hooks and notifications on
//! each host. Measures how soon a write reaches the generated files on all hosts, and the
//! consumers' idle cost.

use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fs, thread};

use peerage_tests::helper::HelperProcess;
use peerage_tests::programs::servers::{Protocol, RecordingServer};
use peerage_tests::{Agent, Fleet};
use serde_json::json;

use crate::{format_median_and_p99_ms, idle, time_until_all_satisfy};

/// Number of measured writes.
const WRITES: u64 = 100;

/// Interval between writes, so that they do not overlap.
const PAUSE: Duration = Duration::from_millis(50);

/// Configures a mirror directory, a template and a hook on each of `nodes` agents, then times
/// writes.
pub(crate) fn measure_consumers(
    nodes: usize,
    runs: usize,
    record_result: &mut impl FnMut(&str, String),
) {
    let mirroring = |i: usize| {
        let agent = Agent::new(&format!("pve-{i}"));
        let config = format!("mirror = {:?}\n", agent.temp_file_path("settings"));
        agent.with_config(&config)
    };
    let fleet = Fleet::create_from_agents((1..=nodes).map(mirroring).collect());
    let template_file = |agent: &Agent| agent.temp_file_path("conf/app.conf");
    let mirrored = |agent: &Agent| agent.temp_file_path("settings/app/web.json");
    let _helpers: Vec<HelperProcess> = fleet
        .iter()
        .map(|agent| {
            fs::create_dir(agent.temp_file_path("conf"))
                .expect("a folder of the bench can be made");
            let folder = format!("[[folder]]\npath = {:?}\n", agent.temp_file_path("conf"));
            let follow =
                |name| format!("[follow.{name}]\nfile = {:?}\n", agent.temp_file_path(name));
            let followed =
                ["hosts", "known-hosts", "nftables", "time", "trust"].map(follow).concat();
            let storage = format!("[storage]\nfolders = [{:?}]\n", fleet[0].temp_file_path("conf"));
            HelperProcess::start_for_agent(
                agent,
                &format!("{folder}{followed}{storage}[command.none]\nrun = ['true']\n"),
            )
        })
        .collect();
    fleet[0].set_fields("app/web", json!({"port": 0}));
    fleet[0].set_fields("hooks/web", json!({"run": "none", "paths": ["app"]}));
    for agent in fleet.iter() {
        let text = "port={{ setting('app/web').port }}\n";
        let template =
            json!({"text": text, "file": template_file(agent), "wait": 0, "nodes": [agent.name()]});
        fleet[0].set_fields(&format!("templates/{}", agent.name()), template);
    }
    let agents: Vec<&Agent> = fleet.iter().collect();
    let file_contains =
        |file: PathBuf, text: &str| fs::read_to_string(file).is_ok_and(|now| now.contains(text));
    time_until_all_satisfy(&agents, Instant::now(), |agent| {
        file_contains(template_file(agent), "port=0")
    });
    for (row, file, text) in [
        (
            "a write, until the mirrors of all hosts have it",
            &mirrored as &dyn Fn(&Agent) -> PathBuf,
            "\"port\": ",
        ),
        ("a write, until the templates of all hosts have it", &template_file, "port="),
    ] {
        let mut measured = Vec::new();
        for i in 1..=WRITES {
            thread::sleep(PAUSE);
            let started = Instant::now();
            fleet[i as usize % nodes].set_fields("app/web", json!({"port": i}));
            let text = format!("{text}{i}\n");
            measured.push(time_until_all_satisfy(&agents, started, |agent| {
                file_contains(file(agent), &text)
            }));
        }
        record_result(row, format_median_and_p99_ms(&measured));
    }
    let _server = enable_other_consumers(&fleet[0]);
    idle::measure_idle(&fleet, runs, &mut |row, figure| {
        record_result(&format!("{row}, with all consumers on"), figure);
    });
}

/// Enables the settings consumers that the write benchmark does not use: hosts files, time, trust
/// store, storage, metrics and notifications. Returns the mock server that receives the metrics and
/// notifications.
fn enable_other_consumers(agent: &Agent) -> RecordingServer {
    let server = RecordingServer::start(Protocol::Http);
    let (port, url) = (server.port, format!("http://127.0.0.1:{}", server.port));
    let metrics =
        json!({"type": "influxdb", "influxdbproto": "http", "server": "127.0.0.1", "port": port});
    agent.set_fields("hosts", json!({"known-hosts": true, "nftables": true}));
    agent.set_fields("time", json!({"servers": ["192.0.2.1"]}));
    agent.set_fields("trust/own", json!({"certificates": server.certificate}));
    agent.set_fields(
        "storage/local",
        json!({"type": "dir", "path": agent.temp_file_path("conf/local")}),
    );
    agent.set_fields("metrics/influx", metrics);
    agent.set_fields("notify/hook", json!({"type": "webhook", "method": "post", "url": url}));
    agent.set_fields("notify/all", json!({"type": "matcher", "target": ["hook"]}));
    server
}
