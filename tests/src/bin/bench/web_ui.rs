//! Measures the web UI: page latency, page size, and how fast open pages reflect a change.

use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::clients::https::{HttpsStream, connect_https, open_stream};
use peerage_tests::wait::{SOON, until};
use peerage_tests::{Agent, Browser, Fleet};
use serde_json::{Value, json};

use super::web_server::create_auditor_auth_header;
use super::{format_median_and_p99_ms, format_median_ms};

/// Time to wait for the cluster's startup activity to end before measuring.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Number of requests for the start page.
const REQUESTS: usize = 500;

/// Number of concurrently open pages, spread over `ADDRESSES` source addresses.
const OPEN_PAGES: usize = 500;
const ADDRESSES: usize = 10;

/// Number of open pages that reload concurrently.
const CONCURRENT_RELOADS: usize = 4;

/// Number of changes to time.
const CHANGES: usize = 5;

/// Number of page loads in a real browser.
const VISITS: usize = 5;

/// Runs the web UI benchmarks against the first agent of `fleet`.
pub(crate) fn measure_web_ui(fleet: &Fleet, record_result: &mut impl FnMut(&str, String)) {
    let agent = &fleet[0];
    agent.set_fields("storages/nas1", json!({"server": "192.0.2.9"}));
    let auth_header = create_auditor_auth_header(agent);
    let mut stream = connect_https(agent, Ipv4Addr::LOCALHOST).expect("it is taken in");
    // Wait for startup activity to end. The agents share the CPU, so it would distort the timings.
    thread::sleep(SETTLE_TIME);
    let times: Vec<Duration> = (0..REQUESTS)
        .map(|_| {
            let asked = Instant::now();
            fetch_gzip(&mut stream, "/", &auth_header);
            asked.elapsed()
        })
        .collect();
    record_result("first page over HTTPS", format_median_and_p99_ms(&times));
    let page = fetch_gzip(&mut stream, "/", &auth_header);
    let assets = asset_paths(agent, &auth_header);
    let of_assets: usize =
        assets.iter().map(|path| fetch_gzip(&mut stream, path, &auth_header).len()).sum();
    let sizes = [page.len(), of_assets].map(|bytes| bytes as f64 / 1e3);
    record_result(
        "its size, with style and script",
        format!("{:.0} + {:.0} kB", sizes[0], sizes[1]),
    );
    measure_live_updates(agent, &auth_header, record_result);
    measure_browser_load_time(agent, record_result);
}

/// Returns the paths of the start page's stylesheet, script and icon.
fn asset_paths(agent: &Agent, auth_header: &str) -> Vec<String> {
    let stream = connect_https(agent, Ipv4Addr::LOCALHOST).expect("it is taken in");
    let page = fetch_uncompressed(stream, "/", auth_header);
    let paths = page.split('"').filter(|text| text.starts_with("/assets/"));
    paths.map(str::to_owned).collect()
}

/// Fetches a page without compression.
fn fetch_uncompressed(mut stream: HttpsStream, path: &str, auth_header: &str) -> String {
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{auth_header}\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).expect("it is taken");
    let mut answer = Vec::new();
    // A read error is ignored, because the agent can close the connection without a TLS
    // `close_notify`.
    let _ = stream.read_to_end(&mut answer);
    String::from_utf8_lossy(&answer).into_owned()
}

/// Fetches `path` like a browser, with gzip over a keep-alive connection. Returns the undecoded
/// body.
fn fetch_gzip(stream: &mut HttpsStream, path: &str, auth_header: &str) -> Vec<u8> {
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nAccept-Encoding: gzip\r\n{auth_header}\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).expect("it is taken");
    let (mut answer, mut piece) = (Vec::new(), [0; 16 * 1024]);
    loop {
        let length = stream.read(&mut piece).expect("it responds");
        answer.extend_from_slice(&piece[..length]);
        let Some(head) = answer.windows(4).position(|four| four == b"\r\n\r\n") else { continue };
        let headers = String::from_utf8_lossy(&answer[..head]).to_ascii_lowercase();
        assert!(headers.starts_with("http/1.1 200"), "{headers}");
        let sized = headers.split("content-length: ").nth(1).and_then(|rest| rest.lines().next());
        let is_whole = match sized.and_then(|size| size.parse::<usize>().ok()) {
            Some(size) => answer.len() >= head + 4 + size,
            None => answer.ends_with(b"\r\n0\r\n\r\n"),
        };
        if is_whole {
            return answer.split_off(head + 4);
        }
    }
}

/// Measures the time from a change until every open page has reloaded.
fn measure_live_updates(
    agent: &Agent,
    auth_header: &str,
    record_result: &mut impl FnMut(&str, String),
) {
    let open = |n: usize| {
        let from = Ipv4Addr::new(127, 0, 1, (n % ADDRESSES) as u8 + 1);
        let stream = connect_https(agent, from).expect("it is taken in");
        open_stream(stream, "/live", auth_header, "event: beat").expect("it follows")
    };
    let mut pages: Vec<HttpsStream> = (0..OPEN_PAGES).map(open).collect();
    let mut times = Vec::new();
    for change in 0..CHANGES {
        thread::sleep(Duration::from_secs(1));
        pages.iter_mut().for_each(discard_pending_data);
        let begun = Instant::now();
        agent.set_fields("storages/nas1", json!({ "change": change }));
        thread::scope(|scope| {
            for some in pages.chunks_mut(OPEN_PAGES.div_ceil(CONCURRENT_RELOADS)) {
                scope.spawn(move || {
                    let mut asking =
                        connect_https(agent, Ipv4Addr::LOCALHOST).expect("it is taken in");
                    for page in some {
                        let mut piece = [0; 1024];
                        assert!(page.read(&mut piece).expect("an event arrives") > 0);
                        fetch_gzip(&mut asking, "/settings/storages/nas1", auth_header);
                    }
                });
            }
        });
        times.push(begun.elapsed());
    }
    record_result("a change, until 500 open pages show it", format_median_ms(&times));
}

/// Reads and discards the data that has arrived on a stream so far, without blocking.
fn discard_pending_data(page: &mut HttpsStream) {
    page.sock.set_nonblocking(true).expect("a socket can be so");
    let mut piece = [0; 4096];
    while page.read(&mut piece).is_ok_and(|length| length > 0) {}
    page.sock.set_nonblocking(false).expect("a socket can be so");
}

/// Measures, in a real browser, the time from creating a sign-in link until the page is shown, and
/// the time to first paint.
fn measure_browser_load_time(agent: &Agent, record_result: &mut impl FnMut(&str, String)) {
    if !peerage_tests::skip::is_installed("chromedriver") {
        return eprintln!("  not measured: chromedriver is not installed");
    }
    let mut browser = Browser::start();
    let (mut links, mut paints) = (Vec::new(), Vec::new());
    for _ in 0..VISITS {
        let begun = Instant::now();
        browser.sign_in(agent);
        links.push(begun.elapsed());
        browser.open_page("/");
        // Poll for the paint timing, because the browser reports it with a short delay.
        let script = "return performance.getEntriesByName('first-contentful-paint')[0]?.startTime";
        let paint =
            until("the page is painted", SOON, || browser.run_script(script), Value::is_number);
        paints.push(Duration::from_secs_f64(paint.as_f64().unwrap_or_default() / 1e3));
    }
    record_result("from `peerage ui` to the page in Chromium", format_median_ms(&links));
    record_result("first paint of the first page in Chromium", format_median_ms(&paints));
}
