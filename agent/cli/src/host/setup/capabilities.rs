//! The helper's capabilities that `peerage setup` allows, and what they give other members.

use peerage_api::ApiError;

use super::SetupArgs;
use super::plan::Step;
use crate::host::allowlist::{configure_vm_shutdown, newly_effective_documents, open_allowlist};
use crate::{AllowlistEntry, AllowlistFile, Client, Console};

/// Each capability, and what every member of the cluster can then do on this host.
const CAPABILITIES: [(&str, &str); 10] = [
    ("vms", "create VMs, and change, copy and delete those that peerage manages"),
    ("containers", "the same with unprivileged containers"),
    ("storage", "create directories and mount shares in /mnt, and activate volumes"),
    ("network", "create bridges, tunnels and routes, which can redirect this host's traffic"),
    ("guests", "list, start and stop all VMs and containers"),
    ("consoles", "use the screens of VMs, and run commands in containers"),
    ("logs", "read the logs of VMs and containers"),
    ("migration", "obtain the memory and the disks of VMs"),
    ("snapshots", "take and roll back snapshots of the guests of Proxmox VE and Incus"),
    ("backups", "copy the disks of VMs to a storage, unencrypted"),
];

/// The names in [`CAPABILITIES`].
pub(super) const CAPABILITY_NAMES: [&str; CAPABILITIES.len()] = {
    let mut names = [""; CAPABILITIES.len()];
    let mut index = 0;
    while index < names.len() {
        names[index] = CAPABILITIES[index].0;
        index += 1;
    }
    names
};

/// The edits of the allowlist, which are not yet saved.
pub(super) struct CapabilityPlan {
    editor: Box<dyn AllowlistFile>,
    /// The capabilities to allow. Empty if the part is left out.
    names: Vec<&'static str>,
    /// The entries before the edits.
    before: Vec<AllowlistEntry>,
    /// The stored documents that the edits bring into effect.
    documents: Vec<String>,
}

impl CapabilityPlan {
    pub(super) async fn new(args: &SetupArgs, client: &Client) -> Result<Self, ApiError> {
        let mut names = CAPABILITY_NAMES.to_vec();
        if args.no_capabilities {
            names.clear();
        }
        names.retain(|name| !args.without.iter().any(|excluded| excluded == name));
        names.retain(|name| *name != "containers" || args.containers);

        let mut editor = open_allowlist(None, client)?;
        let before = editor.entries();
        // A capability that root has limited stays as it is.
        for entry in before.iter().filter(|entry| names.contains(&entry.name) && !entry.allowed) {
            editor.set_allowed(entry.name, true)?;
        }
        editor.check_saveable()?;

        let mut documents = Vec::new();
        if !editor.changed_paths().is_empty() {
            // A node that is not a member has no documents.
            let listed = newly_effective_documents(&before, &editor.entries(), client).await;
            documents = listed.unwrap_or_default();
        }
        Ok(Self { editor, names, before, documents })
    }

    /// Returns whether a capability is allowed after the edits.
    pub(super) fn allows(&self, name: &str) -> bool {
        is_allowed(&self.editor.entries(), name)
    }

    /// Returns what makes this host unsupported or untested for what is allowed after the edits.
    pub(super) fn support_warnings(&self) -> Vec<String> {
        let allowed = self.editor.entries().into_iter().filter(|entry| entry.allowed);
        self.editor.support_warnings(&Vec::from_iter(allowed.map(|entry| entry.name)))
    }

    /// Returns whether the edits allow a capability that was not allowed.
    fn adds(&self, name: &str) -> bool {
        self.names.contains(&name) && !is_allowed(&self.before, name)
    }

    pub(super) fn step(&self) -> Option<Step> {
        if self.names.is_empty() {
            return None;
        }
        let mut details = Vec::new();
        for (name, consequence) in CAPABILITIES {
            if self.adds(name) {
                details.push(format!("  {name:11}{consequence}"));
            }
        }
        let changed = !details.is_empty();
        let path = self.editor.path().display();
        if changed {
            let heading = format!("allow these in {path}; every member of the cluster can then:");
            details.insert(0, heading);
        }

        if self.adds("vms") {
            details.push("shut the VMs down with this host (peerage-vms.service)".to_owned());
        }
        if !self.documents.is_empty() {
            let documents = self.documents.join(", ");
            details.push(format!("these settings then take effect on this host: {documents}"));
        }
        for entry in &self.before {
            if entry.limited && self.names.contains(&entry.name) {
                details
                    .push(format!("{} stays limited to what root has set in {path}", entry.name));
            }
        }
        Some(Step { part: "capabilities", changed, details })
    }

    /// Returns whether allowing VMs on a bridge would change the allowlist.
    pub(super) fn would_allow_bridge(
        &self,
        bridge: &str,
        client: &Client,
    ) -> Result<bool, ApiError> {
        if !self.allows("vms") {
            return Ok(false);
        }
        let mut editor = open_allowlist(None, client)?;
        editor.set_allowed("vms", true)?;
        editor.allow_bridge(bridge)
    }

    pub(super) fn apply(&self, console: &mut Console) -> Result<(), ApiError> {
        self.editor.save()?;
        if self.adds("vms") || self.adds("containers") {
            configure_vm_shutdown(&*self.editor, &["vms".to_owned()], console);
        }
        Ok(())
    }
}

/// Allows VMs on one of the host's own bridges, if the host allows VMs.
pub(super) fn allow_bridge(bridge: &str, client: &Client) -> Result<(), ApiError> {
    let mut editor = open_allowlist(None, client)?;
    if is_allowed(&editor.entries(), "vms") && editor.allow_bridge(bridge)? {
        editor.save()?;
    }
    Ok(())
}

fn is_allowed(entries: &[AllowlistEntry], name: &str) -> bool {
    entries.iter().any(|entry| entry.name == name && entry.allowed)
}
