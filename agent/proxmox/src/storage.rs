//! The routes about storages and their content.

use futures_util::{StreamExt as _, stream};
use peerage_api::ErrorCause;
use peerage_api::guests::Kind;
use peerage_api::guests::backups::ListVmBackups;
use peerage_api::guests::images::{DownloadImage, ListImages, RemoveImage};
use peerage_api::guests::vms::GetVm;
use peerage_guest::vm::Image;
use peerage_server::api::NumberedGuest;
use serde_json::{Value, json};

use crate::call::{Call, Data, reply, uuid_of, without_nulls};
use crate::error::{Error, Result, unless_forbidden};
use crate::options::volumes::{disk_volume, image_folder, image_volume, parse_image};
use crate::params::Params;
use crate::resources::{storage_configs, storage_rows};
use crate::tasks::Subject;

/// How many guests are asked for their disks at once.
const CONCURRENCY: usize = 4;

/// The kinds of content that are images in peerage.
const IMAGE_CONTENT: [&str; 3] = ["iso", "vztmpl", "import"];

pub(crate) async fn list_configs(mut call: Call) -> Result<Data> {
    let wanted = call.params.text("storage");
    let kind = call.params.text("type");
    let mut rows = Vec::new();
    for (id, config) in storage_configs(&call).await? {
        let row = without_nulls(json!({
            "storage": id, "type": config.kind, "content": config.content, "path": config.path,
            "shared": u8::from(config.is_shared), "disable": config.is_disabled.then_some(1),
        }));
        if wanted.as_ref() == Some(&id) {
            return reply(row);
        }
        if kind.as_ref().is_none_or(|kind| *kind == config.kind) {
            rows.push(row);
        }
    }
    match wanted {
        Some(id) => Err(no_storage(&id)),
        None => reply(rows),
    }
}

fn no_storage(id: &str) -> Error {
    Error::failed(format!("no such storage '{id:.80}' there, or you may not see it"))
}

async fn rows_of_node(call: &mut Call) -> Result<Vec<Value>> {
    let node = call.node()?;
    let id = call.params.text("storage");
    let content = call.params.list("content");
    let only_enabled = call.params.flag("enabled")?;
    let mut rows = storage_rows(call).await?;
    rows.retain(|row| {
        let held = row["content"].as_str().unwrap_or_default();
        row["node"] == node.name
            && id.as_ref().is_none_or(|id| row["storage"] == *id)
            && (content.is_empty()
                || held.split(',').any(|kind| content.iter().any(|wanted| wanted == kind)))
            && (!only_enabled || row["enabled"] == 1)
    });
    for row in &mut rows {
        row["type"] = row["plugintype"].clone();
    }
    Ok(rows)
}

pub(crate) async fn list_of_node(mut call: Call) -> Result<Data> {
    reply(rows_of_node(&mut call).await?)
}

pub(crate) async fn status(mut call: Call) -> Result<Data> {
    let id = call.params.0.get("storage").cloned().unwrap_or_default();
    reply(rows_of_node(&mut call).await?.pop().ok_or_else(|| no_storage(&id))?)
}

/// A storage on one node.
struct Place {
    node: String,
    storage: String,
}

impl Place {
    fn of(call: &mut Call) -> Result<Self> {
        Ok(Self { node: call.node()?.name, storage: call.params.require("storage")? })
    }

    async fn images(&self, call: &Call) -> Result<Vec<Value>> {
        let list = call
            .run(ListImages { node: Some(self.node.clone()), storage: self.storage.clone() })
            .await?;
        Ok(list.all().map(|image| self.image_row(image)).collect())
    }

    fn image_row(&self, image: &Image) -> Value {
        let content = image_folder(image.name.as_str());
        json!({
            "volid": image_volume(&format!("{}/{}", self.storage, image.name)),
            "content": content,
            "format": match (content, image.format) {
                ("iso", _) | (_, None) => content,
                ("vztmpl", _) => "tar",
                (_, Some(format)) => format.as_str(),
            },
            "size": image.size,
            "used": image.size,
            "ctime": image.modified_ms / 1000,
        })
    }

    async fn disks(&self, call: &Call, guests: Vec<NumberedGuest>) -> Result<Vec<Value>> {
        let requests = Vec::from_iter(guests.iter().map(|guest| self.disks_of(call, guest)));
        let lists: Vec<_> = stream::iter(requests).buffered(CONCURRENCY).collect().await;
        Ok(lists.into_iter().collect::<Result<Vec<_>>>()?.concat())
    }

    async fn disks_of(
        &self,
        call: &Call,
        NumberedGuest { vmid, guest, .. }: &NumberedGuest,
    ) -> Result<Vec<Value>> {
        let request = GetVm { node: guest.node_id.clone(), uuid: uuid_of(guest)? };
        let vm = match call.agent.serve_authorized(&call.caller, request).await {
            Err(error) if error.cause == Some(ErrorCause::UnmanagedVm) => return Ok(Vec::new()),
            vm => vm?,
        };
        let disks = vm.disks.iter().filter(|disk| disk.storage.as_ref() == Some(&self.storage));
        let rows = disks.map(|disk| {
            json!({
                "volid": disk_volume(*vmid, disk),
                "content": if guest.kind == Kind::Vm { "images" } else { "rootdir" },
                "format": if disk.path.rsplit('.').next() == Some("qcow2") { "qcow2" } else { "raw" },
                "size": disk.size,
                "vmid": vmid,
            })
        });
        Ok(rows.collect())
    }

    async fn backups(&self, call: &Call) -> Result<Vec<Value>> {
        let request = ListVmBackups {
            node: Some(self.node.clone()),
            storage: Some(self.storage.clone()),
            ..ListVmBackups::default()
        };
        let vmids = call.agent.vms().vmids();
        let rows = call.run(request).await?.backups.into_iter().map(|backup| {
            without_nulls(json!({
                "volid": format!("{}:backup/{}/{}", self.storage, backup.id.uuid, backup.id.backup),
                "content": "backup",
                "format": "peerage",
                "notes": backup.name,
                "size": backup.size,
                "ctime": backup.origin.time_ms / 1000,
                "vmid": vmids.get(backup.id.uuid.as_str()).map(|assignment| assignment.vmid),
            }))
        });
        Ok(rows.collect())
    }
}

pub(crate) async fn list_content(mut call: Call) -> Result<Data> {
    let place = Place::of(&mut call)?;
    let content = call.params.text("content");
    let vmid: Option<u32> = call.params.parse("vmid")?;
    let config = storage_configs(&call).await?.remove(&place.storage);
    let held = config.as_ref().map(|config| Vec::from_iter(config.content.split(',')));
    let is_wanted =
        |kinds: &[&str]| content.as_deref().is_none_or(|wanted| kinds.contains(&wanted));
    // A storage with the content `images` holds peerage's images too, if it has files.
    let has_files = config.as_ref().is_none_or(|config| {
        ["dir", "nfs", "cifs", "btrfs", "cephfs", "glusterfs"].contains(&config.kind.as_str())
            && config.content != "backup"
    });

    let mut rows = Vec::new();
    if is_wanted(&IMAGE_CONTENT) && has_files {
        rows.extend(place.images(&call).await?);
    }
    let has_disks =
        held.as_ref().is_none_or(|held| held.contains(&"images") || held.contains(&"rootdir"));
    if is_wanted(&["images", "rootdir"]) && has_disks {
        let is_shared = config.as_ref().is_some_and(|config| config.is_shared);
        let mut guests = unless_forbidden(call.guests().await)?;
        guests.retain(|numbered| {
            (is_shared || numbered.guest.node == place.node)
                && !numbered.guest.name.is_empty()
                && vmid.is_none_or(|vmid| vmid == numbered.vmid)
        });
        rows.extend(place.disks(&call, guests).await?);
    }
    if is_wanted(&["backup"]) && held.is_some_and(|held| held.contains(&"backup")) {
        rows.extend(unless_forbidden(place.backups(&call).await)?);
    }
    rows.retain(|row| {
        content.as_ref().is_none_or(|content| row["content"] == *content)
            && vmid.is_none_or(|vmid| row["vmid"] == vmid)
    });
    reply(rows)
}

/// Takes the volume of the path, with its storage.
fn take_volume(call: &mut Call, storage: &str) -> Result<String> {
    let volume: String = call.params.require("volume")?;
    match volume.split_once(':') {
        None => Ok(format!("{storage}:{volume}")),
        Some((named, _)) if named == storage => Ok(volume),
        Some(_) => Err(Error::at("volume", "it is on another storage")),
    }
}

pub(crate) async fn show_volume(mut call: Call) -> Result<Data> {
    let place = Place::of(&mut call)?;
    let volume = take_volume(&mut call, &place.storage)?;
    let rows = match volume.split_once(":vm-").and_then(|(_, name)| name.split_once('-')) {
        Some((vmid, part)) => {
            let guest = call.guest_with_vmid("volume", vmid).await?;
            // peerage keeps the firmware's state and the cloud-init disk with the VM's record.
            if !part.starts_with("disk-") {
                return reply(json!({"path": volume, "format": "raw", "size": 0, "used": 0}));
            }
            place.disks(&call, vec![guest]).await?
        }
        None => place.images(&call).await?,
    };
    let row = rows.iter().find(|row| row["volid"] == volume);
    let row = row.ok_or_else(|| Error::missing(format!("volume '{volume:.200}'")))?;
    reply(
        json!({"path": volume, "format": row["format"], "size": row["size"], "used": row["size"]}),
    )
}

pub(crate) async fn remove_volume(mut call: Call) -> Result<Data> {
    let Place { node, storage } = Place::of(&mut call)?;
    let image = parse_image("volume", &take_volume(&mut call, &storage)?)?;
    let request = RemoveImage {
        node: Some(node.clone()),
        storage: storage_id(&storage)?,
        name: image.name(),
    };
    let task = call.run(request).await?.task;
    call.follow_in_task(Subject::of_storage("imgdel", &node, &storage), task).await
}

pub(crate) fn storage_id<T: serde::de::DeserializeOwned>(id: &str) -> Result<T> {
    serde_json::from_value(json!(id)).map_err(|error| Error::at("storage", error))
}

/// Checks the parameters that an upload and a download share, and returns the checksum.
pub(crate) fn take_checksum(params: &mut Params) -> Result<Option<String>> {
    params.allow_only("content", &IMAGE_CONTENT)?;
    params.allow_only("checksum-algorithm", &["sha256", "sha512"])?;
    Ok(params.text("checksum"))
}

pub(crate) async fn download(mut call: Call) -> Result<Data> {
    let Place { node, storage } = Place::of(&mut call)?;
    let request = DownloadImage {
        node: Some(node.clone()),
        storage: storage_id(&storage)?,
        url: call.params.require("url")?,
        name: Some(call.params.require("filename")?),
        sha256: None,
        checksum: take_checksum(&mut call.params)?,
        replace: false,
    };
    let task = call.run(request).await?.task;
    call.follow_in_task(Subject::of_storage("download", &node, &storage), task).await
}
