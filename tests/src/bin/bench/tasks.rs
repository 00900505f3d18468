//! Measures how long the first page of the task log takes.

use std::fs;
use std::time::{Instant, UNIX_EPOCH};

use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus};
use peerage_tests::Fleet;
use peerage_tests::bench::stats::format_median_range;

const TASKS: u64 = 10_000;
const TASKS_PER_FILE: usize = 1_000;
const REQUESTS: usize = 15;

pub(crate) fn measure_first_page(nodes: usize, record_result: &mut impl FnMut(&str, String)) {
    let mut fleet = Fleet::start_standalone(nodes);
    let now_ms = UNIX_EPOCH.elapsed().expect("the clock is set").as_millis() as u64;
    for agent in fleet.iter_mut() {
        let id = agent.status()["node"]["id"]
            .as_str()
            .and_then(|id| id.parse().ok())
            .expect("a node has an ID");
        agent.stop();
        let task = |n| TaskRecord {
            id: TaskRecord::id_for(now_ms - (TASKS - n) * 60_000, &id, 0),
            status: TaskStatus::Ok,
            duration_ms: Some(900),
            output: "it has stopped".to_owned(),
            ..TaskRecord::new("guest.stop", "pve-1/web", "guest/lxc/web".to_owned())
        };
        for tasks in Vec::from_iter((0..TASKS).map(task)).chunks(TASKS_PER_FILE) {
            let lines = Vec::from_iter(tasks.iter().flat_map(serde_json::to_string)).join("\n");
            fs::write(agent.data().join(format!("tasks/actions.{}", tasks[0].time_ms())), lines)
                .expect("the file is written");
        }
        agent.restart();
    }
    fleet[0].create_cluster("bench");
    fleet.join_all(&fleet[0].create_join_token(serde_json::json!({"uses": "any"})));
    fleet.wait_all_alive();
    peerage_tests::fleet::sleep_until_gossip_settles();
    let request = |_| {
        let began = Instant::now();
        let page = fleet[nodes / 2].client().get("tasks").expect("the agent answers");
        let (elapsed, count) =
            (began.elapsed(), |name: &str| page[name].as_array().map_or(0, Vec::len));
        assert_eq!(count("tasks"), 50);
        (elapsed.as_secs_f64() * 1e3, count("missing"))
    };
    let (times, missing): (Vec<_>, Vec<_>) = (0..=REQUESTS).map(request).unzip();
    record_result("first page of tasks, first request", format!("{:.0} ms", times[0]));
    record_result("first page of tasks, later requests", format_median_range(&times[1..], "ms"));
    record_result(
        "first page of tasks, answers missing",
        missing.iter().sum::<usize>().to_string(),
    );
}
