//! Imports the security groups, IP sets and aliases of `firewall/cluster.fw`, which guests' rules name.

use peerage_api::ApiError;
use peerage_api::firewall::{
    ChangeFirewallDefinition, ChangeFirewallRules, ClusterFirewall, Definition, DefinitionKind,
    GetFirewall, Name, Peer, RuleChange, network_text,
};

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

    for (name, networks) in &sets {
        let add = Vec::from_iter(networks.iter().map(network_text));
        let Some(item) = check_new((DefinitionKind::Set, name), &add, &existing, history, report)
        else {
            continue;
        };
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
        let texts = Vec::from_iter(rules.iter().map(ToString::to_string));
        let Some(item) =
            check_new((DefinitionKind::Group, &name), &texts, &existing, history, report)
        else {
            continue;
        };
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

/// Returns the item's name in the report if it is to be added, and otherwise reports why not.
fn check_new(
    (kind, name): (DefinitionKind, &Name),
    entries: &[String],
    existing: &[Definition],
    history: &History,
    report: &mut Report,
) -> Option<String> {
    let item = format!("firewall {kind} {name}");
    let Some(known) =
        existing.iter().find(|known| known.kind == kind && known.name == name.as_str())
    else {
        return (!history.was_removed(&item, report)).then_some(item);
    };
    let rules = known.rules.iter().map(|listed| listed.rule.to_string());
    if rules.chain(known.entries.clone()).eq(entries.iter().cloned()) {
        report.record(Outcome::Unchanged, &item, "");
    } else {
        let reason = format!(
            "it differs from Proxmox VE's: compare with `peerage firewall show {kind}:{name}`"
        );
        report.record(Outcome::Kept, &item, &reason);
    }
    None
}
