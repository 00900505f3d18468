//! The etcd side of the wide-area comparison, accessed through its JSON gateway.
//!
//! etcd has no failure detector for followers, so a failure here is always the leader's. It counts as
//! detected once all others have a new leader, and each needless election counts as a false report.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use data_encoding::BASE64;
use peerage_tests::Lab;
use peerage_tests::agent::kill_on_parent_exit;
use peerage_tests::bench::comparison::{BenchResults, Unit};
use peerage_tests::fleet::sleep_until_gossip_settles;
use peerage_tests::netlab::Namespace;
use peerage_tests::process::send_signal;
use peerage_tests::wait::{LATER, eventually};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::detection::{KILL_ROW, LINK_CUT_ROW};
use crate::messages::MESSAGE_BYTES;
use crate::side::{Inbox, MembershipUnderTest, hosts_except};

/// etcd's default ports. Each member has its own network namespace.
const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The key that carries the messages.
const KEY: &[u8] = b"message";

/// An etcd cluster with one member on each test host.
pub(crate) struct Etcd {
    hosts: Vec<Host>,
    /// The directory for the members' data and logs.
    folder: TempDir,
}

struct Host {
    network: Arc<Namespace>,
    address: IpAddr,
    child: Option<Child>,
}

impl Etcd {
    pub(crate) fn new(lab: &Lab) -> Self {
        let host = |host| Host {
            network: lab.host(host).clone(),
            address: lab.addresses(host)[0],
            child: None,
        };
        let folder = tempfile::tempdir().expect("a temporary directory can be created");
        Self { hosts: (0..lab.host_count()).map(host).collect(), folder }
    }

    /// Measures how soon all other members have a new leader, after the leader is killed and after its
    /// link is cut.
    pub(crate) fn measure_leader_failures(
        &mut self,
        lab: &Lab,
        runs: usize,
        results: &mut BenchResults,
    ) {
        for row in [KILL_ROW, LINK_CUT_ROW] {
            let mut measured = Vec::new();
            for _ in 0..runs {
                sleep_until_gossip_settles();
                let old = self.wait_for_leader(0..self.hosts.len());
                let started = Instant::now();
                if row == KILL_ROW {
                    self.kill_agent(old)
                } else {
                    lab.cut_link(old, 0)
                }
                let survivors = Vec::from_iter(hosts_except(self.hosts.len(), old));
                self.wait_for_leader(survivors.into_iter());
                measured.push(started.elapsed().as_secs_f64());
                if row == KILL_ROW {
                    self.restart_agent(old)
                } else {
                    lab.restore_link(old, 0)
                }
                self.wait_for_leader(0..self.hosts.len());
            }
            results.add_samples(row, Unit::Seconds, measured);
        }
    }

    /// Waits until `hosts` agree that one of them is the leader, and returns that one.
    fn wait_for_leader(&self, hosts: impl Iterator<Item = usize> + Clone) -> usize {
        eventually("etcd has a leader", LATER, || {
            let statuses = hosts
                .clone()
                .map(|host| Ok((host, self.call(host, "maintenance/status", &json!({}))?)));
            let statuses = statuses.collect::<io::Result<Vec<_>>>()?;
            let leads = |id: &Value| statuses.iter().all(|(_, status)| status["leader"] == *id);
            let leader = statuses.iter().find(|(_, status)| leads(&status["header"]["member_id"]));
            leader.map(|(host, _)| *host).ok_or(io::Error::other("the members disagree"))
        })
    }

    fn peer_url(&self, host: usize) -> String {
        format!("http://{}:{PEER_PORT}", self.hosts[host].address)
    }

    /// Sends a request, and returns the stream at the start of the response body. HTTP/1.0 avoids
    /// chunked responses.
    fn send_request(
        &self,
        host: usize,
        target: &str,
        body: &str,
    ) -> io::Result<BufReader<TcpStream>> {
        let connect = || TcpStream::connect((Ipv4Addr::LOCALHOST, CLIENT_PORT));
        let mut stream = self.hosts[host].network.run_inside(connect)?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        let request = format!("{target} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes())?;
        let (mut response, mut head) = (BufReader::new(stream), String::new());
        while response.read_line(&mut head)? > "\r\n".len() {}
        match head.split(' ').nth(1) {
            Some("200") => Ok(response),
            _ => Err(io::Error::other(head + &io::read_to_string(response)?)),
        }
    }

    fn call(&self, host: usize, method: &str, body: &Value) -> io::Result<Value> {
        let response = self.send_request(host, &format!("POST /v3/{method}"), &body.to_string())?;
        Ok(serde_json::from_reader(response)?)
    }

    /// Starts the member on `host`. Members join in order, so it knows those up to its own.
    fn spawn_member(&mut self, host: usize) {
        let name = format!("etcd-{host}");
        let cluster =
            Vec::from_iter((0..=host).map(|it| format!("etcd-{it}={}", self.peer_url(it))));
        let (peer, client) = (self.peer_url(host), format!("http://127.0.0.1:{CLIENT_PORT}"));
        let log = self.folder.path().join(format!("{name}.log"));
        let mut command = Command::new("etcd");
        command
            .arg("--data-dir")
            .arg(self.folder.path().join(&name))
            .args(["--name", &name, "--initial-cluster", &cluster.join(",")])
            .args(["--initial-cluster-state", if host == 0 { "new" } else { "existing" }])
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            // Otherwise etcd refuses a new member for five seconds after the last one.
            .arg("--strict-reconfig-check=false")
            .stdin(Stdio::null())
            .stderr(File::options().create(true).append(true).open(log).expect("the log opens"));
        self.hosts[host].network.enter_on_spawn(&mut command);
        kill_on_parent_exit(&mut command);
        self.hosts[host].child = Some(command.spawn().expect("etcd starts"));
    }
}

impl MembershipUnderTest for Etcd {
    fn name(&self) -> &'static str {
        "etcd"
    }

    fn host_count(&self) -> usize {
        self.hosts.len()
    }

    /// Starts only the first member. Any other cannot run before it is added to the cluster.
    fn start_new_agent(&mut self, host: usize) {
        self.kill_agent(host);
        let data = self.folder.path().join(format!("etcd-{host}"));
        if data.exists() {
            fs::remove_dir_all(data).expect("the member's data can be removed");
        }
        if host == 0 {
            self.spawn_member(0);
            self.wait_for_leader(0..1);
        }
    }

    fn join(&mut self, host: usize) {
        let member = json!({"peerURLs": [self.peer_url(host)]});
        self.call(0, "cluster/member/add", &member).expect("etcd adds a member");
        eventually("the new member responds", LATER, || {
            // It exits if it asks a member that has not yet heard of its addition.
            if self.hosts[host].child.as_mut().is_none_or(|it| matches!(it.try_wait(), Ok(Some(_))))
            {
                self.spawn_member(host);
            }
            self.call(host, "maintenance/status", &json!({}))
        });
    }

    fn leave(&mut self, host: usize) {
        let status = self.call(host, "maintenance/status", &json!({})).expect("etcd responds");
        let member = json!({"ID": status["header"]["member_id"]});
        self.call(0, "cluster/member/remove", &member).expect("etcd removes a member");
    }

    fn restart_agent(&mut self, host: usize) {
        self.spawn_member(host);
    }

    fn kill_agent(&mut self, host: usize) {
        if let Some(mut child) = self.hosts[host].child.take() {
            child.kill().expect("a child can be killed");
            child.wait().expect("a child can be waited for");
        }
    }

    fn request_stop(&mut self, host: usize) {
        send_signal(self.pid(host), Signal::TERM);
    }

    fn wait_for_exit(&mut self, host: usize) {
        let mut child = self.hosts[host].child.take().expect("the member runs");
        child.wait().expect("a child can be waited for");
    }

    fn pid(&self, host: usize) -> u32 {
        self.hosts[host].child.as_ref().expect("the member runs").id()
    }

    /// Counts the members that have started, and thus published their name.
    fn live_member_count(&mut self, host: usize) -> Option<usize> {
        let list = self.call(host, "cluster/member/list", &json!({})).ok()?;
        Some(list["members"].as_array()?.iter().filter(|it| it["name"].is_string()).count())
    }

    fn down_report_count(&mut self) -> usize {
        let leader_changes = |host| {
            let metrics = self.send_request(host, "GET /metrics", "").and_then(io::read_to_string);
            let metrics = metrics.expect("etcd serves its metrics");
            let count = metrics
                .lines()
                .find_map(|it| it.strip_prefix("etcd_server_leader_changes_seen_total "));
            count.and_then(|it| it.parse::<usize>().ok()).expect("etcd counts leader changes")
        };
        (0..self.hosts.len()).map(leader_changes).sum()
    }

    fn broadcast_message(&mut self, host: usize, number: u64) {
        let value = format!("{number:0MESSAGE_BYTES$}");
        let put = json!({"key": BASE64.encode(KEY), "value": BASE64.encode(value.as_bytes())});
        self.call(host, "kv/put", &put).expect("etcd accepts a write");
    }

    fn subscribe_to_messages(&mut self, host: usize) -> Box<dyn Inbox> {
        let watch = json!({"create_request": {"key": BASE64.encode(KEY)}}).to_string();
        let stream = self.send_request(host, "POST /v3/watch", &watch).expect("the watch starts");
        Box::new(WatchInbox(stream))
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        (0..self.hosts.len()).for_each(|host| self.kill_agent(host));
    }
}

/// A watch response: one JSON object per line.
struct WatchInbox(BufReader<TcpStream>);

impl Inbox for WatchInbox {
    fn next_message_number(&mut self, timeout: Duration) -> Option<u64> {
        self.0.get_ref().set_read_timeout(Some(timeout)).ok()?;
        (&mut self.0).lines().map_while(Result::ok).find_map(|line| {
            let response: Value = serde_json::from_str(&line).ok()?;
            let value = response["result"]["events"][0]["kv"]["value"].as_str()?;
            String::from_utf8(BASE64.decode(value.as_bytes()).ok()?).ok()?.parse().ok()
        })
    }
}
