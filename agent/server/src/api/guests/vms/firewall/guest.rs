//! Handlers for the firewall of one guest. They run on its node, unless that is offline.

use std::collections::BTreeSet;

use peerage_access_proto::{Caller, Privilege};
use peerage_api::cluster::members::MemberState;
use peerage_api::firewall::{
    Action, ChangeGuestFirewall, DefinitionKind, Direction, FirewallChange, FirewallState,
    GetGuestFirewall, GuestFirewall, ListedRule, Origin, Peer, Rule, Switches,
};
use peerage_api::guests::Guest;
use peerage_api::guests::vms::{VmDetails, vm_resource};
use peerage_api::{ApiResult, ErrorCode};
use peerage_firewall::{ClaimKind, GuestCounters, Policy, Scope, Settings, pve};
use peerage_guest::vm::Difference;
use peerage_types::features::Feature;
use peerage_types::id::NodeId;

use super::names::Names;
use super::{describe_change, firewall_error};
use crate::api::failure::refused_error;
use crate::api::guests::vms::AUDIT;
use crate::api::guests::vms::replication::check_is_owner;
use crate::api::{Agent, Serve, Target};

impl Serve<GetGuestFirewall> for Agent {
    async fn serve(&self, caller: &Caller, request: GetGuestFirewall) -> ApiResult<GuestFirewall> {
        let uuid = request.uuid.to_string();
        let observed = match self.resolve_target(&request.node)? {
            Target::There(other) if self.lacks_firewall(other.id) => {
                let is_filtered = self.vms.firewall_facts().await?.is_filtered(&uuid);
                if is_filtered {
                    Err(refused_error("its node is too old, and filters nothing"))
                } else {
                    Ok(None)
                }
            }
            Target::There(other) => {
                let request = GetGuestFirewall { node: other.id.to_string(), ..request };
                match self.ask(caller, other, &request).await {
                    Err(error) if error.code == ErrorCode::NodeUnreachable => Err(error),
                    answer => return answer,
                }
            }
            Target::Here => {
                self.read_local_vm(caller, &request.uuid).await?;
                self.vms.observe_firewall(&request.uuid).await
            }
        };

        let mut facts = self.vms.firewall_facts().await?;
        let mut counters = None;
        let mut problem = None;
        let mut state = FirewallState::Off;
        let mut switches = facts.switches_of(&uuid);
        match observed {
            Ok(None) => {}
            Ok(Some((loaded, report))) => {
                facts = loaded;
                let local = report.guests.iter().find(|guest| guest.uuid == uuid);
                switches = local.map_or(switches, |guest| guest.switches);
                if facts.policy.is_filtered(&uuid, switches) || report.problem.is_some() {
                    state = match (&report.problem, &report.counters) {
                        (Some(_), _) => FirewallState::Failed,
                        (None, Some(_)) => FirewallState::Active,
                        (None, None) => FirewallState::Idle,
                    };
                }
                (problem, counters) = (report.problem, report.counters);
            }
            Err(error) => (state, problem) = (FirewallState::Unknown, Some(error.message)),
        }

        let names = Names { facts: &facts, visibility: &self.visibility_filter(caller) };
        Ok(GuestFirewall {
            switches,
            state,
            problem,
            rules: list_rules(&names, &uuid, switches, counters.as_ref()),
            addresses: facts.routable_addresses(&uuid),
            drops: counters.map(|counters| counters.drops).unwrap_or_default(),
            warnings: find_warnings(&names, &uuid, switches),
        })
    }
}

/// Lists the Data Center's rules that select a guest, and all of its own, each before those of its group.
fn list_rules(
    names: &Names<'_>,
    uuid: &str,
    switches: Switches,
    counters: Option<&GuestCounters>,
) -> Vec<ListedRule> {
    let policy = &names.facts.policy;
    let loaded_count = policy.effective_rules(uuid, switches).len();
    let effective = policy.effective_rules(uuid, Switches { enabled: true, ..switches });
    let mut counted = Vec::new();
    for (index, rule) in effective.iter().enumerate() {
        let counters = counters.filter(|_| index < loaded_count);
        let packets =
            counters.map(|counters| counters.rules.get(&index).copied().unwrap_or_default());
        counted.push(ListedRule { packets, ..names.of_effective(rule) });
    }

    let own = policy.settings.guests.get(uuid).map(|list| &list.entries[..]).unwrap_or_default();
    let inherited = names.list(Origin::DataCenter, &policy.settings.rules.entries);
    let inherited = inherited.into_iter().map(|entry| ListedRule { id: None, ..entry });
    let mut rules = Vec::new();
    for entry in inherited.chain(names.list(Origin::Guest, own)) {
        let is_of_entry =
            |rule: &mut ListedRule| (rule.origin, rule.number) == (entry.origin, entry.number);
        let expanded = Vec::from_iter(counted.extract_if(.., is_of_entry));
        if entry.origin == Origin::DataCenter && expanded.is_empty() {
            continue;
        }
        let is_include = entry.rule.action == Action::Include;
        rules.push(ListedRule { packets: expanded.iter().map(|rule| rule.packets).sum(), ..entry });
        rules.extend(expanded.into_iter().filter(|_| is_include));
    }
    rules.extend(counted.into_iter().filter(|_| switches.enabled));
    rules
}

fn find_warnings(names: &Names<'_>, uuid: &str, switches: Switches) -> Vec<String> {
    let policy = &names.facts.policy;
    let name = names.of_guest(uuid);
    let mut warnings = Vec::new();
    if let Some(own) = policy.settings.guests.get(uuid) {
        if !switches.enabled {
            warnings.push(off_warning(&name));
        }
        if own.has_conflict {
            warnings.push(
                "its rules were edited on both sides of a partition, and all that either side drops is \
                 dropped: check them, and change any one"
                    .to_owned(),
            );
        }
        for peer in own.entries.iter().flat_map(|rule| &rule.peers) {
            if matches!(peer, Peer::Guest(other) if !names.facts.is_hosted(other)) {
                warnings.push(format!("a rule names {peer}, which no node has any more"));
            }
        }
        for error in
            own.entries.iter().filter_map(|rule| policy.settings.check_definitions(rule).err())
        {
            warnings
                .push(format!("a rule allows less or drops more than it says, because {error}"));
        }
    }

    let Some((_, claims)) = names.facts.latest(uuid).filter(|_| switches.checks_sources()) else {
        return warnings;
    };
    let held = policy.guests.get(uuid).map(|member| &member.addresses[..]).unwrap_or_default();
    for (address, claim) in &claims.addresses {
        if claim.kind == ClaimKind::Gateway || held.contains(address) {
            continue;
        }
        let what = if peerage_firewall::is_link_local(address) {
            "MAC address".to_owned()
        } else {
            format!("address {address}")
        };
        let holder = claims
            .networks
            .iter()
            .find_map(|(_, network)| policy.ownership.holder(network, *address));
        warnings.push(match holder.filter(|holder| *holder != uuid) {
            Some(holder) => format!(
                "{name} cannot use its {what}, because {} had it first: give one of them another",
                names.find_guest(holder).unwrap_or("another guest".to_owned())
            ),
            None => format!(
                "{name} cannot use its {what}, which belongs to a gateway, a node or another vnet"
            ),
        });
    }
    warnings
}

/// Says why a new rule of a guest has no effect.
fn why_idle(policy: &Policy, guest: &Guest, new: &Rule) -> Option<String> {
    let name = &guest.name;
    let cards = policy.guests.get(&guest.key).map(|known| &known.networks);
    if let Some((net, cards)) = new.net.zip(cards)
        && cards.iter().all(|(index, _)| *index != net)
    {
        return Some(format!("{name} has no card net{net}, so the rule does nothing"));
    }

    let rules =
        policy.effective_rules(&guest.key, Switches { enabled: true, ..Switches::default() });
    let mut inherited = rules.iter().filter(|effective| effective.origin == Origin::DataCenter);
    if let Some(first) = inherited.find(|first| policy.settings.overrules(&first.rule, new)) {
        let number = first.number;
        return Some(format!(
            "rule {number} of the Data Center comes first, and decides otherwise"
        ));
    }

    let mut outbound = rules.iter().filter(|effective| effective.rule.direction == Direction::Out);
    let drops = outbound.any(|effective| effective.rule.action == Action::Drop);
    let allows_out = (new.action, new.direction) == (Action::Allow, Direction::Out);
    (allows_out && !drops).then(|| {
        format!(
            "everything may go out, until `peerage firewall drop {name} any --out` drops the rest"
        )
    })
}

fn off_warning(name: &str) -> String {
    format!(
        "the firewall of {name} is off, so its own rules do nothing: `peerage guest set {name} --firewall \
         true` turns it on"
    )
}

impl Serve<ChangeGuestFirewall> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: ChangeGuestFirewall,
    ) -> ApiResult<FirewallChange> {
        let owner = self.resolve_node_id(&request.node)?;
        let visibility = self.visibility_filter(caller);
        visibility.authorize(AUDIT.on(vm_resource(&request.node, &request.uuid)))?;
        self.check_has_firewall(owner)?;
        if let Target::There(other) = self.resolve_target(&request.node)?
            && self.is_online(owner)
        {
            let request = ChangeGuestFirewall { node: owner.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }

        let ChangeGuestFirewall { uuid, mut change, .. } = request;
        let guest = self.find_vm_on(caller, owner, &uuid).await?;
        let is_local = owner == self.node.id();
        let switches = if is_local {
            self.read_local_vm(caller, &uuid).await?.firewall
        } else {
            self.vms.firewall_facts().await?.switches_of(uuid.as_str())
        };
        if !visibility.may_modify_data_center() {
            // Tags are free for all, until a rule that crosses pools names them.
            for rule in &mut change.add {
                rule.confine_tags();
            }
        }
        let message = describe_change(&change, &guest.name);
        let mut warnings = Vec::from_iter((!switches.enabled).then(|| off_warning(&guest.name)));

        if change
            .add
            .iter()
            .flat_map(|rule| &rule.peers)
            .any(|peer| matches!(peer, Peer::PoolTag(_)))
        {
            warnings.push("a tag counts only among the guests of the same pool".to_owned());
        }
        self.resolve_rules(caller, &mut change.add).await?;
        let facts = self.vms.firewall_facts().await?;
        warnings.extend(change.add.iter().find_map(|rule| why_idle(&facts.policy, &guest, rule)));

        let id = uuid.clone();
        self.commit_locally(caller, move |replica, _, visibility| {
            check_is_owner(replica, visibility, Privilege::GuestModify, &guest, owner, &id)?;
            let scope = Scope::Guest(id.to_string());
            let rules = Settings::read_for(replica, &scope)
                .changed_rules(&scope, change)
                .map_err(firewall_error)?;
            Ok(scope.edits(replica, &rules))
        })
        .await?;
        if is_local {
            warnings.extend(self.vms.apply_firewall().await);
        }
        Ok(FirewallChange { message, warnings })
    }
}

impl Agent {
    /// Returns the rules for an imported guest, and adds to its plan what they lack in this cluster.
    pub(in crate::api::guests::vms) async fn complete_imported_rules(
        &self,
        plan: &mut VmDetails,
    ) -> ApiResult<Vec<Rule>> {
        let settings = &self.vms.firewall_facts().await?.policy.settings;
        // Proxmox VE applies this set to each filtered guest.
        if let Some((name, rule)) = pve::GuestFirewall::blacklist_rule()
            && plan.firewall.enabled
            && settings.has(DefinitionKind::Set, &name)
        {
            plan.imported_rules.insert(0, rule);
        }
        let named = BTreeSet::from_iter(plan.imported_rules.iter().flat_map(Rule::definitions));
        for (kind, name) in named.into_iter().filter(|(kind, name)| !settings.has(*kind, name)) {
            let effect = format!(
                "this cluster lacks that {kind}, so the guest's rules allow less or drop more until \
                 `peerage import proxmox` has brought it"
            );
            let difference = Difference::minor("firewall", format!("{kind}:{name}"), effect);
            plan.differences
                .push(Difference { needs_consent: plan.firewall.enabled, ..difference });
        }
        Ok(plan.imported_rules.clone())
    }

    fn lacks_firewall(&self, node: NodeId) -> bool {
        self.node
            .membership()
            .is_some_and(|membership| membership.lacks_feature(&node, Feature::Firewall))
    }

    /// Refuses a node of release 0.4.
    pub(in crate::api::guests::vms) fn check_has_firewall(&self, node: NodeId) -> ApiResult<()> {
        if self.lacks_firewall(node) {
            let name = self.node_name(&node);
            return Err(refused_error(format!(
                "{name} is too old for this: upgrade peerage there"
            )));
        }
        Ok(())
    }

    pub(super) fn is_online(&self, node: NodeId) -> bool {
        let mut nodes = self.all_nodes().into_iter();
        nodes.any(|known| known.id == node && known.state == MemberState::Alive)
    }
}
