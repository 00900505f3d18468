//! Measures how local users who hold idle connections or unread responses affect other clients.

use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::Agent;
use peerage_tests::bench::stats::quantile;
use peerage_tests::process::rss_bytes;
use peerage_tests::users::{User, has_unread_data};
use serde_json::json;

use super::{STATE_TIMEOUT, format_median_ms};

/// Number of local users, each holding `IDLE_CONNECTIONS` idle connections.
const USERS: u32 = 5;
const IDLE_CONNECTIONS: usize = 128;

/// Number of unread responses, each listing `DOCUMENTS` documents of `DOCUMENT_BYTES` bytes.
const UNREAD_RESPONSES: usize = 60;
const DOCUMENTS: usize = 22;
const DOCUMENT_BYTES: usize = 900_000;

/// Measures the effect of idle connections and of unread responses on a single-node cluster.
pub(crate) fn measure_local_users(runs: usize, record_result: &mut impl FnMut(&str, String)) {
    let Some(other_user) = User::nth(USERS) else {
        return eprintln!("  not measured: only root can be other users of the host");
    };
    let agent = Agent::start("pve-1");
    User::allow_all_users(&agent);
    agent.create_cluster("north");
    measure_idle_connections(&agent, other_user, runs, record_result);
    for n in 0..DOCUMENTS {
        agent.set_fields(&format!("logs/{n:02}"), json!({ "text": "x".repeat(DOCUMENT_BYTES) }));
    }
    for (name, user) in [("a user", other_user), ("root", User::ROOT)] {
        measure_unread_responses(&agent, name, user, runs, record_result);
    }
}

fn measure_idle_connections(
    agent: &Agent,
    other_user: User,
    runs: usize,
    record_result: &mut impl FnMut(&str, String),
) {
    let users = (0..USERS).filter_map(User::nth);
    let _idle: Vec<_> =
        users.map(|user| user.open_idle_connections(agent, IDLE_CONNECTIONS)).collect();
    for (name, user) in [("root", User::ROOT), ("another user", other_user)] {
        let answered = (0..runs).map(|_| {
            let began = Instant::now();
            let answer = user.get(agent, "status").expect("it is taken in");
            assert_eq!(answer.status, 200, "{name}: {answer:?}");
            began.elapsed()
        });
        let answered: Vec<_> = answered.collect();
        record_result(
            &format!("5 users hold 128 idle connections each: {name} is answered"),
            format_median_ms(&answered),
        );
    }
}

fn measure_unread_responses(
    agent: &Agent,
    name: &str,
    user: User,
    runs: usize,
    record_result: &mut impl FnMut(&str, String),
) {
    let (mut grown, mut slowest) = (Vec::new(), Vec::new());
    for _ in 0..runs {
        let before = rss_bytes(agent.pid());
        let unread = user.request_without_reading(agent, "settings", UNREAD_RESPONSES);
        let (began, mut most, mut worst) = (Instant::now(), 0.0_f64, Duration::ZERO);
        while !unread.iter().all(has_unread_data) {
            assert!(began.elapsed() < STATE_TIMEOUT, "they are never answered");
            let asked = Instant::now();
            agent.status();
            worst = worst.max(asked.elapsed());
            most = most.max(rss_bytes(agent.pid()));
            thread::sleep(Duration::from_millis(1));
        }
        most = most.max(rss_bytes(agent.pid()));
        // Clamp the growth at zero, because a run can reuse memory that was allocated in an earlier
        // run.
        grown.push((most - before).max(0.0));
        slowest.push(worst);
    }
    let row = |what: &str| format!("60 answers of 20 MB that {name} does not read: {what}");
    record_result(&row("memory"), format!("+{:.0} MB", quantile(&grown, 1.0) / 1e6));
    record_result(&row("others are answered (worst)"), format_median_ms(&slowest));
}
