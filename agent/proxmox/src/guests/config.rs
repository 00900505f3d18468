//! The routes that read and change a guest's options.

use peerage_api::guests::Kind;
use peerage_api::guests::images::ListImages;
use peerage_api::guests::vms::ByteSize;
use serde_json::{Map, json};

use super::update::{finish, read_options, request_change, tag_request};
use crate::call::{Call, Data, reply, without_nulls};
use crate::error::{Error, Result};
use crate::options::volumes::{format_size, parse_image};
use crate::options::{Current, Update, to_json};
use crate::tasks::{Started, Subject};

pub(crate) async fn show(mut call: Call) -> Result<Data> {
    let numbered = call.guest().await?;
    let current = read_options(&call, &numbered).await?;
    let mut shown = current.shown.clone();
    if call.params.flag("current")? {
        shown.extend(current.running_values());
    }
    for drive in shown.values_mut().filter(|value| value.ends_with("media=cdrom")) {
        // Ansible needs the size of a CD.
        if let Some(size) = image_size(&call, &numbered.guest.node_id, drive).await {
            *drive = format!("{drive},size={}", format_size(size));
        }
    }
    let mut config = Map::from_iter(
        shown.iter().map(|(key, value)| (key.clone(), to_json(current.kind, key, value))),
    );
    config.insert("digest".to_owned(), json!(current.digest()));
    reply(config)
}

async fn image_size(call: &Call, node: &str, drive: &str) -> Option<ByteSize> {
    let image = parse_image("", drive.split(',').next()?).ok()?;
    let request = ListImages { node: Some(node.to_owned()), storage: image.storage().to_owned() };
    let list = call.run(request).await.ok()?;
    list.all().find(|listed| listed.name == image.name()).map(|listed| listed.size)
}

pub(crate) async fn show_pending(mut call: Call) -> Result<Data> {
    let numbered = call.guest().await?;
    let current = read_options(&call, &numbered).await?;
    let running = current.running_values();
    let rows = current.shown.iter().map(|(key, next)| {
        let value = to_json(current.kind, key, running.get(key).unwrap_or(next));
        let pending = running.contains_key(key).then(|| to_json(current.kind, key, next));
        without_nulls(json!({"key": key, "value": value, "pending": pending}))
    });
    reply(Vec::from_iter(rows.chain([json!({"key": "digest", "value": current.digest()})])))
}

/// Refuses a write that is based on options which have changed since.
pub(super) fn check_digest(call: &mut Call, current: &Current) -> Result<()> {
    match call.params.text("digest") {
        Some(digest) if digest != current.digest() => Err(Error::failed(
            "detected modified configuration - file changed by other user? Try again.",
        )),
        _ => Ok(()),
    }
}

async fn start_change(mut call: Call) -> Result<Started> {
    let numbered = call.guest().await?;
    let before = read_options(&call, &numbered).await?;
    check_digest(&mut call, &before)?;
    for name in ["background_delay", "skiplock", "import-working-storage"] {
        call.params.text(name);
    }
    let deletes_disks = call.params.flag("force")?;
    let deleted = call.params.list("delete");
    let has_kvm = before.vm.as_ref().is_some_and(|vm| vm.kvm);
    let mut update = Update::new(&before, std::mem::take(&mut call.params.0), &deleted, has_kvm)?;
    if deletes_disks {
        update.destroy_disks(&before, &deleted);
    }
    if let Some(request) = update.tags.as_ref().and_then(|tags| tag_request(&numbered.guest, tags))
    {
        call.authorize(&request)?;
    }

    // Even without changes, this checks the caller's privileges and the guest's lock.
    let task = request_change(&call, &numbered.guest, update.changes.clone()).await?;
    Ok(call.start(Subject::of_guest("config", &numbered), |steps| async move {
        steps.follow(&task).await?;
        finish(&steps, &numbered, before, update).await
    }))
}

pub(crate) async fn change(call: Call) -> Result<Data> {
    start_change(call).await?.upid().await
}

pub(crate) async fn change_and_wait(call: Call) -> Result<Data> {
    start_change(call).await?.wait().await
}

pub(crate) async fn make_template(mut call: Call) -> Result<Data> {
    call.params.0.insert("template".to_owned(), "1".to_owned());
    // Only for a VM does the schema have a task.
    if call.clone().kind() == Kind::Vm { change(call).await } else { change_and_wait(call).await }
}

/// peerage writes the cloud-init disk with each change, so nothing is left to do.
pub(crate) async fn regenerate_cloud_init(mut call: Call) -> Result<Data> {
    call.guest().await?;
    reply(())
}
