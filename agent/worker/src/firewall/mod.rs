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
use peerage_firewall::nft::{Ruleset, counters_query, parse_counters};
use peerage_firewall::{FirewallReport, FirewallRequest, LocalGuest, Policy, Switches};
use peerage_guest::vm::{VmErrorKind, VmId};
use peerage_helper::program::run_with;
use peerage_helper::vms::CONTAINER_EXTENSION;
use peerage_vm::container::ContainerSpec;
use peerage_vm::format::{FIREWALL_FORMAT, NEWEST_FORMAT};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use serde::{Deserialize, Serialize};

pub use self::guard::{FIREWALL_GUARD, firewall_guard_main};
use self::kernel::{Check, Loaded};
use crate::container::record::Record;
use crate::error::{AtPath as _, OrLog as _, optional};
use crate::state::{StateDir, durable};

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
pub(crate) fn serve(state: &StateDir, request: FirewallRequest) -> Result<FirewallReport> {
    let _lock = kernel::lock()?;
    let policy = match request.policy {
        Some(policy) => store_policy(state, policy)?,
        None => read_policy(state)?,
    };
    let host = host::observe(state)?;
    let check = if request.verifies { Check::ReadBack } else { Check::Trust };
    let loaded = kernel::load(&policy, host.clone(), check);

    let mut report = FirewallReport { reserved: host.routers, ..FirewallReport::default() };
    report.reserved.extend(host.bridges.into_values().flat_map(|bridge| bridge.addresses));
    let observed = host.guests.iter().find(|guest| Some(&guest.uuid) == request.observed.as_ref());
    match (loaded, observed) {
        (Err(error), _) => report.problem = Some(error.message),
        (Ok(ruleset), Some(guest)) => report.counters = read_counters(&policy, &ruleset, guest)?,
        (Ok(_), None) => {}
    }
    report.guests = host.guests;
    Ok(report)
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
    kernel::load(&read_policy(state)?, host::observe(state)?, check).map(drop)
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
pub(crate) fn finish_vm_start(state: &StateDir, spec: &VmSpec) -> Result<()> {
    load_for(state, &spec.id, spec.firewall, |_| host::forget_note(&spec.id))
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

/// Loads the rules for the cards that a container's engine is about to get, which its record may lack.
pub(crate) fn connect_container(state: &StateDir, spec: &ContainerSpec) -> Result<()> {
    load_for(state, &spec.id, spec.firewall, |_| host::note_container(spec))
}

/// Loads the containers' rules at boot. Returns those that must not start, because that has failed.
pub(crate) fn load_at_boot(state: &StateDir) -> Result<Vec<VmId>> {
    let policy = read_policy(state);
    let mut filtered = Vec::new();
    for id in state.list(CONTAINER_EXTENSION)? {
        let Ok(Some(record)) = Record::read(state, &id) else { continue };
        let is_open = policy
            .as_ref()
            .is_ok_and(|policy| !policy.is_filtered(id.as_str(), record.spec.firewall));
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
