//! What a node has to do for one certificate.
//!
//! A node orders its own certificate. Of a shared one the named nodes take turns, by rendezvous hashing. The next
//! one goes on when the holder has been down for `takeover` seconds, or has made no step for ten minutes.

use std::collections::BTreeSet;

use peerage_types::id::NodeId;

use super::fleet::{SETTLING_MS, ranked};
use super::{
    DAY_MS, Fleet, Issuer, Key, MINUTE_MS, Outcome, Plugin, Record, SECOND_MS, Shape, Slot, Source,
    Spec, Trouble, digest,
};

/// For how long an order may make no step.
const STALL_MS: u64 = 10 * MINUTE_MS;

/// How long the records of a node that is back may take to arrive.
const CATCHING_UP_MS: u64 = 5 * SECOND_MS;

/// What a node has to do next for a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// Nothing until then (milliseconds since 1970), unless something changes.
    Rest(u64),
    /// Make and commit the key for the next certificate.
    MakeKey,
    /// Give the key in force to nodes that were named since.
    ShareKey,
    /// Commit the intent to order.
    Enqueue,
    /// Work on the order, which is permitted.
    Order,
    /// Close an order that is not needed any more.
    Cancel,
    /// Sign with the Data Center's CA.
    Sign,
    /// Ask the CA to revoke the certificate in force.
    Revoke,
}

/// Why a new certificate is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// There is none.
    Missing,
    /// A person asked for it, or revoked the one in force.
    Asked,
    /// Its settings have changed, or a node that has its key is not named any more.
    Changed,
    /// Its time has come.
    Age,
}

/// One certificate in its fleet.
#[derive(Debug)]
pub struct Case<'f> {
    /// The fleet.
    pub fleet: &'f Fleet,
    /// Its place.
    pub slot: Slot,
    /// What is wanted.
    pub spec: &'f Spec,
    /// How far it has come.
    pub record: &'f Record,
    /// The names that it is to have, or why it can have none.
    pub names: Result<Vec<String>, String>,
    /// The nodes that get it.
    pub nodes: BTreeSet<NodeId>,
}

impl Fleet {
    /// The certificate of a slot; `None` where no setting wants it.
    pub fn case(&self, slot: &Slot) -> Option<Case<'_>> {
        self.case_with(slot, self.catalog.spec(&slot.name).ok()?)
    }

    /// As [`case`](Self::case), with a setting that is not written yet.
    pub fn case_with<'f>(&'f self, slot: &Slot, spec: &'f Spec) -> Option<Case<'f>> {
        let member = slot.node.and_then(|node| self.roster.member(&node));
        let nodes = match (spec.shape, slot.node) {
            (Shape::Shared, None) => spec.members(&self.roster).map(|member| member.id).collect(),
            (Shape::Shared, Some(_)) => return None,
            _ => [member.filter(|member| spec.is_for(member, &self.roster))?.id].into(),
        };
        let names = spec.names_of(member, self.catalog.authority().ok());
        let record = self.catalog.record(slot);
        Some(Case { fleet: self, slot: slot.clone(), spec, record, names, nodes })
    }
}

impl<'f> Case<'f> {
    /// What the node that looks has to do.
    pub fn duty(&self) -> Duty {
        let Fleet { me, now_ms, started_ms, .. } = *self.fleet;
        let is_old_news = self.nodes.len() > 1 && self.changed_ms() < started_ms;
        if is_old_news && now_ms < started_ms + SETTLING_MS {
            return Duty::Rest(started_ms + SETTLING_MS);
        }
        if let Some(duty) = self.keeping() {
            return duty;
        }
        let attempt = self.record.order.as_ref().filter(|order| order.attempt.is_some());
        let own = attempt.filter(|order| order.holder == me);
        let (Ok(source), Some(rank), false) = (self.source(), self.rank(), self.spec.disable)
        else {
            return own.map_or(Duty::Rest(u64::MAX), |_| Duty::Cancel);
        };
        let due_ms = self.attempt_ms();
        if own.is_some() && (due_ms > now_ms || self.spec.account().is_none()) {
            return Duty::Cancel;
        }
        let is_held = attempt.is_some_and(|order| self.is_candidate(&order.holder));
        let turn_ms = match (rank as u64, is_held) {
            (0, _) => due_ms,
            (rank, true) => self.stalls_ms().max(due_ms).saturating_add((rank - 1) * STALL_MS),
            (rank, false) => due_ms.max(started_ms).saturating_add(rank * STALL_MS),
        };
        let has_turn = turn_ms <= now_ms;
        let (is_acme, key) = (matches!(source, Source::Acme { .. }), self.next_key());
        match (own, key) {
            _ if !is_acme && has_turn => Duty::Sign,
            (_, None) if is_acme && (has_turn || rank == 0) => Duty::MakeKey,
            (Some(order), Some(key))
                if order.subject == self.subject(key) && self.stalls_ms() > now_ms =>
            {
                self.record.permit.map_or(Duty::Rest(u64::MAX), |_| Duty::Order)
            }
            _ if has_turn => Duty::Enqueue,
            _ => Duty::Rest(turn_ms.min(self.next_takeover_ms())),
        }
    }

    /// What the keeper has to do with the certificate in force.
    fn keeping(&self) -> Option<Duty> {
        let key = &self.record.issued.as_ref()?.key;
        let is_asked = self.record.revoked() == Some(&Outcome::Asked);
        let duty = match is_asked {
            true => Duty::Revoke,
            false if !self.recipients().is_subset(&key.nodes) => Duty::ShareKey,
            false => return None,
        };
        self.is_keeper().then_some(duty)
    }

    /// Whether this node looks after the certificate in force: the first present node that has its key does.
    pub fn is_keeper(&self) -> bool {
        let Some(issued) = &self.record.issued else { return false };
        let have = issued.key.nodes.intersection(&self.nodes).copied();
        let present = have.filter(|node| !self.fleet.away.contains_key(node));
        ranked(&self.slot.name, present).first() == Some(&self.fleet.me)
    }

    /// Where its next certificate comes from.
    ///
    /// # Errors
    /// Why it can get none, in words.
    pub fn source(&self) -> Result<Source, String> {
        let (catalog, names) = (&self.fleet.catalog, self.names.as_ref()?);
        if self.nodes.is_empty() {
            return Err("none of its nodes is a member: name other nodes".to_owned());
        }
        let (account, name, profile) = match &self.spec.issuer {
            Issuer::Acme { account, plugin, profile } => (account, plugin, profile.clone()),
            &Issuer::Internal { lifetime } => {
                let generation = catalog.authority()?.generation();
                return Ok(Source::Internal { generation, lifetime });
            }
            Issuer::Manual => {
                return Err("nobody renews it: import a new one, or give it an account".to_owned());
            }
        };
        let (said, plugin) = (catalog.account(account)?, catalog.plugin(name)?);
        let is_unprovable = |name: &&String| match plugin.is_dns() {
            true => name.parse::<std::net::IpAddr>().is_ok(),
            false => name.starts_with('*'),
        };
        if said.deactivated {
            Err(format!("the account {account} is deactivated: give it another account"))
        } else if let Some(wrong) = names.iter().find(is_unprovable) {
            let other = if plugin.is_dns() { "an HTTP" } else { "a DNS" };
            Err(format!("the plugin {name} cannot prove {wrong}: that takes {other} plugin"))
        } else if !self.nodes.iter().any(|node| plugin.lets_order(node)) {
            Err(format!("the plugin {name} is turned off, or is for other nodes"))
        } else {
            Ok(Source::Acme {
                directory: said.directory.clone(),
                account: account.clone(),
                profile,
            })
        }
    }

    /// Its plugin.
    pub fn plugin(&self) -> Option<&'f Plugin> {
        let Issuer::Acme { plugin, .. } = &self.spec.issuer else { return None };
        self.fleet.catalog.plugin(plugin).ok()
    }

    /// Why it needs a new certificate, and from when on.
    pub fn need(&self) -> (Reason, u64) {
        // The clock of the writer may be ahead, and must not delay the work.
        let since_ms = self.changed_ms().min(self.fleet.now_ms);
        let Some(issued) = &self.record.issued else { return (Reason::Missing, since_ms) };
        let has_other_source = issued.source != Source::Imported
            && self.source().is_ok_and(|source| source != issued.source);
        // The own CA signed it by a clock that was ahead, so it is not valid yet.
        let is_early = matches!(issued.source, Source::Internal { .. })
            && !self.fleet.is_credible(issued.leaf.from_ms);
        if self.asked_ms() > issued.fulfils || self.record.revoked() == Some(&Outcome::Done) {
            (Reason::Asked, since_ms)
        } else if issued.ordered != digest(&self.names)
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

    /// When the next attempt is due. A side that sees less than half of the nodes leaves a renewal to the other side
    /// until three quarters of the life have passed.
    pub fn attempt_ms(&self) -> u64 {
        let (reason, mut due_ms) = self.need();
        let away = self.nodes.iter().filter(|node| self.fleet.away.contains_key(node)).count();
        if let (Reason::Age, Some(issued)) = (reason, &self.record.issued)
            && 2 * away > self.nodes.len()
        {
            // A CA that wants it renewed so early is about to revoke it.
            let latest_ms = if due_ms < issued.leaf.at_ms(450) {
                due_ms.saturating_add(DAY_MS)
            } else {
                u64::MAX
            };
            due_ms = due_ms.max(issued.leaf.at_ms(750).min(latest_ms));
        }
        let pause_ms = self.pause().map_or(0, |trouble| trouble.pause_ms);
        due_ms.max(pause_ms).max(self.trouble().map_or(0, |trouble| trouble.retry_ms))
    }

    /// From when on this node may begin a renewal, after a member came back at `returned_ms`. After a partition the
    /// other side is seen before its records arrive, and it may have renewed a shared certificate. So a renewal that is
    /// not urgent waits for those records.
    pub fn caught_up_ms(&self, returned_ms: u64) -> u64 {
        let can_wait = self.nodes.len() > 1 && self.need().0 == Reason::Age;
        let issued = self.record.issued.as_ref().filter(|_| can_wait);
        issued.map_or(0, |issued| (returned_ms + CATCHING_UP_MS).min(issued.leaf.at_ms(750)))
    }

    /// The latest failure, unless settings have changed since, or a person asked for another attempt.
    pub fn trouble(&self) -> Option<&'f Trouble> {
        let counts = |it: &&Trouble| it.basis == self.basis() && self.fleet.is_credible(it.at_ms);
        self.record.trouble.as_ref().filter(counts)
    }

    /// The latest failure, if the CA of its present account caused it.
    pub fn pause(&self) -> Option<&'f Trouble> {
        self.fleet.pause_in(self.record, self.spec.account()?)
    }

    /// The key for the next certificate, if it is of the right type and exactly the named nodes have it.
    pub fn next_key(&self) -> Option<&'f Key> {
        let fits = |key: &&Key| {
            key.kind == Some(self.spec.key_type)
                && self.record.next_by.is_some_and(|node| self.nodes.contains(&node))
                && key.nodes.is_subset(&self.nodes)
                && key.nodes.is_superset(&self.recipients())
        };
        self.record.next.as_ref().filter(fits)
    }

    /// The named nodes for which this node can seal a key.
    pub fn recipients(&self) -> BTreeSet<NodeId> {
        let Fleet { me, roster, .. } = self.fleet;
        let can =
            |id: &&NodeId| *id == me || roster.member(id).is_some_and(|m| m.sealing.is_some());
        self.nodes.iter().filter(can).copied().collect()
    }

    /// When an order that makes no more steps is taken from its holder. One that waits for its permit is not.
    pub(super) fn stalls_ms(&self) -> u64 {
        let (Some(order), Some(permit)) = (&self.record.order, self.record.permit) else {
            return u64::MAX;
        };
        let stepped_ms = order.at_ms.max(permit.at_ms);
        if self.fleet.is_credible(stepped_ms) { stepped_ms + self.patience_ms() } else { 0 }
    }

    /// How long an attempt may take, in milliseconds. A hook may take a minute for each record in DNS.
    pub fn patience_ms(&self) -> u64 {
        let Some(plugin) = self.plugin() else { return STALL_MS };
        let records = self.names.iter().flatten().filter(|_| plugin.is_dns()).count() as u64;
        STALL_MS
            + records * MINUTE_MS
            + (plugin.validation_delay + plugin.self_check_timeout) * SECOND_MS
    }

    /// How many nodes order before this one. After a failure the next node tries: it may reach the CA.
    fn rank(&self) -> Option<usize> {
        let candidates = self.nodes.iter().copied().filter(|node| self.is_candidate(node));
        let mut nodes = ranked(&self.slot.name, candidates);
        let first = self.record.order.as_ref().and_then(|order| {
            let holder = nodes.iter().position(|node| *node == order.holder)?;
            Some((holder + usize::from(order.attempt.is_none())) % nodes.len())
        });
        nodes.rotate_left(first.unwrap_or(0));
        nodes.iter().position(|node| *node == self.fleet.me)
    }

    fn is_candidate(&self, node: &NodeId) -> bool {
        self.nodes.contains(node)
            && self.plugin().is_none_or(|plugin| plugin.lets_order(node))
            && self.takeover_ms(node).is_none_or(|at_ms| at_ms > self.fleet.now_ms)
    }

    fn takeover_ms(&self, node: &NodeId) -> Option<u64> {
        Some(self.fleet.away.get(node)? + self.spec.takeover * SECOND_MS)
    }

    fn next_takeover_ms(&self) -> u64 {
        let all = self.nodes.iter().filter_map(|node| self.takeover_ms(node));
        all.filter(|at_ms| *at_ms > self.fleet.now_ms).min().unwrap_or(u64::MAX)
    }

    /// When anything changed last that may call for a new certificate.
    pub fn changed_ms(&self) -> u64 {
        let holders = self.record.issued.iter().flat_map(|issued| &issued.key.nodes);
        let ended = holders.filter_map(|node| self.fleet.roster.member(node)?.ending());
        let all = self.stamps().into_iter().chain(ended.map(|ending| ending.at_ms));
        all.fold(self.record.changed_ms, u64::max)
    }

    /// When its setting, its plugin and its issuer changed last.
    fn stamps(&self) -> [u64; 3] {
        let catalog = &self.fleet.catalog;
        let (plugin, issuer) = match &self.spec.issuer {
            Issuer::Acme { account, plugin, .. } => (
                catalog.plugins.get(plugin.as_str()).map(|it| it.changed_ms),
                catalog.accounts.get(account.as_str()).map(|it| it.changed_ms),
            ),
            _ => (None, catalog.ca.as_ref().map(|it| it.changed_ms)),
        };
        let own = catalog.specs.get(self.slot.name.as_str()).map(|it| it.changed_ms);
        [own, plugin, issuer].map(Option::unwrap_or_default)
    }

    /// When a person last asked for a new certificate, of this node or of all.
    pub fn asked_ms(&self) -> u64 {
        self.record.renew.max(self.fleet.catalog.record(&self.slot.of(None)).renew)
    }

    /// Changes when a failed attempt is worth repeating at once.
    pub fn basis(&self) -> u64 {
        let of_all = self.fleet.catalog.record(&self.slot.of(None)).retry;
        digest(&(self.stamps(), self.asked_ms(), self.record.retry, of_all))
    }

    pub(super) fn subject(&self, key: &Key) -> u64 {
        digest(&(&self.names, self.source(), &key.id))
    }
}
