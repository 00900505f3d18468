//! The Serf side of the comparison. Agents use the defaults, including the lan profile, and a
//! snapshot file so that they rejoin after a restart. A broadcast message is a user event.

use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use peerage_tests::Lab;
use peerage_tests::agent::{kill_on_parent_exit, wait_with_timeout};
use peerage_tests::netlab::Namespace;
use peerage_tests::process::send_signal;
use peerage_tests::wait::{SOON, eventually};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::messages::MESSAGE_BYTES;
use crate::rpc::Rpc;
use crate::side::{Inbox, MembershipUnderTest};

/// Timeout for leaving. Serf waits for its leave message to propagate.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The text that an agent logs when it declares a member failed.
const FAILED: &str = "EventMemberFailed: ";

/// Prefix of an event name, followed by the message number.
const EVENT: &str = "message-";

/// A Serf cluster with one agent on each test host.
pub(crate) struct Serf {
    hosts: Vec<Host>,
    /// The directory for the agents' snapshots and logs.
    folder: TempDir,
    created_count: usize,
}

struct Host {
    network: Arc<Namespace>,
    address: IpAddr,
    /// The agent's node name, which is also used for its snapshot and log files.
    name: String,
    child: Option<Child>,
    rpc: Option<Rpc>,
}

/// Returns the first line of `serf version`.
pub(crate) fn serf_version() -> io::Result<String> {
    let output = Command::new("serf").arg("version").output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

impl Serf {
    pub(crate) fn new(lab: &Lab) -> Self {
        let host = |host| Host {
            network: lab.host(host).clone(),
            address: lab.addresses(host)[0],
            name: String::new(),
            child: None,
            rpc: None,
        };
        let folder = tempfile::Builder::new().prefix("beside-serf-").tempdir();
        Self {
            hosts: (0..lab.host_count()).map(host).collect(),
            folder: folder.expect("a temporary folder can be made"),
            created_count: 0,
        }
    }

    /// Starts the agent on `host`. It keeps trying to join the agent on one of `seed_hosts`.
    fn spawn_agent(&mut self, host: usize, seed_hosts: &[usize]) {
        let seed_hosts =
            seed_hosts.iter().map(|&other| format!("-retry-join={}", self.hosts[other].address));
        let seed_hosts: Vec<_> = seed_hosts.collect();
        let Host { network, address, name, .. } = &self.hosts[host];
        let log = File::options().create(true).append(true).open(self.log_path(host));
        let log = log.expect("a log can be opened");
        let mut command = Command::new("serf");
        command
            .arg("agent")
            .arg(format!("-node={name}"))
            .arg(format!("-bind={address}"))
            .arg(format!("-snapshot={}", self.folder.path().join(name).display()))
            .args(seed_hosts)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file clones"))
            .stderr(log);
        network.enter_on_spawn(&mut command);
        kill_on_parent_exit(&mut command);
        self.hosts[host].child = Some(command.spawn().expect("serf starts"));
        self.hosts[host].rpc = None;
    }

    fn log_path(&self, host: usize) -> std::path::PathBuf {
        self.folder.path().join(format!("{}.log", self.hosts[host].name))
    }

    /// Returns the RPC connection to a host's agent, waiting until it accepts one.
    fn rpc_connection(&mut self, host: usize) -> &mut Rpc {
        let Host { network, rpc, name, .. } = &mut self.hosts[host];
        rpc.get_or_insert_with(|| {
            eventually(&format!("{name} answers"), SOON, || Rpc::open(network))
        })
    }
}

impl MembershipUnderTest for Serf {
    fn name(&self) -> &'static str {
        "Serf"
    }

    fn host_count(&self) -> usize {
        self.hosts.len()
    }

    fn start_new_agent(&mut self, host: usize) {
        self.kill_agent(host);
        self.created_count += 1;
        self.hosts[host].name = format!("pve-{}", self.created_count);
        self.spawn_agent(host, &[]);
        self.rpc_connection(host);
    }

    fn join(&mut self, host: usize) {
        let first = self.hosts[0].address.to_string();
        self.rpc_connection(host).join(&first).expect("an agent joins");
    }

    fn leave(&mut self, host: usize) {
        self.rpc_connection(host).leave().expect("an agent leaves");
        self.wait_for_exit(host);
    }

    fn restart_agent(&mut self, host: usize) {
        let seed_hosts: Vec<_> =
            (0..self.hosts.len()).filter(|other| *other != host).take(2).collect();
        self.spawn_agent(host, &seed_hosts);
    }

    fn kill_agent(&mut self, host: usize) {
        self.hosts[host].rpc = None;
        if let Some(mut child) = self.hosts[host].child.take() {
            child.kill().expect("a child can be killed");
            child.wait().expect("a child can be waited for");
        }
    }

    fn request_stop(&mut self, host: usize) {
        // SIGINT makes Serf leave gracefully.
        send_signal(self.pid(host), Signal::INT);
    }

    fn wait_for_exit(&mut self, host: usize) {
        self.hosts[host].rpc = None;
        let mut child = self.hosts[host].child.take().expect("the agent runs");
        if wait_with_timeout(&mut child, LEAVE_TIMEOUT).is_none() {
            child.kill().expect("a child can be killed");
            panic!("{} did not leave within {LEAVE_TIMEOUT:?}", self.hosts[host].name);
        }
    }

    fn pid(&self, host: usize) -> u32 {
        self.hosts[host].child.as_ref().expect("the agent runs").id()
    }

    fn live_member_count(&mut self, host: usize) -> Option<usize> {
        let Host { network, rpc, .. } = &mut self.hosts[host];
        let mut connection = match rpc.take() {
            Some(rpc) => rpc,
            None => Rpc::open(network).ok()?,
        };
        let present = connection.live_member_count().ok()?;
        *rpc = Some(connection);
        Some(present)
    }

    fn down_report_count(&mut self) -> usize {
        let logs = (0..self.hosts.len()).map(|host| {
            let log = fs::read(self.log_path(host)).unwrap_or_default();
            String::from_utf8_lossy(&log).matches(FAILED).count()
        });
        logs.sum()
    }

    fn broadcast_message(&mut self, host: usize, number: u64) {
        let payload = "x".repeat(MESSAGE_BYTES);
        self.rpc_connection(host)
            .broadcast_event(&format!("{EVENT}{number}"), &payload)
            .expect("an agent sends");
    }

    fn subscribe_to_messages(&mut self, host: usize) -> Box<dyn Inbox> {
        let mut rpc = Rpc::open(&self.hosts[host].network).expect("an agent answers");
        rpc.follow_events().expect("the subscription starts");
        Box::new(UserEventInbox(rpc))
    }
}

impl Drop for Serf {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("--- the end of each log:");
            for host in 0..self.hosts.len() {
                let log = fs::read_to_string(self.log_path(host)).unwrap_or_default();
                let lines: Vec<_> = log.lines().rev().take(3).collect();
                eprintln!("{}: {lines:#?}", self.hosts[host].name);
            }
        }
        for host in &mut self.hosts {
            if let Some(mut child) = host.child.take() {
                let _ = child.kill();
                let _ = child.wait();
            }
        }
    }
}

/// A stream of an agent's user events.
struct UserEventInbox(Rpc);

impl Inbox for UserEventInbox {
    fn next_message_number(&mut self, timeout: Duration) -> Option<u64> {
        self.0.next_event(timeout).ok()?.strip_prefix(EVENT)?.parse().ok()
    }
}
