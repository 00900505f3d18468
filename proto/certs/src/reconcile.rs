//! Certificate reconciliation: decides a node's next action for one certificate.
//!
//! A node orders its own certificates. For a shared one, the listed nodes are ranked by rendezvous
//! hashing. The next takes over when the order's holder has been down for `takeover` seconds or has
//! made no progress for ten minutes.
//!
//! An ACME certificate goes through the actions `MakeKey`, `Enqueue` and, once the account's
//! coordinator has written a permit, `Order`. The internal CA needs only `Sign`. Each action ends
//! with a write to the record, from which the next one is derived, so a crash repeats at most one.

use std::collections::BTreeSet;

use peerage_settings::field_problem::FieldProblem;
use peerage_types::id::NodeId;

use super::fleet::{STARTUP_GRACE_MS, rank_nodes_for_job};
use super::{
    Account, DAY_MS, FailedAttempt, Fleet, Issuer, Key, MINUTE_MS, Order, Outcome, Plugin, Record,
    SECOND_MS, Shape, Slot, Source, Spec, digest,
};

/// Time without progress after which an order counts as stalled, in milliseconds.
const STALL_MS: u64 = 10 * MINUTE_MS;

/// Time allowed for the certificate records of a node that came back online to sync, in
/// milliseconds.
const CATCHING_UP_MS: u64 = 5 * SECOND_MS;

/// The share of a certificate's lifetime, in thousandths, after which its renewal no longer waits
/// for other nodes.
const URGENT_PERMILLE: u64 = 750;

/// A node's next action for a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextAction {
    /// Wait until this time (milliseconds since the Unix epoch), unless something changes.
    Rest(u64),
    /// Make and commit the key for the next certificate.
    MakeKey,
    /// Share the current key with nodes that were added to the spec.
    ShareKey,
    /// Record a queued order in the replica, where it waits for a permit.
    Enqueue,
    /// Process the order with the CA. The rate limits have allowed it.
    Order,
    /// Close an order that is not needed any more.
    Cancel,
    /// Sign with the internal CA.
    Sign,
    /// Ask the CA to revoke the current certificate.
    Revoke,
}

/// Why a new certificate is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// No certificate has been issued.
    Missing,
    /// A user requested a renewal, or revoked the current certificate.
    Asked,
    /// The settings changed, or a node that has the key is no longer listed.
    Changed,
    /// The certificate is due for renewal.
    Age,
}

/// One certificate's spec and record, in the context of the cluster.
#[derive(Debug)]
pub struct CertCase<'f> {
    /// The cluster state.
    pub fleet: &'f Fleet,
    /// Identifies the certificate.
    pub slot: Slot,
    /// The desired state.
    pub spec: &'f Spec,
    /// The current progress.
    pub record: &'f Record,
    /// The names that the certificate should have, or why they are invalid.
    pub names: Result<Vec<String>, FieldProblem>,
    /// The nodes that receive the certificate.
    pub nodes: BTreeSet<NodeId>,
}

impl Fleet {
    /// Returns the spec and progress of one certificate, or `None` if no spec covers it.
    pub fn case(&self, slot: &Slot) -> Option<CertCase<'_>> {
        self.case_with(slot, self.catalog.spec(&slot.name).ok()?)
    }

    /// Like [`case`](Self::case), for a spec that has not been written yet.
    pub fn case_with<'f>(&'f self, slot: &Slot, spec: &'f Spec) -> Option<CertCase<'f>> {
        let member = slot.node.and_then(|node| self.roster.member(&node));
        let nodes = match (spec.shape, slot.node) {
            (Shape::Shared, None) => spec.members(&self.roster).map(|member| member.id).collect(),
            (Shape::Shared, Some(_)) => return None,
            (Shape::Node | Shape::Address, _) => {
                [member.filter(|member| spec.is_for(member, &self.roster))?.id].into()
            }
        };
        let names = spec.names_of(member, self.catalog.authority().ok());
        let record = self.catalog.record(slot);
        Some(CertCase { fleet: self, slot: slot.clone(), spec, record, names, nodes })
    }
}

impl<'f> CertCase<'f> {
    /// Returns this node's next action.
    pub fn next_action(&self) -> NextAction {
        let Fleet { me, now_ms, started_ms, .. } = *self.fleet;
        // Another node may have acted on a change from before this agent started.
        let may_be_stale = self.nodes.len() > 1 && self.changed_ms() < started_ms;
        if may_be_stale && now_ms < started_ms + STARTUP_GRACE_MS {
            return NextAction::Rest(started_ms + STARTUP_GRACE_MS);
        }
        if let Some(action) = self.maintenance_action() {
            return action;
        }

        // Cancel an attempt of this node that is no longer possible or needed.
        let my_attempt = self.current_attempt().filter(|order| order.holder == me);
        let idle =
            if my_attempt.is_some() { NextAction::Cancel } else { NextAction::Rest(u64::MAX) };
        let (Ok(source), Some(rank)) = (self.source(), self.ordering_rank()) else { return idle };
        if self.spec.disable {
            return idle;
        }
        let due_ms = self.attempt_ms();
        if my_attempt.is_some() && (due_ms > now_ms || self.spec.account().is_none()) {
            return NextAction::Cancel;
        }

        let turn_ms = self.turn_ms(rank as u64, due_ms);
        let has_turn = turn_ms <= now_ms;
        let is_acme = matches!(source, Source::Acme { .. });
        let may_make_key = has_turn || rank == 0;
        match (my_attempt, self.next_key()) {
            _ if !is_acme && has_turn => NextAction::Sign,
            (_, None) if is_acme && may_make_key => NextAction::MakeKey,
            (Some(order), Some(key))
                if order.subject == self.order_inputs_hash(key)
                    && self.stall_deadline_ms() > now_ms =>
            {
                if self.record.permit.is_some() {
                    NextAction::Order
                } else {
                    NextAction::Rest(u64::MAX)
                }
            }
            _ if has_turn => NextAction::Enqueue,
            _ => NextAction::Rest(turn_ms.min(self.next_takeover_ms())),
        }
    }

    /// Returns the order, if an attempt at it is queued or running.
    fn current_attempt(&self) -> Option<&'f Order> {
        self.record.order.as_ref().filter(|order| order.attempt.is_some())
    }

    /// Returns when the node of this rank may act on a certificate that is due at `due_ms`. Each
    /// standby gives the one before it [`STALL_MS`] to make progress.
    fn turn_ms(&self, rank: u64, due_ms: u64) -> u64 {
        let attempt = self.current_attempt();
        if rank == 0 {
            due_ms
        } else if attempt.is_some_and(|order| self.is_ordering_candidate(&order.holder)) {
            self.stall_deadline_ms().max(due_ms).saturating_add((rank - 1) * STALL_MS)
        } else {
            due_ms.max(self.fleet.started_ms).saturating_add(rank * STALL_MS)
        }
    }

    /// Returns the pending revocation or key sharing for the current certificate, if this node is
    /// responsible for it ([`Self::is_maintainer`]).
    fn maintenance_action(&self) -> Option<NextAction> {
        let key = &self.record.issued.as_ref()?.key;
        let action = if self.record.revocation_outcome() == Some(&Outcome::Asked) {
            NextAction::Revoke
        } else if !self.recipients().is_subset(&key.nodes) {
            NextAction::ShareKey
        } else {
            return None;
        };
        self.is_maintainer().then_some(action)
    }

    /// Whether this node maintains the current certificate: it ranks first among the online nodes
    /// that have the key.
    pub fn is_maintainer(&self) -> bool {
        let Some(issued) = &self.record.issued else { return false };
        let key_holders = issued.key.nodes.intersection(&self.nodes).copied();
        let online = key_holders.filter(|node| !self.fleet.away.contains_key(node));
        rank_nodes_for_job(&self.slot.name, online).first() == Some(&self.fleet.me)
    }

    /// Returns the issuer of the next certificate.
    ///
    /// # Errors
    /// A message on why none can be issued.
    pub fn source(&self) -> Result<Source, FieldProblem> {
        let catalog = &self.fleet.catalog;
        let names = self.names.as_ref().map_err(FieldProblem::clone)?;
        if self.nodes.is_empty() {
            let message = "none of its nodes is a member of the cluster: choose other nodes";
            return Err(FieldProblem::at("nodes", message));
        }
        match &self.spec.issuer {
            Issuer::Acme { account, plugin, profile } => {
                let directory = self.usable_account(account, plugin, names)?.directory.clone();
                Ok(Source::Acme { directory, account: account.clone(), profile: profile.clone() })
            }
            &Issuer::Internal { lifetime } => {
                let authority =
                    catalog.authority().map_err(|why| FieldProblem::general(why.to_string()))?;
                Ok(Source::Internal { generation: authority.generation(), lifetime })
            }
            Issuer::Manual => Err(FieldProblem::at(
                "account",
                "it is not renewed automatically: import a new one, or give it an account",
            )),
        }
    }

    /// Returns an account, if it can order `names` with the plugin called `name`.
    fn usable_account(
        &self,
        account: &str,
        name: &str,
        names: &[String],
    ) -> Result<&'f Account, FieldProblem> {
        let catalog = &self.fleet.catalog;
        let acme_account =
            catalog.account(account).map_err(|why| FieldProblem::at("account", why.to_string()))?;
        let plugin =
            catalog.plugin(name).map_err(|why| FieldProblem::at("plugin", why.to_string()))?;

        if acme_account.deactivated {
            let message = format!(
                "the ACME account {account} is deactivated: choose another account for this \
                 certificate"
            );
            return Err(FieldProblem::at("account", message));
        }
        if let Some(wrong) = names.iter().find(|name| !plugin.can_validate(name)) {
            let other = if plugin.is_dns() { "an HTTP" } else { "a DNS" };
            let message = format!("the plugin {name} cannot validate {wrong}: use {other} plugin");
            return Err(FieldProblem::at("plugin", message));
        }
        if !self.nodes.iter().any(|node| plugin.can_order(node)) {
            let message = format!("the plugin {name} is disabled, or is limited to other nodes");
            return Err(FieldProblem::at("plugin", message));
        }
        Ok(acme_account)
    }

    /// Returns the certificate's challenge plugin.
    pub fn plugin(&self) -> Option<&'f Plugin> {
        let Issuer::Acme { plugin, .. } = &self.spec.issuer else { return None };
        self.fleet.catalog.plugin(plugin).ok()
    }

    /// Returns why a new certificate is needed, and from when.
    pub fn renewal_reason_and_time(&self) -> (Reason, u64) {
        // Cap the change time at the present, so that a writer whose clock is ahead cannot delay
        // the renewal.
        let since_ms = self.fleet.wait_start_ms(self.changed_ms()).min(self.fleet.now_ms);
        let Some(issued) = &self.record.issued else { return (Reason::Missing, since_ms) };
        let has_other_source = issued.source != Source::Imported
            && self.source().is_ok_and(|source| source != issued.source);
        // Detect a certificate that is not valid yet because the internal CA signed it with a clock
        // that was ahead.
        let is_early = matches!(issued.source, Source::Internal { .. })
            && !self.fleet.is_plausible_timestamp(issued.leaf.from_ms);
        if self.renewal_requested_ms() > issued.fulfils
            || self.record.revocation_outcome() == Some(&Outcome::Done)
        {
            (Reason::Asked, since_ms)
        } else if issued.ordered != self.names_hash()
            || has_other_source
            || is_early
            || issued.key.kind.is_some_and(|kind| kind != self.spec.key_type)
            || !issued.key.nodes.is_subset(&self.nodes)
        {
            (Reason::Changed, since_ms)
        } else {
            (Reason::Age, issued.renewal_ms(self.record.window.as_ref()))
        }
    }

    /// Returns when the next attempt is due. A minority partition leaves renewal to the majority
    /// until three quarters of the lifetime have passed.
    pub fn attempt_ms(&self) -> u64 {
        let (reason, mut due_ms) = self.renewal_reason_and_time();
        let away = self.nodes.iter().filter(|node| self.fleet.away.contains_key(node)).count();
        if let (Reason::Age, Some(issued)) = (reason, &self.record.issued)
            && 2 * away > self.nodes.len()
        {
            // If the CA wants a renewal before 45% of the lifetime, it is probably about to revoke
            // the certificate, so wait one day at most.
            let latest_ms = if due_ms < issued.leaf.at_ms(450) {
                due_ms.saturating_add(DAY_MS)
            } else {
                u64::MAX
            };
            due_ms = due_ms.max(issued.leaf.at_ms(URGENT_PERMILLE).min(latest_ms));
        }
        let pause_ms = self.pause().map_or(0, |failure| failure.pause_ms);
        due_ms.max(pause_ms).max(self.last_failure().map_or(0, |failure| failure.retry_ms))
    }

    /// Returns the earliest time at which this node can begin a renewal after a member came back at
    /// `returned_ms`. When a partition heals, the other side appears online before its records
    /// arrive, and it might already have renewed a shared certificate. A non-urgent renewal
    /// therefore waits for those records.
    pub fn caught_up_ms(&self, returned_ms: u64) -> u64 {
        let can_wait = self.nodes.len() > 1 && self.renewal_reason_and_time().0 == Reason::Age;
        match &self.record.issued {
            Some(issued) if can_wait => {
                (returned_ms + CATCHING_UP_MS).min(issued.leaf.at_ms(URGENT_PERMILLE))
            }
            _ => 0,
        }
    }

    /// Returns the latest failure, unless the settings have changed or a user requested a retry
    /// since.
    pub fn last_failure(&self) -> Option<&'f FailedAttempt> {
        self.record.failure.as_ref().filter(|failure| {
            failure.basis == self.retry_trigger_hash()
                && self.fleet.is_plausible_timestamp(failure.at_ms)
        })
    }

    /// Returns the latest failure if the CA responded to it by pausing the current account.
    pub fn pause(&self) -> Option<&'f FailedAttempt> {
        self.fleet.failure_with_pause(self.record, self.spec.account()?)
    }

    /// Returns the key prepared for the next certificate, if it has the right type and exactly the
    /// nodes listed in the spec have it.
    pub fn next_key(&self) -> Option<&'f Key> {
        self.record.next.as_ref().filter(|key| {
            key.kind == Some(self.spec.key_type)
                && self.record.next_by.is_some_and(|node| self.nodes.contains(&node))
                && key.nodes.is_subset(&self.nodes)
                && key.nodes.is_superset(&self.recipients())
        })
    }

    /// Returns the certificate's nodes for which this node can encrypt a private key: itself, and
    /// those that have published a public encryption key.
    pub fn recipients(&self) -> BTreeSet<NodeId> {
        let Fleet { me, roster, .. } = self.fleet;
        let mut nodes = self.nodes.clone();
        nodes.retain(|id| {
            id == me || roster.member(id).is_some_and(|member| member.sealing.is_some())
        });
        nodes
    }

    /// Returns the time at which the order counts as stalled, so that another node can take it
    /// over. Returns `u64::MAX` while the order waits for its permit.
    pub(super) fn stall_deadline_ms(&self) -> u64 {
        let (Some(order), Some(permit)) = (&self.record.order, self.record.permit) else {
            return u64::MAX;
        };
        let stepped_ms = order.at_ms.max(permit.at_ms);
        if self.fleet.is_plausible_timestamp(stepped_ms) {
            stepped_ms + self.attempt_timeout_ms()
        } else {
            0
        }
    }

    /// Returns the timeout of an attempt, in milliseconds. It includes one minute per DNS record,
    /// because a DNS hook can take that long.
    pub fn attempt_timeout_ms(&self) -> u64 {
        let Some(plugin) = self.plugin() else { return STALL_MS };
        let records = match &self.names {
            Ok(names) if plugin.is_dns() => names.len() as u64,
            _ => 0,
        };
        let rounds = records.div_ceil(plugin.challenges_at_once() as u64).max(1);
        STALL_MS
            + records * MINUTE_MS
            + rounds * (plugin.validation_delay + plugin.self_check_timeout) * SECOND_MS
    }

    /// Returns how many nodes rank before this one for ordering. After a failure the next node goes
    /// first, because it may be able to reach the CA.
    fn ordering_rank(&self) -> Option<usize> {
        let candidates = self.nodes.iter().copied().filter(|node| self.is_ordering_candidate(node));
        let mut nodes = rank_nodes_for_job(&self.slot.name, candidates);
        let first = self.record.order.as_ref().and_then(|order| {
            let holder = nodes.iter().position(|node| *node == order.holder)?;
            Some(if order.attempt.is_some() { holder } else { (holder + 1) % nodes.len() })
        });
        nodes.rotate_left(first.unwrap_or(0));
        nodes.iter().position(|node| *node == self.fleet.me)
    }

    fn is_ordering_candidate(&self, node: &NodeId) -> bool {
        self.nodes.contains(node)
            && self.plugin().is_none_or(|plugin| plugin.can_order(node))
            && self.takeover_ms(node).is_none_or(|at_ms| at_ms > self.fleet.now_ms)
    }

    /// Returns when the others take over from `node`, or `None` if it is online.
    fn takeover_ms(&self, node: &NodeId) -> Option<u64> {
        Some(self.fleet.away.get(node)? + self.spec.takeover * SECOND_MS)
    }

    fn next_takeover_ms(&self) -> u64 {
        let takeovers = self.nodes.iter().filter_map(|node| self.takeover_ms(node));
        takeovers.filter(|at_ms| *at_ms > self.fleet.now_ms).min().unwrap_or(u64::MAX)
    }

    /// Returns the time of the last change that may require a new certificate.
    pub fn changed_ms(&self) -> u64 {
        let holders = self.record.issued.iter().flat_map(|issued| &issued.key.nodes);
        let departures = holders.filter_map(|node| self.fleet.roster.member(node)?.ending());
        let times = self.change_times().into_iter().chain(departures.map(|ending| ending.at_ms));
        times.fold(self.record.changed_ms, u64::max)
    }

    /// Returns the last change times of the spec, the plugin and the issuer.
    fn change_times(&self) -> [u64; 3] {
        let catalog = &self.fleet.catalog;
        let (plugin, issuer) = match &self.spec.issuer {
            Issuer::Acme { account, plugin, .. } => (
                catalog.plugins.get(plugin.as_str()).map(|plugin| plugin.changed_ms),
                catalog.accounts.get(account.as_str()).map(|account| account.changed_ms),
            ),
            _ => (None, catalog.ca.as_ref().map(|ca| ca.changed_ms)),
        };
        let spec_ms = catalog.specs.get(self.slot.name.as_str()).map(|spec| spec.changed_ms);
        [spec_ms, plugin, issuer].map(Option::unwrap_or_default)
    }

    /// Returns when a user last requested a renewal, for this node or for all.
    pub fn renewal_requested_ms(&self) -> u64 {
        self.record.renew.max(self.fleet.catalog.record(&self.slot.of(None)).renew)
    }

    /// Returns a hash that changes when a failed attempt should be retried immediately.
    pub fn retry_trigger_hash(&self) -> u64 {
        let shared_retry_ms = self.fleet.catalog.record(&self.slot.of(None)).retry;
        digest(&(
            self.change_times(),
            self.renewal_requested_ms(),
            self.record.retry,
            shared_retry_ms,
        ))
    }

    pub(super) fn order_inputs_hash(&self, key: &Key) -> u64 {
        digest(&(with_message(&self.names), with_message(&self.source()), &key.id))
    }

    pub(super) fn names_hash(&self) -> u64 {
        digest(&with_message(&self.names))
    }
}

/// Reduces a problem to its message, which is the form that the hashes in stored records cover.
fn with_message<T>(result: &Result<T, FieldProblem>) -> Result<&T, &str> {
    result.as_ref().map_err(|problem| problem.message.as_str())
}
