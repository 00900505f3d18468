//! The operator workload: create, invite, join, write, rename, remove and leave on random nodes,
//! recording the responses.

use std::ops::Range;

use peerage_api::cluster::invites::Uses;
use peerage_api::{ApiResult, ErrorCode, Wait};
use peerage_cluster::roster::Roster;
use peerage_tests::sim::invariant::{Invariant, InvariantViolation, ensure_invariant};

use super::faults::HostLifecycle;
use super::ledger::{AckedSimRemoval, AckedSimWrite};
use super::{AgentSimulation, FAULT_PHASE_MS, JOIN_STORM_MAX_MS, PendingSimCommand, SimHostState};
use crate::host::{SimCommand, SimReply};
use crate::hostile::Attack;

/// Documents that all nodes write to, each with [`FIELDS`] fields.
pub(super) const SHARED: [&str; 6] =
    ["storages/nas1", "storages/nas2", "choices", "users/ann", "users/bob", "networks/lan"];
const FIELDS: u64 = 3;

/// A name that several hosts request, to cause name conflicts.
const CONTESTED_NAME: &str = "twin";

/// Prefix of the names assigned by renames.
const RENAMED: &str = "r";

/// Range of the delay between operator actions, in milliseconds.
const WORK_EVERY_MS: (u64, u64) = (100, 1_000);

/// Percentage of operator actions accompanied by an attack, if a host is compromised.
const ATTACK_PERCENT: u64 = 60;

/// Retry interval for failed joins, in milliseconds.
const JOIN_RETRY_MS: u64 = 2_000;

/// Maximum time from a write to its acknowledgement when it waits for other nodes, in milliseconds.
const WAIT_MAX_MS: u64 = 5_100;

/// An operator action.
#[derive(Debug, Clone, Copy)]
enum SimOperatorAction {
    Write,
    WriteEverywhere,
    Invite,
    Admit,
    Rename,
    Remove,
    Leave,
    Status,
}

impl AgentSimulation<'_> {
    pub(super) fn create_cluster(&mut self) -> Result<(), InvariantViolation> {
        self.ledger.invited.insert(self.hosts[0].id());
        let founded = self.send_and_wait(0, SimCommand::Create)?;
        ensure_invariant(Invariant::AlwaysWritable, matches!(founded, Some(Ok(_))), || {
            format!("h0 could not found a Data Center: {founded:?}")
        })?;
        self.send_and_wait(0, SimCommand::Invite { uses: Uses::Any })?;
        ensure_invariant(Invariant::AlwaysWritable, !self.tokens.is_empty(), || {
            "h0 could not invite".into()
        })
    }

    /// Joins the first `members` hosts concurrently.
    pub(super) fn join_concurrently(&mut self, members: usize) -> Result<(), InvariantViolation> {
        let begun_ms = self.now_ms();
        for host in 1..members {
            self.start_join(host, self.tokens[0].clone());
        }
        while (1..members).any(|host| self.states[host].token.is_some()) {
            self.step()?;
            self.retry_joins();
            ensure_invariant(
                Invariant::AlwaysWritable,
                self.now_ms() < begun_ms + JOIN_STORM_MAX_MS,
                || {
                    let left = (1..members).filter(|host| self.states[*host].token.is_some());
                    format!("hosts {:?} still cannot join", left.collect::<Vec<_>>())
                },
            )?;
        }
        let took_ms = self.now_ms() - begun_ms;
        self.log_event(format_args!("all are in after {took_ms} ms"));
        Ok(())
    }

    /// Starts a join on `host`.
    fn start_join(&mut self, host: usize, token: String) {
        self.ledger.invited.insert(self.hosts[host].id());
        // Reset the observations of this host. If it was a member before, it discarded its roster
        // on leaving, and the roster that it gets now can lack removals that it once knew.
        self.states[host].observations.reset();
        self.states[host].token = Some(token.clone());
        let is_contested = self.rng.chance(15);
        let name = if is_contested { CONTESTED_NAME.to_owned() } else { self.hosts[host].name() };
        self.send_command(host, SimCommand::Join { token, name });
    }

    /// Periodically retries failed joins.
    pub(super) fn retry_joins(&mut self) {
        if !self.now_ms().is_multiple_of(JOIN_RETRY_MS) {
            return;
        }
        for host in 0..self.hosts.len() {
            let busy = self.pending.values().any(|p| p.host == host);
            if self.states[host].is_running && !busy && self.states[host].token.is_some() {
                // Use the newest token, because the members listed in an older one might be gone.
                let token = self.tokens.last().expect("the founder made one").clone();
                let name = self.hosts[host].name();
                self.send_command(host, SimCommand::Join { token, name });
            }
        }
    }

    /// Runs the operator workload while injecting faults. The `late` hosts join during this phase.
    pub(super) fn run_fault_phase(
        &mut self,
        mut late_joiners: Range<usize>,
    ) -> Result<(), InvariantViolation> {
        let end_ms = self.now_ms() + self.rng.between(FAULT_PHASE_MS.0, FAULT_PHASE_MS.1);
        let mut work_ms = 0;
        let mut fault_ms = self.now_ms() + self.rng.between(0, 3_000);
        let mut last_ms = end_ms - self.rng.between(500, 8_000);
        while self.now_ms() < end_ms {
            self.step()?;
            self.retry_joins();
            self.start_due_agents();
            self.release_due_packets();
            if self.now_ms() >= work_ms {
                work_ms = self.now_ms() + self.rng.between(WORK_EVERY_MS.0, WORK_EVERY_MS.1);
                self.run_operator_action(&mut late_joiners);
                self.run_random_attack();
            }
            if self.now_ms() >= fault_ms {
                fault_ms = self.now_ms() + self.rng.between(300, 3_000);
                self.inject_fault()?;
            }
            if self.now_ms() >= last_ms {
                // Start one last partition shortly before the fault phase ends, so that every run
                // has to recover from one.
                last_ms = u64::MAX;
                self.partition_randomly();
            }
        }
        Ok(())
    }

    /// Runs a random attack from the compromised host, if there is one.
    fn run_random_attack(&mut self) {
        let Some(host) = self.compromised_host.filter(|host| self.member_hosts().contains(host))
        else {
            return;
        };
        if self.attack_rng.chance(ATTACK_PERCENT) {
            let attack = *self.attack_rng.pick(&Attack::ALL).expect("there are some");
            let path = self.attack_rng.pick(&SHARED).expect("there are some").to_string();
            let seed = self.attack_rng.next_u64();
            self.send_command(host, SimCommand::Attack { attack, path, seed });
        }
    }

    /// Removes the compromised host through an honest member.
    pub(super) fn remove_compromised_host(&mut self) -> Result<(), InvariantViolation> {
        let Some(hostile) = self.compromised_host else { return Ok(()) };
        let node = self.hosts[hostile].id().to_string();
        let members = self.member_hosts();
        let honest = members.iter().copied().find(|host| *host != hostile);
        let Some(honest) = honest.filter(|_| members.contains(&hostile)) else { return Ok(()) };
        self.send_and_wait(honest, SimCommand::Remove { node }).map(drop)
    }

    fn run_operator_action(&mut self, late_joiners: &mut Range<usize>) {
        let action = self.rng.pick_weighted(&[
            (60, SimOperatorAction::Write),
            (10, SimOperatorAction::WriteEverywhere),
            (4, SimOperatorAction::Invite),
            (8, SimOperatorAction::Admit),
            (5, SimOperatorAction::Rename),
            (3, SimOperatorAction::Remove),
            (2, SimOperatorAction::Leave),
            (6, SimOperatorAction::Status),
        ]);
        let members = self.member_hosts();
        let Some(host) = self.rng.pick(&members).copied() else { return };
        match action {
            SimOperatorAction::Write => self.write_unique_value(host, Wait::Local),
            SimOperatorAction::WriteEverywhere => self.write_unique_value(host, Wait::All),
            SimOperatorAction::Invite => {
                let uses = if self.rng.chance(40) { Uses::default() } else { Uses::Any };
                self.send_command(host, SimCommand::Invite { uses });
            }
            SimOperatorAction::Admit => {
                let token = self.rng.pick(&self.tokens).cloned();
                let newcomer = late_joiners.next().or_else(|| self.take_departed_host());
                if let (Some(newcomer), Some(token)) = (newcomer, token) {
                    self.start_join(newcomer, token);
                }
            }
            SimOperatorAction::Rename => {
                let other = *self.rng.pick(&members).expect("there is one");
                let is_contested = self.rng.chance(30);
                let name = if is_contested {
                    CONTESTED_NAME.into()
                } else {
                    format!("{RENAMED}{}", self.command_count)
                };
                let node = self.hosts[other].id().to_string();
                self.send_command(host, SimCommand::Rename { node, name });
            }
            SimOperatorAction::Remove => {
                let others: Vec<_> = members.into_iter().filter(|other| *other != host).collect();
                if let Some(other) = self.rng.pick(&others).copied()
                    && self.has_other_remaining_member(other)
                    && self.is_safe_to_remove(other)
                    && self.budget.try_spend_member_loss()
                {
                    let node = self.hosts[other].id().to_string();
                    self.send_command(host, SimCommand::Remove { node });
                }
            }
            SimOperatorAction::Leave => {
                if self.has_other_remaining_member(host) && self.budget.try_spend_member_loss() {
                    self.send_command(host, SimCommand::Leave);
                }
            }
            SimOperatorAction::Status => drop(self.send_command(host, SimCommand::Status)),
        }
    }

    /// Returns whether another member would remain without `host`.
    pub(super) fn has_other_remaining_member(&self, host: usize) -> bool {
        let goes = |other: &usize| {
            let id = self.hosts[*other].id().to_string();
            let is_asked = |pending: &PendingSimCommand| match &pending.command {
                SimCommand::Remove { node } => *node == id,
                SimCommand::Leave => pending.host == *other,
                _ => false,
            };
            self.is_removed(*other) || self.pending.values().any(is_asked)
        };
        self.member_hosts().iter().any(|other| *other != host && !goes(other))
    }

    /// Returns whether `host` can be removed now without splitting the cluster for good.
    ///
    /// The risk is that two hosts remove each other across a partition. A third member that knows
    /// both resolves this consistently. But a host that only one of the two admitted would then
    /// know no other member, and could only recover by an identity reset, which the simulation does
    /// not support.
    fn is_safe_to_remove(&self, host: usize) -> bool {
        let is_about_to = self
            .pending
            .values()
            .any(|p| p.host == host && matches!(p.command, SimCommand::Remove { .. }));
        let did = self.ledger.removals.iter().any(|removal| removal.by == host);
        let members = self.member_hosts();
        let knows_all = |member: &usize| {
            let membership = self.membership(*member);
            let knows =
                |roster: &Roster, other: &usize| roster.member(&self.hosts[*other].id()).is_some();
            membership.is_some_and(|m| members.iter().all(|other| knows(&m.roster(), other)))
        };
        let is_free = !is_about_to && !did;
        is_free || (members.len() > 2 && members.iter().all(knows_all))
    }

    fn is_removed(&self, host: usize) -> bool {
        let id = self.hosts[host].id();
        self.ledger.removals.iter().any(|removal| removal.node == id)
    }

    /// Picks a host that has left the cluster, so that it can rejoin. Its earlier writes are
    /// recorded as possibly lost, because it archived its data on leaving.
    fn take_departed_host(&mut self) -> Option<usize> {
        let left =
            |life: &SimHostState| life.is_running && matches!(life.lifecycle, HostLifecycle::Left);
        let host = self.states.iter().position(left)?;
        self.states[host].lifecycle = HostLifecycle::Present;
        // Extend the lost interval into the future, because a write made before the host left can
        // still be acknowledged later.
        self.ledger.record_rollback(host, 0, self.now_ms() + WAIT_MAX_MS);
        Some(host)
    }

    /// Simulates an operator who follows the agent's advice when peers keep rejecting a host's
    /// membership as void: create a join token on one of those peers, make the host leave, and give
    /// it a token to rejoin with. Tells the ledger that the host's earlier writes may be lost.
    pub(super) fn rejoin_rejected_hosts(&mut self) {
        for host in self.member_hosts() {
            let contested = self
                .membership(host)
                .map(|m| m.objections.persistent_rejections())
                .unwrap_or_default();
            let reported = contested
                .iter()
                .find(|reported| reported.message.contains("does not accept this node"));
            let busy = self.pending.values().any(|p| p.host == host);
            let Some(reported) = reported.filter(|_| !busy) else { continue };
            let is_meant = |other: &usize| reported.by.contains(&self.hosts[*other].id());
            let Some(helper) = self.member_hosts().into_iter().find(is_meant) else { continue };
            self.log_event(format_args!("h{host} is rejected: {}", reported.message));
            self.send_command(helper, SimCommand::Invite { uses: Uses::Any });
            self.send_command(host, SimCommand::Leave);
            self.states[host].token = self.tokens.last().cloned();
            self.ledger.record_rollback(host, 0, self.now_ms() + WAIT_MAX_MS);
        }
    }

    /// Returns the indices of the hosts whose agent is running and belongs to the cluster.
    pub(super) fn member_hosts(&self) -> Vec<usize> {
        let is_member = |host: &usize| {
            self.states[*host].is_running
                && self.hosts[*host].node().is_some_and(|node| node.membership().is_some())
        };
        (0..self.hosts.len()).filter(is_member).collect()
    }

    /// Writes a unique value, with equal probability to the host's own document or to a shared one.
    pub(super) fn write_unique_value(&mut self, host: usize, wait: Wait) {
        self.writes += 1;
        let value = self.writes;
        let (path, field) = if self.rng.chance(50) {
            (format!("own/h{host}"), format!("w{value}"))
        } else {
            let path = self.rng.pick(&SHARED).expect("there are some");
            (path.to_string(), format!("f{}", self.rng.below(FIELDS)))
        };
        self.send_command(host, SimCommand::Set { path, field, value, wait });
    }

    /// Sends a command to a host's agent and returns its number. Sends nothing if no agent is
    /// running.
    pub(super) fn send_command(&mut self, host: usize, command: SimCommand) -> u64 {
        self.command_count += 1;
        let number = self.command_count;
        if self.hosts[host].send_command((number, command.clone())) {
            self.log_event(format_args!(
                "{number}: h{host} is asked to {}",
                describe_command(&command)
            ));
            let asked_ms = self.now_ms();
            self.pending.insert(number, PendingSimCommand { host, command, sent_ms: asked_ms });
        }
        number
    }

    /// Records a response and checks it against the invariants.
    pub(super) fn handle_reply(
        &mut self,
        host: usize,
        number: u64,
        reply: ApiResult<SimReply>,
    ) -> Result<(), InvariantViolation> {
        let Some(PendingSimCommand { command, sent_ms: asked_ms, .. }) =
            self.pending.remove(&number)
        else {
            return Ok(());
        };
        let at_ms = self.now_ms();
        let took_ms = at_ms - asked_ms;
        match &reply {
            Ok(SimReply::Invited { .. } | SimReply::Settings(_)) => {
                self.log_event(format_args!("{number}: h{host} did, after {took_ms} ms"));
            }
            Ok(SimReply::Notified { names }) => {
                self.log_event(format_args!(
                    "{number}: h{host} did, {names:?} heard ({took_ms} ms)"
                ));
            }
            Ok(other) => {
                self.log_event(format_args!("{number}: h{host} says {other:?} ({took_ms} ms)"))
            }
            Err(error) => {
                self.log_event(format_args!("{number}: h{host} refuses: {error} ({took_ms} ms)"));
            }
        }
        match (command, &reply) {
            (
                SimCommand::Set { path, field, value, .. },
                Ok(SimReply::Written { stamp, on, of }),
            ) => {
                let (stamp, on, of) = (stamp.clone(), *on, *of);
                self.ledger.writes.push(AckedSimWrite {
                    host,
                    path,
                    field,
                    value,
                    stamp,
                    at_ms,
                    replicated_count: on,
                    member_count: of,
                });
            }
            (SimCommand::Set { .. }, Err(error)) => {
                // A write is allowed to fail only if the node is leaving or its disk is full.
                let may = matches!(error.code, ErrorCode::Busy | ErrorCode::Refused)
                    || (error.code == ErrorCode::Failed && self.budget.has_disk_failed(host));
                ensure_invariant(Invariant::AlwaysWritable, may, || {
                    format!("h{host} does not write: {error}")
                })?;
            }
            (SimCommand::Remove { node }, Ok(_)) => {
                let node = self.hosts.iter().map(|h| h.id()).find(|id| id.to_string() == node);
                let node = node.expect("only hosts are removed");
                self.ledger.removals.push(AckedSimRemoval { by: host, node, at_ms });
            }
            (SimCommand::Invite { .. }, Ok(SimReply::Invited { token, .. })) => {
                self.tokens.push(token.clone());
            }
            (SimCommand::Join { name: asked, .. }, Ok(SimReply::Joined { name })) => {
                self.states[host].token = None;
                self.states[host].lifecycle = HostLifecycle::Present;
                // The host can end up with a name other than the requested one: if an earlier join
                // succeeded but its response was lost, the host keeps the name that it already has.
                let own =
                    [&asked, CONTESTED_NAME, &self.hosts[host].name()].contains(&name.as_str());
                let own = own || name.starts_with(RENAMED);
                ensure_invariant(Invariant::NamesAreUnique, own || name.contains('~'), || {
                    format!("h{host} joined as {asked}, and is called {name}")
                })?;
            }
            (SimCommand::Join { .. }, Err(error)) if error.code == ErrorCode::BadRequest => {
                ensure_invariant(Invariant::AlwaysWritable, false, || {
                    format!("a good token is bad: {error}")
                })?;
            }
            // Stop retrying the join. A host that was removed while it was leaving can never
            // rejoin.
            (SimCommand::Join { .. }, Err(_)) if self.is_removed(host) => {
                self.states[host].token = None
            }
            (SimCommand::Leave, Ok(_)) => self.states[host].lifecycle = HostLifecycle::Left,
            (SimCommand::Stop, _) => self.on_agent_stopped(host),
            _ => {}
        }
        if let Err(error) = &reply {
            ensure_invariant(
                Invariant::RequestsComplete,
                error.code != ErrorCode::Internal,
                || format!("h{host} failed at an order: {error}"),
            )?;
        }
        self.replies.insert(number, reply);
        Ok(())
    }
}

fn describe_command(command: &SimCommand) -> String {
    match command {
        SimCommand::Join { name, .. } => format!("join as {name}"),
        SimCommand::Set { path, field, value, wait } => {
            format!("set {path} {field}={value} on {wait}")
        }
        SimCommand::Remove { node } => format!("remove {}", &node[..8]),
        SimCommand::Rename { node, name } => format!("call {} {name}", &node[..8]),
        other => format!("{other:?}"),
    }
}
