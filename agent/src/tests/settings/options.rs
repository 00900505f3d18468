//! Tests that the web UI and the CLI follow the `options` setting.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use peerage_cli::Terminal;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;

use crate::tests::agent::Agent;
use crate::tests::run_cli_on_socket;

async fn set_options(agent: &Agent, set: Value) {
    let body = json!({ "set": set }).to_string();
    let reply = agent.request("PATCH /api/v1/settings/options", &body).await;
    assert_eq!(reply.status, 200, "{reply:?}");
}

#[tokio::test]
async fn description_and_consent_text_are_rendered_as_safe_markdown() {
    let agent = Agent::start_with_cluster().await;
    let text = "**Lab** <b>raw</b> [ok](https://example.org) [bad](JavaScript:x) ![alt](/a.png)";
    set_options(&agent, json!({"description": format!("Notes {text}"), "consent-text": text}))
        .await;
    let who = agent.sign_in_as_root().await;
    let summary = agent.request_https("GET /", &[&who], "").await.body;
    let sign_in = agent.request_https("GET /sign-in", &[], "").await.body;
    let expected = "<strong>Lab</strong> &lt;b&gt;raw&lt;/b&gt; \
                    <a href=\"https://example.org\">ok</a> bad alt</p>";
    assert!(summary.contains(&format!("Notes {expected}")), "{summary}");
    assert!(sign_in.contains(expected) && !sign_in.contains("Notes"), "{sign_in}");
}

#[tokio::test]
async fn language_applies_unless_the_user_chose_one() {
    let agent = Agent::start_with_cluster().await;
    for (language, header, expected) in [
        ("zh_TW", "accept-language: en", "zh-Hant"),
        ("zh_TW", "cookie: language=en", "en"),
        ("en", "accept-language: zh-TW", "en"),
        ("de", "accept-language: zh-TW", "zh-Hant"),
    ] {
        set_options(&agent, json!({ "language": language })).await;
        let page = agent.request_https("GET /sign-in", &[header], "").await.body;
        assert!(page.contains(&format!("<html lang=\"{expected}\"")), "{language}, {header}");
    }
}

#[tokio::test]
async fn tags_follow_the_tag_style() {
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok("node tag pve-1 --add zulu,alpha").await;
    let who = agent.sign_in_as_root().await;
    let page_with = async |style: Value| {
        set_options(&agent, json!({ "tag-style": style })).await;
        agent.request_https("GET /nodes", &[&who], "").await.body
    };
    let colors = json!({"ZULU": "ff8000:0000ff"});
    let page = page_with(json!({"color-map": colors})).await;
    assert!(page.contains("r=\"50%\" fill=\"#ff8000\""), "{page}");
    assert!(page.find(">alpha<").unwrap() < page.find(">zulu<").unwrap());
    let page = page_with(json!({"color-map": colors, "shape": "full"})).await;
    assert!(page.contains("fill=\"#0000ff\">zulu<"), "{page}");
    let page = page_with(json!({"color-map": colors, "case-sensitive": true})).await;
    assert!(!page.contains("#ff8000"), "{page}");
    assert!(page_with(json!({"shape": "dense"})).await.contains("tag-bar"));
    assert!(!page_with(json!({"shape": "none"})).await.contains("zulu"));
}

/// Starts twelve guests through a mock agent, which answers a read of `options` with the given
/// status and body. Returns the peak number of power requests in flight.
async fn peak_concurrency(tree: &Value, options: (u16, Value)) -> usize {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("socket");
    let listener = UnixListener::bind(&socket).unwrap();
    let state = Arc::new((tree.clone(), options, AtomicUsize::new(0), AtomicUsize::new(0)));
    let shared = state.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let state = shared.clone();
            tokio::spawn(async move {
                let (tree, options, running, peak) = &*state;
                let mut request = vec![0; 4096];
                let length = stream.read(&mut request).await.unwrap();
                let request = String::from_utf8_lossy(&request[..length]);
                let (status, body) = if request.contains("/settings/options") {
                    options.clone()
                } else if request.starts_with("GET") {
                    (200, tree.clone())
                } else {
                    peak.fetch_max(running.fetch_add(1, SeqCst) + 1, SeqCst);
                    // The simulated duration of the action.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    running.fetch_sub(1, SeqCst);
                    (500, json!({"code": "failed", "message": "mock"}))
                };
                let body = body.to_string();
                let length = body.len();
                let reply =
                    format!("HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{body}");
                stream.write_all(reply.as_bytes()).await.unwrap();
            });
        }
    });
    let output =
        run_cli_on_socket(&socket, &["guest", "start", "name:web"], "", Terminal::default()).await;
    assert!(output.err.contains("12 of 12"), "{output:?}");
    state.3.load(SeqCst)
}

#[tokio::test]
async fn max_workers_bounds_a_bulk_action() {
    let agent = Agent::start_with_cluster().await;
    let other = agent.add_member_with_guest("pve-2").await;
    let mut branch = Value::Null;
    let listed = async {
        while branch["guests"][0].is_null() {
            branch = other.request("GET /api/v1/tree", "").await.json()[1].take();
        }
    };
    tokio::time::timeout(crate::tests::DEADLINE, listed).await.unwrap();
    branch["guests"] = vec![branch["guests"][0].clone(); 12].into();
    let tree = json!([branch]);
    let read_options = async || {
        let reply = agent.request("GET /api/v1/settings/options", "").await;
        (reply.status, reply.json())
    };
    let unlimited = read_options().await;
    set_options(&agent, json!({"max_workers": 2})).await;
    let limited = read_options().await;

    // In virtual time, the simulated actions overlap however slowly the requests are sent.
    crate::tests::use_virtual_time();
    assert!(peak_concurrency(&tree, unlimited).await > 2);
    assert_eq!(peak_concurrency(&tree, limited).await, 2);
    let denied = json!({"code": "forbidden", "message": "mock"});
    assert_eq!(peak_concurrency(&tree, (403, denied)).await, 1);
}
