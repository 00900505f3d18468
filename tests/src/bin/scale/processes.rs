//! Benchmarks clusters of real agent processes. All agents share this machine's cores, so the
//! results are worse than they would be on separate hosts.

use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, thread};

use peerage_tests::bench::stats::{format_median_range, quantile};
use peerage_tests::bench::table::Table;
use peerage_tests::fleet::sleep_until_gossip_settles;
use peerage_tests::process::{anon_rss_bytes, cpu_seconds, rss_bytes};
use peerage_tests::wait::{SOON, eventually};
use peerage_tests::{Agent, Fleet};
use serde_json::json;

/// Maximum time to wait for the agents to reach the state that a benchmark is timing.
const STATE_TIMEOUT: Duration = Duration::from_secs(300);

/// Maximum number of join attempts per agent. Retries are needed because the nodes that accept
/// joins can be overloaded.
const JOIN_TRIES: usize = 10;

/// Maximum number of status polls per second. It is limited because polling takes CPU time away
/// from the agents being measured.
const POLLS_PER_SECOND: u64 = 400;

/// What follows a member's name in the log when it is declared down.
const OFFLINE: &str = " is offline: ";

/// Number of agents to kill.
const KILLS: usize = 5;

/// Time to wait for startup activity to end before measuring an idle cluster.
const SETTLE: Duration = Duration::from_secs(20);

/// Benchmarks a cluster of real agents at each of these sizes. `at_once` agents join at a time, and
/// the idle cost is measured over `window`.
pub(crate) fn measure_process_clusters(sizes: &[usize], at_once: usize, window: Duration) -> Table {
    let mut table = Table::new(sizes);
    for &size in sizes {
        let mut record_result = |row: &str, figure: String| {
            eprintln!("N = {size}: {row}: {figure}");
            table.set_cell(row, size, figure);
        };
        let mut fleet = Fleet::start_standalone(size);
        record_result(
            &format!("All join, {at_once} at a time, until all see each other"),
            format_seconds(measure_join(&fleet, at_once)),
        );
        let while_joining = measure_cold_start(&mut fleet, &mut record_result);
        measure_idle(&fleet, window, &mut record_result);
        let reports = count_log_lines(&fleet, is_member_down_log_line);
        record_result("False failure reports while joining", while_joining.to_string());
        record_result(
            "False failure reports from the cold start on",
            (reports - while_joining).to_string(),
        );
        if reports > 0 {
            eprintln!("The agents' logs are in {}", save_logs(&fleet).display());
        }
        measure_write_propagation(&fleet, &mut record_result);
        measure_failure_detection(&mut fleet, &mut record_result);
        let logged =
            count_log_lines(&fleet, |line| line.contains(" WARN ") || line.contains("ERROR "));
        record_result("Warnings and errors in all logs", logged.to_string());
        // Otherwise the survivors would react to each agent that is killed.
        fleet.iter().for_each(Agent::pause);
    }
    table
}

/// Creates a cluster and measures joining the other agents, `at_once` at a time.
pub(crate) fn measure_join(fleet: &Fleet, at_once: usize) -> Duration {
    fleet[0].create_cluster("scale");
    let token = fleet[0].create_join_token(json!({"uses": "any"}));
    let started = Instant::now();
    let joiners = Mutex::new(fleet[1..].iter());
    thread::scope(|scope| {
        for _ in 0..at_once {
            scope.spawn(|| {
                loop {
                    let next = joiners.lock().expect("nobody panics with it").next();
                    let Some(agent) = next else { return };
                    let mut refused = (0..JOIN_TRIES).map_while(|_| agent.join(&token).err());
                    let last = refused.by_ref().last();
                    if let Some(last) = last.filter(|_| agent.status()["datacenter"].is_null()) {
                        panic!("{} could not join: {last:?}", agent.name());
                    }
                }
            });
        }
    });
    wait_until_all_see_all_alive(fleet, started);
    started.elapsed()
}

/// Measures a restart of all agents after killing them. Returns the number of failure reports that the
/// logs had before the restart.
fn measure_cold_start(fleet: &mut Fleet, record_result: &mut impl FnMut(&str, String)) -> usize {
    // Pause all agents before killing them. Killing them all takes a moment, during which the
    // survivors would start to detect failures.
    fleet.iter().for_each(Agent::pause);
    fleet.iter_mut().for_each(Agent::kill);
    let before = count_log_lines(fleet, is_member_down_log_line);
    let started = Instant::now();
    fleet.iter_mut().for_each(Agent::spawn);
    record_result("Cold start, until all processes are started", format_seconds(started.elapsed()));
    let half = wait_until_all_see_all_alive(fleet, started);
    record_result("Cold start, until half of the agents see all", format_seconds(half));
    record_result("Cold start, until all see each other", format_seconds(started.elapsed()));
    let used = fleet.iter().map(|agent| cpu_seconds(agent.pid())).sum::<f64>();
    let used = used / fleet.len() as f64 * 1e3;
    record_result("Cold start: CPU time per agent", format!("{used:.0} ms"));
    before
}

/// Measures the resource use of an idle cluster.
fn measure_idle(fleet: &Fleet, window: Duration, record_result: &mut impl FnMut(&str, String)) {
    thread::sleep(SETTLE);
    let cpu = || fleet.iter().map(|agent| cpu_seconds(agent.pid())).sum::<f64>();
    let traffic = || fleet.iter().map(bytes_out).sum::<f64>();
    let bytes_before = traffic();
    let (cpu_before, started) = (cpu(), Instant::now());
    thread::sleep(window);
    let (took, cores) = (started.elapsed().as_secs_f64(), cpu_core_count());
    let used = (cpu() - cpu_before) / took;
    let sent = (traffic() - bytes_before) / took / fleet.len() as f64;

    let rss: Vec<_> = fleet.iter().map(|agent| rss_bytes(agent.pid())).collect();
    record_result("Idle agent: CPU", format!("{:.2} %", used / fleet.len() as f64 * 100.0));
    record_result(
        "Idle: CPU left on the machine",
        format!("{:.0} %", (1.0 - used / cores) * 100.0),
    );
    record_result("Idle agent: bytes out", format!("{:.1} kB/s", sent / 1e3));
    record_result("Idle agent: memory (RSS)", format!("{:.1} MB", quantile(&rss, 0.5) / 1e6));
    let own: Vec<_> = fleet.iter().map(|agent| anon_rss_bytes(agent.pid())).collect();
    record_result("Idle agent: anonymous memory", format!("{:.1} MB", quantile(&own, 0.5) / 1e6));
}

/// Measures how long one write takes to reach all nodes.
fn measure_write_propagation(fleet: &Fleet, record_result: &mut impl FnMut(&str, String)) {
    let started = Instant::now();
    fleet[fleet.len() / 2].set_fields("scale/one", json!({ "value": "x".repeat(256) }));
    let digest = fleet[fleet.len() / 2].settings_digest();
    wait_until_all_satisfy(fleet, started, |agent| agent.settings_digest() == digest);
    record_result("Write, until on all nodes", format_seconds(started.elapsed()));
}

/// Kills agents one at a time. Measures how soon all others detect each failure, and how soon they
/// see the agent again after a restart.
fn measure_failure_detection(fleet: &mut Fleet, record_result: &mut impl FnMut(&str, String)) {
    let (mut down, mut back) = (Vec::new(), Vec::new());
    for _ in 0..KILLS {
        sleep_until_gossip_settles();
        let mut victim = fleet.take_agent(1);
        let (started, killed_at) = (Instant::now(), SystemTime::now());
        victim.kill();
        wait_until_all_satisfy(fleet, started, |agent| count_members(agent, "down") == 1);
        // Take the detection times from the agents' logs, because polling all agents takes longer
        // than the detection itself.
        let logged =
            fleet.iter().map(|agent| time_until_logged_down(agent, victim.name(), killed_at));
        down.push(logged.max().expect("another agent runs"));
        victim.spawn();
        let started = Instant::now();
        fleet.push(victim);
        wait_until_all_see_all_alive(fleet, started);
        back.push(started.elapsed());
    }
    let down = Vec::from_iter(down.iter().map(Duration::as_secs_f64));
    record_result("Agent killed, until all detect it", format_median_range(&down, "s"));
    record_result(
        "Agent restarted, until all see each other",
        format_seconds(quantile(&back, 0.5)),
    );
}

/// Returns how long after `killed` the agent logged that member `name` is down.
fn time_until_logged_down(agent: &Agent, name: &str, killed_at: SystemTime) -> Duration {
    let words = format!(" {name}{OFFLINE}");
    eventually(&format!("{} logs that {name} is down", agent.name()), SOON, || {
        let log = whole_log(agent);
        let line = log.lines().rfind(|line| line.contains(&words));
        let time = line.and_then(|line| humantime::parse_rfc3339(line.split(' ').next()?).ok());
        time.and_then(|time| time.duration_since(killed_at).ok()).ok_or_else(|| agent.log_tail())
    })
}

/// Waits until every agent sees all members alive. Returns the time at which half of them did.
fn wait_until_all_see_all_alive(fleet: &Fleet, started: Instant) -> Duration {
    wait_until_all_satisfy(fleet, started, |agent| {
        count_members(agent, "alive") == fleet.len() as u64
    })
}

/// Waits until every agent has satisfied the predicate, and returns the time from `started` until
/// half of them had. An agent that has satisfied it is not polled again.
fn wait_until_all_satisfy(
    fleet: &Fleet,
    started: Instant,
    predicate: impl Fn(&Agent) -> bool,
) -> Duration {
    let mut waiting: Vec<&Agent> = fleet.iter().collect();
    let (size, mut half, begun) = (waiting.len(), None, Instant::now());
    while !waiting.is_empty() {
        if begun.elapsed() > STATE_TIMEOUT {
            let agent = waiting[0];
            panic!(
                "{} of {size} never got there; {}: {}",
                waiting.len(),
                agent.name(),
                agent.log_tail()
            );
        }
        let mut found = size - waiting.len();
        waiting.retain(|agent| {
            thread::sleep(Duration::from_micros(1_000_000 / POLLS_PER_SECOND));
            let is_right = predicate(agent);
            found += usize::from(is_right);
            if found >= size / 2 {
                half.get_or_insert(started.elapsed());
            }
            !is_right
        });
    }
    half.unwrap_or_else(|| started.elapsed())
}

fn count_members(agent: &Agent, state: &str) -> u64 {
    let status = agent.client().get("status").unwrap_or_default();
    status["members"][state].as_u64().unwrap_or(0)
}

fn bytes_out(agent: &Agent) -> f64 {
    agent.status()["traffic"]["bytes_out"].as_f64().unwrap_or(f64::NAN)
}

fn is_member_down_log_line(line: &str) -> bool {
    line.contains(OFFLINE)
}

/// Counts the matching lines in all agents' logs.
fn count_log_lines(fleet: &Fleet, predicate: impl Fn(&str) -> bool) -> usize {
    fleet.iter().map(|agent| whole_log(agent).lines().filter(|line| predicate(line)).count()).sum()
}

/// Copies all agents' logs to a new directory that outlives this process, and returns its path.
fn save_logs(fleet: &Fleet) -> PathBuf {
    let folder = tempfile::Builder::new().prefix("peerage-scale-logs-").tempdir();
    let folder = folder.expect("a temporary directory can be created").keep();
    for agent in fleet.iter() {
        let path = folder.join(format!("{}.log", agent.name()));
        fs::write(path, whole_log(agent)).expect("the log can be saved");
    }
    folder
}

fn whole_log(agent: &Agent) -> String {
    fs::read_to_string(agent.temp_file_path("agent.log")).unwrap_or_default()
}

fn cpu_core_count() -> f64 {
    thread::available_parallelism().map_or(1.0, |cores| cores.get() as f64)
}

fn format_seconds(time: Duration) -> String {
    format!("{:.2} s", time.as_secs_f64())
}
