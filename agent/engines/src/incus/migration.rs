//! Moves Incus and LXD instances between the members of their cluster.

use hyper::Method;
use peerage_api::text::url_encoded;
use peerage_guest::EngineMigration;
use peerage_guest::vm::{CheckKind, MigrationChecks};
use peerage_inventory::Kind;
use serde::Deserialize;
use serde_json::json;

use super::{Incus, Instance, Server, instance_path};
use crate::discovery::EngineSite;
use crate::driver::EngineError;

#[derive(Default, Deserialize)]
#[serde(default)]
struct ClusterMember {
    server_name: String,
    status: String,
}

pub(super) async fn migrate(
    site: &EngineSite,
    migration: &EngineMigration,
) -> Result<MigrationChecks, EngineError> {
    let mut incus = Incus::new(site);
    let id = &migration.guest.id;
    let name = &migration.target;
    let Server { environment } = incus.get_metadata("/1.0").await?;
    let members: Vec<ClusterMember> = match environment.server_clustered {
        true => incus.get_metadata("/1.0/cluster/members?recursion=1").await?,
        false => Vec::new(),
    };
    let Some(target) =
        migration.find_member(members.iter().map(|member| member.server_name.as_str()))
    else {
        let why = format!("{name} is not in the guest's Incus cluster");
        return Ok(CheckKind::State.failed(why).into());
    };
    if members.iter().any(|member| member.server_name == target && member.status != "Online") {
        return Ok(CheckKind::State.failed(format!("Incus does not see {name} as online")).into());
    }

    let instance: Instance = incus.get_metadata(&instance_path(id, "")).await?;
    let is_stateful = instance.is_enabled("migration.stateful");
    if migration.is_running && migration.guest.kind == Kind::Container {
        let why = "Incus cannot move a running container reliably: stop it first";
        return Ok(CheckKind::State.failed(why).for_any_target().into());
    }
    if migration.is_running && !is_stateful {
        let why =
            "Incus moves a running VM only with migration.stateful=true: set that, or stop the VM";
        return Ok(CheckKind::State.failed(why).for_any_target().into());
    }

    let message = format!("{name} is in the guest's Incus cluster, which makes the other checks");
    let mut checks = MigrationChecks::from(CheckKind::State.ok(message));
    if migration.bwlimit.is_some() {
        let message = "Incus has no bandwidth limit for a migration";
        checks.checks.push(CheckKind::Connection.warning(message));
    }
    if migration.is_dry_run {
        return Ok(checks);
    }

    let mut body = json!({"name": instance.name, "migration": true, "live": migration.is_running});
    if let Some(pool) = &migration.storage {
        body["pool"] = json!(pool);
    }
    let path = format!("{}&target={}", instance_path(id, ""), url_encoded(target, false));
    incus.run_operation(Method::POST, &path, &body).await?;
    let moved: Instance = incus.get_metadata(&instance_path(id, "")).await?;
    if moved.location.as_deref() != Some(target) {
        let why = format!("the guest has not arrived on {target}: see the log of Incus");
        return Err(EngineError::failed(why));
    }
    Ok(checks)
}
