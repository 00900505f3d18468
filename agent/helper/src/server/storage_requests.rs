//! Serves the requests that activate and remove storages, and that store backups on them.
//!
//! An activation also records what the storage needs at boot, and offers it to libvirt as a pool.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_backups::schedule::BackupTarget;
use peerage_helper_proto::{BackupUpload, HostResponse};
use peerage_storage::{Layout, ResticRepository, Storage, Volume};
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::time::timeout;
use tracing::{info, warn};

use super::pool_records::{reconcile_pool, remove_pools_except};
use super::{HelperServer, check_connected, respond};
use crate::allowlist::Allowlist;
use crate::allowlist_error::AllowlistError;
use crate::error::RequestError;
use crate::storage::libvirt_pool::Pool;
use crate::storage::mount::{ManagedMount, reload_systemd, set_up_storage};
use crate::storage::{StorageError, backups, ceph, seen_mounts};
use crate::unconfined::HostTask;
use crate::units::boot_volumes;

const BACKUP_TIMEOUT: Duration = Duration::from_secs(600);

impl HelperServer {
    pub(super) async fn activate_directory(
        &self,
        allowlist: &Allowlist,
        id: &str,
        storage: &Storage,
        wants_pool: bool,
        stream: &UnixStream,
    ) -> Result<HostResponse, RequestError> {
        let Some(allowed) = allowlist.storage_of_type(storage.type_name()) else {
            return Ok(HostResponse::NotAllowed);
        };
        let layout = allowed.checked_layout(id, storage).await?;
        let _lock = self.lock_storage(&layout.path, stream).await?;
        let pool = wants_pool.then(|| Pool::Directory(layout.path.clone()));
        let response = self.set_up_directory(id, layout, storage).await?;
        self.record_for_boot(id, None).await?;
        offer_to_libvirt(id, pool, allowlist).await?;
        Ok(response)
    }

    /// Sets up a share, or a directory unless its disk is missing.
    async fn set_up_directory(
        &self,
        id: &str,
        layout: Layout,
        storage: &Storage,
    ) -> Result<HostResponse, StorageError> {
        let is_share = layout.unit.is_some();
        if is_share || !boot_volumes::is_supported(&self.allowlist_path) {
            return set_up_storage(id, layout, storage).await;
        }
        let directory = layout.path.clone();
        // The probe checks a mount point that the settings name.
        let is_declared = layout.mount_point.as_ref() == Some(&directory);
        if !is_declared {
            seen_mounts::check(&directory)?;
        }
        let response = set_up_storage(id, layout, storage).await?;
        // A full system disk must not take a storage on another disk out of service.
        if !is_declared && let Err(why) = seen_mounts::remember(&directory).await {
            warn!("cannot record the mount of storage/{id}: {why}");
        }
        Ok(response)
    }

    pub(super) async fn activate_volume(
        &self,
        allowlist: &Allowlist,
        id: &str,
        volume: Box<Volume>,
        wants_pool: bool,
        is_active: bool,
        stream: &UnixStream,
    ) -> Result<HostResponse, RequestError> {
        check_storage_id(id)?;
        let _lock = self.lock_storage(&format!("storage/{id}"), stream).await?;
        let pool = match &*volume {
            Volume::Lvm { vgname, .. } if wants_pool => Some(Pool::VolumeGroup(vgname.clone())),
            _ => None,
        };
        let response = HostTask::Volume { volume: volume.clone(), is_active }.run().await?;
        // The storage may have been removed meanwhile, and its record with it.
        check_connected(stream, &format!("storage/{id}: the requesting agent has disconnected"))?;
        self.record_for_boot(id, Some(&volume)).await?;
        offer_to_libvirt(id, pool, allowlist).await?;
        Ok(response)
    }

    pub(super) async fn activate_rbd(
        &self,
        allowlist: &Allowlist,
        id: &str,
        volume: Box<Volume>,
        data_pool: Option<String>,
        stream: &UnixStream,
    ) -> Result<HostResponse, RequestError> {
        check_storage_id(id)?;
        let _lock = self.lock_storage(&format!("storage/{id}"), stream).await?;
        self.record_for_boot(id, None).await?;
        let recorded_id = boot_volumes::is_supported(&self.allowlist_path).then(|| id.to_owned());
        let response = HostTask::Rbd { id: recorded_id, volume, data_pool }.run().await?;
        offer_to_libvirt(id, None, allowlist).await?;
        Ok(response)
    }

    /// Removes the pools, records, keys and mounts of all storages except `retained`. Returns whether
    /// it unmounted any. A failure, such as a busy mount, does not stop the other removals.
    pub(super) async fn remove_storages_except(
        &self,
        retained: BTreeMap<String, Option<String>>,
        stream: &UnixStream,
    ) -> Result<bool, RequestError> {
        let mut outcome = remove_pools_except(&retained).await;
        if boot_volumes::is_supported(&self.allowlist_path) {
            let forgotten = boot_volumes::forget_except(&retained).await;
            outcome = forgotten.map_err(RequestError::from).and(outcome);
            outcome = remove_ceph_keys_except(&retained).await.and(outcome);
        }

        let mut has_unmounted = false;
        for mount in ManagedMount::list_except(retained).await? {
            let unmounted = match self.lock_storage(&mount.path, stream).await {
                Ok(_lock) => mount.unmount_and_clean_up().await.map_err(RequestError::from),
                Err(error) => Err(error),
            };
            has_unmounted |= unmounted.is_ok();
            outcome = outcome.and(unmounted);
        }
        if has_unmounted {
            reload_systemd().await?;
        }
        outcome.map(|()| has_unmounted)
    }

    pub(super) async fn store_backup(
        &self,
        allowlist: &Allowlist,
        upload: BackupUpload,
        age_min_s: u64,
        stream: &mut UnixStream,
    ) -> Result<HostResponse, RequestError> {
        let storage = match &upload.storage {
            BackupTarget::Directory(storage) => storage.clone(),
            BackupTarget::Restic(_)
                if allowlist.storage_of_type(ResticRepository::TYPE).is_none() =>
            {
                return Ok(HostResponse::NotAllowed);
            }
            BackupTarget::Restic(repository) => {
                return store_restic_backup(repository.clone(), upload, age_min_s, stream).await;
            }
        };
        let Some(allowed) = allowlist.storage_of_type(storage.type_name()) else {
            return Ok(HostResponse::NotAllowed);
        };
        let layout = allowed.checked_layout(&upload.id, &storage).await?;
        let _lock = self.lock_storage(&layout.path, stream).await?;
        seen_mounts::check(&layout.path)?;
        respond(stream, &HostResponse::Allowed).await;
        let stored =
            timeout(BACKUP_TIMEOUT, backups::store(upload, &storage, age_min_s, layout, stream))
                .await;
        let path =
            stored.map_err(|_| RequestError::TimedOut("the storage does not answer".into()))??;
        info!("stored the backup {path}");
        Ok(HostResponse::Stored(path))
    }

    /// Records what a storage needs at boot, which is nothing for `None` or a remote type.
    async fn record_for_boot(&self, id: &str, volume: Option<&Volume>) -> Result<(), StorageError> {
        if !boot_volumes::is_supported(&self.allowlist_path) {
            return Ok(());
        }
        boot_volumes::record(id, volume).await.map_err(|why| {
            StorageError::Unit(format!("it cannot be set up for the next boot: {why}"))
        })
    }
}

async fn store_restic_backup(
    repository: Box<ResticRepository>,
    upload: BackupUpload,
    age_min_s: u64,
    stream: &mut UnixStream,
) -> Result<HostResponse, RequestError> {
    backups::check_upload(&upload)?;
    let BackupUpload { name, bytes, keep, .. } = upload;
    respond(stream, &HostResponse::Allowed).await;
    let mut contents = Vec::new();
    let read = timeout(BACKUP_TIMEOUT, stream.take(bytes).read_to_end(&mut contents)).await;
    if !read.is_ok_and(|length| length.is_ok_and(|length| length as u64 == bytes)) {
        return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
    }

    let path = format!("{}/{name}", repository.repository);
    HostTask::StoreResticBackup { repository, name, contents, keep, age_min_s }.run().await?;
    info!("stored the backup {path}");
    Ok(HostResponse::Stored(path))
}

fn check_storage_id(id: &str) -> Result<(), RequestError> {
    if id.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) {
        return Ok(());
    }
    Err(RequestError::Invalid(format!("{id:.80?} is not a valid storage name")))
}

/// Removes the Ceph keys of all storages except `retained`.
async fn remove_ceph_keys_except<T>(retained: &BTreeMap<String, T>) -> Result<(), RequestError> {
    ceph::forget_except(retained).await?;
    if ceph::has_unused_secrets() {
        HostTask::RemoveCephSecrets.run().await?;
    }
    Ok(())
}

/// Gives a storage this libvirt pool, or with `None` removes its pool, if the allowlist permits pools.
async fn offer_to_libvirt(
    id: &str,
    pool: Option<Pool>,
    allowlist: &Allowlist,
) -> Result<(), RequestError> {
    if allowlist.storage.as_ref().is_some_and(|storage| storage.libvirt) {
        return reconcile_pool(id, pool).await;
    }
    if pool.is_some() {
        let remedy =
            "this node does not allow libvirt pools: as root, run `peerage helper allow storage`";
        return Err(AllowlistError::NotAllowed(remedy.to_owned()).into());
    }
    Ok(())
}
