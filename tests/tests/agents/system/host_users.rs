//! Per-user limits on the Unix socket: one local user cannot starve the others.

use peerage_tests::users::{User, read_first_line, start_multi_user_agent};
use peerage_tests::wait::{SOON, eventually};
use serde_json::json;

/// Five local users who each hold 128 idle connections to the socket must not lock out other users.
/// The `users` benchmark measures the response time.
#[test]
fn idle_connections_do_not_lock_out_other_users() {
    let Some(agent) = start_multi_user_agent() else { return };
    let users: Vec<_> = (0..5).filter_map(User::nth).collect();
    let _idle: Vec<_> = users.iter().map(|user| user.open_idle_connections(&agent, 128)).collect();

    let other = User::nth(9).unwrap();
    for user in [User::ROOT, other] {
        let answer = user.get(&agent, "status").expect("it is taken in");
        assert_eq!(answer.status, 200, "{user:?}: {answer:?}");
    }
    agent.run_cli(&["status"]).assert_exit(0);

    // A user over the connection limit gets an error response, once the agent has dropped the
    // silent connections. So the idle connections were still open when the others were served.
    let refused = eventually("it is answered", SOON, || users[0].get(&agent, "status"));
    assert_eq!((refused.status, &refused.body["code"]), (503, &json!("busy")), "{refused:?}");
    let output = users[0].cli(&agent, &["status"]).assert_exit(1);
    output.assert_stderr_contains(&["you have 96 connections", "close some", "try again"]);
}

/// One local user must not be able to take all 128 event streams that the agent allows.
#[test]
fn stream_limit_is_per_user() {
    let Some(agent) = start_multi_user_agent() else { return };
    agent.create_cluster("north");
    agent
        .run_cli(&["grant", "add", "--to", "local:others", "--role", "Auditor", "--path", "/"])
        .assert_exit(0);
    let greedy = User::nth(0).unwrap();
    let streams = greedy.request_without_reading(&agent, "events?follow=true", 90);
    let status_lines: Vec<_> = streams.iter().map(read_first_line).collect();
    let count = |status: &str| status_lines.iter().filter(|line| line.contains(status)).count();
    assert_eq!((count("200"), count("503")), (24, 66), "a quarter of what the others leave");
    let refused = greedy.get(&agent, "events?follow=true").unwrap();
    assert!(refused.body["message"].as_str().unwrap().contains("24"), "{refused:?}");
    greedy
        .cli(&agent, &["events", "--follow"])
        .assert_exit(1)
        .assert_stderr_contains(&["24 open streams"]);
    greedy.cli(&agent, &["status"]).assert_exit(0);

    for user in [User::ROOT, User::nth(1).unwrap()] {
        let stream = user.request_without_reading(&agent, "watch", 1);
        assert!(read_first_line(&stream[0]).contains("200"), "{user:?}");
    }
}
