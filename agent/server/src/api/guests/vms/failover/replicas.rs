//! Recovery from a replica. Unlike a takeover on shared storage, it leaves the old owner its own
//! disks, so the guest there is marked as stale, as after a restore.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use peerage_access_proto::{Caller, Privilege};
use peerage_api::guests::recovery::{OwnerState, RecoverableReplica, RecoverableVm};
use peerage_api::guests::replication::KeptReplica;
use peerage_api::guests::vms::{VmDetails, VmId, vm_resource};
use peerage_api::{ApiError, ApiResult, ErrorCode, HumanDuration};
use peerage_host::clock::rfc3339;
use peerage_inventory::{GuestKey, vm_index};
use peerage_types::id::NodeId;
use peerage_vms::{Provenance, Restoration, RestoredAs, SavedIdentity};

use super::orphans::{Candidate, DiskSource, owner_state};
use crate::api::failure::{read_replica, refused_error, require_membership};
use crate::api::guests::vms::AUDIT;
use crate::api::guests::vms::backups::restored_identity::former_pool;
use crate::api::guests::vms::planner::{Planner, storage_path};
use crate::api::{Agent, VisibilityFilter};

/// A replica counts as newer only by more than this, since the nodes report at different moments.
const AGE_MARGIN_MS: u64 = 1_000;

impl Agent {
    /// Adds this node's complete replicas to `candidates`, or `only` one of them. A record on a shared
    /// storage wins, because its disks have every write.
    pub(super) async fn add_replica_candidates(
        &self,
        visibility: &VisibilityFilter,
        only: Option<&VmId>,
        candidates: &mut Vec<Candidate>,
    ) -> ApiResult<()> {
        let mut replicas = match self.vms.replication().await {
            Ok(replication) => replication.replicas,
            // The plan of a recovery has the reason.
            Err(_) => self.vms.known_replicas(),
        };
        let settings = self.vms.settings().await?;
        let mut on_shared_storage = BTreeSet::new();
        for Candidate { listed, .. } in candidates.iter() {
            if settings.defined_storage(&listed.storage).is_ok_and(|storage| storage.is_shared) {
                on_shared_storage.insert(listed.uuid.clone());
            }
        }
        replicas.retain(|kept| {
            only.is_none_or(|uuid| *uuid == kept.uuid)
                && !on_shared_storage.contains(&kept.uuid)
                && kept
                    .storages
                    .iter()
                    .all(|id| visibility.authorize_use(&storage_path(id)).is_ok())
        });

        let mut assessments = Vec::new();
        for kept in replicas {
            assessments.push(self.assess_replica(visibility, kept));
        }
        for assessment in join_all(assessments).await {
            let Some(candidate) = assessment? else { continue };
            candidates.retain(|other| other.listed.uuid != candidate.listed.uuid);
            candidates.push(candidate);
        }
        Ok(())
    }

    /// Finds out who has the guest of a replica. Returns `None` if the replica is incomplete.
    async fn assess_replica(
        &self,
        visibility: &VisibilityFilter,
        kept: KeptReplica,
    ) -> ApiResult<Option<Candidate>> {
        let (Some(time_ms), Some(age_ms), Ok(source)) =
            (kept.time_ms, kept.age_ms, kept.source_id.parse::<NodeId>())
        else {
            return Ok(None);
        };
        let uuid = kept.uuid;
        let roster = &visibility.policy.roster;
        let found = self.locate_original(&uuid, Some(source)).await?;

        // The guest may have moved since its last round.
        let holders = if found.offline.is_empty() { &found.gone } else { &found.offline };
        let owner = match holders.first() {
            Some(holder) if !holders.contains(&source) => *holder,
            _ => source,
        };
        let member = self.all_nodes().into_iter().find(|node| node.id == owner);
        let state = if found.has_suspect {
            OwnerState::Suspect
        } else {
            owner_state(member.as_ref().map(|member| &member.state))
        };

        let saved = SavedIdentity::default();
        let former_hosts =
            self.former_hosts(visibility, &uuid, &saved, Provenance::Member(source), &found);
        let mut hosts = self.vms.recorded_hosts(&uuid);
        hosts.extend(former_hosts.iter().chain(&found.online));

        let replica = RecoverableReplica {
            node: self.node.name(),
            time_ms,
            age_ms,
            was_running: kept.was_running,
        };
        let listed = RecoverableVm {
            uuid,
            name: kept.name,
            storage: kept.storages.into_iter().next().unwrap_or_default(),
            owner: roster.name_of(&owner),
            owner_state: state,
            needs_root: false,
            warnings: Vec::new(),
            replica: Some(replica),
        };
        Ok(Some(Candidate {
            source: DiskSource::Replica { stale_hosts: &found.offline | &found.gone },
            listed,
            owner: Some(owner),
            holder: found.online.first().map(|node| roster.name_of(node)),
            hosts,
            former_hosts,
        }))
    }

    /// Has the guest come back as itself, with its pool, and notes what is lost.
    pub(super) fn plan_promotion(
        &self,
        visibility: &VisibilityFilter,
        candidate: &Candidate,
        stale_hosts: &BTreeSet<NodeId>,
        planner: &mut Planner<'_>,
    ) -> ApiResult<()> {
        let RecoverableVm { uuid, name, owner, replica, .. } = &candidate.listed;
        for host in stale_hosts.iter().filter(|host| visibility.policy.roster.is_current(host)) {
            visibility
                .authorize(Privilege::GuestRecover.on(vm_resource(&host.to_string(), uuid)))?;
        }
        let key = GuestKey { engine: uuid.engine(), key: uuid.to_string() };
        if let Some(copy) = self.guests.inventory().guest(&key) {
            let node = self.node.name();
            let error = refused_error(format!("{node} still has a diverged copy of {name}"));
            return Err(error.hint(format!(
                "save what you need of it, and then run `peerage guest remove {node}/{}`",
                copy.name
            )));
        }

        if let Some(replica) = replica {
            let time = rfc3339(replica.time_ms);
            let age = HumanDuration::ms(replica.age_ms);
            planner.notes.push(format!("the replica is from {time}, and {age} old"));
            planner.notes.push(format!(
                "all that {name} has written since then is lost, and remains only on the disks of {owner}"
            ));
        }

        let mut hosts = Vec::from_iter(candidate.former_hosts.iter().copied());
        hosts.push(self.node.id());
        let pool = former_pool(visibility, uuid, &hosts, None, planner);
        planner.join_pool(pool);
        planner.restoration = Some(Restoration {
            original: uuid.clone(),
            saved: SavedIdentity::default(),
            result: RestoredAs::Itself {
                former_hosts: candidate.former_hosts.clone(),
                stale_hosts: stale_hosts.clone(),
            },
        });
        Ok(())
    }

    /// Returns the complete replicas of a guest on the online nodes, if there is more than one.
    pub(super) async fn fetch_rival_replicas(
        &self,
        caller: &Caller,
        uuid: &VmId,
    ) -> ApiResult<BTreeMap<NodeId, KeptReplica>> {
        let mut found = BTreeMap::new();
        let nodes = self.replica_nodes(uuid).await?;
        if nodes.len() > 1 {
            for (node, answer) in self.ask_for_replication(caller, &nodes).await {
                let mut replicas = answer.replicas.into_iter();
                if let Some(kept) =
                    replicas.find(|kept| kept.uuid == *uuid && kept.age_ms.is_some())
                {
                    found.insert(node, kept);
                }
            }
        }
        Ok(found)
    }

    /// Returns an error that names the other nodes with a replica of a guest, if there are any.
    pub(super) async fn replica_elsewhere_error(
        &self,
        visibility: &VisibilityFilter,
        uuid: &VmId,
    ) -> Option<ApiError> {
        let membership = self.node.membership()?;
        let key = uuid.to_string();
        let owners = read_replica(&membership, move |replica| vm_index::nodes_of(replica, &key));
        let owners = owners.await.ok()?;
        let sees_guest = owners
            .iter()
            .any(|owner| visibility.is_allowed(AUDIT.on(vm_resource(&owner.to_string(), uuid))));
        let mut nodes = self.replica_nodes(uuid).await.ok()?;
        nodes.remove(&self.node.id());
        if !sees_guest || nodes.is_empty() {
            return None;
        }

        let node = self.node.name();
        let names =
            Vec::from_iter(nodes.into_iter().map(|node| visibility.replica_node_name(node)));
        let message = format!(
            "{node} has no complete replica of the guest that you may use: recover it on {}",
            names.join(" or ")
        );
        Some(ApiError::new(ErrorCode::NotFound, message))
    }

    /// Returns the members that have a replica of a guest.
    async fn replica_nodes(&self, uuid: &VmId) -> ApiResult<BTreeSet<NodeId>> {
        let membership = require_membership(&self.node)?;
        let key = uuid.to_string();
        let nodes =
            read_replica(&membership, move |replica| vm_index::replica_nodes_of(replica, &key));
        let nodes = nodes.await?;
        let roster = membership.roster();
        Ok(nodes.into_iter().filter(|node| roster.is_current(node)).collect())
    }
}

/// Returns a note if `plan` uses the replica on `node`, and another of `replicas` is newer.
pub(super) fn newer_replica_note(
    visibility: &VisibilityFilter,
    replicas: &BTreeMap<NodeId, KeptReplica>,
    node: NodeId,
    plan: &VmDetails,
) -> Option<String> {
    let used = replicas.get(&node)?;
    // Otherwise the disks come from a shared storage.
    let mut storages = plan.disks.iter().filter_map(|disk| disk.storage.as_ref());
    let uses_replica = storages.all(|id| used.storages.contains(id));

    let (other, newest) = replicas.iter().min_by_key(|(_, kept)| kept.age_ms)?;
    let lead_ms = used.age_ms?.saturating_sub(newest.age_ms?);
    if !uses_replica || lead_ms <= AGE_MARGIN_MS {
        return None;
    }
    let other = visibility.replica_node_name(*other);
    let lead = HumanDuration::ms(lead_ms);
    Some(format!("{other} has a replica that is {lead} newer, so a recovery there loses less"))
}
