//! The signed copy of a node's recent tasks, which other nodes keep for when it is offline.

use std::collections::BTreeSet;

use peerage_types::codec::{self, DecodeError};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::{Domain, Keypair};
use serde::{Deserialize, Serialize};

use super::TaskEntry;

/// Maximum size of a signed copy.
pub const COPY_BYTES_MAX: usize = 60 * 1024;

/// The output of a task in a copy is cut to this size.
const OUTPUT_BYTES_MAX: usize = 400;

/// Returns the members in the order in which they keep the copy of `node`: its successors on the ring.
pub fn keepers_of(node: NodeId, members: &BTreeSet<NodeId>) -> impl Iterator<Item = NodeId> {
    let ring = members.range(node..).chain(members.range(..node));
    ring.copied().filter(move |member| *member != node)
}

/// A request to a node that keeps copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyRequest {
    /// Stores the sender's copy. The response is empty.
    Keep(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Asks for a node's copy. The response is its bytes, or empty.
    Recall(NodeId),
}

impl CopyRequest {
    /// Encodes the request.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// It is malformed, or from a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, COPY_BYTES_MAX + 64)
    }
}

/// The contents of a copy. Its bytes are a signature, followed by this as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedCopy {
    /// The boot of its node, and a count within that boot. A higher one is newer.
    pub version: (u64, u64),
    /// The tasks.
    pub tasks: Vec<TaskEntry>,
}

impl SignedCopy {
    /// Signs the copy. The last tasks are dropped until it fits.
    pub fn sign(mut self, key: &Keypair, datacenter: DataCenterId) -> Vec<u8> {
        self.tasks.iter_mut().for_each(|task| task.add_output("", OUTPUT_BYTES_MAX));
        loop {
            let body = serde_json::to_vec(&self).expect("all keys are text");
            let signature = key.sign(Domain::Tasks, &[&datacenter.0[..], &body].concat());
            let bytes = [&signature[..], &body].concat();
            if bytes.len() <= COPY_BYTES_MAX {
                return bytes;
            }
            self.tasks.truncate(self.tasks.len() * 3 / 4);
        }
    }

    /// Returns the copy if `node` signed it for this cluster.
    pub fn verify(bytes: &[u8], node: &NodeId, datacenter: DataCenterId) -> Option<Self> {
        let (signature, body) =
            bytes.split_first_chunk().filter(|_| bytes.len() <= COPY_BYTES_MAX)?;
        node.verify(Domain::Tasks, &[&datacenter.0[..], body].concat(), signature).ok()?;
        serde_json::from_slice(body).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::{TaskRecord, TaskStatus};

    const DATACENTER: DataCenterId = DataCenterId([7; 16]);

    #[test]
    fn copy_fits_its_limit_and_only_its_node_can_sign_it() {
        let [key, other] = [1, 2].map(|seed| Keypair::from_seed([seed; 32]));
        let task = TaskRecord { output: "\u{1}".repeat(5_000), ..TaskRecord::default() };
        let mut bytes =
            SignedCopy { version: (1, 2), tasks: vec![task.into(); 100] }.sign(&key, DATACENTER);
        assert!(!SignedCopy::verify(&bytes, &key.node_id(), DATACENTER).unwrap().tasks.is_empty());
        assert_eq!(SignedCopy::verify(&bytes, &other.node_id(), DATACENTER), None);
        assert_eq!(SignedCopy::verify(&bytes, &key.node_id(), DataCenterId([8; 16])), None);
        bytes[76] ^= 1;
        assert_eq!(SignedCopy::verify(&bytes, &key.node_id(), DATACENTER), None);
    }

    #[test]
    fn record_matches_its_golden_line() {
        let task = TaskRecord::new("guest.stop", "pve-2/web", "guest/lxc/web".to_owned())
            .by("ada via pve-3");
        let task = TaskRecord {
            id: "19b6f0e3a21-0a1b2c3d-0001".to_owned(),
            status: TaskStatus::Ok,
            duration_ms: Some(5),
            ..task
        };
        assert_eq!(serde_json::to_string(&task).unwrap(), include_str!("record.golden").trim());
        assert_eq!(task.time_ms(), 0x19b_6f0e_3a21);
    }
}
