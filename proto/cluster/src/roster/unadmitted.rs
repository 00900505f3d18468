//! Finds keys that no member admitted. A compromised member can invent keys, sign with them, and
//! have them admit each other. Nodes accept these changes like any others from a member, because
//! they could diverge otherwise. The changes are therefore listed and reverted together with a
//! node's audit log.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::Replica;
use peerage_types::id::NodeId;

use super::precedence::{changes_setting, is_founding};
use super::records::{ADMITTED, AGAIN, member_id_from_path};

/// Returns the signing keys that have no admission chain to the founder. Empty if this node's own
/// chain is incomplete, because the result would be unreliable.
pub fn unadmitted_signers(replica: &Replica) -> BTreeSet<NodeId> {
    let mut admitted_by = BTreeMap::<NodeId, Vec<NodeId>>::new();
    let mut to_visit = Vec::new();
    for (path, document) in replica.documents("@member/") {
        let Some(node) = member_id_from_path(path) else { continue };
        for admission in changes_setting(document, ADMITTED).chain(changes_setting(document, AGAIN))
        {
            let by = admission.dot.writer.node;
            admitted_by.entry(by).or_default().push(node);
            to_visit.extend(is_founding(admission).then_some(by));
        }
    }

    // Follow the admissions outwards from the founder.
    let mut admitted = BTreeSet::new();
    while let Some(node) = to_visit.pop() {
        admitted.insert(node);
        to_visit.extend(admitted_by.remove(&node).unwrap_or_default());
    }
    if !admitted.contains(&replica.node_id()) {
        return BTreeSet::new();
    }
    replica
        .signers()
        .chain(admitted_by.into_keys())
        .filter(|node| !admitted.contains(node))
        .collect()
}
