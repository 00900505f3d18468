//! Handlers that put a guest into a pool, and take it out.
//!
//! A move can change who may do what with the guest. It then needs `access.modify` wherever the same
//! change would need it if it were made with grants, so it is no way around that privilege.

use peerage_access_proto::{Allocation, Caller, GuestPools, Policy, Privilege, Resource};
use peerage_api::access::pools::{AddPoolGuest, PoolMove, RemovePoolGuest};
use peerage_api::guests::vms::{GetVm, VmId};
use peerage_api::{ApiError, ApiResult, ErrorCause, ErrorCode};
use peerage_inventory::{Engine, GuestKey};
use peerage_node::replica::Edits;
use peerage_types::id::{NodeId, PoolId};
use peerage_vms::allocation_of;

use super::pools::{authorize_quota_change, find_pool};
use super::write::commit_access_edits_unchecked;
use crate::api::failure::{read_replica, refused_error, require_membership};
use crate::api::{Agent, Serve, authorize};

const MODIFY: Privilege = Privilege::PoolModify;

/// A request to move one guest.
struct Move {
    caller: Caller,
    node: NodeId,
    guest: GuestKey,
    /// The name of the pool that the guest joins or leaves.
    pool: String,
    direction: Direction,
}

#[derive(Clone, Copy)]
enum Direction {
    Into { may_leave_other: bool },
    Out,
}

impl Serve<AddPoolGuest> for Agent {
    async fn serve(&self, caller: &Caller, request: AddPoolGuest) -> ApiResult<PoolMove> {
        let AddPoolGuest { pool, node, engine, key, allow_move } = request;
        let request = Move {
            caller: caller.clone(),
            node: self.resolve_node_id(&node)?,
            guest: GuestKey { engine, key },
            pool,
            direction: Direction::Into { may_leave_other: allow_move },
        };
        // This comes first, so that the next error does not reveal a hidden guest.
        request.authorize_on_guest(&self.sign_in.rights().policy(), Privilege::GuestAudit)?;

        let guest = &request.guest;
        let listing = self.guests.fetch_guests(&[request.node]).await.remove(&request.node);
        let is_listed = listing.is_some_and(|listing| listing.inventory.guest(guest).is_some());
        // An import also brings the pools of a host that no longer runs Proxmox VE.
        let is_vmid = engine == Engine::Pve && guest.key.parse::<u32>().is_ok();
        if !is_listed && !is_vmid {
            let message = format!("no guest {guest} is known on {node}");
            return Err(ApiError::new(ErrorCode::NotFound, message)
                .hint("`peerage guest list` lists the guests"));
        }

        let Some((pool, id, size)) = self.size_for_quota(&request).await? else {
            return self.move_guest(request).await;
        };
        let is_dry_run = false;
        let claim = self.vms.claim_quota(&id, [pool].into(), size, is_dry_run).await?;
        let moved = self.move_guest(request).await?;
        self.vms.record_size(&id, Some(size), claim).await;
        Ok(moved)
    }
}

impl Serve<RemovePoolGuest> for Agent {
    async fn serve(&self, caller: &Caller, request: RemovePoolGuest) -> ApiResult<PoolMove> {
        let RemovePoolGuest { pool, node, engine, key } = request;
        let request = Move {
            caller: caller.clone(),
            node: self.resolve_node_id(&node)?,
            guest: GuestKey { engine, key },
            pool,
            direction: Direction::Out,
        };
        self.move_guest(request).await
    }
}

impl Agent {
    /// Authorizes a move. Returns the pool, the guest and its size, if that counts against a quota.
    async fn size_for_quota(
        &self,
        request: &Move,
    ) -> ApiResult<Option<(PoolId, VmId, Allocation)>> {
        let Move { caller, node, guest, .. } = request;
        let policy = self.sign_in.rights().policy();
        let (Some(pool), _) = request.plan(&policy)? else { return Ok(None) };
        let Ok(uuid) = guest.key.parse::<VmId>() else { return Ok(None) };
        let before = policy.access.charged_pools(*node, guest.engine, &guest.key);
        let has_quota = policy.access.pools().get(&pool).is_some_and(|pool| !pool.quota.is_empty());
        if !has_quota || before.contains(&pool) || !guest.engine.is_manageable(&guest.key) {
            return Ok(None);
        }

        let query = GetVm { node: node.to_string(), uuid: uuid.clone() };
        let error = match self.serve(caller, query).await {
            Ok(vm) => return Ok(Some((pool, uuid, allocation_of(&vm)))),
            Err(ApiError {
                cause: Some(ErrorCause::UnmanagedVm | ErrorCause::NotAllowedOnHost),
                ..
            }) => return Ok(None),
            Err(error) => error,
        };
        // The record is kept up to date only while the guest is in a pool.
        let key = guest.key.clone();
        let membership = require_membership(&self.node)?;
        match read_replica(&membership, move |replica| Allocation::recorded(replica, &key)).await? {
            Some(size) if !before.is_empty() => Ok(Some((pool, uuid, size))),
            _ => Err(error.hint(
                "the pool's quota needs the guest's size: try again once its node answers, or \
                 remove the quota for the move",
            )),
        }
    }

    async fn move_guest(&self, request: Move) -> ApiResult<PoolMove> {
        let caller = request.caller.clone();
        let node = request.node.to_string();
        let commit = commit_access_edits_unchecked(self, &caller, move |tx| {
            let (pool, edits) = request.plan(tx.policy)?;
            Ok(((pool, !edits.is_empty()), edits))
        });
        let outcome = self.compare_selections(&caller, &node, commit).await?;
        let ((pool, changed), policy) = outcome.result;

        let access = &policy.access;
        let warnings = outcome.vm_warnings;
        Ok(PoolMove { pool: pool.map(|id| access.pools().name_of(&id)), changed, warnings })
    }
}

impl Move {
    /// Authorizes the move. Returns the guest's new pool, and the edits that put it there.
    fn plan(&self, policy: &Policy) -> ApiResult<(Option<PoolId>, Edits)> {
        let access = &policy.access;
        let pool = find_pool(policy, &self.caller, &self.pool, MODIFY)?;
        self.authorize_on_guest(policy, Privilege::GuestAudit)?;
        self.authorize_on_guest(policy, MODIFY)?;

        // `before.maybe` has every pool that a concurrent write names, so there can be several.
        let before = access.pools_of(self.node, self.guest.engine, &self.guest.key);
        let after = match self.direction {
            Direction::Into { .. } => Some(pool.id),
            Direction::Out if before.maybe.contains(&pool.id) => None,
            Direction::Out => {
                let name = &pool.name.shown;
                let message = format!("the guest is not in the pool {name}");
                return Err(ApiError::new(ErrorCode::NotFound, message)
                    .hint(format!("`peerage pool show {name}` lists its guests")));
            }
        };

        let others = before.maybe.iter().filter(|id| **id != pool.id);
        for other in others.filter_map(|id| access.pools().get(id)) {
            authorize(policy, &self.caller, MODIFY.on(Resource::Path(&other.path())))?;
            // Choosing one of the pools of a conflict is no move.
            let is_member = before.maybe.contains(&pool.id);
            if !is_member && matches!(self.direction, Direction::Into { may_leave_other: false }) {
                let message = format!("the guest is in the pool {}", other.name.shown);
                return Err(refused_error(message)
                    .hint("a guest is in one pool only: add --move to take it out of that one"));
            }
        }

        let has_quota =
            |id: &PoolId| access.pools().get(id).is_some_and(|pool| !pool.quota.is_empty());
        if before.maybe.iter().any(has_quota) && !after.as_ref().is_some_and(has_quota) {
            authorize_quota_change(policy, &self.caller)?;
        }
        self.authorize_rule_changes(policy, &before, after)?;
        Ok((after, access.move_guest_edits(self.node, &self.guest, after)))
    }

    /// Checks that the caller could add and remove the rules that start and stop applying.
    fn authorize_rule_changes(
        &self,
        policy: &Policy,
        before: &GuestPools,
        after: Option<PoolId>,
    ) -> ApiResult<()> {
        let change = policy.access.pool_change(before, after, policy.now_ms);
        if change.changes_rules_of_guest || !change.lifted.is_empty() {
            self.authorize_on_guest(policy, Privilege::AccessModify).map_err(|error| {
                error.hint(
                    "the move changes who has permissions on the guest, so ask someone who may \
                     manage those",
                )
            })?;
        }
        for id in change.lifted.iter().filter(|rule| rule.forbid).filter_map(|rule| rule.id) {
            let rule = Resource::Grant(&id.to_string());
            authorize(policy, &self.caller, Privilege::AccessModify.on(rule)).map_err(|error| {
                error.hint("the move lifts this deny rule, so ask someone who may remove it")
            })?;
        }
        Ok(())
    }

    /// Checks a privilege under each member that has hosted the guest, since its pool applies on all.
    fn authorize_on_guest(&self, policy: &Policy, privilege: Privilege) -> ApiResult<()> {
        let GuestKey { engine, key } = &self.guest;
        for host in policy.access.pve_hosts().hosts_of(&self.node, *engine, key) {
            if host == self.node || policy.roster.is_current(&host) {
                let node = &policy.roster.name_of(&host);
                let guest = Resource::Guest { node, engine: engine.as_str(), key };
                authorize(policy, &self.caller, privilege.on(guest))?;
            }
        }
        Ok(())
    }
}
