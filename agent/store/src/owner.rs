//! Identifies the node that owns a data directory, from `node.about` or from the signed changes in
//! the journal.

use std::collections::BTreeMap;

use peerage_cluster::roster::Roster;
use peerage_crdt::{Limits, Replica, SignedChange, VersionVector};
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use peerage_types::time::Now;

use super::node_info::NodeInfoState;
use super::{Label, RecoveredState};

/// The state of one cluster, reconstructed from the changes in a data directory.
#[derive(Debug)]
pub struct RecoveredCluster {
    /// A replica built from the cluster's changes that are still readable.
    pub replica: Replica,
    /// The cluster's members, according to the readable changes.
    pub roster: Roster,
}

impl RecoveredCluster {
    /// Reconstructs the state of each cluster that has changes in `image`.
    pub fn all(image: &RecoveredState, key: &Keypair, now: Now) -> Vec<Self> {
        let mut by_datacenter: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let changes = image
            .changes
            .iter()
            .filter_map(|bytes| SignedChange::decode_trusted(bytes.clone()).ok());
        for change in changes {
            by_datacenter.entry(change.datacenter).or_default().push(change);
        }

        let mut clusters = Vec::new();
        for (datacenter, changes) in by_datacenter {
            let seen = VersionVector::from(image.seen.clone());
            let key = key.clone();
            let limits = Limits::default();
            let replica =
                Replica::load(datacenter, key, limits, changes, seen, image.floor.clone(), now);
            clusters.push(Self { roster: Roster::of(&replica), replica });
        }
        clusters
    }
}

/// Describes the owner of a data directory, for error messages.
pub(super) fn describe_owner(
    image: Option<&RecoveredState>,
    owner: Option<NodeId>,
    about: &NodeInfoState,
) -> Option<String> {
    let node = owner.or(about.node_id())?;
    Some(match (about, image) {
        (NodeInfoState::Intact(about), _) if about.node == node => {
            describe_owner_from_label(&node, &about.label)
        }
        (_, Some(image)) => describe_owner_from_changes(image, &node),
        (_, None) => format!("node {}", node.short()),
    })
}

fn describe_owner_from_label(node: &NodeId, label: &Label) -> String {
    let at = match &label.datacenter {
        Some((id, name)) => format!("a member of the cluster {name} ({})", id.short()),
        None => "not in a cluster".into(),
    };
    format!("{} ({}), {at}", label.name, node.short())
}

fn describe_owner_from_changes(image: &RecoveredState, node: &NodeId) -> String {
    // Loading a replica requires a key pair. A dummy one is enough, because nothing is signed here.
    let reader = Keypair::from_seed([0; 32]);
    let now = Now { mono: std::time::Duration::ZERO, wall_ms: 0 };
    let mut clusters = RecoveredCluster::all(image, &reader, now);
    // Prefer a cluster of which the node is still a member: `true` sorts last.
    clusters.sort_by_key(|cluster| cluster.roster.is_current(node));
    match clusters.last().and_then(|cluster| Some((cluster, cluster.roster.member(node)?))) {
        Some((RecoveredCluster { replica, roster }, member)) => {
            let datacenter = (replica.datacenter(), roster.datacenter_name.clone());
            let label = Label { name: member.name.clone(), boot: 0, datacenter: Some(datacenter) };
            describe_owner_from_label(node, &label)
        }
        None => format!("node {}", node.short()),
    }
}
