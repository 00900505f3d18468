//! The state recovered by replaying a disk's records, and reports of damage.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use peerage_crdt::{Dot, GcWatermark, Writer};

/// All committed state that can be read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveredState {
    /// The signed changes, sorted by writer and sequence number.
    pub changes: Vec<Arc<[u8]>>,
    /// The version vector. It excludes changes lost to damage, so that they are fetched again from
    /// other nodes.
    pub seen: Vec<(Writer, u64)>,
    /// For each writer whose latest change was discarded: the signed id and hash of that change.
    pub tallies: Vec<Arc<[u8]>>,
    /// The garbage-collection watermark, below which every member has all changes. It is empty if a
    /// change was lost, and the node must then resync from another member.
    pub floor: GcWatermark,
    /// The metadata, by name.
    pub meta: BTreeMap<String, Vec<u8>>,
    /// What could not be read.
    pub damage: Damage,
}

/// Committed data that can no longer be read, and is missing from the recovered state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Damage {
    /// The ids (writer and sequence number) of the changes with a bad checksum, sorted.
    pub changes: Vec<Dot>,
    /// Metadata names whose value has a bad checksum.
    pub meta: Vec<String>,
    /// The number of regions too damaged to identify their records. If there are any, any change
    /// could be missing, so the recovered version vector is empty.
    pub unnamed: usize,
    /// Whether the GC watermark has a bad checksum.
    pub floor: bool,
    /// Whether the file header, which identifies the node, is unreadable. The rest may be intact.
    pub header: bool,
}

impl Damage {
    /// Returns whether there is no damage.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

impl fmt::Display for Damage {
    /// Lists the damage by name, as far as the names can be read.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        if self.header {
            parts.push("its header, which identifies the node".to_owned());
        }
        if !self.meta.is_empty() {
            parts.push(format!("the stored metadata {}", self.meta.join(", ")));
        }
        if let [first, rest @ ..] = &self.changes[..] {
            let Dot { writer, seq } = first;
            let more = match rest.len() {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            parts.push(format!("change number {seq} of the node {}{more}", writer.node.short()));
        }
        if self.floor {
            parts.push("the record of which deleted settings were discarded".to_owned());
        }
        if self.unnamed > 0 {
            let stretches = if self.unnamed == 1 { "stretch" } else { "stretches" };
            let unnamed = self.unnamed;
            parts.push(format!("{unnamed} unreadable {stretches}"));
        }
        f.write_str(&parts.join("; "))
    }
}

/// The result of an integrity check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// How many records were read, superseded ones included.
    pub records: u64,
    /// How many bytes were read.
    pub bytes: u64,
    /// The data with bad checksums.
    pub damage: Damage,
}
