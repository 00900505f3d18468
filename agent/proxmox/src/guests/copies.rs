//! The routes that migrate guests and back them up.

use peerage_api::guests::Guest;
use peerage_api::guests::backups::BackUpVm;
use peerage_api::guests::migration::MigrateGuest;

use crate::call::{Call, Data, reply, uuid_of};
use crate::error::{Error, Result};
use crate::tasks::Subject;

pub(crate) const BACKUP_PARAMETERS: &str = "vmid all pool exclude storage mode protected prune-backups remove \
    compress zstd bwlimit fleecing performance notes-template notification-mode pbs-change-detection-mode";

pub(crate) async fn migrate(mut call: Call) -> Result<Data> {
    let numbered = call.guest().await?;
    let Guest { node_id: node, engine, key, .. } = numbered.guest.clone();
    let target: String = call.params.require("target")?;
    // The value 1 keeps each disk's storage.
    let storage = call
        .params
        .text("targetstorage")
        .or(call.params.text("target-storage"))
        .filter(|id| id != "1");
    if storage.as_ref().is_some_and(|id| id.contains([':', ','])) {
        return Err(Error::at("targetstorage", "peerage takes one storage for all disks"));
    }
    let bwlimit = call.params.parse("bwlimit")?;
    let request = MigrateGuest {
        node,
        engine,
        key,
        target: Some(target.clone()),
        storage,
        bwlimit,
        dry_run: false,
        ignore_affinity: false,
    };
    let task = call.run(request).await?.task.unwrap_or_default();

    let mut subject = Subject::of_guest("migrate", &numbered);
    subject.kind = subject.kind.replace("qmm", "qm");
    subject.nodes.push(target);
    call.follow_in_task(subject, task).await
}

/// Backs up the selected guests of the path's node, one after another.
pub(crate) async fn back_up(mut call: Call) -> Result<Data> {
    let node = call.node()?;
    call.params.allow_only("mode", &["snapshot", "suspend"])?;
    call.params.allow_only("protected", &["0"])?;
    call.params.allow_only("prune-backups", &["keep-all=1"])?;
    let storage = call.params.text("storage");
    let pool = call.params.text("pool");
    let excluded = call.params.list("exclude");
    let takes_all = call.params.flag("all")? || (!excluded.is_empty() && pool.is_none());

    let mut guests = Vec::new();
    for vmid in call.params.list("vmid") {
        guests.push(call.guest_with_vmid("vmid", &vmid).await?);
    }
    if guests.is_empty() {
        if !takes_all && pool.is_none() {
            return Err(Error::at("vmid", "name guests, a pool, or all"));
        }
        guests = call.guests().await?;
        guests.retain(|guest| {
            (takes_all || guest.pool == pool) && !excluded.contains(&guest.vmid.to_string())
        });
    }
    // A client sends the same request to each node.
    guests.retain(|numbered| numbered.guest.node_id == node.id);

    let mut requests = Vec::new();
    for numbered in &guests {
        let uuid = uuid_of(&numbered.guest)?;
        let request = BackUpVm {
            node: node.id.clone(),
            uuid,
            storage: storage.clone(),
            stored_on: None,
            full: false,
            no_freeze: false,
        };
        call.authorize(&request)?;
        requests.push(request);
    }
    let subject = match &guests[..] {
        [] => return reply("OK"),
        [guest] => Subject::of_guest("", guest),
        _ => Subject {
            kind: String::new(),
            id: String::new(),
            nodes: vec![node.name],
            path: "cluster".to_owned(),
        },
    };
    let started =
        call.start(Subject { kind: "vzdump".to_owned(), ..subject }, |steps| async move {
            let mut result = Ok(());
            for request in requests {
                let backup = async { steps.follow(&steps.call.run(request).await?.task).await };
                result = result.and(backup.await.inspect_err(|error| steps.warn(&error.message)));
            }
            result
        });
    started.upid().await
}
