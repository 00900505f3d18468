//! Tests of the HTTP API's contract with programs that use it directly.

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::agent::Agent;
use super::build_http_request;

#[tokio::test]
async fn every_documented_route_responds() {
    let (agent, other) = Agent::start_pair().await;
    let token = other.run_cli_ok("invite --uses any").await.out;
    let token = format!(r#"{{"token": "{}"}}"#, token.trim());
    other.stop().await;
    agent.wait_for_members(1, "down").await;
    agent.run_cli_ok("settings set storages/nas1 size=0").await;
    let stamp = agent.run_cli("settings history storages/nas1 --json").await.json();
    let stamp = format!(r#"{{"stamp": {}}}"#, stamp[0]["stamp"]);
    let invite = agent.run_cli("invite --json").await.json();
    let revoke = format!("DELETE /api/v1/invites/{}", &invite["id"].as_str().unwrap()[..6]);
    for (line, body, status) in [
        ("POST /api/v1/create", r#"{"name": "other"}"#, 409),
        ("GET /api/v1/status", "", 200),
        ("GET /api/v1/members", "", 200),
        ("PATCH /api/v1/settings/storages/nas1", r#"{"set": {"size": 1}, "unset": []}"#, 200),
        (
            "PATCH /api/v1/settings/storages/nas1?wait=all&timeout=1s",
            r#"{"set": {"size": 2}}"#,
            202,
        ),
        ("GET /api/v1/settings?prefix=storages/", "", 200),
        ("GET /api/v1/settings/storages/nas1", "", 200),
        ("GET /api/v1/history/storages/nas1", "", 200),
        ("POST /api/v1/revert/storages/nas1", &stamp, 200),
        ("DELETE /api/v1/settings/storages/nas1", "", 200),
        ("GET /api/v1/settings/storages/nas1", "", 404),
        ("GET /api/v1/conflicts", "", 200),
        ("GET /api/v1/lag", "", 200),
        ("POST /api/v1/invites", r#"{"ttl": "1h", "uses": 2, "node_name": "pve-*"}"#, 200),
        ("POST /api/v1/invites", "", 200),
        ("GET /api/v1/invites", "", 200),
        (&revoke, "", 504),
        ("DELETE /api/v1/invites/fff", "", 404),
        ("POST /api/v1/inspect", &token, 200),
        ("PATCH /api/v1/members/pve-1", r#"{"name": "pve-9"}"#, 200),
        ("POST /api/v1/meet", &token, 502),
        ("DELETE /api/v1/members/pve-3", "", 404),
        ("DELETE /api/v1/members/pve-2?force=true", "", 200),
        ("GET /api/v1/events?follow=false", "", 200),
        ("POST /api/v1/leave?force=maybe", "", 400),
        ("POST /api/v1/leave", "", 409),
        ("POST /api/v1/leave?force=true", "", 200),
        ("POST /api/v1/join", &token, 409),
        ("POST /api/v1/create", r#"{"name": "lab"}"#, 200),
    ] {
        let reply = agent.request(line, body).await;
        assert_eq!(reply.status, status, "{line}: {reply:?}");
        assert!(reply.head.contains("content-type: "), "{line}: {reply:?}");
    }
}

#[tokio::test]
async fn head_response_has_the_correct_content_length_or_none() {
    let agent = Agent::start().await;
    let length = agent.request("GET /api/v1/openapi.json", "").await.body.len();
    let plain = agent.request("HEAD /api/v1/openapi.json", "").await;
    assert!(plain.head.contains(&format!("content-length: {length}")), "{plain:?}");
    let packed = build_http_request("HEAD /api/v1/openapi.json", &["accept-encoding: gzip"], "");
    let packed = agent.send_raw_request(packed).await;
    assert!(packed.status == 200 && !packed.head.contains("content-length"), "{packed:?}");
}

#[tokio::test]
async fn malformed_request_gets_an_error_with_a_hint() {
    let agent = Agent::start().await;
    for (line, body, status, words) in [
        ("POST /api/v1/create", "{", 400, "not JSON"),
        ("POST /api/v1/create", "[]", 400, "not a JSON object"),
        ("POST /api/v1/create", "", 400, "missing field `name`"),
        ("POST /api/v1/create", r#"{"name": 1}"#, 400, "expected a string"),
        ("POST /api/v1/create", r#"{"name": "x", "nam": 1}"#, 400, "unknown field `nam`"),
        ("PATCH /api/v1/settings/a", r#"{"path": "b"}"#, 400, "in the URL and again"),
        ("PATCH /api/v1/settings/a?wait=some", "{}", 400, "local, majority, all"),
        ("GET /api/v1/settings?prefx=a", "", 400, "unknown field `prefx`"),
        ("GET /api/v1/settings?prefix=%zz", "", 400, "percent-encoded"),
        ("GET /api/v1/settings?prefix=a&prefix=b", "", 400, "twice"),
        ("GET /api/v1/settings/%ff", "", 400, "UTF-8"),
        ("GET /api/v1/nothing", "", 404, "no endpoint /api/v1/nothing"),
        ("PUT /api/v1/status", "", 405, "PUT cannot be used"),
    ] {
        let reply = agent.request(line, body).await;
        let error = reply.json();
        assert_eq!(reply.status, status, "{line} {body}: {reply:?}");
        assert!(error["message"].as_str().unwrap().contains(words), "{line} {body}: {error}");
        let optional = ["field", "cause"].into_iter().filter(|name| error[*name].is_string());
        assert_eq!(error.as_object().unwrap().len(), 3 + optional.count(), "{error}");
        let has_hint = error["hint"].is_string();
        assert!(has_hint || words == "twice" || words == "UTF-8", "{line}: {error}");
    }
}

#[tokio::test]
async fn lossy_number_is_rejected_with_its_location() {
    let agent = Agent::start_with_cluster().await;
    let line = "PATCH /api/v1/settings/a";
    for (body, words) in [
        (
            r#"{"set": {"size": 123456789012345678901234567890}}"#,
            "123456789012345678901234567890 at set.size would become 1.2345678901234568e+29",
        ),
        (r#"{"set": {"limits": [1, {"x": 1e400}]}}"#, "1e400 at set.limits[1].x is too large"),
        (r#"{"set": {"x": 1e-400}}"#, "1e-400 at set.x would become 0.0"),
    ] {
        let reply = agent.request(line, body).await;
        let error = reply.json();
        assert_eq!((reply.status, &error["code"]), (400, &json!("bad_request")), "{body}");
        assert!(error["message"].as_str().unwrap().contains(words), "{body}: {error}");
        assert!(error["hint"].as_str().unwrap().contains("in quotes"), "{body}: {error}");
    }
    assert_eq!(
        agent.request("GET /api/v1/settings/a", "").await.status,
        404,
        "nothing was written"
    );

    let body = "\u{feff}{\"set\": {\"a\": 7e10, \"b\": 1.10, \"c\": \"1.10\"}}\r\n";
    assert_eq!(agent.request(line, body).await.status, 200);
    let fields = &agent.request("GET /api/v1/settings/a", "").await.json()["fields"];
    assert_eq!(*fields, json!({"a": 7e10, "b": 1.1, "c": "1.10"}));
}

#[tokio::test]
async fn oversized_body_gets_a_readable_413() {
    let agent = Agent::start().await;
    let body = format!(r#"{{"name": "{}"}}"#, "x".repeat(3 * 1024 * 1024));
    let reply = agent.request("POST /api/v1/create", &body).await;
    assert_eq!((reply.status, &reply.json()["code"]), (413, &json!("too_large")));
    assert_eq!(agent.request("GET /api/v1/status", "").await.json()["datacenter"], json!(null));
}

/// Checks that a request whose body stalls times out. Otherwise it would occupy a connection slot
/// forever.
#[tokio::test(start_paused = true)]
async fn stalled_request_body_times_out_after_30s() {
    let agent = Agent::start().await;
    let began = tokio::time::Instant::now();
    let head = "POST /api/v1/create HTTP/1.1\r\nhost: x\r\ncontent-length: 20\r\n\r\n{\"name\"";
    let mut stream = tokio::net::UnixStream::connect(&agent.socket).await.unwrap();
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 400") && answer.contains("within 30 s"), "{answer}");
    assert_eq!(began.elapsed().as_secs(), 30);
    assert_eq!(agent.request_status("GET /api/v1/status").await, 200);
}

/// A document size, in bytes, that is allowed but larger than the socket buffer.
const LARGE: usize = 1_000_000;

/// Checks that the server disconnects a client that does not read its response. Otherwise the
/// client would hold the connection forever.
#[tokio::test(start_paused = true)]
async fn unread_response_is_cut_off_after_30s() {
    let agent = Agent::start().await;
    agent.request_status(r#"POST /api/v1/create {"name":"lab"}"#).await;
    let large = format!(r#"PATCH /api/v1/settings/a {{"set":{{"x":"{}"}}}}"#, "x".repeat(LARGE));
    assert_eq!(agent.request_status(&large).await, 200);
    let mut stream = tokio::net::UnixStream::connect(&agent.socket).await.unwrap();
    stream.write_all(b"GET /api/v1/settings HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    stream.readable().await.unwrap();
    tokio::time::sleep(std::time::Duration::from_secs(31)).await;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    assert!(answer.starts_with(b"HTTP/1.1 200") && answer.len() < LARGE, "{}", answer.len());
}

#[tokio::test]
async fn url_path_is_percent_decoded_only_once() {
    let agent = Agent::start_with_cluster().await;
    let line = "PATCH /api/v1/settings/a%40b/%C3%A9/c%2Fd";
    let reply = agent.request(line, r#"{"set": {"x": 1}}"#).await;
    assert_eq!(reply.json()["path"], "a@b/é/c/d", "{reply:?}");
    let twice = agent.request("PATCH /api/v1/settings/a%252Fb", r#"{"set": {"x": 1}}"#).await;
    let message = twice.json()["message"].as_str().unwrap().to_owned();
    assert!(twice.status == 400 && message.contains("\"a%2Fb\""), "{twice:?}");
    let renamed = agent.request("PATCH /api/v1/members/a%2Fb", r#"{"name": "c"}"#).await;
    let message = renamed.json()["message"].as_str().unwrap().to_owned();
    assert!(renamed.status == 404 && message.contains("\"a/b\""), "{renamed:?}");
}

#[tokio::test]
async fn if_match_makes_a_write_conditional() {
    let agent = Agent::start_with_cluster().await;
    let set = |value: u32| format!(r#"{{"set": {{"size": {value}}}}}"#);
    agent.request("PATCH /api/v1/settings/a", &set(1)).await;
    let seen = agent.request("GET /api/v1/settings/a", "").await;
    let tag = seen.head.lines().find_map(|line| line.strip_prefix("etag: ")).expect("its tag");
    assert_eq!(tag, seen.json()["etag"].to_string(), "{seen:?}");

    let seen = format!("if-match: {tag}");
    let bound = |value| build_http_request("PATCH /api/v1/settings/a", &[&seen], &set(value));
    assert_eq!(agent.send_raw_request(bound(2)).await.status, 200);
    let late = agent.send_raw_request(bound(3)).await;
    assert_eq!((late.status, &late.json()["code"]), (412, &json!("changed")));
    let now = agent.request("GET /api/v1/settings/a", "").await.json();
    assert_eq!(now["fields"], json!({"size": 2}));
}

#[tokio::test]
async fn stream_resumes_after_the_last_event_id() {
    let (agent, _other) = Agent::start_pair().await;
    let all = agent.request("GET /api/v1/events?follow=false", "").await;
    assert!(all.head.contains("content-type: text/event-stream"), "{all:?}");
    // The stream starts with an id that has no data, which marks the starting position. So record
    // for each id whether it has data.
    let parse_events = |text: &str| -> Vec<(String, bool)> {
        let events = text.split("\n\n").filter_map(|event| event.strip_prefix("id: "));
        let parts = events.map(|event| event.split_once('\n').unwrap_or((event, "")));
        parts.map(|(id, rest)| (id.to_owned(), rest.contains("data: "))).collect()
    };
    let events = parse_events(&all.body);
    let with_data: Vec<_> = events.iter().filter(|(_, data)| *data).map(|(id, _)| id).collect();
    assert!(with_data.len() >= 2, "{all:?}");
    let last = with_data[with_data.len() - 1];
    let before = with_data[with_data.len() - 2];
    let line = "GET /api/v1/events?follow=false";
    let rest = agent
        .send_raw_request(build_http_request(line, &[&format!("last-event-id: {before}")], ""))
        .await;
    let rest: Vec<_> = parse_events(&rest.body).into_iter().filter(|(_, data)| *data).collect();
    assert_eq!(rest, [(last.clone(), true)]);
}

#[tokio::test]
async fn stream_ends_on_disconnect_and_on_shutdown() {
    let mut agent = Agent::start_with_cluster().await;
    let reader = agent.open_stream("GET /api/v1/watch").await;
    agent.wait_for_watchers(1).await;
    drop(reader);
    agent.wait_for_watchers(0).await;

    let _second = agent.open_stream("GET /api/v1/watch").await;
    agent.wait_for_watchers(1).await;
    agent.close_socket().await;
    agent.wait_for_watchers(0).await;
    assert!(!agent.socket.exists());
}
