//! Measures the latency of joining, cold starts and failure detection.

use std::time::{Duration, Instant};

use peerage_tests::bench::stats::format_median_range;
use peerage_tests::fleet::sleep_until_gossip_settles;
use peerage_tests::{Agent, Fleet};
use serde_json::json;

use crate::{format_median_ms, time_until_all_satisfy};

/// Number of times per run that two nodes are killed in turn. Several samples are needed, because
/// detection time depends on when the next heartbeat is due.
const KILLS_PER_RUN: usize = 5;

/// Measures how long joining takes. Each run forms a new cluster, in which all nodes but one join
/// at once and then the last one joins. Returns the cluster of the last run.
pub(crate) fn measure_join(
    nodes: usize,
    runs: usize,
    record_result: &mut impl FnMut(&str, String),
) -> Fleet {
    let (mut at_once, mut last_one, mut last_fleet) = (Vec::new(), Vec::new(), None);
    for _ in 0..runs {
        drop(last_fleet.take());
        let mut fleet = Fleet::start_standalone(nodes);
        let last = fleet.take_agent(nodes - 1);
        fleet[0].create_cluster("bench");
        let token = fleet[0].create_join_token(json!({"uses": "any"}));
        let started = Instant::now();
        fleet.join_all(&token);
        at_once.push(time_until_all_satisfy(
            &all_agents(&fleet),
            started,
            alive_count_predicate(nodes - 1),
        ));

        let started = Instant::now();
        last.join(&token).expect("the last one joins");
        fleet.push(last);
        last_one.push(time_until_all_satisfy(
            &all_agents(&fleet),
            started,
            alive_count_predicate(nodes),
        ));
        last_fleet = Some(fleet);
    }
    record_result("one node joins, until all see all", format_median_ms(&last_one));
    record_result(
        "all but one join the founder at once, until all see all",
        format_median_ms(&at_once),
    );
    last_fleet.expect("there was a run")
}

/// Measures how long a cluster takes to re-form after all its agents are killed and restarted.
pub(crate) fn measure_cold_start(
    fleet: &mut Fleet,
    runs: usize,
    record_result: &mut impl FnMut(&str, String),
) {
    let mut measured = Vec::new();
    for _ in 0..runs {
        fleet.iter_mut().for_each(Agent::kill);
        let started = Instant::now();
        fleet.iter_mut().for_each(Agent::spawn);
        measured.push(time_until_all_satisfy(
            &all_agents(fleet),
            started,
            alive_count_predicate(fleet.len()),
        ));
    }
    record_result("cold start of all, until all see all", format_median_ms(&measured));
}

/// Measures how long it takes to detect a killed node: first in an idle cluster, then while the
/// previous node's restart is still being gossiped.
pub(crate) fn measure_failure_detection(
    fleet: &mut Fleet,
    runs: usize,
    record_result: &mut impl FnMut(&str, String),
) {
    let (mut at_rest, mut during_gossip) = (Vec::new(), Vec::new());
    for pair in 0..runs * KILLS_PER_RUN {
        sleep_until_gossip_settles();
        at_rest.push(kill_and_restart(fleet, pair * 2 % fleet.len()));
        during_gossip.push(kill_and_restart(fleet, (pair * 2 + 1) % fleet.len()));
    }
    for (when, measured) in [("at rest", at_rest), ("while news flow", during_gossip)] {
        let measured = Vec::from_iter(measured.iter().map(Duration::as_secs_f64));
        let row = format!("kill -9 {when}, until all survivors say down");
        record_result(&row, format_median_range(&measured, "s"));
    }
}

/// Kills and restarts `victim`. Returns the time until all survivors reported it down.
fn kill_and_restart(fleet: &mut Fleet, victim: usize) -> Duration {
    let started = Instant::now();
    fleet[victim].kill();
    let mut survivors = all_agents(fleet);
    survivors.remove(victim);
    let took =
        time_until_all_satisfy(&survivors, started, |agent| count_members(agent, "down") == 1);
    fleet[victim].restart();
    time_until_all_satisfy(&all_agents(fleet), Instant::now(), alive_count_predicate(fleet.len()));
    took
}

fn all_agents(fleet: &Fleet) -> Vec<&Agent> {
    fleet.iter().collect()
}

fn alive_count_predicate(nodes: usize) -> impl Fn(&Agent) -> bool {
    move |agent| count_members(agent, "alive") == nodes as u64
}

fn count_members(agent: &Agent, state: &str) -> u64 {
    let status = agent.client().get("status").unwrap_or_default();
    status["members"][state].as_u64().unwrap_or(0)
}
