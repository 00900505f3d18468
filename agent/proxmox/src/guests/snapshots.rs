//! The routes about snapshots.

use peerage_api::guests::snapshots::{
    AddSnapshot, ListSnapshots, RemoveSnapshot, RollBackSnapshot,
};
use peerage_api::guests::{Action, Guest};
use serde_json::json;

use super::power;
use crate::call::{Call, Data, reply, without_nulls};
use crate::error::Result;
use crate::tasks::Subject;

pub(crate) async fn list(mut call: Call) -> Result<Data> {
    let Guest { node_id: node, engine, key, state, .. } = call.guest().await?.guest;
    let list = call.run(ListSnapshots { node, engine, key }).await?;
    let snapshots = list.snapshots.iter().map(|snapshot| {
        json!({
            "name": snapshot.name,
            "description": snapshot.description,
            "parent": snapshot.parent,
            "snaptime": snapshot.time_ms / 1000,
            "vmstate": u8::from(snapshot.memory),
        })
    });
    // Clients expect the present as the last entry.
    let current = json!({"name": "current", "description": "You are here!", "parent": list.current, "running": u8::from(!state.is_off())});
    reply(Vec::from_iter(snapshots.chain([current]).map(without_nulls)))
}

pub(crate) async fn create(mut call: Call) -> Result<Data> {
    let numbered = call.guest().await?;
    let Guest { node_id: node, engine, key, state, .. } = numbered.guest.clone();
    let request = AddSnapshot {
        node,
        engine,
        key,
        snapshot: call.params.require("snapname")?,
        description: call.params.text("description").unwrap_or_default(),
        memory: call.params.flag("vmstate")? && !state.is_off(),
    };
    let task = call.run(request).await?.task;
    call.follow_in_task(Subject::of_guest("snapshot", &numbered), task).await
}

pub(crate) async fn roll_back(mut call: Call) -> Result<Data> {
    let numbered = call.guest().await?;
    let Guest { node_id: node, engine, key, .. } = numbered.guest.clone();
    let starts = call.params.flag("start")?;
    let snapshot = call.params.require("snapname")?;
    let task =
        call.run(RollBackSnapshot { node, engine, key, snapshot, discard: Vec::new() }).await?.task;
    let started = call.start(Subject::of_guest("rollback", &numbered), |steps| async move {
        steps.follow(&task).await?;
        if starts { power::perform(&steps, &numbered.guest, Action::Start).await } else { Ok(()) }
    });
    started.upid().await
}

pub(crate) async fn remove(mut call: Call) -> Result<Data> {
    let numbered = call.guest().await?;
    let Guest { node_id: node, engine, key, .. } = numbered.guest.clone();
    let snapshot = call.params.require("snapname")?;
    let task = call.run(RemoveSnapshot { node, engine, key, snapshot }).await?.task;
    call.follow_in_task(Subject::of_guest("delsnapshot", &numbered), task).await
}
