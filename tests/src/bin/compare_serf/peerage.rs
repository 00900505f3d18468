//! The peerage side of the comparison with Serf. To broadcast a message, it writes a setting, which
//! the other nodes receive through a settings watch.

use std::sync::Arc;
use std::time::Duration;

use peerage_tests::client::{Connection, Events};
use peerage_tests::netlab::Namespace;
use peerage_tests::{Agent, Lab, StateReports};
use serde_json::{Value, json};

use crate::messages::MESSAGE_BYTES;
use crate::side::{Inbox, MembershipUnderTest};

/// A peerage cluster with one agent on each test host.
pub(crate) struct Peerage {
    networks: Vec<Arc<Namespace>>,
    agents: Vec<Agent>,
    /// The open API connection to each host's agent, or `None` if it has to be opened again.
    connections: Vec<Option<Connection>>,
    /// Number of agents created so far, used for unique names.
    created_count: usize,
    /// The join token.
    token: String,
    /// The member state changes that the agents have reported. Collection begins with the first
    /// `down_report_count` call and is reset when an agent starts.
    state_reports: Option<StateReports>,
}

impl Peerage {
    pub(crate) fn new(lab: &Lab) -> Self {
        let networks: Vec<_> = (0..lab.host_count()).map(|host| lab.host(host).clone()).collect();
        Self {
            agents: (0..lab.host_count()).map(|host| lab.new_agent(host)).collect(),
            connections: networks.iter().map(|_| None).collect(),
            networks,
            created_count: 0,
            token: String::new(),
            state_reports: None,
        }
    }

    /// Sends a request, reusing the host's connection if it is open.
    fn request(
        &mut self,
        host: usize,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Option<Value> {
        let connection = match self.connections[host].take() {
            Some(connection) => Some(connection),
            None => Connection::open(&self.agents[host].socket()).ok(),
        };
        let mut connection = connection?;
        let answer = connection.request(method, path, body, &[]).ok()?.into_result().ok();
        self.connections[host] = Some(connection);
        answer
    }
}

impl MembershipUnderTest for Peerage {
    fn name(&self) -> &'static str {
        "peerage"
    }

    fn host_count(&self) -> usize {
        self.agents.len()
    }

    fn start_new_agent(&mut self, host: usize) {
        self.created_count += 1;
        self.connections[host] = None;
        self.agents[host] =
            Agent::new(&format!("pve-{}", self.created_count)).in_network(&self.networks[host]);
        self.agents[host].restart();
        if host == 0 {
            self.agents[0].create_cluster("bench");
            self.token = self.agents[0].create_join_token(json!({"uses": "any"}));
        }
    }

    fn join(&mut self, host: usize) {
        self.agents[host].join(&self.token).expect("a node with a token joins");
    }

    fn leave(&mut self, host: usize) {
        self.agents[host].run_cli(&["leave"]).assert_exit(0);
    }

    fn restart_agent(&mut self, host: usize) {
        self.connections[host] = None;
        self.state_reports = None;
        self.agents[host].spawn();
    }

    fn kill_agent(&mut self, host: usize) {
        self.agents[host].kill();
    }

    fn request_stop(&mut self, host: usize) {
        self.agents[host].request_stop();
    }

    fn wait_for_exit(&mut self, host: usize) {
        self.agents[host].wait_for_exit();
    }

    fn pid(&self, host: usize) -> u32 {
        self.agents[host].pid()
    }

    fn live_member_count(&mut self, host: usize) -> Option<usize> {
        let status = self.request(host, "GET", "status", None)?;
        let count = |state: &str| status["members"][state].as_u64().unwrap_or(0);
        usize::try_from(count("alive") + count("suspect")).ok()
    }

    fn down_report_count(&mut self) -> usize {
        let agents = &self.agents;
        let state_reports =
            self.state_reports.get_or_insert_with(|| StateReports::from_now(agents));
        state_reports.read_new_events(agents);
        state_reports.of_kind("down").len()
    }

    fn broadcast_message(&mut self, host: usize, number: u64) {
        let body = json!({"set": {"number": number, "value": "x".repeat(MESSAGE_BYTES)}});
        let sent = self.request(host, "PATCH", "settings/bench/message", Some(&body));
        sent.expect("an agent takes a write");
    }

    fn subscribe_to_messages(&mut self, host: usize) -> Box<dyn Inbox> {
        Box::new(WatchInbox(self.agents[host].open_event_stream("watch?prefix=bench/message")))
    }
}

/// A stream of an agent's watch events.
struct WatchInbox(Events);

impl Inbox for WatchInbox {
    fn next_message_number(&mut self, timeout: Duration) -> Option<u64> {
        self.0.next(timeout)?.data["set"]["number"].as_u64()
    }
}
