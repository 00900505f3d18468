//! The helper's files: the plan for the next boot, and what it has changed on devices and in tables
//! that carry no mark of peerage.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

use peerage_base::atomic_file::Replacement;
use peerage_network::{Cidr, LinkName, Plan, nft_tables};
use serde::{Deserialize, Serialize};

use crate::files::error_at;

const PLAN_FILE: &str = "plan.json";
const STATE_FILE: &str = "state.json";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct State {
    /// The ports that peerage added, each after its bridge or bond. All others are the guests'.
    pub(super) ports: BTreeSet<(LinkName, LinkName)>,
    /// The ports that were up before they joined a bond, which leaves them down.
    pub(super) were_up: BTreeSet<LinkName>,
    /// The addresses that peerage added, each after its device. All others are the administrator's.
    pub(super) addresses: BTreeSet<(LinkName, Cidr)>,
    /// The bridges whose kernel parameters keep the host out of the guests' network.
    pub(super) guest_only: BTreeSet<LinkName>,
    /// For each rule set, a digest of what was loaded and how the kernel then listed it.
    pub(super) rules: BTreeMap<String, String>,
    /// The host's interfaces on which peerage turned IPv4 forwarding on, and the boot in which it did.
    pub(super) forwarding: BTreeSet<String>,
    pub(super) boot_id: String,
}

impl State {
    pub(super) fn load(state_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(state_dir.join(STATE_FILE)).ok()?).ok()
    }

    /// Returns the state of a host that has this plan, from a release that keeps no state file.
    pub(super) fn of_released_plan(plan: &Plan) -> Self {
        let mut state = Self::default();
        for link in &plan.links {
            state.ports.extend(link.ports.iter().map(|port| (link.name.clone(), port.clone())));
            state.addresses.extend(link.addresses.iter().map(|cidr| (link.name.clone(), *cidr)));
        }
        for table in nft_tables(plan).into_iter().filter(|table| !table.documents.is_empty()) {
            state.rules.insert(table.name.to_owned(), String::new());
        }
        state
    }

    /// Returns whether peerage has added this address to the device.
    pub(super) fn has_added(&self, device: &str, address: &Cidr) -> bool {
        self.addresses.iter().any(|(name, added)| name.as_str() == device && added == address)
    }

    pub(super) fn save(&self, state_dir: &Path) -> io::Result<()> {
        write_json(&state_dir.join(STATE_FILE), self)
    }
}

/// Returns the plan that was confirmed last.
pub(super) fn saved_plan(state_dir: &Path) -> Plan {
    let text = fs::read(state_dir.join(PLAN_FILE)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

pub(super) fn save_plan(plan: &Plan, state_dir: &Path) -> io::Result<()> {
    let file = state_dir.join(PLAN_FILE);
    match plan.links.is_empty() {
        true => fs::remove_file(&file).map_err(|error| error_at(&file, error)),
        false => write_json(&file, plan),
    }
}

pub(super) fn write_json(file: &Path, value: &impl Serialize) -> io::Result<()> {
    let written = Replacement::new(file).write(&serde_json::to_vec(value).unwrap_or_default());
    written.map_err(|error| error_at(file, error))
}
