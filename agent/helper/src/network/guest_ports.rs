//! Tracks the guests whose bridge a setting has removed, and reattaches them if it comes back, as
//! after a rollback or `settings try`.

use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::observe::Device;
use super::pass::{Mode, Pass};
use super::state::write_json;
use crate::program::run_with;

const FILE: &str = "detached.json";

/// A port of a bridge that peerage deleted.
#[derive(Debug, Serialize, Deserialize)]
struct Detached {
    bridge: String,
    name: String,
    ifindex: u32,
}

/// Records the guests' ports on the devices that are about to be deleted.
pub(super) fn record(stale: &[Device], pass: &Pass<'_>) -> Result<(), String> {
    let is_ours = |port: &Device| pass.state.ports.iter().any(|(_, it)| it.as_str() == port.ifname);
    let ports = pass.host.foreign().filter(|port| !is_ours(port)).filter_map(|port| {
        let bridge = stale
            .iter()
            .find(|it| it.kind() == "bridge" && port.master.as_ref() == Some(&it.ifname))?;
        Some(Detached {
            bridge: bridge.ifname.clone(),
            name: port.ifname.clone(),
            ifindex: port.ifindex,
        })
    });
    let mut detached = Vec::from_iter(ports);
    if detached.is_empty() || pass.mode == Mode::Compare {
        return Ok(());
    }
    detached.extend(load(pass.state_dir));
    write_json(&pass.state_dir.join(FILE), &detached)
}

/// Attaches the recorded ports whose bridge exists again, forgets those that are gone or in use, and
/// reports the others.
pub(super) fn reattach(pass: &mut Pass<'_>) -> Result<(), String> {
    let mut detached = load(pass.state_dir);
    let count = detached.len();
    detached.retain(|Detached { bridge, name, ifindex }| {
        let devices = &pass.host.devices;
        if !devices.get(name).is_some_and(|it| it.ifindex == *ifindex && it.master.is_none()) {
            return false;
        }
        let is_back = devices.get(bridge).is_some_and(|it| it.is_owned() && it.kind() == "bridge");
        let is_attached = is_back
            && pass.needs(bridge, &format!("ip link set dev {name} master {bridge}"))
            && run_with(&["ip", "link", "set", "dev", name, "master", bridge], "", &[]).is_ok();
        if !is_back {
            pass.report.detached.entry(bridge.clone()).or_default().push(name.clone());
        }
        !is_attached
    });
    // A later port could get the same name and index, as after a boot, so this is not left to a change.
    match detached.len() == count {
        true => Ok(()),
        false => write_json(&pass.state_dir.join(FILE), &detached),
    }
}

fn load(state_dir: &Path) -> Vec<Detached> {
    serde_json::from_slice(&fs::read(state_dir.join(FILE)).unwrap_or_default()).unwrap_or_default()
}
