//! Makes the host's network match a [`Plan`].
//!
//! It uses the host's `ip`, `bridge` and `nft` instead of a netlink crate: they match the running
//! kernel, their errors are those that administrators know, and they add nothing to the build. Only
//! devices in peerage's two device groups are changed or deleted.

mod dhcp;
mod firewall;
mod guest_ports;
mod links;
mod observe;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use peerage_base::atomic_file::Replacement;
use peerage_model::network::Plan;

use super::allowlist::FILE;

/// Directory for the saved plan and the DHCP leases. `peerage-network.service` names it too.
const STATE_DIR: &str = "/var/lib/peerage-network";

const PLAN_FILE: &str = "plan.json";

/// The first problem of each document, by ID.
type Problems = BTreeMap<String, String>;

/// Returns the state directory of the helper whose allowlist is `config`.
pub(super) fn state_dir(config: &Path) -> PathBuf {
    match config == Path::new(FILE) {
        true => STATE_DIR.into(),
        false => std::path::absolute(config).unwrap_or_default().with_file_name("network"),
    }
}

/// Returns the plan that was applied last.
pub(super) fn saved_plan(state_dir: &Path) -> Plan {
    let text = fs::read(state_dir.join(PLAN_FILE)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// Applies and saves a plan. A problem with one document does not stop the others.
pub(super) fn apply(plan: &Plan, state_dir: &Path) -> Result<Problems, String> {
    let failed = |error: io::Error| format!("{}: {error}", state_dir.display());
    fs::create_dir_all(state_dir).map_err(failed)?;
    // The unit at boot and the helper can run at the same time.
    let lock = fs::File::open(state_dir).map_err(failed)?;
    lock.lock().map_err(failed)?;
    let (previous, mut problems) = (saved_plan(state_dir), Problems::new());
    guest_ports::record(plan, &previous, state_dir)?;
    links::reconcile(plan, &previous, &mut problems)?;
    guest_ports::reattach(state_dir)?;
    let applied = applied_part(plan)?;
    firewall::reconcile(&applied, &previous, &mut problems);
    dhcp::reconcile(&applied, state_dir, &mut problems)?;
    if *plan != previous {
        save_plan(plan, state_dir).map_err(failed)?;
    }
    Ok(problems)
}

/// Returns the plan without the devices and gateways that were refused. Their rules would affect the
/// host's own networks.
fn applied_part(plan: &Plan) -> Result<Plan, String> {
    let (devices, mut plan) = (observe::devices()?, plan.clone());
    plan.links.retain_mut(|link| {
        let device = devices.iter().find(|it| it.is_owned() && it.ifname == link.name.as_str());
        let addresses = || device.into_iter().flat_map(|it| it.configured_addresses());
        link.subnets.retain(|subnet| addresses().any(|(ip, _)| ip == subnet.gateway.address()));
        device.is_some()
    });
    Ok(plan)
}

fn save_plan(plan: &Plan, state_dir: &Path) -> io::Result<()> {
    if plan.links.is_empty() {
        return fs::remove_file(state_dir.join(PLAN_FILE));
    }
    Replacement::new(state_dir.join(PLAN_FILE)).write(&serde_json::to_vec(plan)?)
}

fn report(problems: &mut Problems, document: &str, outcome: Result<(), String>) {
    if let Err(why) = outcome {
        problems.entry(document.to_owned()).or_insert(why);
    }
}
