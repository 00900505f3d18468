//! Recognizes the Proxmox VE VM of which an import is a copy: its *original*.
//!
//! A VMID proves nothing: it is reused, and every Proxmox VE cluster has a guest 100. `import proxmox`
//! therefore records each VM's identity in `@pve-origin/NODE/VMID`, which outlasts Proxmox VE there.

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use serde::{Deserialize, Serialize};

/// Precedes the VMID in the tag of an imported VM, by which imported backup jobs select it.
pub const VMID_TAG_PREFIX: &str = "vmid-";

const ROOT: &str = "@pve-origin/";
const FIELD: &str = "origin";

/// A VM of Proxmox VE.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PveOrigin {
    /// The node under which its permissions are stored.
    pub node: NodeId,
    /// Its VMID.
    pub vmid: u32,
    /// The [hash](crate::machine_id_hash) of its SMBIOS UUID.
    pub machine: Option<u64>,
    /// Its MAC addresses.
    pub macs: Vec<String>,
}

impl PveOrigin {
    /// Returns the recorded VMs with this VMID.
    pub fn recorded(replica: &Replica, vmid: u32) -> Vec<Self> {
        Self::all(replica).filter(|origin| origin.vmid == vmid).collect()
    }

    pub(crate) fn all(replica: &Replica) -> impl Iterator<Item = Self> {
        replica.documents(ROOT).filter_map(|(_, document)| system_record::read(document, FIELD))
    }

    /// Returns the edit that records it, unless the replica has that already.
    pub fn edit(&self, replica: &Replica) -> Option<(Path, Edit)> {
        let path = system_record::path(&format!("{ROOT}{}/{}", self.node, self.vmid));
        let old: Option<Self> =
            replica.document(&path).and_then(|document| system_record::read(document, FIELD));
        (old.as_ref() != Some(self)).then(|| system_record::set(path, FIELD, self))
    }

    /// Returns whether it has this UUID, or else, if either UUID is unknown, one of these addresses.
    pub fn has_identity(&self, machine: Option<u64>, macs: &[String]) -> bool {
        match (self.machine, machine) {
            (Some(own), Some(other)) => own == other,
            _ => self.macs == macs || self.macs.iter().any(|mac| macs.contains(mac)),
        }
    }
}
