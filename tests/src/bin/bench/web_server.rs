//! Measures the cost of the web listener, forwarded requests, event streams and sign-ins.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use peerage_tests::bench::stats::quantile;
use peerage_tests::client::Connection;
use peerage_tests::clients::https::{connect_https, open_stream};
use peerage_tests::process::rss_bytes;
use peerage_tests::{Agent, Fleet};

use super::format_median_and_p99_ms;

/// Time to wait after an agent has started before its memory use is read.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Number of timed requests.
const REQUESTS: usize = 1000;

/// Number of concurrent event streams, spread over `ADDRESSES` source addresses.
const STREAMS: usize = 500;
const ADDRESSES: usize = 10;

/// Number of users who sign in repeatedly, each from a separate address.
const USERS: u8 = 4;

/// Runs the web server benchmarks, each on a fresh cluster.
pub(crate) fn measure_web_server(runs: usize, record_result: &mut impl FnMut(&str, String)) {
    measure_listener_memory(runs, record_result);
    measure_forwarding(record_result);
    measure_event_streams(runs, record_result);
    measure_sign_in_load(record_result);
}

/// Compares the memory of an idle agent with and without the web listener.
fn measure_listener_memory(runs: usize, record_result: &mut impl FnMut(&str, String)) {
    let idle = |web: &[&str]| {
        let mut agent = Agent::new("pve-1").args(web);
        agent.restart();
        agent.create_cluster("north");
        thread::sleep(SETTLE_TIME);
        rss_bytes(agent.pid())
    };
    let more: Vec<f64> = (0..runs).map(|_| idle(&[]) - idle(&["--web", "off"])).collect();
    let (least, median, most) = (quantile(&more, 0.0), quantile(&more, 0.5), quantile(&more, 1.0));
    let figure = format!("{:+.2} MB ({:+.2} to {:+.2})", median / 1e6, least / 1e6, most / 1e6);
    record_result("listening for browsers: memory of an idle agent", figure);
}

/// Compares a request forwarded through another node with the same request made directly.
fn measure_forwarding(record_result: &mut impl FnMut(&str, String)) {
    let fleet = Fleet::create(2);
    let open = |agent: &Agent| Connection::open(&agent.socket()).expect("the agent answers");
    let (mut here, mut there) = (open(&fleet[1]), open(&fleet[0]));
    let ask = |connection: &mut Connection, path: &str| {
        let asked = Instant::now();
        let answer = connection.request("GET", path, None, &[]).expect("it responds");
        assert_eq!(answer.status, 200, "{answer:?}");
        asked.elapsed()
    };
    // Alternate between direct and forwarded requests, so that background load affects both
    // equally.
    let both: Vec<_> = (0..REQUESTS)
        .map(|_| (ask(&mut here, "status"), ask(&mut there, "nodes/pve-2/status")))
        .collect();
    let (direct, through): (Vec<_>, Vec<_>) = both.into_iter().unzip();
    for (row, times) in [("asked directly", &direct), ("asked through another node", &through)] {
        record_result(&format!("status, {row}"), format_median_and_p99_ms(times));
    }
}

fn measure_event_streams(runs: usize, record_result: &mut impl FnMut(&str, String)) {
    let grown = (0..runs.min(3)).map(|_| {
        let agent = Agent::start("pve-1");
        agent.create_cluster("north");
        let token = create_auditor_auth_header(&agent);
        // Open one stream before measuring, so that allocations shared by all streams are not
        // counted.
        let first = connect_https(&agent, Ipv4Addr::LOCALHOST).expect("it is taken in");
        let _first = open_stream(first, "/api/v1/events", &token, "id: ").expect("it follows");
        let before = rss_bytes(agent.pid());
        let open: Vec<_> = (0..STREAMS)
            .map(|n| {
                let from = Ipv4Addr::new(127, 0, 1, (n % ADDRESSES) as u8 + 1);
                let stream = connect_https(&agent, from).expect("it is taken in");
                open_stream(stream, "/api/v1/events", &token, "id: ").expect("it follows")
            })
            .collect();
        agent.run_cli(&["settings", "set", "a", "x=1"]).assert_exit(0);
        thread::sleep(Duration::from_secs(1));
        let grown = rss_bytes(agent.pid()) - before;
        drop(open);
        grown
    });
    let grown: Vec<f64> = grown.collect();
    let figure = format!("{:+.0} MB", quantile(&grown, 1.0) / 1e6);
    record_result("500 open event streams over HTTPS: memory (worst)", figure);
}

/// Creates a read-only API token and returns its Authorization header.
pub(crate) fn create_auditor_auth_header(agent: &Agent) -> String {
    agent.run_cli(&["user", "add", "ada"]).assert_exit(0);
    agent
        .run_cli(&["grant", "add", "--to", "user:ada", "--role", "Auditor", "--path", "/"])
        .assert_exit(0);
    let made = agent.run_cli(&["token", "create", "t", "--user", "ada"]).assert_exit(0);
    format!("Authorization: Bearer {}", made.stdout.trim())
}

/// Compares request latency with and without concurrent password sign-ins.
fn measure_sign_in_load(record_result: &mut impl FnMut(&str, String)) {
    let agent = Agent::start("pve-1");
    agent.create_cluster("north");
    agent
        .run_cli_with_stdin(
            &["user", "add", "ada", "--password-stdin"],
            "violet tram under cheese\n",
        )
        .assert_exit(0);
    let others = || {
        let mut connection = Connection::open(&agent.socket()).expect("the agent answers");
        let ask = |_| {
            let asked = Instant::now();
            connection.request("GET", "status", None, &[]).expect("it responds");
            thread::sleep(Duration::from_millis(1));
            asked.elapsed() - Duration::from_millis(1)
        };
        (0..REQUESTS).map(ask).collect::<Vec<_>>()
    };
    let report = |row: &str, times: &[Duration], record_result: &mut dyn FnMut(&str, String)| {
        record_result(&format!("status, {row}"), format_median_and_p99_ms(times));
    };
    report("nobody signs in", &others(), record_result);
    let (done, signed_in) = (AtomicBool::new(false), std::sync::atomic::AtomicUsize::new(0));
    thread::scope(|scope| {
        for n in 0..USERS {
            let (agent, done, signed_in) = (&agent, &done, &signed_in);
            scope.spawn(move || {
                while !done.load(Ordering::Relaxed) {
                    sign_in_once(agent, Ipv4Addr::new(127, 0, 2, n + 1));
                    signed_in.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let began = Instant::now();
        let times = others();
        let each_second = signed_in.load(Ordering::Relaxed) as f64 / began.elapsed().as_secs_f64();
        done.store(true, Ordering::Relaxed);
        report(&format!("{USERS} people sign in all the time"), &times, record_result);
        record_result("sign-ins by password meanwhile", format!("{each_second:.0}/s"));
    });
}

fn sign_in_once(agent: &Agent, from: Ipv4Addr) {
    use std::io::{Read, Write};
    let mut stream = connect_https(agent, from).expect("it is taken in");
    let form = "name=ada&password=violet+tram+under+cheese";
    let request = format!(
        "POST /sign-in HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Type: \
         application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
        form.len()
    );
    stream.write_all(request.as_bytes()).expect("it is taken");
    let mut answer = [0; 12];
    stream.read_exact(&mut answer).expect("it responds");
    assert_eq!(&answer, b"HTTP/1.1 303");
}
