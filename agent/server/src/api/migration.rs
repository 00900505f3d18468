//! Handlers that migrate a guest, and list and resolve migrations.
//!
//! The guest's node authorizes all of a migration and runs its job, so the node that took the
//! request plays no further part.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use peerage_api::migration::{
    ListMigrations, MigrateGuest, MigrationCandidate, MigrationList, MigrationTask,
    ResolveMigration, ResolvedMigration, explain_no_target,
};
use peerage_api::vms::vm_resource;
use peerage_api::{ApiError, ErrorCode, Operation as _};
use peerage_model::access::{Area, Caller, Resource, Verb};
use peerage_model::guests::{Engine, GuestKey};
use peerage_services::vms::{MigrationOrder, Search};
use peerage_types::id::NodeId;

use super::agent::run_to_completion;
use super::failure::require_membership;
use super::fan_out::{FanOut, MemberError};
use super::members::list_members;
use super::{Agent, ApiResult, Serve, Target, VisibilityFilter};

const AUDIT: Verb = Verb::audit(Area::Guest);

const LIST_LIMITS: FanOut = FanOut::new(32, Duration::from_secs(5));

impl Serve<MigrateGuest> for Agent {
    async fn serve(&self, caller: &Caller, request: MigrateGuest) -> ApiResult<MigrationTask> {
        let membership = require_membership(&self.node)?;
        let target = request.target.as_deref().map(|it| self.resolve_node_id(it)).transpose()?;
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = MigrateGuest {
                node: other.id.to_string(),
                target: target.map(|it| it.to_string()),
                ..request
            };
            return self.ask_upgraded(caller, other, &request).await;
        }
        let visibility = self.visibility_filter(caller);
        visibility.authorize(AUDIT.on(request.resource()))?;
        let MigrateGuest { engine, key, storage, bwlimit, dry_run, .. } = request;
        let guest = self.guests.local_guest(&GuestKey { engine, key: key.clone() }).await?;
        let settings = self.vms.settings().await?;
        if let Some(id) = &storage {
            match engine {
                Engine::Libvirt => {
                    visibility.authorize_use(&format!("storage/{id}"))?;
                    settings.defined_storage(id)?;
                }
                // The engine's own storages have no rules here.
                _ => visibility.authorize_use("storage")?,
            }
        }
        let configured = settings.migration.bwlimit;
        let requested = bwlimit.map(|it| Some(it).filter(|it| *it > 0));
        if requested
            .zip(configured)
            .is_some_and(|(requested, limit)| requested.is_none_or(|it| it > limit))
        {
            let right = Verb::modify(Area::DataCenter).on(Resource::Root);
            visibility
                .authorize(right)
                .map_err(|it| it.hint("only that privilege can exceed `bwlimit` in options"))?;
        }

        let name = guest.name.clone();
        let bwlimit = requested.unwrap_or(configured);
        let mut order =
            MigrationOrder { guest, target: target.unwrap_or(membership.me), storage, bwlimit };
        let candidates = match target {
            Some(target) => {
                visibility.authorize_arrival(&target, engine, &key)?;
                let checks = self.vms.check_migration(&order).await;
                vec![MigrationCandidate {
                    node: membership.roster().name_of(&target),
                    id: target.to_string(),
                    checks,
                }]
            }
            None => {
                let is_permitted =
                    |node: &NodeId| visibility.authorize_arrival(node, engine, &key).is_ok();
                let search = if dry_run { Search::All } else { Search::First };
                self.vms.check_candidates(&order, is_permitted, &BTreeMap::new(), search).await
            }
        };
        let chosen = candidates.iter().find(|it| it.checks.failure().is_none());
        let task = match chosen.and_then(|it| it.id.parse().ok()) {
            _ if dry_run => None,
            Some(chosen) => {
                order.target = chosen;
                Some(self.vms.start_migration(order, &self.caller_label(caller)).saved_id().await)
            }
            None => {
                let message =
                    format!("{name} cannot be migrated: {}", explain_no_target(&candidates));
                return Err(
                    ApiError::new(ErrorCode::Refused, message).hint("--dry-run shows all checks")
                );
            }
        };
        Ok(MigrationTask {
            node: self.node.name(),
            name,
            target: chosen.map(|it| it.node.clone()),
            task,
            candidates,
        })
    }
}

impl Serve<ListMigrations> for Agent {
    async fn serve(&self, caller: &Caller, request: ListMigrations) -> ApiResult<MigrationList> {
        let visibility = self.visibility_filter(caller);
        let mut migrations = self.vms.migrations();
        let mut missing = Vec::new();
        if !matches!(caller, Caller::Forwarded(_)) {
            let _permit = self.fan_out_permits.acquire().await;
            let mut members = list_members(&self.node);
            members.retain(|it| !it.is_self && !it.state.is_gone());
            let mut answers = self.fan_out(caller, members, LIST_LIMITS, |_| request.clone());
            while let Some((member, answer)) = answers.next().await {
                match answer {
                    Ok(list) => migrations
                        .extend(list.migrations.into_iter().filter(|it| it.node_id == member.id)),
                    // An older version has no migrations.
                    Err(MemberError::Failed(error)) if error.code == ErrorCode::NotFound => {}
                    Err(_)
                        if visibility.authorize(AUDIT.on(Resource::Node(&member.id))).is_ok() =>
                    {
                        missing.push(member.name)
                    }
                    Err(_) => {}
                }
            }
        }
        migrations.retain(|it| {
            visibility.authorize(AUDIT.on(vm_resource(&it.node_id, &it.uuid))).is_ok()
        });
        migrations.sort_by(|a, b| (&a.name, &a.id, &a.node).cmp(&(&b.name, &b.id, &b.node)));
        missing.sort();
        Ok(MigrationList { migrations, missing })
    }
}

impl Serve<ResolveMigration> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: ResolveMigration,
    ) -> ApiResult<ResolvedMigration> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = ResolveMigration { node: other.id.to_string(), ..request };
            return self.ask_upgraded(caller, other, &request).await;
        }
        let visibility = self.visibility_filter(caller);
        [AUDIT, Verb::GUEST_MODIFY]
            .into_iter()
            .try_for_each(|verb| visibility.authorize(verb.on(request.resource())))?;
        let vms = self.vms.clone();
        let by = self.caller_label(caller);
        let lines = run_to_completion(async move {
            vms.resolve_migration(&request.uuid, request.resolution, &by).await
        });
        Ok(ResolvedMigration { lines: lines.await? })
    }
}

impl VisibilityFilter {
    /// Checks that the caller may move guests to a node, and that no deny rule covers this one there.
    fn authorize_arrival(&self, node: &NodeId, engine: Engine, key: &str) -> ApiResult<()> {
        let node = &node.to_string();
        self.authorize(Verb::GUEST_MIGRATE.on(Resource::Node(node)))?;
        let guest = Resource::Guest { node, engine: engine.as_str(), key };
        [Verb::GUEST_MIGRATE, AUDIT]
            .into_iter()
            .try_for_each(|verb| self.check_not_denied(verb.on(guest)))
    }
}
