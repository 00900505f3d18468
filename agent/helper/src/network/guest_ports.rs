//! Reattaches guests to a bridge that comes back, as after a rollback or `settings try`.

use std::fs;
use std::path::Path;

use peerage_model::network::Plan;
use serde::{Deserialize, Serialize};

use super::observe::{self, Device};
use crate::program::run_with;

const FILE: &str = "detached.json";

/// A port of a bridge that peerage deleted.
#[derive(Debug, Serialize, Deserialize)]
struct Detached {
    bridge: String,
    name: String,
    ifindex: u32,
}

/// Records the guests' ports on the bridges that `plan` no longer has.
pub(super) fn record(plan: &Plan, previous: &Plan, state_dir: &Path) -> Result<(), String> {
    let is_gone = |name| plan.links.iter().all(|link| link.name != name);
    let gone = Vec::from_iter(previous.links.iter().filter(|link| is_gone(link.name.clone())));
    if gone.is_empty() {
        return Ok(());
    }
    let (devices, mut detached) = (observe::devices()?, load(state_dir));
    for link in gone.into_iter().filter(|link| has_bridge(&devices, link.name.as_str())) {
        let ports = devices.iter().filter(|it| it.master.as_deref() == Some(link.name.as_str()));
        let guests = ports.filter(|it| link.ports.iter().all(|own| own.as_str() != it.ifname));
        detached.extend(guests.map(|it| Detached {
            bridge: link.name.to_string(),
            name: it.ifname.clone(),
            ifindex: it.ifindex,
        }));
    }
    save(&detached, state_dir)
}

/// Attaches the recorded ports whose bridge exists again, and forgets those that are gone or in use.
pub(super) fn reattach(state_dir: &Path) -> Result<(), String> {
    let mut detached = load(state_dir);
    if detached.is_empty() {
        return Ok(());
    }
    let devices = observe::devices()?;
    detached.retain(|Detached { bridge, name, ifindex }| {
        let is_free =
            |it: &Device| it.ifindex == *ifindex && it.ifname == *name && it.master.is_none();
        let attach = || run_with(&["ip", "link", "set", "dev", name, "master", bridge], "", &[]);
        devices.iter().any(is_free) && !(has_bridge(&devices, bridge) && attach().is_ok())
    });
    save(&detached, state_dir)
}

fn has_bridge(devices: &[Device], name: &str) -> bool {
    devices.iter().any(|it| it.ifname == name && it.is_owned() && it.kind() == "bridge")
}

fn load(state_dir: &Path) -> Vec<Detached> {
    serde_json::from_slice(&fs::read(state_dir.join(FILE)).unwrap_or_default()).unwrap_or_default()
}

fn save(detached: &[Detached], state_dir: &Path) -> Result<(), String> {
    let (file, text) = (state_dir.join(FILE), serde_json::to_vec(detached).unwrap_or_default());
    fs::write(&file, text).map_err(|error| format!("{}: {error}", file.display()))
}
