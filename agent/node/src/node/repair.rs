//! Repairs journal damage at startup.
//!
//! An unreadable record is not treated as absent. The cluster id, the end of the last membership
//! and the node's addresses are derived from signed changes if possible. Otherwise the safest
//! assumption applies: a host that may be a clone stays inactive, and one that may have been
//! removed stays out. If too little is left to remain the same member, startup fails with an
//! explanation. Lost changes are recovered from the other members.

use peerage_cluster::roster::{
    MembershipState, NodeName, Roster, datacenter_path, departure_proof, member_path,
};
use peerage_crdt::{Actor, Edit, Outputs, Path, StoreOp, WriteError};
use peerage_host::links::META_LINKS;
use peerage_store::{DataDir, NodeInfoFile, RecoveredCluster, RecoveredState, StoreError, Write};
use peerage_types::address::Address;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::links::{Link, Priority};
use peerage_types::time::Now;
use tracing::warn;

use super::disk::{META_DATACENTER, META_DUPLICATE_IDENTITY, META_NOTICE, META_PAST};
use super::notice::{DUPLICATE_IDENTITY_HINT, LEFT_HINT, Notice, REMOVED_HINT};
use crate::admission::last_membership::{LastMembership, describe_departure};

/// Store metadata key for the boot number, which increases each time the agent starts.
pub const META_BOOT: &str = "boot";
/// Store metadata key for the agent's port.
pub const META_PORT: &str = "port";

/// Repairs a newly opened data directory as far as possible, both on disk and in the loaded state.
/// Logs and returns a message for each repair.
///
/// # Errors
/// [`StoreError`]: too little is left to remain the same node, or the disk failed.
pub async fn repair_data_dir(
    data_dir: &mut DataDir,
    name: Option<NodeName>,
    now: Now,
) -> Result<Vec<String>, StoreError> {
    if data_dir.image.damage.is_none() && !data_dir.is_behind {
        return Ok(Vec::new());
    }
    let mut image = data_dir.image.clone();
    let clusters = RecoveredCluster::all(&image, &data_dir.key, now);
    let context = RepairContext {
        key: &data_dir.key,
        about: data_dir.about.as_ref(),
        is_behind: data_dir.is_behind,
        now,
    };
    let plan = context
        .plan_repair(&mut image, clusters, name, || context.find_archived_membership(data_dir))
        .map_err(|lost| data_dir.data_loss_error(&lost.to_string()))?;
    data_dir.store.commit(plan.writes).await?;
    if data_dir.is_behind
        && let Some(about) = &data_dir.about
    {
        // Rewrite the `node.about` file, which still describes the journal as it was before it lost
        // its tail.
        data_dir.store.label(about.label.clone()).await?;
    }
    for message in &plan.messages {
        warn!("{message}");
    }
    data_dir.image = image;
    Ok(plan.messages)
}

/// What is irrecoverably lost, so that the node cannot be repaired.
#[derive(Debug, thiserror::Error)]
enum DataLossError {
    #[error("all its data of the cluster ({}) is lost", .0.short())]
    ClusterData(DataCenterId),
    #[error(
        "the end of the journal is lost, including this node's move from the cluster {} to {}",
        .from.short(),
        .to.short()
    )]
    Move { from: DataCenterId, to: DataCenterId },
    #[error("this node's cluster membership and all its cluster data are lost")]
    Membership,
    #[error("this node has data of several clusters, and the record of the current one is lost")]
    CurrentCluster,
    #[error("its cluster has no members left, including this node")]
    AllMembers,
    #[error("this node has no name")]
    Name,
    #[error(
        "this node's admission record was damaged, and no other member is left to admit it again"
    )]
    Admission,
    #[error(transparent)]
    Rewrite(#[from] WriteError),
}

/// The inputs to a repair from outside the journal.
struct RepairContext<'a> {
    key: &'a Keypair,
    /// The `node.about` file, whose label names this node and its cluster.
    about: Option<&'a NodeInfoFile>,
    /// Whether the journal has lost its tail.
    is_behind: bool,
    now: Now,
}

#[derive(Default)]
struct RepairPlan {
    writes: Vec<Write>,
    messages: Vec<String>,
}

impl RepairPlan {
    /// Sets a metadata value in the loaded state and adds the corresponding disk write to the plan.
    fn set_meta(&mut self, image: &mut RecoveredState, name: &'static str, value: Vec<u8>) {
        image.meta.insert(name.into(), value.clone());
        self.writes.push(Write::Meta { name, value });
    }

    fn delete_meta(&mut self, image: &mut RecoveredState, name: &'static str) {
        image.meta.remove(name);
        self.writes.push(Write::MetaDelete { name });
    }

    fn drop_links(&mut self, image: &mut RecoveredState) {
        self.delete_meta(image, META_LINKS);
        self.add_message(
            "the links that were set with `peerage links set` were damaged and are lost: set them \
             again",
        );
    }

    fn add_message(&mut self, message: impl Into<String>) {
        self.messages.push(message.into());
    }
}

impl RepairContext<'_> {
    fn own_id(&self) -> NodeId {
        self.key.node_id()
    }

    /// Returns the repair plan. `find_in_archives` searches the archived data for a record of how
    /// the last membership ended.
    fn plan_repair(
        &self,
        image: &mut RecoveredState,
        mut clusters: Vec<RecoveredCluster>,
        name: Option<NodeName>,
        find_in_archives: impl FnOnce() -> Option<LastMembership>,
    ) -> Result<RepairPlan, DataLossError> {
        let mut plan = RepairPlan::default();
        if !image.damage.is_none() {
            plan.add_message(format!(
                "the journal was damaged: {}. The intact part is in use, missing changes are \
                 restored from other members, and the original file is kept as journal.damaged",
                image.damage
            ));
        }
        if self.is_behind {
            plan.add_message(format!(
                "the end of the journal is lost, including acknowledged writes: {} changes \
                 remain. Changes that other members have are restored from them; changes that \
                 only this node had are lost",
                image.changes.len()
            ));
        }

        // Afterwards `clusters` holds only those that this node is not in.
        let datacenter = self.repair_datacenter(image, &clusters, &mut plan)?;
        let index =
            clusters.iter().position(|cluster| Some(cluster.replica.datacenter()) == datacenter);
        let own = index.map(|index| clusters.remove(index));
        if let Some(datacenter) = datacenter {
            let mut cluster = own.ok_or(DataLossError::ClusterData(datacenter))?;
            self.repair_own_membership(image, &mut cluster, name, &mut plan)?;
            self.repair_addresses(image, &cluster, &mut plan);
            drop_foreign_changes(&clusters, &mut plan);
        } else if is_meta_lost(image, META_LINKS) {
            plan.drop_links(image);
        }

        self.repair_last_membership(image, datacenter, &clusters, find_in_archives, &mut plan);
        if is_meta_lost(image, META_DUPLICATE_IDENTITY) {
            let notice = Notice {
                message: "this host stays disconnected, because another host used its node.key; \
                     the record of which host is damaged"
                    .into(),
                hint: DUPLICATE_IDENTITY_HINT.into(),
                removed: false,
            };
            plan.set_meta(image, META_DUPLICATE_IDENTITY, notice.encode());
            plan.add_message(notice.message);
        }
        self.repair_boot(image, &mut plan);
        if is_meta_lost(image, META_PORT) {
            plan.delete_meta(image, META_PORT);
            plan.add_message(
                "the agent's stored port is lost, so the agent may listen on another port",
            );
        }
        plan.writes.push(Write::Repaired);
        Ok(plan)
    }

    /// Determines which cluster the node is in, and repairs that record.
    fn repair_datacenter(
        &self,
        image: &mut RecoveredState,
        clusters: &[RecoveredCluster],
        plan: &mut RepairPlan,
    ) -> Result<Option<DataCenterId>, DataLossError> {
        let stored_id = image.meta.get(META_DATACENTER);
        let stored_id = stored_id.and_then(|id| id.as_slice().try_into().ok()).map(DataCenterId);
        let labelled_id = self.about.and_then(|about| about.label.datacenter.as_ref());
        let labelled_id = labelled_id.map(|(datacenter, _)| *datacenter);
        // Any record may be lost if the tail is, or if a damaged record could not be identified.
        let is_uncertain = image.damage.unnamed > 0 || self.is_behind;

        // The record is readable, but a later one may be lost. Check it against `node.about`.
        if let Some(stored_id) = stored_id
            && is_uncertain
            && self.about.is_some()
        {
            let is_still_member = clusters.iter().any(|cluster| {
                cluster.replica.datacenter() == stored_id
                    && cluster.roster.is_current(&self.own_id())
            });
            return match labelled_id {
                Some(later) if later != stored_id && self.is_behind => {
                    Err(DataLossError::Move { from: stored_id, to: later })
                }
                None if self.is_behind || !is_still_member => {
                    plan.delete_meta(image, META_DATACENTER);
                    plan.add_message(
                        "the record that this node left its cluster is in a lost part of the \
                         journal; the node stays standalone",
                    );
                    Ok(None)
                }
                _ => Ok(Some(stored_id)),
            };
        }
        let may_be_lost = is_uncertain || is_meta_lost(image, META_DATACENTER);
        if stored_id.is_some() || !may_be_lost {
            return Ok(stored_id);
        }

        // The record is lost, or may be. Derive it from the signed changes.
        if let Some(cluster) = self.derive_datacenter(clusters, labelled_id)? {
            let datacenter = cluster.replica.datacenter();
            plan.set_meta(image, META_DATACENTER, datacenter.0.to_vec());
            plan.add_message(format!(
                "the record of this node's cluster was damaged, and was restored from its signed \
                 changes: {} ({})",
                cluster.roster.datacenter_name,
                datacenter.short()
            ));
            return Ok(Some(datacenter));
        }
        if is_meta_lost(image, META_DATACENTER) {
            if self.about.is_none() && self.find_ended_membership(clusters).is_none() {
                return Err(DataLossError::Membership);
            }
            plan.add_message(
                "the record of this node's cluster was damaged; the node is now standalone",
            );
        }
        plan.delete_meta(image, META_DATACENTER);
        Ok(None)
    }

    /// Returns the cluster that the node is in according to the signed changes, if any.
    fn derive_datacenter<'a>(
        &self,
        clusters: &'a [RecoveredCluster],
        labelled_id: Option<DataCenterId>,
    ) -> Result<Option<&'a RecoveredCluster>, DataLossError> {
        let me = self.own_id();
        // The `node.about` file names no cluster. Trust it, because it is at least as recent as a
        // journal that lost its tail.
        if self.is_behind && self.about.is_some() && labelled_id.is_none() {
            return Ok(None);
        }
        let labelled =
            clusters.iter().find(|cluster| Some(cluster.replica.datacenter()) == labelled_id);
        let current: Vec<_> =
            clusters.iter().filter(|cluster| cluster.roster.is_current(&me)).collect();
        match (&current[..], labelled) {
            ([one], _) => Ok(Some(one)),
            ([_, ..], Some(labelled)) if labelled.roster.is_current(&me) => Ok(Some(labelled)),
            ([_, ..], _) => Err(DataLossError::CurrentCluster),
            // The node's own admission is among the lost changes.
            ([], Some(labelled)) if !self.has_departed(labelled) => Ok(Some(labelled)),
            ([], None) => match (labelled_id, clusters) {
                (Some(datacenter), _) => Err(DataLossError::ClusterData(datacenter)),
                (None, [one]) if self.about.is_none() && !self.has_departed(one) => Ok(Some(one)),
                (None, _) => Ok(None),
            },
            ([], Some(_)) => Ok(None),
        }
    }

    fn has_departed(&self, cluster: &RecoveredCluster) -> bool {
        cluster.roster.member(&self.own_id()).is_some_and(|me| !me.is_current())
    }

    /// Ensures that the roster contains this node. Changes that other members have are recovered
    /// from them; a single node rewrites its own lost records.
    fn repair_own_membership(
        &self,
        image: &mut RecoveredState,
        cluster: &mut RecoveredCluster,
        name: Option<NodeName>,
        plan: &mut RepairPlan,
    ) -> Result<(), DataLossError> {
        let me = self.own_id();
        let label = self.about.map(|about| &about.label);
        let datacenter = cluster.replica.datacenter();
        // A cluster's id is derived from its founder and the founding time, so this holds only if
        // this node founded the cluster at that time.
        let is_founding_time = |at_ms: &u64| DataCenterId::founded(&me, *at_ms) == datacenter;
        if cluster.roster.current().next().is_none() && cluster.roster.member(&me).is_none() {
            let only_admission_lost = image.damage.changes.len() == 1 && image.damage.unnamed == 0;
            if !only_admission_lost || self.is_behind {
                return Err(DataLossError::AllMembers);
            }
            let name = label
                .and_then(|label| label.name.parse().ok())
                .or(name)
                .or_else(|| format!("node-{}", me.short()).parse().ok())
                .ok_or(DataLossError::Name)?;
            let record = cluster.replica.document(&datacenter_path());
            let founded = record.and_then(|record| record.value("founded_ms")?.as_u64());
            let at_ms = founded.filter(is_founding_time).ok_or(DataLossError::Admission)?;
            let admission = cluster.roster.admission(&me, &name, &[], None, at_ms);
            self.write_change(image, cluster, member_path(&me), admission, plan)?;
            plan.add_message(
                "this node's admission record was damaged and no other member has a copy, so it \
                 was written again",
            );
        }

        let is_alone = cluster.roster.others(me).next().is_none();
        if is_alone
            && cluster.roster.datacenter_name.is_empty()
            && let Some((_, name)) = label.and_then(|label| label.datacenter.as_ref())
        {
            let own = cluster.replica.document(&member_path(&me));
            let admitted = own.and_then(|own| own.value("admitted")?["at_ms"].as_u64());
            let founded = admitted.filter(is_founding_time).unwrap_or(self.now.wall_ms);
            let founding = Roster::create_cluster_edit(name, founded);
            self.write_change(image, cluster, datacenter_path(), founding, plan)?;
            plan.add_message(format!("the cluster's name was damaged, and was restored to {name}"));
        }
        Ok(())
    }

    fn write_change(
        &self,
        image: &mut RecoveredState,
        cluster: &mut RecoveredCluster,
        path: Path,
        edit: Edit,
        plan: &mut RepairPlan,
    ) -> Result<(), WriteError> {
        let actor = Actor::agent();
        let (_, Outputs { commit, .. }) =
            cluster.replica.write(&path, edit, actor, rand::random(), self.now)?;
        for op in &commit.ops {
            if let StoreOp::Put(change) = op {
                image.changes.push(change.bytes());
            }
        }
        plan.writes.extend(commit.ops.into_iter().map(Write::Replica));
        cluster.roster = Roster::of(&cluster.replica);
        Ok(())
    }

    /// Recovers the port and the links from the node's roster record.
    fn repair_addresses(
        &self,
        image: &mut RecoveredState,
        cluster: &RecoveredCluster,
        plan: &mut RepairPlan,
    ) {
        let addresses = cluster.roster.member(&self.own_id()).map(|me| me.addresses.clone());
        let addresses: Vec<Address> = addresses.unwrap_or_default();
        if is_meta_lost(image, META_PORT)
            && let Some(address) = addresses.first()
        {
            plan.set_meta(image, META_PORT, address.port().to_be_bytes().to_vec());
            plan.add_message(format!(
                "the agent's stored port was damaged, and was restored to {}",
                address.port()
            ));
        }
        if !is_meta_lost(image, META_LINKS) {
            return;
        }
        let links = addresses.iter().enumerate().filter_map(|(index, address)| {
            let address = address.to_string().parse().ok()?;
            Some(Link { address, priority: Priority::from_index(index), name: None })
        });
        let links: Vec<_> = links.collect();
        if links.is_empty() {
            return plan.drop_links(image);
        }
        let value = serde_json::to_vec(&links).expect("links are plain text and numbers");
        plan.set_meta(image, META_LINKS, value);
        plan.add_message(
            "the links that were set with `peerage links set` were damaged: their addresses were \
             restored from the other members, but their names are lost (`peerage links`)",
        );
    }

    /// Repairs the record of the last membership. A node that may have been removed stays out until
    /// it is explicitly joined.
    fn repair_last_membership(
        &self,
        image: &mut RecoveredState,
        datacenter: Option<DataCenterId>,
        clusters: &[RecoveredCluster],
        find_in_archives: impl FnOnce() -> Option<LastMembership>,
        plan: &mut RepairPlan,
    ) {
        let lacks_notice = datacenter.is_none() && !image.meta.contains_key(META_NOTICE);
        if is_meta_lost(image, META_PAST) {
            match self.find_ended_membership(clusters).or_else(find_in_archives) {
                Some(past) => {
                    plan.set_meta(image, META_PAST, past.encode());
                    plan.add_message(
                        "the record of how this node left its last cluster was \
                         damaged, and was restored from its signed changes",
                    );
                }
                None => {
                    plan.delete_meta(image, META_PAST);
                    plan.add_message(
                        "the record of how this node left its last cluster is lost: if members \
                         there still list it, run `peerage node remove` on one of them",
                    );
                }
            }
        }

        // The departure notice is what keeps a node from joining automatically.
        let past = image.meta.get(META_PAST).and_then(|past| LastMembership::decode(past));
        let has_leftover_data =
            clusters.iter().any(|cluster| cluster.roster.member(&self.own_id()).is_some());
        let may_be_in_unreadable_region =
            image.damage.unnamed > 0 && (past.is_some() || has_leftover_data);
        let may_have_lost_notice =
            is_meta_lost(image, META_NOTICE) || self.is_behind || may_be_in_unreadable_region;
        if datacenter.is_some() {
            if is_meta_lost(image, META_NOTICE) {
                plan.delete_meta(image, META_NOTICE);
            }
        } else if lacks_notice && may_have_lost_notice {
            let removed = past.as_ref().is_some_and(|past| past.was_removed(&self.own_id()));
            let how = past.map_or_else(
                || "may have left a cluster, but the record of that is lost".into(),
                |past| past.how,
            );
            let hint = if removed { REMOVED_HINT } else { LEFT_HINT };
            let notice = Notice { message: format!("this node {how}"), hint: hint.into(), removed };
            plan.set_meta(image, META_NOTICE, notice.encode());
            plan.add_message(
                "the record of whether this node was removed from a cluster is lost, so it will \
                 not join one automatically",
            );
        }
    }

    /// Returns the end of this node's membership, if a signed change records it.
    fn find_ended_membership(&self, clusters: &[RecoveredCluster]) -> Option<LastMembership> {
        let me = self.own_id();
        let RecoveredCluster { replica, roster } = clusters
            .iter()
            .find(|cluster| !departure_proof(&cluster.replica, &cluster.roster, &me).is_empty())?;
        let member = roster.member(&me)?;
        if matches!(member.standing, MembershipState::Member) {
            return None;
        }
        Some(LastMembership::of(replica, &me, describe_departure(roster, &member.standing)))
    }

    fn find_archived_membership(&self, data_dir: &DataDir) -> Option<LastMembership> {
        data_dir.backups().find_map(|backup| {
            self.find_ended_membership(&RecoveredCluster::all(&backup, self.key, self.now))
        })
    }

    /// Raises the boot number to the highest known value.
    fn repair_boot(&self, image: &mut RecoveredState, plan: &mut RepairPlan) {
        let stored = image.meta.get(META_BOOT).and_then(|boot| boot.as_slice().try_into().ok());
        let stored = stored.map(u64::from_be_bytes);
        let labelled = self.about.map(|about| about.label.boot);
        let highest = stored.max(labelled);
        if highest != stored || is_meta_lost(image, META_BOOT) {
            plan.set_meta(image, META_BOOT, highest.unwrap_or(0).to_be_bytes().to_vec());
        }
        if is_meta_lost(image, META_BOOT) {
            plan.add_message(
                "the agent's stored start counter was damaged, and was restored from \
                 the last known value and the clock",
            );
        }
    }
}

/// Whether a metadata value was damaged and has not been repaired.
fn is_meta_lost(image: &RecoveredState, name: &str) -> bool {
    image.damage.meta.iter().any(|lost| lost == name) && !image.meta.contains_key(name)
}

/// Drops the changes of clusters that this node is no longer in. They were already archived, but
/// the journal record that cleared them is lost.
fn drop_foreign_changes(clusters: &[RecoveredCluster], plan: &mut RepairPlan) {
    let mut forgotten = 0;
    for cluster in clusters {
        for change in cluster.replica.changes() {
            plan.writes.push(Write::Replica(StoreOp::Forget(change.dot)));
            forgotten += 1;
        }
    }
    if forgotten > 0 {
        plan.add_message(format!(
            "{forgotten} changes that belong to another cluster were discarded"
        ));
    }
}
