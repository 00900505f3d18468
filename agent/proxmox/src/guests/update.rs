//! Reads a guest's options, and carries out an [`Update`] of them.

use peerage_api::ErrorCause;
use peerage_api::guests::vms::{ChangeVm, GetVm, VmChanges, VmDetails};
use peerage_api::guests::{Guest, TagGuest};
use peerage_server::api::NumberedGuest;

use crate::call::{Call, uuid_of};
use crate::error::{Error, Result};
use crate::options::{Current, Update, Written};
use crate::resources::visible_tags;
use crate::tasks::Steps;

async fn read_vm(call: &Call, guest: &Guest) -> Result<Option<VmDetails>> {
    let request = GetVm { node: guest.node_id.clone(), uuid: uuid_of(guest)? };
    match call.agent.serve_authorized(&call.caller, request).await {
        Err(error) if error.cause == Some(ErrorCause::UnmanagedVm) => Ok(None),
        vm => Ok(Some(vm?)),
    }
}

/// Returns a guest's options. Of a VM that peerage does not manage, only those of the list are known.
pub(super) async fn read_options(call: &Call, numbered: &NumberedGuest) -> Result<Current> {
    let NumberedGuest { vmid, guest, size, .. } = numbered;
    let tags = visible_tags(&guest.tags);
    let Some(vm) = read_vm(call, guest).await? else {
        return Ok(Current::of_unmanaged(*vmid, &guest.name, *size, tags));
    };
    let written = Written::from_fields(call.agent.written_options(&vm.id).await?);
    Ok(Current::new(*vmid, vm, tags, written))
}

/// Starts a change, and returns its task.
pub(super) async fn request_change(
    call: &Call,
    guest: &Guest,
    changes: VmChanges,
) -> Result<String> {
    let request =
        ChangeVm { node: guest.node_id.clone(), uuid: uuid_of(guest)?, changes, dry_run: false };
    Ok(call.run(request).await?.task.unwrap_or_default())
}

/// Returns the request that gives a guest these tags, unless it has them.
pub(super) fn tag_request(guest: &Guest, tags: &[String]) -> Option<TagGuest> {
    let old = visible_tags(&guest.tags);
    let add = Vec::from_iter(tags.iter().filter(|tag| !old.contains(tag)).cloned());
    let remove = Vec::from_iter(old.into_iter().filter(|tag| !tags.contains(tag)));
    let Guest { node_id: node, engine, key, .. } = guest.clone();
    (!add.is_empty() || !remove.is_empty()).then_some(TagGuest { node, engine, key, add, remove })
}

/// Does what remains of an update once its first changes are made, and records what the client wrote.
pub(super) async fn finish(
    steps: &Steps,
    numbered: &NumberedGuest,
    before: Current,
    mut update: Update,
) -> Result<()> {
    let NumberedGuest { vmid, guest, .. } = numbered;
    let call = &steps.call;
    for warning in &update.warnings {
        steps.warn(warning);
    }
    let read = async || {
        read_vm(call, guest).await?.ok_or_else(|| Error::failed("peerage no longer manages the VM"))
    };

    // The boot order can name new devices, whose names are known only now.
    let mut vm = read().await?;
    update.name_new_devices(&before, &vm);
    let last_changes = update.last_changes(&vm);
    let rest = async {
        if let Some(request) = update.tags.as_ref().and_then(|tags| tag_request(guest, tags)) {
            call.run(request).await?;
        }
        if last_changes != VmChanges::default() {
            steps.follow(&request_change(call, guest, last_changes).await?).await?;
            vm = read().await?;
        }
        Ok(())
    };
    let result = rest.await;
    // The new devices need their keys in any case. An option that has failed must not look written.
    if result.is_err() {
        update.forget_last_changes();
    }

    let tags = update.tags.clone().unwrap_or_else(|| visible_tags(&guest.tags));
    let fields = update.written_fields(&before, *vmid, &vm, &tags);
    call.agent.write_options(&call.caller, &vm.id, fields).await?;
    result
}
