//! The pools of Proxmox VE VMs whose hosts are not members, so that no entry can name them.
//!
//! `@access/pool-import/POOL/VMID` has the identity by which an import recognizes such a VM.

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use peerage_types::id::PoolId;
use serde::{Deserialize, Serialize};

const RECORDS: &str = "@access/pool-import/";
const FIELD: &str = "vm";

/// A VM of Proxmox VE whose imported copy belongs in a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedVm {
    /// The pool.
    pub pool: PoolId,
    /// Its VMID.
    pub vmid: u32,
    /// The [hash](peerage_inventory::machine_id_hash) of its SMBIOS UUID.
    pub machine: Option<u64>,
    /// Its MAC addresses.
    pub macs: Vec<String>,
}

impl ExpectedVm {
    /// Returns the recorded VMs with this VMID.
    pub fn recorded(replica: &Replica, vmid: u32) -> Vec<Self> {
        let documents = replica.documents(RECORDS);
        let all = documents.filter_map(|(_, document)| system_record::read(document, FIELD));
        all.filter(|vm: &Self| vm.vmid == vmid).collect()
    }

    /// Returns the edits that record it, in place of an earlier record with another pool.
    pub fn edits(&self, replica: &Replica) -> Vec<(Path, Edit)> {
        let recorded = Self::recorded(replica, self.vmid);
        let mut edits = Vec::new();
        for other in &recorded {
            if other.pool != self.pool && other.has_identity(self.machine, &self.macs) {
                edits.push(system_record::remove(other.path()));
            }
        }
        if !recorded.contains(self) {
            edits.push(system_record::set(self.path(), FIELD, self));
        }
        edits
    }

    /// Returns the edits that remove the records of a pool.
    pub fn removal_edits(replica: &Replica, pool: PoolId) -> Vec<(Path, Edit)> {
        let prefix = format!("{RECORDS}{pool}/");
        replica.documents(&prefix).map(|(path, _)| system_record::remove(path.clone())).collect()
    }

    /// Returns whether it has this UUID, or else, if either UUID is unknown, one of these addresses.
    pub fn has_identity(&self, machine: Option<u64>, macs: &[String]) -> bool {
        match (self.machine, machine) {
            (Some(own), Some(other)) => own == other,
            _ => self.macs == macs || self.macs.iter().any(|mac| macs.contains(mac)),
        }
    }

    fn path(&self) -> Path {
        system_record::path(&format!("{RECORDS}{}/{}", self.pool, self.vmid))
    }
}
