//! The VMIDs of the guests: the numbers by which Proxmox VE's tools name them.
//!
//! `@vmid/UUID` has one field for each node that has had the guest, so concurrent writes never conflict.
//! The earliest field decides the number. A VMID is *held* while a member has the guest or is creating
//! it. One that nobody holds is kept, for a guest that comes back, until another guest asks for it.
//!
//! Each member numbers its new guests from a block of its own, so that needs no coordination.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use peerage_cluster::roster::Roster;
use peerage_crdt::{Document, Edit, Field, Path, Replica};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::hash::stable_hash;
use crate::imports::pve_origins::VMID_TAG_PREFIX;

const ROOT: &str = "@vmid/";

/// The path prefix of the options of each guest as a client of the Proxmox API wrote them.
pub const WRITTEN_OPTIONS: &str = "@vm-options/";

/// The VMIDs that Proxmox VE allows.
pub const RANGE: RangeInclusive<u32> = 100..=999_999_999;

/// The start of the first block. Lower numbers are left to imports, and to clients that choose their own.
const FIRST_BLOCK: u32 = 1_000_000;
const BLOCK_LENGTH: u32 = 1000;
const BLOCKS: u32 = 9000;
/// A member that has used up its block gets the same one in the next round.
const ROUNDS: u32 = 100;

/// One node's field of a record.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Claim {
    vmid: u32,
    since_ms: u64,
    held: bool,
}

/// The VMID of one guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    /// The number.
    pub vmid: u32,
    /// When the guest got it, in Unix milliseconds.
    pub since_ms: u64,
    /// The nodes that have the guest, or are creating it. They may be former members.
    pub holders: Vec<NodeId>,
}

impl Assignment {
    fn read(document: &Document) -> Option<Self> {
        let mut claims = Vec::new();
        for (field, value, _) in document.fields() {
            if let (Ok(node), Ok(claim)) = (field.as_str().parse(), Claim::deserialize(value))
                && RANGE.contains(&claim.vmid)
            {
                claims.push((node, claim));
            }
        }
        let (_, first) = *claims.iter().min_by_key(|(_, claim)| (claim.since_ms, claim.vmid))?;
        let holders = claims.iter().filter(|(_, claim)| claim.held).map(|(node, _)| *node);
        Some(Self { vmid: first.vmid, since_ms: first.since_ms, holders: holders.collect() })
    }

    /// Returns the members that hold the VMID.
    pub fn members(&self, roster: &Roster) -> impl Iterator<Item = NodeId> {
        self.holders.iter().copied().filter(|node| roster.is_current(node))
    }

    /// Returns whether a member holds the VMID.
    pub fn is_held(&self, roster: &Roster) -> bool {
        self.members(roster).next().is_some()
    }

    /// Returns the edit that says whether `node` has the guest `uuid`.
    pub fn edit(&self, uuid: &str, node: NodeId, held: bool) -> Option<(Path, Edit)> {
        let claim = Claim { vmid: self.vmid, since_ms: self.since_ms, held };
        let set = [(Field::named(&node.to_string()).ok()?, json!(claim))].into();
        Some((format!("{ROOT}{uuid}").parse().ok()?, Edit { set, ..Edit::default() }))
    }
}

/// The VMIDs of all guests, by UUID, as a view of the replica.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Vmids(BTreeMap<String, Assignment>);

impl Vmids {
    /// Builds the view.
    pub fn of(replica: &Replica) -> Self {
        Self::default().after(replica, replica.documents(ROOT).map(|(path, _)| path))
    }

    /// Returns whether the view depends on a document.
    pub fn reads(path: &Path) -> bool {
        path.begins_with(ROOT)
    }

    /// Returns the view after these documents have changed.
    #[must_use]
    pub fn after<'p>(&self, replica: &Replica, changed: impl Iterator<Item = &'p Path>) -> Self {
        let mut next = self.clone();
        for path in changed {
            let Some(uuid) = path.as_str().strip_prefix(ROOT) else { continue };
            match replica.document(path).and_then(Assignment::read) {
                Some(assignment) => next.0.insert(uuid.to_owned(), assignment),
                None => next.0.remove(uuid),
            };
        }
        next
    }

    /// Returns the VMID of a guest.
    pub fn get(&self, uuid: &str) -> Option<&Assignment> {
        self.0.get(uuid)
    }

    /// Returns each guest's UUID and VMID.
    pub fn all(&self) -> impl Iterator<Item = (&str, &Assignment)> {
        self.0.iter().map(|(uuid, assignment)| (uuid.as_str(), assignment))
    }

    /// Returns the guests for which a member holds `vmid`. Several are a clash.
    pub fn holding(&self, vmid: u32, roster: &Roster) -> Vec<(&str, &Assignment)> {
        self.all().filter(|(_, other)| other.vmid == vmid && other.is_held(roster)).collect()
    }

    /// Returns the VMIDs that members hold for several guests.
    pub fn clashes(&self, roster: &Roster) -> BTreeSet<u32> {
        let held = self.0.values().filter(|assignment| assignment.is_held(roster));
        let mut seen = BTreeSet::new();
        held.map(|assignment| assignment.vmid).filter(|vmid| !seen.insert(*vmid)).collect()
    }

    /// Returns the unused VMIDs of a member's block, from above both the used ones and `last`.
    pub fn unused(&self, roster: &Roster, node: NodeId, last: u32) -> impl Iterator<Item = u32> {
        let start = FIRST_BLOCK + block_of(roster, node) * BLOCK_LENGTH;
        let own = (0..ROUNDS).flat_map(move |round| {
            let first = start + round * BLOCKS * BLOCK_LENGTH;
            first..first + BLOCK_LENGTH
        });
        let used = BTreeSet::from_iter(self.0.values().map(|assignment| assignment.vmid));
        let is_own = |vmid: &&u32| {
            **vmid >= start && (**vmid - start) % (BLOCKS * BLOCK_LENGTH) < BLOCK_LENGTH
        };
        let highest = used.iter().rfind(is_own).copied().unwrap_or_default().max(last);
        let above = own.clone().skip_while(move |vmid| *vmid <= highest);
        above
            .chain(own.take_while(move |vmid| *vmid <= highest))
            .filter(move |vmid| !used.contains(vmid))
    }

    /// Returns the edits that give the guest `uuid` of `node` this VMID in place of any other, or `None`
    /// if it is held for another guest.
    pub fn claim_edits(
        &self,
        replica: &Replica,
        roster: &Roster,
        (node, uuid): (NodeId, &str),
        vmid: u32,
        now_ms: u64,
    ) -> Option<Vec<(Path, Edit)>> {
        let mut edits = Vec::new();
        for (other, assignment) in self.all() {
            if assignment.vmid == vmid && other != uuid {
                if assignment.is_held(roster) {
                    return None;
                }
                edits.push(system_record::remove(format!("{ROOT}{other}").parse().ok()?));
            }
        }

        let assignment = Assignment { vmid, since_ms: now_ms, holders: Vec::new() };
        let (path, mut edit) = assignment.edit(uuid, node, true)?;
        for (field, ..) in replica.document(&path).into_iter().flat_map(Document::fields) {
            if !edit.set.contains_key(field) {
                edit.unset.extend([field.clone()]);
            }
        }
        edits.push((path, edit));
        Some(edits)
    }
}

/// Returns the index of a member's block. It follows from the ID, and of two members with the same block
/// the later one takes the next.
fn block_of(roster: &Roster, node: NodeId) -> u32 {
    let mut members = Vec::from_iter(roster.all().map(|member| (member.admitted, member.id)));
    members.sort_unstable();
    let earlier = members.into_iter().map(|(_, id)| id).take_while(|id| *id != node);
    last_block(earlier.chain([node]).map(|id| stable_hash(id.to_string().as_bytes())))
}

/// Places the hashes by linear probing, and returns the block of the last.
fn last_block(hashes: impl Iterator<Item = u64>) -> u32 {
    let mut taken = BTreeSet::new();
    let mut block = 0;
    for hash in hashes {
        let home = (hash % u64::from(BLOCKS)) as u32;
        let mut candidates = (0..BLOCKS).map(|step| (home + step) % BLOCKS);
        block = candidates.find(|block| taken.insert(*block)).unwrap_or(home);
    }
    block
}

/// Returns the VMID in the tags of an imported guest.
pub fn from_tags(tags: &[String]) -> Option<u32> {
    let mut numbers = tags.iter().filter_map(|tag| tag.strip_prefix(VMID_TAG_PREFIX)?.parse().ok());
    numbers.find(|vmid| RANGE.contains(vmid))
}

/// Returns the edits that forget the VMID and the written options of a removed guest.
pub fn removed_guest_edits(replica: &Replica, uuid: &str) -> Vec<(Path, Edit)> {
    let paths = [ROOT, WRITTEN_OPTIONS].map(|root| format!("{root}{uuid}").parse::<Path>().ok());
    let existing = paths
        .into_iter()
        .flatten()
        .filter(|path| replica.document(path).is_some_and(Document::exists));
    existing.map(system_record::remove).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_with_the_same_hash_get_different_blocks() {
        let hashes = [8999, 7, 8999 + u64::from(BLOCKS), 0];
        let blocks = [1, 2, 3, 4].map(|count| last_block(hashes.into_iter().take(count)));
        assert_eq!(blocks, [8999, 7, 0, 1]);
    }

    #[test]
    fn last_round_stays_within_the_range() {
        assert!(RANGE.contains(&(FIRST_BLOCK + ROUNDS * BLOCKS * BLOCK_LENGTH)));
    }
}
