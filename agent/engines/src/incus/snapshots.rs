//! The snapshots of Incus and LXD instances. They form a list, and not a tree.

use hyper::Method;
use peerage_api::text::url_encoded;
use peerage_guest::vm::snapshot::{Snapshot, SnapshotChange, SnapshotList};
use serde::Deserialize;
use serde_json::json;

use super::{Incus, Instance, instance_path};
use crate::discovery::EngineSite;
use crate::driver::{EngineError, parse_time_ms};

#[derive(Default, Deserialize)]
#[serde(default)]
struct InstanceSnapshot {
    name: String,
    description: String,
    created_at: String,
    stateful: bool,
}

pub(super) async fn list(site: &EngineSite, id: &str) -> Result<SnapshotList, EngineError> {
    let mut incus = Incus::new(site);
    let instance: Instance = incus.get_metadata(&instance_path(id, "")).await?;
    let path = instance_path(id, "/snapshots") + "&recursion=1";
    let listed = incus.request::<Vec<InstanceSnapshot>>(Method::GET, &path, "").await?.metadata;
    let snapshots = listed.into_iter().flatten().map(|snapshot| Snapshot {
        time_ms: parse_time_ms(&snapshot.created_at).unwrap_or_default(),
        name: snapshot.name,
        description: snapshot.description,
        memory: snapshot.stateful,
        ..Snapshot::default()
    });
    let is_stateful = instance.is_enabled("migration.stateful");
    Ok(SnapshotList {
        snapshots: snapshots.collect(),
        memory_unavailable: (!is_stateful).then(|| {
            "Incus saves the memory only of an instance with migration.stateful=true".to_owned()
        }),
        ..SnapshotList::default()
    })
}

pub(super) async fn change(
    site: &EngineSite,
    id: &str,
    change: &SnapshotChange,
) -> Result<(), EngineError> {
    let (method, suffix, body) = match change {
        SnapshotChange::Add { name, memory, .. } => {
            (Method::POST, "/snapshots".to_owned(), json!({"name": name, "stateful": memory}))
        }
        SnapshotChange::Rollback(name) | SnapshotChange::DestructiveRollback(name, _) => {
            let has_memory =
                list(site, id).await?.find(name).is_some_and(|snapshot| snapshot.memory);
            (Method::PUT, String::new(), json!({"restore": name, "stateful": has_memory}))
        }
        SnapshotChange::Remove(name) => {
            (Method::DELETE, format!("/snapshots/{}", url_encoded(name, false)), json!({}))
        }
    };
    Incus::new(site).run_operation(method, &instance_path(id, &suffix), &body).await
}
