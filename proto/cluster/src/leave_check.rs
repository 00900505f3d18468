//! Data-loss check before a node leaves: finds changes that no other node has stored.
//!
//! A leaving node archives its data, and no peer can fetch it afterwards. Nothing is lost if
//! another member has just confirmed that it has all of it on disk. Otherwise the operator is shown
//! what would be lost and must confirm.

use std::collections::BTreeSet;
use std::fmt;

use peerage_crdt::{Path, Replica, VersionVector};
use peerage_types::id::NodeId;

use crate::roster::Roster;

/// Maximum number of names listed in a message.
const NAMED_MAX: usize = 5;

/// Why no other member is known to have this node's data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataLossReason {
    /// There is no other member.
    Last,
    /// No other member is reachable.
    Unreached {
        /// The names of the unreachable members.
        away: Vec<String>,
    },
    /// Other members are reachable, but none confirmed in time that it has the data.
    Unconfirmed {
        /// The names of the members that were asked.
        asked: Vec<String>,
    },
}

/// The data that would be lost if the node left now. Displays as a sentence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    /// The cluster name.
    pub datacenter: String,
    /// The reason that no other node is known to have the data.
    pub lacking: DataLossReason,
    /// How many documents the node holds.
    pub documents: usize,
    /// The documents with changes that are not known to be on any other node.
    pub unseen: BTreeSet<Path>,
}

impl Loss {
    /// Computes what would be lost if this replica's node left now, or `None` if another member has
    /// `confirmed` that it has everything. `reached` lists the reachable members, and `seen` is the
    /// version vector of everything known to be on another node.
    pub fn of(
        replica: &Replica,
        reached: &[NodeId],
        confirmed: bool,
        seen: &VersionVector,
    ) -> Option<Self> {
        let roster = Roster::of(replica);
        let me = replica.node_id();
        let others: Vec<String> = roster.others(me).map(|id| roster.name_of(&id)).collect();
        let lacking = if others.is_empty() {
            DataLossReason::Last
        } else if confirmed {
            return None;
        } else if reached.is_empty() {
            DataLossReason::Unreached { away: others }
        } else {
            DataLossReason::Unconfirmed {
                asked: reached.iter().map(|id| roster.name_of(id)).collect(),
            }
        };
        let (unseen_changes, _) = replica.delta(seen);
        // Only this node's own changes are at risk, because every other acknowledged change is on its
        // writer's disk.
        let own = unseen_changes.iter().filter(|change| change.dot.writer.node == me);
        let unseen = own.map(|change| &change.path).filter(|path| !path.is_reserved());
        Some(Self {
            datacenter: roster.datacenter_name.clone(),
            lacking,
            documents: replica.count(),
            unseen: unseen.cloned().collect(),
        })
    }

    /// Returns a hint on what the operator can do.
    pub fn hint(&self) -> String {
        let first = match self.lacking {
            DataLossReason::Last => "`peerage settings export > FILE` saves the settings",
            DataLossReason::Unreached { .. } => "bring one of them back online, then leave",
            DataLossReason::Unconfirmed { .. } => {
                "check `peerage node list`, and leave when one of them is online"
            }
        };
        format!("{first}; to discard the data: `peerage leave --force`")
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { datacenter, lacking, documents, unseen } = self;
        let documents = format_count(*documents, "document");
        match lacking {
            DataLossReason::Last => {
                return write!(
                    f,
                    "this node is the last member of {datacenter}: leaving deletes the cluster, \
                     with {documents}"
                );
            }
            DataLossReason::Unreached { away } => write!(
                f,
                "no other member of {datacenter} is reachable ({}), so this node's data may exist \
                 nowhere else: {documents}",
                format_names(away)
            )?,
            DataLossReason::Unconfirmed { asked } => write!(
                f,
                "no other member of {datacenter} confirmed that it has this node's data ({} did \
                 not answer): {documents}",
                format_names(asked)
            )?,
        }
        if unseen.is_empty() {
            return Ok(());
        }
        let paths: Vec<String> = unseen.iter().map(Path::to_string).collect();
        write!(f, "; the latest changes to {} may exist only on this node", format_names(&paths))
    }
}

fn format_count(n: usize, noun: &str) -> String {
    format!("{n} {noun}{}", if n == 1 { "" } else { "s" })
}

/// Formats the first few names and the number of remaining ones.
fn format_names(names: &[String]) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let listed = names[..names.len() - more].join(", ");
    if more == 0 { listed } else { format!("{listed} and {more} more") }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use peerage_crdt::{Actor, Edit, Limits};
    use peerage_types::id::DataCenterId;
    use peerage_types::identity::Keypair;
    use peerage_types::time::Now;

    use super::*;
    use crate::roster::{datacenter_path, member_path};

    fn node_key(node_index: u8) -> Keypair {
        Keypair::from_seed([node_index; 32])
    }

    fn write_and_commit(replica: &mut Replica, path: Path, edit: Edit) {
        let actor = Actor { who: "root".into(), via: "test".into() };
        let now = Now { mono: Duration::ZERO, wall_ms: 1_000 };
        let (_, outputs) = replica.write(&path, edit, actor, 1, now).expect("within the bounds");
        replica.committed(&outputs.commit);
    }

    fn write_setting(replica: &mut Replica, path: &str) {
        let set = [("x".parse().unwrap(), 1.into())].into();
        write_and_commit(replica, path.parse().unwrap(), Edit { set, ..Edit::default() });
    }

    /// Builds the replica of `pve-1` in a cluster with `members` members.
    fn replica_with_members(members: u8) -> Replica {
        let mut replica = Replica::new(DataCenterId([1; 16]), node_key(1), Limits::default());
        write_and_commit(&mut replica, datacenter_path(), Roster::create_cluster_edit("north", 1));
        for n in 1..=members {
            let id = node_key(n).node_id();
            let name = format!("pve-{n}").parse().unwrap();
            let edit = Roster::of(&replica).admission(&id, &name, &[], None, 1);
            write_and_commit(&mut replica, member_path(&id), edit);
        }
        replica
    }

    #[test]
    fn last_member_is_warned_that_the_cluster_ends() {
        let mut last = replica_with_members(1);
        write_setting(&mut last, "storage/nas1");
        // The `confirmed` flag is ignored, because there is no other member that could have
        // confirmed.
        let loss = Loss::of(&last, &[], true, &VersionVector::default()).expect("all is lost");
        assert_eq!(
            loss.to_string(),
            "this node is the last member of north: leaving deletes the cluster, with 1 document"
        );
        assert!(loss.hint().contains("export") && loss.hint().contains("leave --force"));
    }

    #[test]
    fn nothing_is_lost_after_a_peer_confirms() {
        let replica = replica_with_members(3);
        let reached = [node_key(2).node_id()];
        assert_eq!(Loss::of(&replica, &reached, true, &VersionVector::default()), None);
        let loss =
            Loss::of(&replica, &reached, false, &VersionVector::default()).expect("unconfirmed");
        assert!(loss.to_string().contains("(pve-2 did not answer)"), "{loss}");
    }

    #[test]
    fn unreplicated_documents_are_listed() {
        let mut replica = replica_with_members(3);
        write_setting(&mut replica, "dns");
        let seen = replica.durable_vector().clone();
        (0..7).for_each(|n| write_setting(&mut replica, &format!("storage/nas{n}")));
        let loss = Loss::of(&replica, &[], false, &seen).expect("nobody is reached");
        assert_eq!(
            loss.to_string(),
            "no other member of north is reachable (pve-2, pve-3), so this node's data may exist \
             nowhere else: 8 documents; the latest changes to storage/nas0, storage/nas1, \
             storage/nas2, storage/nas3, storage/nas4 and 2 more may exist only on this node"
        );
    }
}
