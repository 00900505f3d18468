//! Compares the host's network with a [`Plan`], and makes it match.
//!
//! It uses the host's `ip`, `bridge` and `nft` instead of a netlink crate: they match the running
//! kernel, their errors are those that administrators know, and they add nothing to the build. Only
//! devices in peerage's two device groups are changed or deleted.
//!
//! `run_pass` lists the steps. `safety` first withholds what would cut the host off, then what is
//! stale is removed, and what is missing is added. A plan is restored at boot only once it is confirmed.

mod addresses;
mod devices;
mod dhcp;
mod error;
mod firewall;
mod forwarding;
mod guest_ports;
mod observe;
mod pass;
mod ports;
mod probe;
mod safety;
mod state;
mod sysctls;
mod tunnels;
pub(crate) mod wireguard;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use peerage_network::{LinkKind, NetworkAction, NetworkReport, NetworkRequest, Plan};
use tracing::info;

pub(crate) use self::error::NetworkError;
use self::pass::{Mode, Pass};
use crate::FILE;
use crate::files::error_at;

/// Directory for the saved plan and the DHCP leases. `peerage-network.service` names it too.
const STATE_DIR: &str = "/var/lib/peerage-network";

/// The first problem of each document, by ID.
type Problems = BTreeMap<String, String>;

/// Returns the state directory of the helper whose allowlist is `config`.
pub(super) fn state_dir(config: &Path) -> PathBuf {
    match config == Path::new(FILE) {
        true => STATE_DIR.into(),
        false => std::path::absolute(config).unwrap_or_default().with_file_name("network"),
    }
}

/// Executes a request. A problem with one document does not stop the others.
pub(super) fn reconcile(
    request: &NetworkRequest,
    state_dir: &Path,
) -> Result<NetworkReport, NetworkError> {
    let NetworkRequest { plan, members, action } = request;
    let lock = lock(state_dir)?;

    let applied = match action {
        NetworkAction::Apply => Some(run_pass(plan, members, state_dir, Mode::Change)?.report),
        _ => None,
    };
    let mut pass = run_pass(plan, members, state_dir, Mode::Compare)?;
    let restorable = safety::restorable_part(plan, &pass);
    pass.report.is_saved = restorable == pass.saved;
    match action {
        NetworkAction::Check(probes) => {
            drop(lock);
            pass.report.probes = probe::send(probes, plan, &pass);
        }
        NetworkAction::Confirm if !pass.report.is_saved => {
            state::save_plan(&restorable, state_dir)?;
            info!("saved the networks for the next boot in {}", state_dir.display());
            pass.report.is_saved = true;
        }
        _ => {}
    }
    let mut report = pass.report;
    if let Some(applied) = applied {
        report.problems.extend(applied.problems);
        report.refusals.extend(applied.refusals);
    }
    Ok(report)
}

/// Applies the plan that was confirmed last.
pub(super) fn restore(state_dir: &Path) -> Result<Problems, NetworkError> {
    let _lock = lock(state_dir)?;
    let pass = run_pass(&state::saved_plan(state_dir), &BTreeSet::new(), state_dir, Mode::Change)?;
    let mut problems = pass.report.problems;
    for (element, why) in pass.report.refusals {
        problems.insert(element.document().to_owned(), why);
    }
    Ok(problems)
}

/// Locks the state directory, because the unit at boot and the helper can run at the same time.
fn lock(state_dir: &Path) -> io::Result<File> {
    let lock = fs::create_dir_all(state_dir).and_then(|()| File::open(state_dir));
    let lock = lock.and_then(|lock| lock.lock().map(|()| lock));
    lock.map_err(|error| error_at(state_dir, error))
}

fn run_pass<'d>(
    plan: &Plan,
    members: &BTreeSet<IpAddr>,
    state_dir: &'d Path,
    mode: Mode,
) -> Result<Pass<'d>, NetworkError> {
    let mut pass = Pass::begin(state_dir, mode)?;
    pass.report.missing = safety::missing_elements(plan, &pass.host);
    let plan = safety::without_hazards(plan, members, &mut pass);
    safety::keep_devices_in_use(&plan, members, &mut pass);

    // Removals come first, because a port or an address may move to another device.
    devices::delete_stale(&plan, &mut pass)?;
    ports::release_stale(&plan, &mut pass);
    addresses::delete_stale(&plan, &mut pass);
    for link in &plan.links {
        let outcome = devices::reconcile(link, &mut pass);
        // A zone that has yet to switch to encryption works without WireGuard.
        if let (Err(why), LinkKind::WireGuard { is_required: false, .. }) = (&outcome, &link.kind) {
            pass.warn(&link.document, why.to_string());
            pass.report.drift.remove(&link.document);
            continue;
        }
        pass.report_all(link.subnet_documents().chain([&link.document]), &outcome);
    }
    for link in &plan.links {
        if matches!(&link.kind, LinkKind::Vxlan { peers, .. } if peers.is_empty())
            && pass.host.owned(&link.name).is_some()
        {
            let outcome = tunnels::reconcile_peers(link, &[], &mut pass);
            pass.report(&link.document, outcome);
        }
    }
    pass.observe_again()?;

    // Rules for a device or an address that was refused would affect the host's own networks.
    let plan = pass.host.part_in_effect(&plan);
    addresses::reconcile_routes(&plan, &mut pass);
    guest_ports::reattach(&mut pass)?;
    wireguard::warn_of_fragments(&plan, &mut pass);
    firewall::reconcile(&plan, &mut pass);
    forwarding::reconcile(&plan, &mut pass);
    dhcp::reconcile(&plan, &mut pass)?;
    addresses::announce_new_gateways(&plan, &mut pass);
    pass.save_state()?;
    Ok(pass)
}
