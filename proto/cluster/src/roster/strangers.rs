//! Keys that no member let in. A member that was taken over can make up such keys, sign with them, and have
//! them let each other in. Nodes take these changes as all others that a member brings, or they could come to
//! differ. So they are listed and taken back together with the deeds of a node.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::Replica;
use peerage_types::id::NodeId;

use super::precedence::{founds, setting};
use super::records::{ADMITTED, AGAIN, member_at};

/// The keys that have signed changes, and from which no chain of admissions leads to the founder. None where
/// this node's own chain is not complete here: then it cannot tell.
pub fn strangers(replica: &Replica) -> BTreeSet<NodeId> {
    let (mut admitted_by, mut next) = (BTreeMap::<NodeId, Vec<NodeId>>::new(), Vec::new());
    for (path, document) in replica.documents("@member/") {
        let Some(node) = member_at(path) else { continue };
        for admission in setting(document, ADMITTED).chain(setting(document, AGAIN)) {
            let by = admission.dot.writer.node;
            admitted_by.entry(by).or_default().push(node);
            next.extend(founds(admission).then_some(by));
        }
    }
    let mut known = BTreeSet::new();
    while let Some(node) = next.pop() {
        known.insert(node);
        next.extend(admitted_by.remove(&node).unwrap_or_default());
    }
    if !known.contains(&replica.node_id()) {
        return BTreeSet::new();
    }
    replica.signers().chain(admitted_by.into_keys()).filter(|node| !known.contains(node)).collect()
}
