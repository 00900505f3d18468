//! Keeps the kernel's packet filter in line with the guests' firewalls.
//!
//! The agent sends the cluster's [`Policy`], which is stored here. With the guests' specs, that is all
//! that a load needs, so libvirt's hook and the boot do without the agent. Whoever is about to connect a
//! guest loads first, and does not go on if that fails.

mod guard;
mod host;
mod kernel;

use std::fs;
use std::path::Path;

use peerage_base::atomic_file::Replacement;
use peerage_firewall::nft::{Host, Ruleset, counters_query, parse_counters};
use peerage_firewall::{FirewallReport, FirewallRequest, LocalGuest, Policy, Switches};
use peerage_guest::vm::{VmErrorKind, VmId};
use peerage_helper::program::run_with;
use peerage_helper::vms::CONTAINER_EXTENSION;
use peerage_vm::container::{Card, ContainerSpec};
use peerage_vm::domain::Domain;
use peerage_vm::format::{FIREWALL_FORMAT, NEWEST_FORMAT};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use serde::{Deserialize, Serialize};

pub use self::guard::{FIREWALL_GUARD, firewall_guard_main};
use self::kernel::{Check, Loaded};
use crate::channel::Channel;
use crate::error::{AtPath as _, OrLog as _, optional, run};
use crate::state::{StateDir, durable, migration_journal};

/// The name of the policy's file in the state directory.
const POLICY_FILE: &str = "firewall.policy";

/// What lasts only as long as the kernel's rules do.
const RUN_DIR: &str = "/run/peerage-firewall";

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredPolicy {
    format: u32,
    policy: Policy,
}

/// Stores the agent's policy, loads it, and reports what is in force.
pub(crate) fn apply(
    state: &StateDir,
    channel: &Channel,
    request: FirewallRequest,
) -> Result<FirewallReport> {
    let _lock = kernel::lock()?;
    // A request that the agent has given up must not replace a later policy.
    channel.check_cancelled()?;
    let policy = match request.policy {
        Some(policy) => store_policy(state, policy)?,
        None => read_policy(state)?,
    };
    let host = host::observe(state, &policy)?;
    let check = if request.verifies { Check::ReadBack } else { Check::Trust };
    let loaded = load(&policy, host.clone(), check);

    let mut report = FirewallReport { reserved: host.routers, ..FirewallReport::default() };
    report.reserved.extend(host.bridges.into_values().flat_map(|bridge| bridge.addresses));
    let observed = host.guests.iter().find(|guest| Some(&guest.uuid) == request.observed.as_ref());
    match (loaded, observed) {
        (Err(error), _) => report.problem = Some(error.message),
        (Ok(ruleset), Some(guest)) => report.counters = read_counters(&policy, &ruleset, guest)?,
        (Ok(_), None) => {}
    }

    // A guest's addresses are its former node's to publish, until the handover.
    let mut migrations = migration_journal::list(state)?;
    migrations.retain(|migration| !migration.phase.is_of_source() && !migration.phase.is_owner());
    report.guests = host.guests;
    report
        .guests
        .retain(|guest| migrations.iter().all(|arriving| arriving.vm.as_str() != guest.uuid));
    Ok(report)
}

/// Makes the kernel match the policy, and has that guarded. The caller has the lock.
fn load(policy: &Policy, host: Host, check: Check) -> Result<Ruleset> {
    let ruleset = kernel::load(policy, host, check)?;
    if !ruleset.summary.tables().is_empty() {
        guard::ensure_running().or_log("cannot start the guard of the firewall");
    }
    Ok(ruleset)
}

fn read_counters(
    policy: &Policy,
    ruleset: &Ruleset,
    guest: &LocalGuest,
) -> Result<Option<peerage_firewall::GuestCounters>> {
    if !guest.ports().any(|port| ruleset.summary.ports.contains(port)) {
        return Ok(None);
    }
    let has_rules = !policy.effective_rules(&guest.uuid, guest.switches).is_empty();
    let mut output = String::new();
    // nft 1.0.6 takes a file for JSON if it is to print JSON, and lists one object at a time.
    for command in counters_query(&guest.uuid, has_rules) {
        output += &run_with(&["nft", "--json", "--numeric", &command], "", &[])
            .map_err(|why| VmErrorKind::Failed.error(why))?;
    }
    Ok(Some(parse_counters(&output, guest)))
}

fn store_policy(state: &StateDir, policy: Policy) -> Result<Policy> {
    let path = state.0.join(POLICY_FILE);
    let stored = StoredPolicy { format: FIREWALL_FORMAT, policy };
    let json = serde_json::to_vec(&stored).at(POLICY_FILE)?;
    if fs::read(&path).ok().as_ref() != Some(&json) {
        durable::replace(Replacement::new(&path), &json, POLICY_FILE)?;
        state.sync()?;
    }
    Ok(stored.policy)
}

pub(crate) fn has_policy(state: &StateDir) -> bool {
    state.0.join(POLICY_FILE).exists()
}

/// Reads the stored policy. Before the agent has sent one, there are no rules.
fn read_policy(state: &StateDir) -> Result<Policy> {
    let path = state.0.join(POLICY_FILE);
    let Some(json) = optional(fs::read(&path).at(path.display()))? else {
        return Ok(Policy::default());
    };
    match serde_json::from_slice::<StoredPolicy>(&json) {
        Ok(stored) if stored.format <= NEWEST_FORMAT => Ok(stored.policy),
        _ => fail!(
            Refused,
            "{} cannot be read: start the agent, which writes it again",
            path.display()
        ),
    }
}

/// Loads the rules of all guests, for the sake of one. Fails only if that one is filtered. `note` leaves
/// what the load cannot find out itself, and is told whether the guest is filtered.
fn load_for(
    state: &StateDir,
    id: &VmId,
    switches: Switches,
    note: impl FnOnce(bool) -> Result<()>,
) -> Result<()> {
    let is_filtered = read_policy(state)?.is_filtered(id.as_str(), switches);
    if !is_filtered && !Path::new(RUN_DIR).exists() {
        return Ok(());
    }

    let _lock = kernel::lock()?;
    let result = note(is_filtered).and_then(|()| load_locked(state, is_filtered));
    match result {
        Err(why) if is_filtered => fail!(Failed, "its firewall cannot be loaded: {why}"),
        result => result.or_log("cannot load the firewall of the other guests"),
    }
    Ok(())
}

fn load_locked(state: &StateDir, is_needed: bool) -> Result<()> {
    if !is_needed && Loaded::read().is_none() {
        return Ok(());
    }
    let check = if is_needed { Check::Present } else { Check::Trust };
    let policy = read_policy(state)?;
    load(&policy, host::observe(state, &policy)?, check).map(drop)
}

/// Holds the frames of new tap devices back until [`connect_vm`], since the VM's own have no names yet.
pub(crate) fn prepare_vm(state: &StateDir, spec: &VmSpec) -> Result<()> {
    let note = |is_filtered| if is_filtered { host::note_start(&spec.id) } else { Ok(()) };
    load_for(state, &spec.id, spec.firewall, note).inspect_err(|_| {
        host::forget_note(&spec.id).or_log("cannot forget the start");
    })
}

/// Loads the rules for the ports that a VM has now.
pub(crate) fn connect_vm(state: &StateDir, spec: &VmSpec) -> Result<()> {
    load_for(state, &spec.id, spec.firewall, |_| Ok(()))
}

/// Ends what [`prepare_vm`] has begun, and loads the rules for the ports that the VM has now.
pub(crate) fn finish_vm_start(state: &StateDir, spec: &VmSpec, domain: &Domain) -> Result<()> {
    load_for(state, &spec.id, spec.firewall, |is_filtered| {
        if is_filtered {
            host::check_taps_are_known(&spec.id, domain)?;
        }
        host::forget_note(&spec.id)
    })
}

/// Removes the rules of a VM that has ended, whose ports' names another may get.
pub(crate) fn release_vm(state: &StateDir, id: &VmId) -> Result<()> {
    if !Path::new(RUN_DIR).exists() {
        return Ok(());
    }
    let _lock = kernel::lock()?;
    host::forget_note(id)?;
    load_locked(state, false)
}

/// Loads the rules for the cards that a container's engine is about to get, which its record may lack,
/// and for those that it is about to lose.
pub(crate) fn connect_container(
    state: &StateDir,
    spec: &ContainerSpec,
    leaving: &[Card],
) -> Result<()> {
    let cards = [&spec.cards, leaving].concat();
    load_for(state, &spec.id, spec.firewall, |_| {
        host::note_container(&ContainerSpec { cards, ..spec.clone() })
    })
}

/// Refuses a filtered guest that is about to arrive, unless this host can load rules.
pub(crate) fn check_loadable(state: &StateDir, id: &VmId, switches: Switches) -> Result<()> {
    if read_policy(state)?.is_filtered(id.as_str(), switches)
        && let Err(why) = run(&["nft", "--check", "add table bridge peerage_probe"])
    {
        fail!(Refused, "the target cannot load its firewall: {why}");
    }
    Ok(())
}

/// Returns the options that the cluster last knew a guest to have, or else the `saved` ones.
pub(crate) fn latest_switches(state: &StateDir, id: &VmId, saved: Switches) -> Result<Switches> {
    Ok(read_policy(state)?.guests.get(id.as_str()).map_or(saved, |known| known.switches))
}

/// Loads the containers' rules at boot. Returns those that must not start, because that has failed.
pub(crate) fn load_at_boot(state: &StateDir) -> Result<Vec<VmId>> {
    let policy = read_policy(state);
    let mut filtered = Vec::new();
    for id in state.list(CONTAINER_EXTENSION)? {
        let Ok(Some(spec)) = host::read_container_spec(state, &id) else { continue };
        let is_open =
            policy.as_ref().is_ok_and(|policy| !policy.is_filtered(id.as_str(), spec.firewall));
        if !is_open {
            filtered.push(id);
        }
    }
    if filtered.is_empty() {
        return Ok(filtered);
    }
    match kernel::lock().and_then(|_lock| load_locked(state, true)) {
        Ok(()) => Ok(Vec::new()),
        Err(error) => {
            tracing::warn!(%error, "cannot load the firewall");
            Ok(filtered)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_of_each_format_is_read_whole() {
        let golden: serde_json::Value =
            serde_json::from_str(include_str!("../golden/firewall-9.json")).unwrap();
        assert_eq!(
            serde_json::to_value(StoredPolicy::deserialize(&golden).unwrap()).unwrap(),
            golden
        );
    }
}
