//! The identities of the VMs that are being imported.
//!
//! A copy can take hours, during which no node lists its VM. The *reservation*
//! `@vm-import/NODE/UUID` keeps a second import from taking its UUID, MAC addresses or VMID.

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use serde::{Deserialize, Serialize};

use super::pve_origins::VMID_TAG_PREFIX;

const ROOT: &str = "@vm-import/";
const FIELD: &str = "reservation";

/// What a running import will give to its VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportReservation {
    /// The node that runs the import.
    pub node: NodeId,
    /// The ID of its task.
    pub task: String,
    /// The UUID of the VM.
    pub uuid: String,
    /// Its MAC addresses.
    pub macs: Vec<String>,
    /// Its tags.
    pub tags: Vec<String>,
}

impl ImportReservation {
    /// Returns all reservations. A node that was interrupted keeps its own until its agent runs again.
    pub fn all(replica: &Replica) -> Vec<Self> {
        let documents = replica.documents(ROOT);
        documents.filter_map(|(_, document)| system_record::read(document, FIELD)).collect()
    }

    /// Returns whether the two VMs have the same UUID or VMID, or a MAC address in common.
    pub fn clashes_with(&self, other: &Self) -> bool {
        let mut vmids = self.tags.iter().filter(|tag| tag.starts_with(VMID_TAG_PREFIX));
        self.uuid == other.uuid
            || self.macs.iter().any(|mac| other.macs.contains(mac))
            || vmids.any(|vmid| other.tags.contains(vmid))
    }

    /// Returns the edit that stores it.
    pub fn create_edit(&self) -> (Path, Edit) {
        system_record::set(self.path(), FIELD, self)
    }

    /// Returns the edit that removes it.
    pub fn remove_edit(&self) -> (Path, Edit) {
        system_record::remove(self.path())
    }

    fn path(&self) -> Path {
        system_record::path(&format!("{ROOT}{}/{}", self.node, self.uuid))
    }
}

#[cfg(test)]
mod tests {
    use peerage_types::identity::Keypair;

    use super::*;

    fn reservation(uuid: &str, mac: &str, tag: &str) -> ImportReservation {
        ImportReservation {
            node: Keypair::from_seed([1; 32]).node_id(),
            task: String::new(),
            uuid: uuid.to_owned(),
            macs: vec![mac.to_owned()],
            tags: vec!["prod".to_owned(), tag.to_owned()],
        }
    }

    #[test]
    fn reservations_clash_by_uuid_mac_address_or_vmid() {
        let first = reservation("a", "mac-a", "vmid-100");
        assert!(first.clashes_with(&reservation("a", "mac-b", "vmid-101")));
        assert!(first.clashes_with(&reservation("b", "mac-a", "vmid-101")));
        assert!(first.clashes_with(&reservation("b", "mac-b", "vmid-100")));
        assert!(!first.clashes_with(&reservation("b", "mac-b", "vmid-101")));
    }
}
