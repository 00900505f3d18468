//! Responses that clients read slowly or not at all.

use peerage_tests::Agent;
use peerage_tests::client::Connection;
use peerage_tests::users::{User, has_unread_data};
use peerage_tests::wait::{SOON, eventually};
use serde_json::{Value, json};

const DOCUMENTS: usize = 22;
const DOCUMENT_BYTES: usize = 900_000;

/// A streamed response is a consistent snapshot, despite a slow reader and concurrent writes.
#[test]
fn streamed_response_is_a_snapshot() {
    let agent = Agent::start("pve-1");
    agent.create_cluster("north");
    let written = |n: usize, of: &str| json!({"n": n, "text": of.repeat(DOCUMENT_BYTES)});
    for n in 0..DOCUMENTS {
        agent.set_fields(&format!("logs/{n:02}"), written(n, "a"));
    }
    let stream = User::ROOT.request_without_reading(&agent, "settings?prefix=logs/", 1).remove(0);
    eventually("it is answered", SOON, || if has_unread_data(&stream) { Ok(()) } else { Err(()) });
    // One small write, because the agent closes a connection that stays unread for long. The last
    // document has not been sent yet.
    let last = format!("logs/{:02}", DOCUMENTS - 1);
    agent.set_fields(&last, json!({"text": "b"}));
    let answer = Connection::from_stream(stream).unwrap().read_response().unwrap();
    let expected: Vec<Value> = (0..DOCUMENTS)
        .map(|n| json!({"path": format!("logs/{n:02}"), "fields": written(n, "a")}))
        .collect();
    assert!(answer.body == json!(expected), "{:.300}", answer.body.to_string());
    assert_eq!(agent.document_fields(&last)["text"], "b");
}

#[cfg(feature = "system")]
mod system {
    use std::os::unix::net::UnixStream;
    use std::time::{Duration, Instant};

    use peerage_tests::process::rss_bytes;
    use peerage_tests::users::start_multi_user_agent;
    use peerage_tests::wait::LATER;

    use super::*;

    /// Number of responses left unread.
    const UNREAD: usize = 60;

    const GROWS_BY_MAX_BYTES: f64 = 400e6;

    /// Responses must be streamed. If they were buffered in full, 60 unread responses from a 20 MB
    /// store would take 2,400 MB and get the node declared down.
    #[test]
    fn unread_responses_use_bounded_memory() {
        if let Some(agent) = start_agent_with_documents() {
            assert_bounded_memory(&agent);
        }
    }

    fn start_agent_with_documents() -> Option<Agent> {
        let agent = start_multi_user_agent()?;
        agent.create_cluster("north");
        for n in 0..DOCUMENTS {
            agent
                .set_fields(&format!("logs/{n:02}"), json!({ "text": "x".repeat(DOCUMENT_BYTES) }));
        }
        Some(agent)
    }

    /// Leaves responses unread as several users, and returns the slowest status request meanwhile.
    fn assert_bounded_memory(agent: &Agent) -> Duration {
        let mut slowest = Duration::ZERO;
        let user = User::nth(0).unwrap();
        for (who, path) in
            [(user, "settings?full=true"), (user, "settings"), (User::ROOT, "settings")]
        {
            let before = rss_bytes(agent.pid());
            let unread = send_unread_requests(who, agent, path);
            let most = eventually("each was answered", LATER, || {
                let began = Instant::now();
                assert_eq!(agent.status()["node"]["name"], "pve-1");
                slowest = slowest.max(began.elapsed());
                let rss = rss_bytes(agent.pid());
                if unread.iter().all(has_unread_data) { Ok(rss) } else { Err(rss) }
            });
            let grown = most - before;
            eprintln!("{who:?} {path}: +{:.0} MB", grown / 1e6);
            assert!(grown < GROWS_BY_MAX_BYTES, "{who:?} {path}: +{:.0} MB", grown / 1e6);
        }
        slowest
    }

    /// Sends [`UNREAD`] requests for `path`, and returns their connections without reading the
    /// responses.
    fn send_unread_requests(user: User, agent: &Agent, path: &str) -> Vec<UnixStream> {
        let open = user.request_without_reading(agent, path, UNREAD);
        assert_eq!(open.len(), UNREAD);
        open
    }

    mod long {
        use super::*;

        /// Maximum latency of a status request. It is ten times the result of the `users` benchmark.
        const STATUS_WITHIN: Duration = Duration::from_millis(500);

        #[test]
        fn unread_responses_use_bounded_memory_and_time() {
            let Some(agent) = start_agent_with_documents() else { return };
            // Scale the latency limit to five times the time for one full response, because a debug
            // build encodes JSON much more slowly.
            let began = Instant::now();
            assert_eq!(User::ROOT.get(&agent, "settings").unwrap().status, 200);
            let bound = STATUS_WITHIN.max(began.elapsed() * 5);
            let slowest = assert_bounded_memory(&agent);
            assert!(slowest < bound, "{slowest:?} of {bound:?}");
        }
    }
}
