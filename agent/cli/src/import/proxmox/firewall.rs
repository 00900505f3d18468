//! Imports the security groups, IP sets and aliases of `firewall/cluster.fw`, which guests' rules name.

use peerage_api::ApiError;
use peerage_api::firewall::{
    ChangeFirewallDefinition, ChangeFirewallRules, DefinitionKind, GetFirewall, Name, Peer,
    RuleChange,
};
use peerage_firewall::pve::ClusterFirewall;

use super::ConfigDir;
use crate::Client;
use crate::import::history::History;
use crate::import::report::{Outcome, Report};

const FILE: &str = "firewall/cluster.fw";

const GUEST_STEP: &str = "Each guest's own firewall rules come with `peerage guest import`.";

/// Adds what the cluster lacks, and leaves alone what it has.
///
/// # Errors
/// Only those that end the import.
pub(super) async fn import_firewall(
    dir: &ConfigDir,
    client: &Client,
    history: &mut History,
    report: &mut Report,
) -> Result<(), ApiError> {
    if dir.has_content("firewall/") {
        report.add_next_step(GUEST_STEP);
    }
    let ClusterFirewall { sets, groups, losses } =
        ClusterFirewall::parse(&dir.read_or_report(FILE, report));
    for loss in losses {
        report.skip(&format!("{FILE}: {}", loss.line), loss.effect);
    }
    if sets.is_empty() && groups.is_empty() {
        return Ok(());
    }
    let existing = match client.call(&GetFirewall {}).await {
        Ok(firewall) => firewall.definitions,
        Err(error) => return report.reject(FILE, error),
    };
    let is_new = |kind: DefinitionKind, name: &Name, history: &History, report: &mut Report| {
        let item = format!("firewall {kind} {name}");
        if existing.iter().any(|known| known.kind == kind && known.name == name.as_str()) {
            let is_ours = history.contains(&item);
            let reason = if is_ours { "" } else { "the cluster has one of that name" };
            report.record(if is_ours { Outcome::Unchanged } else { Outcome::Kept }, &item, reason);
            return None;
        }
        (!history.was_removed(&item, report)).then_some(item)
    };

    for (name, networks) in &sets {
        let Some(item) = is_new(DefinitionKind::Set, name, history, report) else { continue };
        let add = networks.iter().map(ToString::to_string).collect();
        let request = ChangeFirewallDefinition {
            kind: DefinitionKind::Set,
            name: name.clone(),
            add,
            remove: Vec::new(),
        };
        if report.send(&item, &request, client).await? {
            report.record(Outcome::Added, &item, "");
            history.insert(&item);
        }
    }
    for (name, rules) in groups {
        let Some(item) = is_new(DefinitionKind::Group, &name, history, report) else { continue };
        let mut peers = rules.iter().flat_map(|rule| &rule.peers);
        if let Some(peer) =
            peers.find(|peer| matches!(peer, Peer::Set(set) if !sets.contains_key(set)))
        {
            report.skip(
                &item,
                &format!("it names {peer}, which is not imported: guests with it drop everything"),
            );
            continue;
        }
        let change = RuleChange { add: rules, position: Some(1), ..RuleChange::default() };
        if report.send(&item, &ChangeFirewallRules { group: Some(name), change }, client).await? {
            report.record(Outcome::Added, &item, "");
            history.insert(&item);
        }
    }
    Ok(())
}
