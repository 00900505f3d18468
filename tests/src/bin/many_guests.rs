//! Benchmarks the guest (VM and container) inventory: listing the guests of a large cluster,
//! propagating changes, replicating inventories, and the idle cost with real engines such as
//! Docker.

use std::time::{Duration, Instant};
use std::{fs, thread};

use clap::Parser;
use peerage_tests::bench::stats::quantile;
use peerage_tests::hosts::{ENGINES, Host, HostKit, Site};
use peerage_tests::process::{cpu_seconds, rss_bytes};
use peerage_tests::programs::dockerd::Dockerd;
use peerage_tests::sim::inventory_replication::replication_cost;
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Browser, Fleet};

/// Number of guests per node.
const GUESTS: usize = 50;

/// Measure the cost of tracking VMs and containers. Real engines such as Docker are included if
/// this machine can run the tests on real hosts.
#[derive(Parser)]
struct Options {
    /// Number of agents, each with a mock dockerd of 50 containers
    #[arg(long, default_value_t = 100)]
    nodes: usize,
    /// Duration of the idle measurement, in seconds
    #[arg(long, default_value_t = 60)]
    idle: u64,
}

fn main() {
    let Options { nodes, idle } = Options::parse();
    println!("| what | median (least to most) |\n| --- | --- |");
    measure_large_cluster(nodes);
    measure_simulated_replication();
    if let Some(kit) = HostKit::with_engines() {
        measure_real_engines(&kit, Duration::from_secs(idle));
    }
}

fn print_timing_row(label: &str, times: &[Duration]) {
    let ms = |share| quantile(times, share).as_secs_f64() * 1e3;
    println!(
        "| {label} | {:.0} ms ({:.0} to {:.0}; p99 {:.0}; n = {}) |",
        ms(0.5),
        ms(0.0),
        ms(1.0),
        ms(0.99),
        times.len()
    );
}

fn measure_large_cluster(nodes: usize) {
    let names: Vec<String> = (0..GUESTS).map(|number| format!("shop-app-{number}")).collect();
    let engines: Vec<Dockerd> = (0..nodes)
        .map(|_| Dockerd::with_containers(&names.iter().map(String::as_str).collect::<Vec<_>>()))
        .collect();
    let fleet = Fleet::create_from_agents(
        engines
            .iter()
            .enumerate()
            .map(|(at, it)| it.create_agent(&format!("pve-{}", at + 1)))
            .collect(),
    );
    // Wait until the joins are over and each node's guest inventory has been replicated to other
    // nodes.
    thread::sleep(Duration::from_secs(20));
    let all = nodes * GUESTS;
    let tree = |agent: &Agent| {
        let (took, text) = timed_get(agent, "/api/v1/tree");
        assert_eq!(text.matches("\"engine_state\"").count(), all);
        took
    };
    print_timing_row(
        &format!("tree of {nodes} x {GUESTS}, cold"),
        &fleet.iter().skip(1).take(7).map(tree).collect::<Vec<_>>(),
    );
    let before = rss_bytes(fleet[0].pid());
    tree(&fleet[0]);
    print_timing_row(
        "the same from memory",
        &(0..100).map(|_| tree(&fleet[0])).collect::<Vec<_>>(),
    );
    for query in ["", "?q=state:running+app-1&from=500"] {
        print_timing_row(
            &format!("page /guests{query} of {all} guests"),
            &(0..200)
                .map(|_| timed_get(&fleet[0], &format!("/guests{query}")).0)
                .collect::<Vec<_>>(),
        );
    }
    println!(
        "| memory of the agent that answered, more than before | {:.1} MB |",
        (rss_bytes(fleet[0].pid()) - before) / 1e6
    );
    if peerage_tests::skip::is_installed("chromedriver") {
        let browser = Browser::start_signed_in(&fleet[0]);
        browser.open_page(&format!("/guests?q=node:pve-{nodes}+name:shop-app-7"));
        let change = |state: &&str| {
            thread::sleep(Duration::from_millis(1300));
            let begun = Instant::now();
            engines[nodes - 1].set_container_state("shop-app-7", state);
            browser.wait_for_text("main tbody", state);
            begun.elapsed()
        };
        print_timing_row(
            "a change, until an open page of another node shows it",
            &["paused", "running"].repeat(5).iter().map(change).collect::<Vec<_>>(),
        );
    }
}

/// Sends a GET request, and returns the time until the last byte of the response together with the
/// raw response. The response is not parsed, so that parsing time is not measured.
fn timed_get(agent: &Agent, path: &str) -> (Duration, String) {
    use std::io::{Read as _, Write as _};
    let mut stream =
        std::os::unix::net::UnixStream::connect(agent.socket()).expect("the agent answers");
    let (begun, mut text) = (Instant::now(), String::new());
    stream
        .write_all(format!("GET {path} HTTP/1.0\r\nHost: peerage\r\n\r\n").as_bytes())
        .expect("it reads");
    stream.read_to_string(&mut text).expect("it responds");
    assert!(text.lines().next().is_some_and(|line| line.contains("200")), "{text:.200}");
    (begun.elapsed(), text)
}

fn measure_simulated_replication() {
    for (what, changes) in [("idle", 0), ("one change per guest and day", GUESTS)] {
        let cost = replication_cost(1000, GUESTS, changes, Duration::from_secs(24 * 3600));
        println!(
            "| simulated 1,000 x {GUESTS}, {what}: sent per node for keepers | {:.1} B/s (an inventory has {} B; a node keeps at most {}) |",
            cost.bytes_per_second, cost.inventory_bytes, cost.kept_max
        );
    }
}

/// Measures how soon a killed guest is noticed, and compares the idle cost of two real hosts: one
/// runs a guest in each engine (Docker, libvirt and so on), and the other has guest support turned
/// off.
fn measure_real_engines(kit: &HostKit, idle: Duration) {
    let site = Site::with_cluster(kit, 2);
    let (host, other) = (&site[0], &site[1]);
    other.shell("echo 'guests = \"off\"' >>/etc/peerage/peerage.toml; systemctl restart peerage");
    host.shell("systemctl restart peerage");
    host.allow_guest_control();
    for engine in ENGINES {
        host.run_engine_command(engine.create);
        let kill = |_| {
            other.wait_for_guest(engine.name, engine.guest, |guest| guest["state"] == "running");
            let pid = host.run_engine_command(engine.pid);
            thread::sleep(Duration::from_millis(1300));
            let begun = Instant::now();
            host.shell(&format!("kill -9 {pid}"));
            other.wait_for_guest(engine.name, engine.guest, |guest| guest["state"] != "running");
            let took = begun.elapsed();
            let start = || {
                other
                    .cli(&["guest", "start", &format!("pve-1/{}:{}", engine.name, engine.guest)])
                    .code
            };
            until("it starts again", LATER, start, |code| *code == 0);
            took
        };
        print_timing_row(
            &format!("{}:{} is killed, until another node shows it", engine.name, engine.guest),
            &(0..3).map(kill).collect::<Vec<_>>(),
        );
    }
    let processes = [
        ("the agent with guests off", other.agent_pid()),
        ("the agent with all engines", host.agent_pid()),
        ("its helper", helper_pid(host)),
    ];
    let before = processes.map(|(_, pid)| cpu_seconds(pid));
    thread::sleep(idle);
    for ((what, pid), before) in processes.into_iter().zip(before) {
        let share = (cpu_seconds(pid) - before) / idle.as_secs_f64() * 100.0;
        println!("| idle: {what} | {share:.2} % of a processor, {:.1} MB |", rss_bytes(pid) / 1e6);
    }
}

/// Returns the process ID of the host's helper, in this machine's PID namespace.
fn helper_pid(host: &Host) -> u32 {
    let group =
        fs::read_to_string(format!("/proc/{}/cgroup", host.agent_pid())).expect("the agent runs");
    let group = group.replace("peerage.service", "peerage-hands.service");
    let unified = |text: &str| text.lines().find(|line| line.starts_with("0::")).map(str::to_owned);
    let pids = fs::read_dir("/proc")
        .expect("there is /proc")
        .flatten()
        .filter_map(|it| it.file_name().to_str()?.parse().ok());
    let is_helper = |pid: &u32| {
        fs::read_to_string(format!("/proc/{pid}/cgroup"))
            .is_ok_and(|it| unified(&it) == unified(&group))
    };
    pids.into_iter().find(is_helper).expect("the helper runs")
}
