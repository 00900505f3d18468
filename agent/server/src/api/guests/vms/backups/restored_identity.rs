//! Decides whether a restore brings a guest back as itself or makes a copy, and what it gets.
//!
//! Two guests must not share a UUID unnoticed. So a guest is itself only if no member has it, or if the
//! user confirms that the member which may have it is powered off.

use std::collections::BTreeSet;

use peerage_access_proto::{Privilege, Resource};
use peerage_api::cluster::members::MemberState;
use peerage_api::guests::backups::{RestoreVm, VmBackup};
use peerage_api::guests::vms::{VmId, vm_resource};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_inventory::{GuestKey, Health, Source, TagRules, vm_index};
use peerage_types::id::{NodeId, PoolId};
use peerage_vms::{Provenance, Restoration, RestoredAs, SavedIdentity};

use crate::api::failure::{read_replica, refused_error, require_membership};
use crate::api::guests::vms::planner::Planner;
use crate::api::{Agent, VisibilityFilter};

/// Where the original of a backup or a replica is, or may be.
#[derive(Default)]
pub(in crate::api::guests::vms) struct OriginalNodes {
    /// The online members that have it.
    pub(in crate::api::guests::vms) online: BTreeSet<NodeId>,
    /// The other members that have it, or that cannot be asked.
    pub(in crate::api::guests::vms) offline: BTreeSet<NodeId>,
    /// Whether one of those has not been declared down yet.
    pub(in crate::api::guests::vms) has_suspect: bool,
    /// The nodes that had it, and are no members: they were removed, or belong to a former cluster.
    pub(in crate::api::guests::vms) gone: BTreeSet<NodeId>,
    /// Whether the guest was not removed, so that the replica has its current tags and pool.
    is_current: bool,
}

impl Agent {
    /// Gives the planner the UUID and the identity of the new guest. `pool` is the pool for which the
    /// caller was authorized. Without one, a guest that is itself returns to its own.
    pub(super) async fn plan_identity(
        &self,
        visibility: &VisibilityFilter,
        request: &RestoreVm,
        backup: &VmBackup,
        pool: &mut Option<PoolId>,
        planner: &mut Planner<'_>,
    ) -> ApiResult<()> {
        let original = backup.id.uuid.clone();
        let (mut saved, provenance) = self.vms.open_identity(backup).await?;
        let origin = backup.origin.node_id.parse::<NodeId>().ok();
        let original_nodes = self.locate_original(&original, origin).await?;

        let result = if is_itself(visibility, request, &original_nodes, &mut planner.notes)? {
            let former_hosts =
                self.former_hosts(visibility, &original, &saved, provenance, &original_nodes);
            let mut hosts = Vec::from_iter(former_hosts.iter().copied());
            hosts.push(self.node.id());

            // What the replica still has is newer than the backup.
            let labels = require_membership(&self.node)?.labels();
            let tags = labels.tags_across(&hosts, original.engine(), original.as_str());
            if original_nodes.is_current || !tags.is_empty() {
                saved.tags.clear();
            }
            if pool.is_none() && request.pool.is_none() {
                let saved_pool = saved.pool.as_ref().filter(|_| !original_nodes.is_current);
                *pool = former_pool(visibility, &original, &hosts, saved_pool, planner);
            }
            if provenance == Provenance::Untrusted {
                self.keep_settable_tags(visibility, &original, &mut saved.tags).await?;
                planner.notes.push(
                    "no permissions and no pool are taken from the backup, because this cluster has \
                     not signed it"
                        .to_owned(),
                );
            }
            RestoredAs::Itself {
                former_hosts,
                stale_hosts: &original_nodes.offline | &original_nodes.gone,
            }
        } else if original.is_container() {
            RestoredAs::Copy(VmId::for_container(rand::random()))
        } else {
            RestoredAs::Copy(VmId::from_random(rand::random()))
        };

        let restoration = Restoration { original, saved, result };
        planner.context.new_id = Some(restoration.new_id().clone());
        planner.restoration = Some(restoration);
        Ok(())
    }

    /// Finds the nodes that may have a guest which was on `origin`. A stale original does not count.
    pub(in crate::api::guests::vms) async fn locate_original(
        &self,
        id: &VmId,
        origin: Option<NodeId>,
    ) -> ApiResult<OriginalNodes> {
        let key = GuestKey { engine: id.engine(), key: id.to_string() };
        let membership = require_membership(&self.node)?;
        let uuid = id.to_string();
        let (indexed, stale) = read_replica(&membership, move |replica| {
            (vm_index::nodes_of(replica, &uuid), vm_index::stale_nodes_of(replica, &uuid))
        })
        .await?;

        // A host can die before the index lists its new guest.
        let is_indexed = indexed.iter().any(|node| !stale.contains(node));
        // The guest may just have been removed.
        for node in indexed.iter().chain(&origin) {
            self.guests.refresh(*node);
        }
        let roster = membership.roster();
        let mut nodes = self.all_nodes();
        nodes.retain(|node| roster.is_current(&node.id) && !stale.contains(&node.id));
        let listings = self.fetch_guests_of(&nodes).await;

        let mut found = OriginalNodes::default();
        found.gone.extend(indexed.iter().filter(|node| !roster.is_current(node)));
        found.is_current = !found.gone.is_empty();
        found.gone.extend(origin.filter(|node| !roster.is_current(node)));
        for node in nodes {
            let listing = listings.get(&node.id);
            let is_listed = listing.is_some_and(|listing| listing.inventory.guest(&key).is_some());
            let has_answered = listing.is_some_and(|listing| {
                let status = listing.inventory.status(Source { engine: key.engine, user: None });
                listing.age.is_none() && status.is_some_and(|status| status.health == Health::Ok)
            });
            let has_guest = is_listed || (indexed.contains(&node.id) && !has_answered);
            found.is_current |= has_guest;

            if node.state == MemberState::Alive {
                found.online.extend(has_guest.then_some(node.id));
            } else if has_guest || (origin == Some(node.id) && !is_indexed) {
                found.offline.insert(node.id);
                found.has_suspect |= node.state != MemberState::Down;
            }
        }
        Ok(found)
    }

    /// Returns the nodes whose permissions and tags follow the guest. Whoever administers a member can
    /// write a rule for any UUID on it, so a member counts only if it is known to have had the guest.
    pub(in crate::api::guests::vms) fn former_hosts(
        &self,
        visibility: &VisibilityFilter,
        id: &VmId,
        saved: &SavedIdentity,
        provenance: Provenance,
        original_nodes: &OriginalNodes,
    ) -> BTreeSet<NodeId> {
        let policy = &visibility.policy;
        let mut hosts = self.vms.recorded_hosts(id);
        hosts.retain(|host| !policy.roster.is_current(host));
        hosts.extend(original_nodes.offline.iter().chain(&original_nodes.gone));
        hosts.extend(saved.rules.iter().filter_map(|rule| rule.current_node(&policy.access)));
        match provenance {
            Provenance::Member(signer) => hosts.extend([signer]),
            Provenance::FormerCluster => {
                hosts.extend(policy.roster.holder_of(&saved.node).map(|member| member.id));
            }
            Provenance::Untrusted => {}
        }
        // A link to one host of the guest is a link to all that it has migrated between.
        let migrated = policy.access.pve_hosts().vms().all(id.as_str());
        if !hosts.is_disjoint(&migrated) {
            hosts.extend(migrated);
        }
        hosts
    }

    /// Drops the tags that the caller could not give the guest.
    async fn keep_settable_tags(
        &self,
        visibility: &VisibilityFilter,
        id: &VmId,
        tags: &mut Vec<String>,
    ) -> ApiResult<()> {
        if !visibility.is_allowed(Privilege::GuestModify.on(vm_resource(&self.id(), id))) {
            tags.clear();
        } else if !visibility.is_allowed(Privilege::DataCenterModify.on(Resource::Root)) {
            let membership = require_membership(&self.node)?;
            let labels = membership.labels();
            let rules = read_replica(&membership, move |replica| TagRules::of(replica, &labels));
            let rules = rules.await?;
            tags.retain(|tag| !rules.is_reserved(tag));
        }
        Ok(())
    }
}

/// Returns whether the guest comes back as itself, and adds a note that says so.
fn is_itself(
    visibility: &VisibilityFilter,
    request: &RestoreVm,
    OriginalNodes { online, offline, has_suspect, .. }: &OriginalNodes,
    notes: &mut Vec<String>,
) -> ApiResult<bool> {
    if request.copy {
        return Ok(false);
    }
    let roster = &visibility.policy.roster;
    if let Some(host) = online.first() {
        if request.owner_is_off {
            let owner = roster.name_of(host);
            let message =
                format!("{owner} is online and has the original: leave out --owner-is-off");
            return Err(refused_error(message).at("owner_is_off"));
        }
        notes.push("the original still exists, so this is a copy with its own UUID".to_owned());
        return Ok(false);
    }

    for host in offline {
        let owner = roster.name_of(host);
        if !request.owner_is_off {
            notes.push(format!(
                "{owner} may still have the original, so this is a copy with its own UUID; if that \
                 host is powered off, --owner-is-off restores the guest as itself"
            ));
            return Ok(false);
        }
        let host = host.to_string();
        visibility.authorize(Privilege::GuestRecover.on(vm_resource(&host, &request.uuid)))?;
        if *has_suspect {
            let message = format!("{owner} has not been declared down yet: try again shortly");
            return Err(ApiError::new(ErrorCode::Busy, message));
        }
    }
    notes.push("the guest comes back as itself, with its UUID and MAC addresses".to_owned());
    Ok(true)
}

/// Returns the pool that the replica has for the guest under one of `hosts`, or else the saved one.
pub(in crate::api::guests::vms) fn former_pool(
    visibility: &VisibilityFilter,
    id: &VmId,
    hosts: &[NodeId],
    saved: Option<&(PoolId, String)>,
    planner: &mut Planner<'_>,
) -> Option<PoolId> {
    let access = &visibility.policy.access;
    let current =
        hosts.iter().find_map(|host| access.pools_of(*host, id.engine(), id.as_str()).sure);
    if current.is_some() {
        return current;
    }
    let (pool, name) = saved?;
    if access.pools().get(pool).is_none() {
        planner.warnings.push(format!("the pool {name} no longer exists, so the guest is in none"));
        return None;
    }
    Some(*pool)
}
