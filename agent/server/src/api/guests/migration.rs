//! Handlers that migrate a guest, and list and resolve migrations.
//!
//! The guest's node authorizes all of a migration and runs its job, so the node that took the
//! request plays no further part.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::guests::migration::{
    CheckKind, ListMigrations, MigrateGuest, MigrationCandidate, MigrationList, MigrationTask,
    ResolveMigration, ResolvedMigration, explain_no_target,
};
use peerage_api::guests::vms::vm_resource;
use peerage_api::{ApiResult, Operation as _};
use peerage_inventory::{Engine, GuestKey};
use peerage_types::id::NodeId;
use peerage_vms::{AffinityMode, MigrationOrder, Search};

use crate::api::agent::run_to_completion;
use crate::api::failure::{refused_error, require_membership};
use crate::api::fan_out::FanOut;
use crate::api::members::list_members;
use crate::api::{Agent, Serve, Target, VisibilityFilter};

const AUDIT: Privilege = Privilege::GuestAudit;

/// How many members are asked for their migrations at once, and the timeout.
const LIST_LIMITS: FanOut = FanOut::new(32, Duration::from_secs(5));

impl Serve<MigrateGuest> for Agent {
    async fn serve(&self, caller: &Caller, request: MigrateGuest) -> ApiResult<MigrationTask> {
        let membership = require_membership(&self.node)?;
        let target = match &request.target {
            Some(node) => Some(self.resolve_node_id(node)?),
            None => None,
        };
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = MigrateGuest {
                node: other.id.to_string(),
                target: target.map(|id| id.to_string()),
                ..request
            };
            let source = other.id;
            let started = self.ask(caller, other, &request).await;
            return started.map_err(|error| self.suggest_recovery(error, source, request.engine));
        }

        // Authorize the guest, the storage and the bandwidth.
        let visibility = self.visibility_filter(caller);
        visibility.authorize(AUDIT.on(request.resource()))?;
        let affinity = if request.ignore_affinity {
            visibility.authorize(Privilege::DataCenterModify.on(Resource::Root))?;
            AffinityMode::Ignore
        } else {
            AffinityMode::Obey
        };
        let MigrateGuest { engine, key, storage, bwlimit, dry_run, .. } = request;
        let guest = self.guests.local_guest(&GuestKey { engine, key: key.clone() }).await?;
        let settings = self.vms.settings().await?;
        if let Some(id) = &storage {
            if guest.is_manageable() {
                visibility.authorize_use(&format!("storage/{id}"))?;
                settings.defined_storage(id)?;
            } else {
                // No rule can name a storage of another engine, so the caller needs the privilege
                // on all storages.
                visibility.authorize_use("storage")?;
            }
        }
        let bwlimit = visibility.authorize_bwlimit(bwlimit, settings.migration.bwlimit)?;

        // Check the named target, or else the nodes to which the caller may move the guest.
        let name = guest.name.clone();
        let may_pass_devices =
            |node: &NodeId| visibility.authorize_passthrough(&node.to_string(), &key).is_ok();
        let device_nodes =
            membership.roster().others(membership.me).filter(may_pass_devices).collect();
        // Without a target, this node is a placeholder until a candidate is chosen.
        let mut order = MigrationOrder {
            guest,
            target: target.unwrap_or(membership.me),
            storage,
            bwlimit,
            device_nodes: Arc::new(device_nodes),
            affinity,
        };
        let candidates = match target {
            Some(target) => {
                visibility.authorize_arrival(&target, engine, &key)?;
                let checks = self.vms.check_migration(&order).await;
                let node = membership.roster().name_of(&target);
                vec![MigrationCandidate { node, id: target.to_string(), checks }]
            }
            None => {
                let is_permitted =
                    |node: &NodeId| visibility.authorize_arrival(node, engine, &key).is_ok();
                let search = if dry_run { Search::All } else { Search::First };
                self.vms.check_candidates(&order, is_permitted, &BTreeMap::new(), search).await
            }
        };

        // Migrate to the first candidate that passes all checks.
        let chosen = candidates.iter().find(|candidate| candidate.checks.failure().is_none());
        let task = if dry_run {
            None
        } else if let Some(candidate) = chosen
            && let Ok(node_id) = candidate.id.parse()
        {
            order.target = node_id;
            Some(self.vms.start_migration(order, &self.caller_label(caller)).saved_id().await)
        } else {
            let message = format!("{name} cannot be migrated: {}", explain_no_target(&candidates));
            let mut checks = candidates.iter().flat_map(|candidate| &candidate.checks.checks);
            let hint = if checks.any(|check| matches!(check.check, CheckKind::Affinity)) {
                "--dry-run shows all checks, and --ignore-affinity overrides the affinity rules"
            } else {
                "--dry-run shows all checks"
            };
            return Err(refused_error(message).hint(hint));
        };
        Ok(MigrationTask {
            node: self.node.name(),
            name,
            target: chosen.map(|candidate| candidate.node.clone()),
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

        // A forwarded request asks only for the migrations of this node.
        if !matches!(caller, Caller::Forwarded(_)) {
            let _permit = self.fan_out_permits.acquire().await;
            let mut members = list_members(&self.node);
            members.retain(|member| !member.is_self && !member.state.is_gone());
            let mut answers = self.fan_out(caller, members, LIST_LIMITS, |_| request.clone());
            while let Some((member, answer)) = answers.next().await {
                match answer {
                    Ok(mut list) => {
                        // A member may report only its own migrations.
                        list.migrations.retain(|migration| migration.node_id == member.id);
                        migrations.extend(list.migrations);
                    }
                    Err(_) if visibility.is_allowed(AUDIT.on(Resource::Node(&member.id))) => {
                        missing.push(member.name);
                    }
                    Err(_) => {}
                }
            }
        }

        migrations.retain(|migration| {
            let vm = vm_resource(&migration.node_id, &migration.uuid);
            visibility.is_allowed(AUDIT.on(vm))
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
            return self.ask(caller, other, &request).await;
        }

        let visibility = self.visibility_filter(caller);
        visibility.authorize(AUDIT.on(request.resource()))?;
        visibility.authorize(Privilege::GuestModify.on(request.resource()))?;

        let vms = self.vms.clone();
        let user = self.caller_label(caller);
        let resolve =
            async move { vms.resolve_migration(&request.uuid, request.resolution, &user).await };
        let lines = run_to_completion(resolve).await?;
        Ok(ResolvedMigration { lines })
    }
}

impl VisibilityFilter {
    /// Returns the bandwidth limit of a migration in KiB/s, or `None` for no limit. A request for 0
    /// lifts the limit. Exceeding the `configured` limit takes a further privilege.
    pub(super) fn authorize_bwlimit(
        &self,
        requested: Option<u64>,
        configured: Option<u64>,
    ) -> ApiResult<Option<u64>> {
        let Some(requested) = requested else { return Ok(configured) };
        let is_unlimited = requested == 0;
        if let Some(limit) = configured
            && (is_unlimited || requested > limit)
        {
            let requirement = Privilege::DataCenterModify.on(Resource::Root);
            self.authorize(requirement).map_err(|error| {
                error.hint("only that privilege can exceed `bwlimit` in options")
            })?;
        }
        if is_unlimited { Ok(None) } else { Ok(Some(requested)) }
    }

    /// Checks that the caller may move guests to a node, and that no deny rule would cover this
    /// guest on that node.
    pub(super) fn authorize_arrival(
        &self,
        node: &NodeId,
        engine: Engine,
        key: &str,
    ) -> ApiResult<()> {
        let node = &node.to_string();
        self.authorize(Privilege::GuestMigrate.on(Resource::Node(node)))?;
        let guest = Resource::Guest { node, engine: engine.as_str(), key };
        self.check_not_denied(Privilege::GuestMigrate.on(guest))?;
        self.check_not_denied(AUDIT.on(guest))
    }
}
