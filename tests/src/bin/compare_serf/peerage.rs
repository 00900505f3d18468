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
    created: usize,
    /// The join token.
    token: String,
    /// The member state changes that the agents have reported. Collection begins with the first
    /// `down_count` call and is reset when an agent starts.
    verdicts: Option<StateReports>,
}

impl Peerage {
    pub(crate) fn new(lab: &Lab) -> Self {
        let networks: Vec<_> = (0..lab.hosts()).map(|host| lab.host(host).clone()).collect();
        Self {
            agents: (0..lab.hosts()).map(|host| lab.agent(host)).collect(),
            connections: networks.iter().map(|_| None).collect(),
            networks,
            created: 0,
            token: String::new(),
            verdicts: None,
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

    fn hosts(&self) -> usize {
        self.agents.len()
    }

    fn start_fresh(&mut self, host: usize) {
        self.created += 1;
        self.connections[host] = None;
        self.agents[host] =
            Agent::named(&format!("pve-{}", self.created)).in_network(&self.networks[host]);
        self.agents[host].restart();
        if host == 0 {
            self.agents[0].create("bench");
            self.token = self.agents[0].invite(json!({"uses": "any"}));
        }
    }

    fn join(&mut self, host: usize) {
        self.agents[host].join(&self.token).expect("a node with a token joins");
    }

    fn leave(&mut self, host: usize) {
        self.agents[host].cli(&["leave"]).assert_exit(0);
    }

    fn start(&mut self, host: usize) {
        self.connections[host] = None;
        self.verdicts = None;
        self.agents[host].spawn();
    }

    fn kill(&mut self, host: usize) {
        self.agents[host].kill();
    }

    fn stop(&mut self, host: usize) {
        self.agents[host].request_stop();
    }

    fn wait_for_exit(&mut self, host: usize) {
        self.agents[host].wait_for_exit();
    }

    fn pid(&self, host: usize) -> u32 {
        self.agents[host].pid()
    }

    fn live_members(&mut self, host: usize) -> Option<usize> {
        let status = self.request(host, "GET", "status", None)?;
        let count = |state: &str| status["members"][state].as_u64().unwrap_or(0);
        usize::try_from(count("alive") + count("suspect")).ok()
    }

    fn down_count(&mut self) -> usize {
        let agents = &self.agents;
        let verdicts = self.verdicts.get_or_insert_with(|| StateReports::from_now(agents));
        verdicts.read(agents);
        verdicts.of_kind("down").len()
    }

    fn send(&mut self, host: usize, number: u64) {
        let body = json!({"set": {"number": number, "value": "x".repeat(MESSAGE_BYTES)}});
        let sent = self.request(host, "PATCH", "settings/bench/message", Some(&body));
        sent.expect("an agent takes a write");
    }

    fn inbox(&mut self, host: usize) -> Box<dyn Inbox> {
        Box::new(WatchInbox(self.agents[host].events("watch?prefix=bench/message")))
    }
}

/// A stream of an agent's watch events.
struct WatchInbox(Events);

impl Inbox for WatchInbox {
    fn next(&mut self, timeout: Duration) -> Option<u64> {
        self.0.next(timeout)?.data["set"]["number"].as_u64()
    }
}
