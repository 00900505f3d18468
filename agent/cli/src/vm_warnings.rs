//! Prints which VMs and backup jobs an operation on a node affects.

use std::collections::BTreeSet;

use peerage_api::ApiError;
use peerage_api::cluster::node::GetStatus;
use peerage_api::guests::node_vms::{GetNodeVms, NodeVms, join_names};

use super::{Client, Console};
use crate::output::text::to_single_line;

/// What VMs lose with each name of the helper's allowlist.
const DENIAL_EFFECTS: [(&str, &str); 8] = [
    ("vms", "change, clone, migrate, back up or remove"),
    ("containers", "change, clone, migrate, back up or remove"),
    ("storage", "mount the storages of"),
    ("network", "set up the networks of"),
    ("migration", "migrate"),
    ("snapshots", "take snapshots of"),
    ("backups", "back up"),
    ("consoles", "open the consoles of"),
];

/// The names of the allowlist that a backup needs.
const BACKUP_CAPABILITIES: [&str; 4] = ["vms", "containers", "storage", "backups"];

/// Prints each warning once, although a prompt and the result after it both have it.
#[derive(Default)]
pub(super) struct VmWarnings {
    printed: Vec<String>,
}

impl VmWarnings {
    pub(super) fn print(&mut self, warnings: &[String], console: &mut Console) {
        for warning in warnings {
            if !self.printed.contains(warning) {
                console.warn(to_single_line(warning));
                self.printed.push(warning.clone());
            }
        }
    }

    /// Prints what the cluster would lose with a node.
    pub(super) async fn preview_departure(
        &mut self,
        node: &str,
        client: &Client,
        console: &mut Console,
    ) {
        // The operation itself reports an unknown node, and needs no privilege on guests.
        if let Ok(vms) = client.call(&GetNodeVms { node: node.to_owned() }).await {
            self.print(&vms.departure_warnings(), console);
        }
    }
}

pub(super) fn print_vm_warnings(warnings: &[String], console: &mut Console) {
    VmWarnings::default().print(warnings, console);
}

/// Names the VMs and jobs of this node that need what root has `denied` to the helper.
pub(super) async fn warn_of_denial(denied: &[String], client: &Client, console: &mut Console) {
    let mut effects = DENIAL_EFFECTS.to_vec();
    effects.retain(|(name, _)| denied.iter().any(|denied| denied == name));
    if effects.is_empty() {
        return;
    }
    let mut node_vms = match fetch_own_vms(client).await {
        Ok(node_vms) => node_vms,
        Err(error) => {
            console.warn(format_args!("cannot list the affected VMs: {}", error.message));
            return;
        }
    };

    let mut warnings = Vec::new();
    let mut without_backups = BTreeSet::new();
    for (name, effect) in effects {
        let (kind, guests) = match name {
            "vms" => ("VMs", &node_vms.vms - &node_vms.containers),
            "containers" => ("containers", node_vms.containers.clone()),
            _ => ("VMs", node_vms.vms.clone()),
        };
        let Some(names) = join_names(&guests) else { continue };
        warnings.push(format!("with {name} denied, peerage cannot {effect} these {kind}: {names}"));
        if BACKUP_CAPABILITIES.contains(&name) {
            without_backups.extend(guests);
        }
    }
    for job in node_vms.jobs.values_mut() {
        job.vms.retain(|vm| without_backups.contains(vm));
    }
    warnings.extend(node_vms.lost_backup_warnings());
    print_vm_warnings(&warnings, console);
}

async fn fetch_own_vms(client: &Client) -> Result<NodeVms, ApiError> {
    let node = client.call(&GetStatus {}).await?.node.id;
    client.call(&GetNodeVms { node }).await
}
