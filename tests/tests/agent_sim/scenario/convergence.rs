//! Convergence and quiescence checks, which run after all faults are healed.

use std::collections::BTreeSet;

use peerage_api::Wait;
use peerage_api::cluster::invites::Uses;
use peerage_cluster::roster::MembershipState;
use peerage_swim::liveness::State;
use peerage_tests::sim::invariant::{Invariant, InvariantViolation, ensure_invariant};
use peerage_types::notice::NoticeTopic;

use super::AgentSimulation;
use super::faults::HostLifecycle;
use super::operators::SHARED;
use crate::host::{SimCommand, SimReply, SimSettingsView};
use crate::injected_bugs::AgentSimBug;

/// Timeout for convergence after the faults end, in milliseconds.
const CONVERGENCE_MAX_MS: u64 = 90_000;

/// How long the cluster must stay converged to count as stable, in milliseconds.
const STABLE_MS: u64 = 2_000;

/// Duration of the idle check, in which no state changes and no disk is written, in milliseconds.
const QUIET_MS: u64 = 15_000;

/// Maximum time for a GC round to reach all disks, in milliseconds.
const GC_ROUND_MS: u64 = 5_000;

impl AgentSimulation<'_> {
    /// Steps until the cluster has converged.
    pub(super) fn wait_for_convergence(&mut self) -> Result<(), InvariantViolation> {
        let begun_ms = self.now_ms();
        let mut since_ms = None;
        let mut invites: Option<usize> = None;
        loop {
            self.step()?;
            // Pending joins need a token from a host that is still a member. A host that looks like
            // a member might have been removed without knowing it yet, so request a new token
            // whenever the issuer drops out.
            let members = self.member_hosts();
            if invites.is_none_or(|host| !members.contains(&host)) {
                invites = members.first().copied();
                if let Some(host) = invites {
                    self.send_command(host, SimCommand::Invite { uses: Uses::Any });
                }
            }
            self.rejoin_rejected_hosts();
            self.retry_joins();
            self.start_due_agents();
            let now_ms = self.now_ms();
            let Some(unrest) = self.divergence_reason() else {
                let since_ms = *since_ms.get_or_insert(now_ms);
                if now_ms - since_ms >= STABLE_MS {
                    self.convergence_ms = since_ms - begun_ms;
                    let rest_ms = self.convergence_ms;
                    self.log_event(format_args!("all is at rest after {rest_ms} ms"));
                    return Ok(());
                }
                continue;
            };
            since_ms = None;
            ensure_invariant(
                Invariant::AlwaysWritable,
                now_ms - begun_ms <= CONVERGENCE_MAX_MS,
                || format!("{CONVERGENCE_MAX_MS} ms after the last fault {unrest}"),
            )?;
        }
    }

    /// Returns why the cluster has not converged, or `None` if it has.
    fn divergence_reason(&self) -> Option<String> {
        if let Some((number, pending)) = self.pending.first_key_value() {
            return Some(format!("h{} has not answered {number} yet", pending.host));
        }
        let members = self.member_hosts();
        let Some(first) = members.first().and_then(|host| self.membership(*host)) else {
            return Some("there is no member left".into());
        };
        let roster = first.roster();
        let digest = first.replica.progress().borrow().digest.clone();
        for host in 0..self.hosts.len() {
            let id = self.hosts[host].id();
            let belongs = roster.is_current(&id);
            if self.states[host].lifecycle == HostLifecycle::Destroyed {
                continue;
            }
            if !self.states[host].is_running {
                return Some(format!("h{host} does not run"));
            }
            // Wait until any disk failure notice has cleared. The agent retries a failed disk every
            // few seconds, and that write would break the idle check.
            let node = self.hosts[host].node();
            let board = node.map(|node| node.notices().subscribe().borrow().clone());
            if board.is_some_and(|board| board.active().any(|(kind, _)| kind == NoticeTopic::Disk))
            {
                return Some(format!("the disk of h{host} has not shown that it is well again"));
            }
            let Some(membership) = self.membership(host) else {
                if belongs {
                    return Some(format!("h{host} is a member and does not know it"));
                }
                if self.states[host].token.is_some() && roster.member(&id).is_none() {
                    return Some(format!("h{host} has not joined"));
                }
                continue;
            };
            if !belongs {
                return Some(format!("h{host} is no member and does not know it"));
            }
            if *membership.roster() != *roster {
                return Some(format!("h{host} has another roster than h{}", members[0]));
            }
            if membership.replica.progress().borrow().digest != digest {
                return Some(format!("h{host} holds something else than h{}", members[0]));
            }
            let standings = membership.members.statuses();
            for other in 0..self.hosts.len() {
                let id = self.hosts[other].id();
                if other == host || !roster.is_current(&id) {
                    continue;
                }
                let wanted = match self.states[other].lifecycle {
                    HostLifecycle::Destroyed => State::Down,
                    HostLifecycle::Present | HostLifecycle::Left => State::Alive,
                };
                let state = standings.get(&id).map(|standing| standing.state);
                if state != Some(wanted) {
                    return Some(format!("h{other} is {state:?} on h{host}, and not {wanted:?}"));
                }
            }
        }
        None
    }

    /// Checks the members' settings against the acknowledged writes.
    pub(super) fn check_acknowledged_writes(&mut self) -> Result<(), InvariantViolation> {
        let members = self.member_hosts();
        let mut histories: BTreeSet<String> =
            self.ledger.writes.iter().map(|write| write.path.clone()).collect();
        histories.retain(|path| SHARED.contains(&path.as_str()) || path.starts_with("own/"));
        let mut views: Vec<(usize, SimSettingsView)> = Vec::new();
        for host in members {
            let ask = SimCommand::ReadSettings { histories: Vec::new() };
            if let Some(Ok(SimReply::Settings(view))) = self.send_and_wait(host, ask)? {
                views.push((host, *view));
            }
        }
        let there: BTreeSet<String> =
            views.iter().flat_map(|(_, v)| v.documents.iter().map(|d| d.path.clone())).collect();
        let histories: Vec<String> = histories.into_iter().filter(|p| there.contains(p)).collect();
        for (host, view) in &mut views {
            let ask = SimCommand::ReadSettings { histories: histories.clone() };
            let looked = self.send_and_wait(*host, ask)?;
            let Some(Ok(SimReply::Settings(seen))) = looked else {
                let found = || format!("h{host} does not show its settings: {looked:?}");
                return ensure_invariant(Invariant::AlwaysWritable, false, found);
            };
            *view = *seen;
        }
        if let Some(hostile) = self.compromised_host {
            // Ignore the compromised host's history entries. If it signed two changes with the same
            // ID, members can differ in which one they kept.
            let mark = format!("-{}", self.hosts[hostile].id().short());
            let entries = views.iter_mut().flat_map(|(_, view)| &mut view.histories);
            entries.for_each(|(_, entries)| entries.retain(|entry| !entry.stamp.contains(&mark)));
        }
        let Some(((first, view), others)) = views.split_first() else { return Ok(()) };
        for (host, other) in others {
            ensure_invariant(Invariant::AlwaysWritable, view == other, || {
                format!(
                    "h{first} and h{host} show different settings: {}",
                    view.describe_difference(other)
                )
            })?;
        }
        let visible_stamps: BTreeSet<&String> = view
            .histories
            .iter()
            .flat_map(|(_, entries)| entries.iter().map(|entry| &entry.stamp))
            .collect();
        for write in
            self.ledger.writes.iter().filter(|write| Some(write.host) != self.compromised_host)
        {
            let everywhere = write.replicated_count >= write.member_count && write.member_count > 2;
            let required = everywhere || !self.is_loss_acceptable(write.host, write.at_ms);
            ensure_invariant(
                Invariant::AcknowledgedMeansKept,
                !required || visible_stamps.contains(&write.stamp),
                || format!("{write:?} was acknowledged and is nowhere"),
            )?;
            let plain = write.path.starts_with("own/");
            let document = view.documents.iter().find(|document| document.path == write.path);
            let value = document.and_then(|document| document.fields.get(&write.field));
            let shows = value.and_then(serde_json::Value::as_u64) == Some(write.value);
            ensure_invariant(
                Invariant::AcknowledgedMeansKept,
                !required || !plain || shows,
                || {
                    format!(
                        "{write:?} was acknowledged, nobody wrote over it, and it shows {value:?}"
                    )
                },
            )?;
        }
        self.check_removals()
    }

    /// Checks that every removed node is marked as removed in the roster and no longer runs as a
    /// member.
    fn check_removals(&self) -> Result<(), InvariantViolation> {
        let Some(first) = self.member_hosts().first().and_then(|host| self.membership(*host))
        else {
            return Ok(());
        };
        let roster = first.roster();
        for removal in &self.ledger.removals {
            let standing = roster.member(&removal.node).map(|member| &member.standing);
            let out = matches!(standing, Some(MembershipState::Removed(_)));
            let required = !self.is_loss_acceptable(removal.by, removal.at_ms);
            ensure_invariant(Invariant::RemovedStaysRemoved, out || !required, || {
                format!("{removal:?} was acknowledged, and its standing is {standing:?}")
            })?;
            let host = self.hosts.iter().position(|host| host.id() == removal.node);
            let back = host.filter(|host| out && self.membership(*host).is_some());
            ensure_invariant(Invariant::RemovedStaysRemoved, back.is_none(), || {
                format!("h{back:?} is removed, and goes on as a member")
            })?;
        }
        Ok(())
    }

    /// Returns whether it is acceptable that data stored by `host` at `at_ms` is gone. That is so
    /// if its disk was lost or rolled back, or if it is no longer a member.
    fn is_loss_acceptable(&self, host: usize, at_ms: u64) -> bool {
        let id = self.hosts[host].id();
        let first = self.member_hosts().first().and_then(|host| self.membership(*host));
        let belongs = first.is_some_and(|membership| membership.roster().is_current(&id));
        !belongs || self.ledger.may_have_lost(host, at_ms)
    }

    /// Checks that the cluster stays idle. Garbage collection legitimately writes to disk every ten
    /// minutes, so the check is repeated once if a GC round ran during it.
    pub(super) fn check_quiescence(&mut self) -> Result<(), InvariantViolation> {
        let agreements = |world: &Self| {
            let members =
                world.member_hosts().into_iter().filter_map(|host| world.membership(host));
            members.map(|member| member.replica.progress().borrow().cuts).max()
        };
        let before = agreements(self);
        let Err(broken) = self.check_idle() else { return Ok(()) };
        let end_ms = self.now_ms() + GC_ROUND_MS;
        while broken.invariant == Invariant::Quiet && self.now_ms() < end_ms {
            self.step()?;
        }
        let has_agreed = broken.invariant == Invariant::Quiet && agreements(self) > before;
        if has_agreed { self.check_idle() } else { Err(broken) }
    }

    /// Checks that no disk is written and no member changes state.
    fn check_idle(&mut self) -> Result<(), InvariantViolation> {
        let commits = |world: &Self| -> Vec<u64> {
            world.hosts.iter().map(|host| host.disk.commit_count()).collect()
        };
        let before = commits(self);
        let end_ms = self.now_ms() + QUIET_MS;
        while self.now_ms() < end_ms {
            self.step()?;
            if self.bug == Some(AgentSimBug::WritesWhileIdle) && self.now_ms().is_multiple_of(5_000)
            {
                let chatterer = self.member_hosts()[0];
                self.write_unique_value(chatterer, Wait::Local);
                continue;
            }
            let after = commits(self);
            ensure_invariant(Invariant::Quiet, before == after, || {
                format!(
                    "the hosts are idle, and their disks were at {before:?} and are at {after:?}"
                )
            })?;
            let unrest =
                self.divergence_reason().filter(|_| self.bug != Some(AgentSimBug::WritesWhileIdle));
            ensure_invariant(Invariant::Quiet, unrest.is_none(), || {
                format!("all was at rest, nothing happened, and {}", unrest.unwrap_or_default())
            })?;
        }
        Ok(())
    }

    /// Checks that all members can still write and replicate, and that removed and uninvited nodes
    /// cannot join.
    pub(super) fn check_admission(&mut self) -> Result<(), InvariantViolation> {
        for host in self.member_hosts() {
            self.write_unique_value(host, Wait::Local);
        }
        let member = self.member_hosts()[0];
        let made = self.send_and_wait(member, SimCommand::Invite { uses: Uses::default() })?;
        let Some(Ok(SimReply::Invited { token, id })) = made else {
            let found = || format!("h{member} does not invite: {made:?}");
            return ensure_invariant(Invariant::AlwaysWritable, false, found);
        };
        let removed: Vec<usize> = (0..self.hosts.len())
            .filter(|host| {
                let status = self.states[*host].is_running && self.membership(*host).is_none();
                status && self.ledger.removals.iter().any(|p| p.node == self.hosts[*host].id())
            })
            .collect();
        for host in removed {
            let is_removed = matches!(
                self.send_and_wait(host, SimCommand::Status)?,
                Some(Ok(SimReply::Status { state })) if state == "removed"
            );
            if is_removed {
                let name = "again".to_owned();
                let ask = SimCommand::Join { token: token.clone(), name };
                let joined = self.send_and_wait(host, ask)?;
                ensure_invariant(
                    Invariant::RemovedStaysRemoved,
                    !matches!(joined, Some(Ok(_))),
                    || format!("h{host} was removed, and joined again: {joined:?}"),
                )?;
            }
        }
        self.send_and_wait(member, SimCommand::Revoke { invite: id })?;
        let uninvited = self.hosts.len() - 1;
        let ask = SimCommand::Join { token, name: "stranger".into() };
        let joined = self.send_and_wait(uninvited, ask)?;
        ensure_invariant(Invariant::OnlyInvitedNodes, matches!(joined, Some(Err(_))), || {
            format!("an invitation was revoked, and h{uninvited} came in by it: {joined:?}")
        })?;
        self.wait_for_convergence()?;
        self.check_acknowledged_writes()
    }
}
