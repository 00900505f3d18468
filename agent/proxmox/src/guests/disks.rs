//! The routes that grow, move and detach disks.

use peerage_api::guests::vms::{ByteSize, DiskGrowth, DiskMove, VmChanges};
use peerage_server::api::NumberedGuest;

use super::config::{change_and_wait, check_digest};
use super::update::{read_options, request_change};
use crate::call::{Call, Data};
use crate::error::{Error, Result};
use crate::params::parse;
use crate::tasks::Subject;

/// Takes the guest, and peerage's name of the disk.
async fn take_disk(call: &mut Call) -> Result<(NumberedGuest, String)> {
    let numbered = call.guest().await?;
    let current = read_options(call, &numbered).await?;
    check_digest(call, &current)?;
    let key: String = call.params.require("disk")?;
    let disk = current.disk(&key).ok_or_else(|| Error::at("disk", "the guest has no such disk"))?;
    Ok((numbered, disk.name.clone()))
}

async fn respond(
    call: Call,
    kind: &str,
    numbered: &NumberedGuest,
    changes: VmChanges,
) -> Result<Data> {
    let task = request_change(&call, &numbered.guest, changes).await?;
    call.follow_in_task(Subject { kind: kind.to_owned(), ..Subject::of_guest("", numbered) }, task)
        .await
}

pub(crate) async fn resize(mut call: Call) -> Result<Data> {
    let (numbered, disk) = take_disk(&mut call).await?;
    let text: String = call.params.require("size")?;
    let amount = text.trim_start_matches('+');
    // A number without a unit is in bytes.
    let size = amount.parse().map(ByteSize).or_else(|_| parse("size", amount))?;
    let growth = DiskGrowth { disk, size, relative: text.starts_with('+') };
    respond(
        call,
        "resize",
        &numbered,
        VmChanges { grow_disks: vec![growth], ..VmChanges::default() },
    )
    .await
}

pub(crate) async fn move_disk(mut call: Call) -> Result<Data> {
    let (numbered, disk) = take_disk(&mut call).await?;
    let request = DiskMove { disk, storage: call.params.require("storage")? };
    respond(
        call,
        "qmmove",
        &numbered,
        VmChanges { move_disks: vec![request], ..VmChanges::default() },
    )
    .await
}

pub(crate) async fn unlink(mut call: Call) -> Result<Data> {
    let keys = call.params.require("idlist")?;
    call.params.0.insert("delete".to_owned(), keys);
    change_and_wait(call).await
}
