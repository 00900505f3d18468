//! Tests of HTTPS before authentication: cross-site requests, plain HTTP and hostile clients.

use std::net::Ipv4Addr;
use std::time::Duration;

use http_body_util::{BodyExt as _, Empty};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::tests::agent::Agent;
use crate::tests::{build_http_request, parse_reply, use_virtual_time};

/// A second loopback address, which the agent sees as another host.
const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

#[tokio::test]
async fn cross_site_writes_are_rejected() {
    let agent = Agent::start_with_cluster().await;
    let cookie = agent.sign_in_as_root().await;
    let line = "PATCH /api/v1/settings/a";
    let body = r#"{"set": {"x": 1}}"#;
    for (headers, status) in [
        (vec!["sec-fetch-site: cross-site"], 403),
        (vec!["sec-fetch-site: same-site"], 403),
        (vec!["origin: https://evil.example"], 403),
        (vec!["sec-fetch-site: cross-site", "origin: https://dc.example.org"], 200),
        (vec!["sec-fetch-site: same-origin"], 200),
        (vec!["origin: https://x"], 200),
        (vec![], 200),
    ] {
        let all: Vec<&str> = headers.iter().copied().chain([cookie.as_str()]).collect();
        let reply = agent.request_https(line, &all, body).await;
        assert_eq!(reply.status, status, "{headers:?}: {reply:?}");
    }
    let read = agent.request_https("GET /", &["sec-fetch-site: cross-site", &cookie], "").await;
    assert_eq!(read.status, 200, "a link from elsewhere arrives signed in");
}

#[tokio::test]
async fn responses_have_security_headers_but_no_hsts() {
    let agent = Agent::start().await;
    for line in ["GET /sign-in", "GET /api/v1/status", "GET /nowhere"] {
        let reply = agent.request_https(line, &[], "").await;
        for header in ["default-src 'none'", "nosniff", "no-referrer", "no-store", "same-origin"] {
            assert!(reply.head.contains(header), "{line} {header}: {reply:?}");
        }
        assert!(!reply.head.contains("strict-transport-security"), "{reply:?}");
    }
    let page = agent.request_https("GET /sign-in", &[], "").await.body;
    assert!(!page.contains("style=") && !page.contains("<script>"), "{page}");
    let style = page.split('"').find(|word| word.ends_with("peerage.css")).unwrap().to_owned();
    let style = agent.request_https(&format!("GET {style}"), &[], "").await;
    assert!(style.status == 200 && style.head.contains("immutable"), "{style:?}");
}

#[tokio::test]
async fn plain_http_get_is_redirected_and_post_rejected() {
    let agent = Agent::start().await;
    let ask = async |line: &str| {
        let mut stream = TcpStream::connect(agent.web).await.unwrap();
        stream.write_all(&build_http_request(line, &[], "")).await.unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.unwrap();
        parse_reply(&answer)
    };
    let get = ask("GET /api/v1/status?a=b").await;
    assert!(
        get.status == 308 && get.head.contains("location: https://x/api/v1/status?a=b"),
        "{get:?}"
    );
    let post = ask("POST /sign-in").await;
    assert!(post.status == 400 && post.body.contains("sent unencrypted"), "{post:?}");
}

#[tokio::test]
async fn http2_is_negotiated_when_offered() {
    let agent = Agent::start().await;
    let stream = agent.connect_https_from(Ipv4Addr::LOCALHOST, &[b"h2"]).await;
    let handshake =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    for _ in 0..3 {
        let request = hyper::Request::get("https://localhost/sign-in");
        let request = request.body(Empty::<bytes::Bytes>::new()).unwrap();
        let response = sender.send_request(request).await.unwrap();
        assert_eq!(response.status(), 200);
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert!(String::from_utf8_lossy(&body).contains("Sign in"));
    }
}

/// Opens `count` connections from 127.0.0.1 and sends these bytes on each.
async fn open_stalled_connections(agent: &Agent, count: usize, bytes: &[u8]) -> Vec<TcpStream> {
    // Both ends of each connection are in this process, and a login shell allows only 1,024 files.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();

    let mut open = Vec::new();
    for _ in 0..count {
        let mut stream = TcpStream::connect(agent.web).await.unwrap();
        // A write error is ignored, because the agent might have closed the connection already.
        let _ = stream.write_all(bytes).await;
        open.push(stream);
    }
    open
}

#[tokio::test]
async fn stalled_connections_do_not_block_other_clients() {
    let agent = Agent::start().await;
    use_virtual_time();
    // Some connections send nothing, others only the start of a TLS handshake.
    let handshake = [0x16, 3, 1, 2, 0, 1];
    let _silent = open_stalled_connections(&agent, 300, &[]).await;
    let _half = open_stalled_connections(&agent, 300, &handshake).await;
    let begun = Instant::now();
    let mut stream = agent.connect_https_from(ELSEWHERE, &[]).await;
    stream.write_all(&build_http_request("GET /sign-in", &[], "")).await.unwrap();
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    assert_eq!(parse_reply(&answer).status, 200);
    assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
}

#[tokio::test]
#[ignore = "slow: `tests/run --system` runs it"]
async fn password_guessing_is_limited_per_address() {
    let agent = Agent::start_with_cluster().await;
    let add = "user add ada --password-stdin";
    agent.run_cli_with_input(add, "violet tram under cheese\n", Default::default()).await;
    let form = "name=ada&password=guess";
    let kind = "content-type: application/x-www-form-urlencoded";
    let length = form.len();
    let one = format!(
        "POST /sign-in HTTP/1.1\r\nhost: x\r\n{kind}\r\ncontent-length: {length}\r\n\r\n{form}"
    );
    let mut stream = agent.connect_https().await;
    let begun = Instant::now();
    let mut statuses = Vec::new();
    let mut text = String::new();
    let mut piece = [0; 16 * 1024];
    for _ in 0..5_000 {
        stream.write_all(one.as_bytes()).await.unwrap();
        while !text.ends_with("</html>") {
            let length = stream.read(&mut piece).await.unwrap();
            assert!(length > 0, "{text}");
            text.push_str(&String::from_utf8_lossy(&piece[..length]));
        }
        statuses.push(text[9..12].to_owned());
        text.clear();
    }
    let wrong = statuses.iter().filter(|status| *status == "401").count();
    let refused = statuses.iter().filter(|status| *status == "429").count();
    let slack = begun.elapsed().as_secs() as usize / 30 + 1;
    assert!((5..=5 + slack).contains(&wrong), "{wrong} were tried in {:?}", begun.elapsed());
    assert_eq!(wrong + refused, 5_000);

    // The user can still sign in at once from another address.
    let mut stream = agent.connect_https_from(ELSEWHERE, &[]).await;
    let right = "name=ada&password=violet+tram+under+cheese";
    stream.write_all(&build_http_request("POST /sign-in", &[kind], right)).await.unwrap();
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    assert_eq!(parse_reply(&answer).status, 303);
}

#[tokio::test]
async fn incomplete_request_headers_time_out() {
    let agent = Agent::start().await;
    let mut stream = agent.connect_https().await;
    stream.write_all(b"GET / HTTP/1.1\r\nhost: x\r\nx-slow: ").await.unwrap();
    let mut answer = Vec::new();
    let ended = tokio::time::timeout(crate::tests::DEADLINE, stream.read_to_end(&mut answer)).await;
    assert!(ended.is_ok(), "the agent ends the connection by itself");
}
