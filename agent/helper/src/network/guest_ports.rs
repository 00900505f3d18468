//! Tracks the guests whose bridge a setting has removed, and reattaches them if it comes back, as
//! after a rollback or `settings try`.

use std::path::Path;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::observe::{Device, access_vlan};
use super::pass::{Mode, Pass};
use super::state::write_json;
use crate::program::{ProgramError, change_with};

const FILE: &str = "detached.json";

/// A port of a bridge that peerage deleted.
#[derive(Debug, Serialize, Deserialize)]
struct DetachedPort {
    bridge: String,
    name: String,
    ifindex: u32,
    /// The VLAN of an access port, which the kernel forgets with the bridge.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    vlan: Option<u64>,
}

/// Records the guests' ports on the devices that are about to be deleted.
pub(super) fn record(stale: &[Device], pass: &Pass<'_>) -> io::Result<()> {
    let mut detached = Vec::new();
    for port in pass.host.foreign() {
        let is_ours = pass.state.ports.iter().any(|(_, name)| name.as_str() == port.ifname);
        let master = stale.iter().find(|device| port.master.as_ref() == Some(&device.ifname));
        if !is_ours
            && let Some(bridge) = master
            && bridge.kind() == "bridge"
        {
            detached.push(DetachedPort {
                bridge: bridge.ifname.clone(),
                name: port.ifname.clone(),
                ifindex: port.ifindex,
                vlan: if bridge.filters_vlans() { access_vlan(&port.ifname) } else { None },
            });
        }
    }
    if detached.is_empty() || pass.mode == Mode::Compare {
        return Ok(());
    }
    detached.extend(load(pass.state_dir));
    write_json(&pass.state_dir.join(FILE), &detached)
}

/// Attaches the recorded ports whose bridge exists again, forgets those that are gone or in use, and
/// reports the others.
pub(super) fn reattach(pass: &mut Pass<'_>) -> io::Result<()> {
    let recorded = load(pass.state_dir);
    let count = recorded.len();
    let mut remaining = Vec::new();
    for port in recorded {
        let DetachedPort { bridge, name, ifindex, vlan } = &port;
        let Some(device) = pass.host.devices.get(name) else { continue };
        if device.ifindex != *ifindex || device.master.is_some() {
            continue;
        }

        let is_back = pass.host.devices.get(bridge).is_some_and(|master| {
            let can_carry_vlan = vlan.is_none() || master.filters_vlans();
            master.is_owned() && master.kind() == "bridge" && can_carry_vlan
        });
        if !is_back {
            pass.report.detached.entry(bridge.clone()).or_default().push(name.clone());
        } else if pass.needs(bridge, &format!("ip link set dev {name} master {bridge}"))
            && attach(name, bridge, *vlan).is_ok()
        {
            continue;
        }
        remaining.push(port);
    }
    // This is written in `Mode::Compare` too, because a later port could get the same name and index,
    // as after a boot.
    if remaining.len() != count {
        write_json(&pass.state_dir.join(FILE), &remaining)?;
    }
    Ok(())
}

/// Attaches a port to a bridge. An access port is down meanwhile, so that it is never in the
/// default VLAN.
fn attach(name: &str, bridge: &str, vlan: Option<u64>) -> Result<(), ProgramError> {
    let Some(vlan) = vlan.map(|vlan| vlan.to_string()) else {
        return set_link(name, &["master", bridge]);
    };
    set_link(name, &["down", "master", bridge])?;
    change_with(&["bridge", "vlan", "del", "dev", name, "vid", "1"], "")?;
    change_with(&["bridge", "vlan", "add", "dev", name, "vid", &vlan, "pvid", "untagged"], "")?;
    set_link(name, &["up"])
}

fn set_link(name: &str, words: &[&str]) -> Result<(), ProgramError> {
    change_with(&[&["ip", "link", "set", "dev", name], words].concat(), "")
}

fn load(state_dir: &Path) -> Vec<DetachedPort> {
    serde_json::from_slice(&fs::read(state_dir.join(FILE)).unwrap_or_default()).unwrap_or_default()
}
