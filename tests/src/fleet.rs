//! A test cluster of several agents.

use std::ops::{Deref, DerefMut};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::agent::Agent;
use crate::netlab::Lab;
use crate::wait::{LATER, eventually};

/// The name of the cluster that a [`Fleet`] creates.
pub const DATA_CENTER: &str = "north";

/// A cluster of agents `pve-1` to `pve-N`, created by `pve-1`. Dereferences to a slice of agents.
#[derive(Debug)]
pub struct Fleet(Vec<Agent>);

impl Fleet {
    /// Starts `n` agents, creates a cluster on the first, and joins the others concurrently with
    /// one token. Returns once every agent sees all members alive.
    pub fn create(node_count: usize) -> Self {
        Self::create_from_agents(
            (1..=node_count).map(|i| Agent::new(&format!("pve-{i}"))).collect(),
        )
    }

    /// Creates a cluster like [`Fleet::create`], with one agent in each network namespace of `lab`.
    pub fn create_in_lab(lab: &Lab) -> Self {
        Self::create_from_agents((0..lab.host_count()).map(|host| lab.new_agent(host)).collect())
    }

    /// Creates a cluster like [`Fleet::create`] from the given agents, which must not be running
    /// yet.
    pub fn create_from_agents(agents: Vec<Agent>) -> Self {
        let fleet = Self::start_standalone_from(agents);
        fleet[0].create_cluster(DATA_CENTER);
        let token = fleet[0].create_join_token(json!({"uses": "any"}));
        fleet.join_all(&token);
        fleet.wait_all_alive();
        fleet
    }

    /// Creates a cluster in which each agent keeps connections to at most four others. All agents
    /// are restarted once, to drop the extra connections that were opened while joining.
    pub fn create_sparsely_connected(node_count: usize) -> Self {
        Self::create_sparsely_connected_from(
            (1..=node_count).map(|i| Agent::new(&format!("pve-{i}"))).collect(),
        )
    }

    /// Creates a cluster like [`Fleet::create_sparsely_connected`] from the given agents, which must
    /// not be running yet. Replaces their configuration.
    pub fn create_sparsely_connected_from(agents: Vec<Agent>) -> Self {
        let agents = agents.into_iter().map(|agent| agent.with_config("connections = 4"));
        let mut fleet = Self::create_from_agents(agents.collect());
        fleet.wait_converged();
        fleet.iter_mut().for_each(Agent::kill);
        let fleet = Self::start_standalone_from(fleet.0);
        fleet.wait_all_alive();
        fleet
    }

    /// Starts `n` standalone agents.
    pub fn start_standalone(node_count: usize) -> Self {
        Self::start_standalone_from(
            (1..=node_count).map(|i| Agent::new(&format!("pve-{i}"))).collect(),
        )
    }

    /// Starts the given agents without forming a cluster, and waits until they respond.
    pub fn start_standalone_from(mut agents: Vec<Agent>) -> Self {
        agents.iter_mut().for_each(Agent::spawn);
        agents.iter_mut().for_each(Agent::wait_ready);
        Self(agents)
    }

    /// Joins all agents but the first concurrently, using `token`.
    pub fn join_all(&self, token: &str) {
        thread::scope(|scope| {
            for agent in &self.0[1..] {
                scope.spawn(move || {
                    if let Err(failure) = agent.join(token) {
                        panic!("{} could not join: {failure}", agent.name());
                    }
                });
            }
        });
    }

    /// Waits until every agent sees exactly the fleet's members, all alive.
    #[track_caller]
    pub fn wait_all_alive(&self) {
        eventually("all see all alive", LATER, || {
            self.check_each_agent(|agent| {
                let status = agent.client().get("status").unwrap_or_default();
                if status["members"]["alive"] == self.len()
                    && status["members"]["suspect"] == 0
                    && status["members"]["down"] == 0
                {
                    Ok(())
                } else {
                    Err(status["members"].clone())
                }
            })
        });
    }

    /// Waits until all other agents see member `name` in one of `states`.
    #[track_caller]
    pub fn wait_for_member_state(&self, name: &str, states: &[&str], timeout: Duration) {
        eventually(&format!("all see {name} {}", states.join(" or ")), timeout, || {
            self.check_each_agent(|agent| {
                let state = agent.member_state(name);
                if agent.name() == name || states.contains(&state.as_str()) {
                    Ok(())
                } else {
                    Err(json!(state))
                }
            })
        });
    }

    /// Waits until every agent shows this document with these fields.
    #[track_caller]
    pub fn wait_for_fields(&self, path: &str, fields: &Value) {
        eventually(&format!("all read {path}"), LATER, || {
            self.check_each_agent(|agent| {
                let found = agent.document_fields(path);
                if found == *fields { Ok(()) } else { Err(found) }
            })
        });
    }

    /// Waits until all agents have the same settings digest.
    #[track_caller]
    pub fn wait_converged(&self) {
        eventually("all hold the same", LATER, || {
            let first = self[0].settings_digest();
            self.check_each_agent(|agent| {
                let digest = agent.settings_digest();
                if digest == first && !first.is_empty() { Ok(()) } else { Err(json!(digest)) }
            })
        });
    }

    /// Kills the agents with these indices, in this order.
    pub fn kill_agents(&mut self, indices: &[usize]) {
        indices.iter().for_each(|&i| self.0[i].kill());
    }

    /// Adds an agent that is already a member.
    pub fn push(&mut self, agent: Agent) {
        self.0.push(agent);
    }

    /// Removes an agent from the fleet, so that later checks skip it. It stays a cluster member.
    pub fn take_agent(&mut self, index: usize) -> Agent {
        self.0.remove(index)
    }

    /// Runs `check` on each agent. If it fails for any, returns their names with the values that
    /// were observed.
    fn check_each_agent(
        &self,
        check: impl Fn(&Agent) -> Result<(), Value>,
    ) -> Result<(), Vec<Value>> {
        let named = |agent: &Agent| check(agent).err().map(|seen| json!([agent.name(), seen]));
        let wrong: Vec<_> = self.0.iter().filter_map(named).collect();
        if wrong.is_empty() { Ok(()) } else { Err(wrong) }
    }
}

impl Deref for Fleet {
    type Target = [Agent];

    fn deref(&self) -> &[Agent] {
        &self.0
    }
}

impl DerefMut for Fleet {
    fn deref_mut(&mut self) -> &mut [Agent] {
        &mut self.0
    }
}

/// Sleeps until gossip has died down. The duration is random, so that the next step falls on a
/// random point of the failure detector's probe interval.
///
/// During gossip each agent receives many packets, so its failure would be detected sooner than
/// usual.
pub fn sleep_until_gossip_settles() {
    thread::sleep(Duration::from_secs_f64(rand::random_range(3.0..4.0)));
}
