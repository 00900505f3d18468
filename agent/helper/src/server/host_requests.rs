//! Serves the requests about the host's storage, network, logs and packages.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use peerage_engines::{EngineError, read_guest_log, read_journal};
use peerage_helper_proto::{BackupUpload, HostRequest, HostResponse};
use peerage_monitor_proto::logs::LogPage;
use peerage_rollout_proto::updates::{UPGRADE, UpdateReport};
use peerage_storage::{Layout, Storage, Volume};
use tokio::net::UnixStream;
use tokio::time::timeout;
use tracing::{info, warn};

use super::pool_records::reconcile_pool;
use super::{HelperServer, has_hung_up, respond};
use crate::allowlist::Allowlist;
use crate::allowlist::guests::EngineAccess;
use crate::allowlist_error::AllowlistError;
use crate::error::RequestError;
use crate::paused_vms::has_unsavable_vm;
use crate::storage::libvirt_pool::Pool;
use crate::storage::mount::set_up_storage;
use crate::storage::{StorageError, backups, ceph, seen_mounts};
use crate::unconfined::HostTask;
use crate::units::boot_volumes;
use crate::updates::{DefaultCommand, PackageJob, refresh_record_path};
use crate::vms::has_frozen_vm;
use crate::{AllowlistEditor, Capability, job, network, updates};

const LOG_TIMEOUT: Duration = Duration::from_secs(8);
const BACKUP_TIMEOUT: Duration = Duration::from_secs(600);

impl HelperServer {
    pub(super) async fn execute_host_request(
        &self,
        request: HostRequest,
        stream: &mut UnixStream,
    ) -> Result<HostResponse, RequestError> {
        let allowlist = self.read_allowlist().await?;

        match request {
            HostRequest::CheckStorageType(name) if allowlist.storage_of_type(&name).is_some() => {
                Ok(HostResponse::Allowed)
            }
            HostRequest::CheckAllowlist { storage_type, place, commands, has_secrets } => {
                match (storage_type, place) {
                    (Some(type_name), place) => {
                        let rules = allowlist.storage_of_type(&type_name).ok_or_else(|| {
                            AllowlistError::NotAllowed(format!(
                                "this node does not allow {type_name} storage: as root, run \
                                 `peerage helper allow storage`"
                            ))
                        })?;
                        place.map_or(Ok(()), |path| rules.check_location(&path))?;
                    }
                    (None, Some(file)) => _ = allowlist.dir_containing(&file, has_secrets)?,
                    (None, None) => {}
                }
                commands.iter().try_for_each(|name| allowlist.find_command(name).map(drop))?;
                Ok(HostResponse::Allowed)
            }
            HostRequest::ListCapabilities => {
                let editor = AllowlistEditor::open(&self.allowlist_path)?;
                let allowed = Capability::ALL.map(|capability| {
                    (capability.name().to_owned(), editor.status(capability).allowed)
                });
                Ok(HostResponse::Capabilities(allowed.into()))
            }
            // The agent wrote these lines itself, so this needs no entry in the allowlist.
            HostRequest::ReadAgentLog(query) => {
                log_response(read_journal(&["peerage.service".to_owned()], &query)).await
            }
            HostRequest::ReadGuestLog { query, place } => {
                let site = self.authorize_engine(EngineAccess::Logs, query.source, place).await?;
                log_response(read_guest_log(&site, &query)).await
            }
            // These only read, so they need no entry in the allowlist.
            HostRequest::CheckUpdates { skip_packages } => self
                .check_updates(&allowlist, skip_packages, stream)
                .await
                .map(HostResponse::Updates),
            HostRequest::StartJob { id, command } => {
                self.start_job(&allowlist, &id, &command, false).await
            }
            HostRequest::StartJobWithRemovals { id, command } => {
                self.start_job(&allowlist, &id, &command, true).await
            }
            HostRequest::CheckJob(id) => {
                let _lock = self.lock_resource("job".to_owned()).await;
                Ok(HostResponse::Job(job::last_job(&self.job_dir()?).filter(|job| job.id == id)))
            }
            HostRequest::StoreBackupKeeping(upload, age_min_s) => {
                self.store_backup(&allowlist, upload, age_min_s, stream).await
            }
            HostRequest::CheckDisksWithCounters if allowlist.disks.is_some() => {
                let _lock = self.lock_resource("disks".to_owned()).await;
                HostTask::CheckDisks.run().await
            }
            HostRequest::ReconcileNetwork(request) if allowlist.network.is_some() => {
                let _lock = self.lock_resource("network".to_owned()).await;
                if has_hung_up(stream) {
                    return Err(RequestError::Disconnected(
                        "network: the requesting agent has disconnected".into(),
                    ));
                }
                let state_dir = network::state_dir(&self.allowlist_path);
                HostTask::ReconcileNetwork { request, state_dir }.run().await
            }
            HostRequest::ActivateDirectory { id, storage, libvirt } => {
                let Some(allowed) = allowlist.storage_of_type(storage.type_name()) else {
                    return Ok(HostResponse::NotAllowed);
                };
                let layout = allowed.checked_layout(&id, &storage).await?;
                let _lock = self.lock_storage(&layout.path, stream).await?;
                let pool = libvirt.then(|| Pool::Directory(layout.path.clone()));
                let response = self.activate_directory(&id, layout, &storage).await?;
                self.record_for_boot(&id, None).await?;
                offer_to_libvirt(&id, pool, &allowlist).await.map(|()| response)
            }
            HostRequest::ActivateVolume { id, volume, libvirt, is_active }
                if allowlist.storage_of_type(volume.type_name()).is_some() =>
            {
                check_storage_id(&id)?;
                let _lock = self.lock_storage(&format!("storage/{id}"), stream).await?;
                let pool = match &*volume {
                    Volume::Lvm { vgname, .. } if libvirt => {
                        Some(Pool::VolumeGroup(vgname.clone()))
                    }
                    _ => None,
                };
                let response = HostTask::Volume { volume: volume.clone(), is_active }.run().await?;
                // The storage may have been removed meanwhile, and its record with it.
                if has_hung_up(stream) {
                    return Err(RequestError::Disconnected(format!(
                        "storage/{id}: the requesting agent has disconnected"
                    )));
                }
                self.record_for_boot(&id, Some(&volume)).await?;
                offer_to_libvirt(&id, pool, &allowlist).await.map(|()| response)
            }
            HostRequest::ActivateRbd { id, volume, data_pool }
                if allowlist.storage_of_type("rbd").is_some() =>
            {
                check_storage_id(&id)?;
                let _lock = self.lock_storage(&format!("storage/{id}"), stream).await?;
                self.record_for_boot(&id, None).await?;
                let recorded_id =
                    boot_volumes::is_supported(&self.allowlist_path).then(|| id.clone());
                let response = HostTask::Rbd { id: recorded_id, volume, data_pool }.run().await?;
                offer_to_libvirt(&id, None, &allowlist).await.map(|()| response)
            }
            _ => Ok(HostResponse::NotAllowed),
        }
    }

    /// Sets up a share, or a directory unless its disk is missing.
    async fn activate_directory(
        &self,
        id: &str,
        layout: Layout,
        storage: &Storage,
    ) -> Result<HostResponse, StorageError> {
        if layout.unit.is_some() || !boot_volumes::is_supported(&self.allowlist_path) {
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

    async fn check_updates(
        &self,
        allowlist: &Allowlist,
        skip_packages: bool,
        stream: &mut UnixStream,
    ) -> Result<UpdateReport, RequestError> {
        let commands = allowlist.update_commands();
        let upgrade = commands.get(UPGRADE).and_then(|run| DefaultCommand::of(run));
        let mut report = UpdateReport {
            commands: allowlist.rollout_commands(),
            has_default_upgrade: upgrade
                .is_some_and(|upgrade| upgrade.1 == DefaultCommand::Upgrade),
            has_unsavable_vm: has_unsavable_vm(),
            has_frozen_vm: has_frozen_vm(&self.allowlist_path),
            ..updates::check_host().await?
        };
        if !skip_packages {
            let _lock = self.lock_resource("packages".to_owned()).await;
            if has_hung_up(stream) {
                return Err(RequestError::Disconnected(
                    "the requesting agent has disconnected".into(),
                ));
            }
            let state_dir = self.job_dir()?;
            let refreshes = commands.values().any(|run| DefaultCommand::of(run).is_some());
            let record = refreshes.then(|| refresh_record_path(&self.allowlist_path, &state_dir));
            updates::add_packages(&mut report, &state_dir, record.as_deref()).await;
        }
        Ok(report)
    }

    async fn start_job(
        &self,
        allowlist: &Allowlist,
        id: &str,
        name: &str,
        allows_removals: bool,
    ) -> Result<HostResponse, RequestError> {
        let (command, is_unconfined) = allowlist.find_rollout_command(name)?;
        let state_dir = self.job_dir()?;
        let is_about_packages = DefaultCommand::of(&command.run).is_some()
            || DefaultCommand::ALL.iter().any(|default| default.name() == name);
        let packages = (is_unconfined && is_about_packages).then(|| PackageJob {
            allows_removals,
            refresh_record: refresh_record_path(&self.allowlist_path, &state_dir),
        });
        let _lock = self.lock_resource("job".to_owned()).await;
        let started = job::start(&state_dir, id, name, command, is_unconfined, packages).await;
        started.map_err(|error| {
            RequestError::Process(format!("the command {name} cannot be started: {error}"))
        })?;
        Ok(HostResponse::Allowed)
    }

    async fn store_backup(
        &self,
        allowlist: &Allowlist,
        upload: BackupUpload,
        age_min_s: u64,
        stream: &mut UnixStream,
    ) -> Result<HostResponse, RequestError> {
        let type_name = upload.storage.type_name();
        let Some(allowed) = allowlist.storage_of_type(type_name) else {
            return Ok(HostResponse::NotAllowed);
        };
        let layout = allowed.checked_layout(&upload.id, &upload.storage).await?;
        let _lock = self.lock_storage(&layout.path, stream).await?;
        seen_mounts::check(&layout.path)?;
        respond(stream, &HostResponse::Allowed).await;
        let stored =
            timeout(BACKUP_TIMEOUT, backups::store(upload, age_min_s, layout, stream)).await;
        let path =
            stored.map_err(|_| RequestError::TimedOut("the storage does not answer".into()))??;
        info!("stored the backup {path}");
        Ok(HostResponse::Stored(path))
    }

    async fn record_for_boot(&self, id: &str, volume: Option<&Volume>) -> Result<(), StorageError> {
        if !boot_volumes::is_supported(&self.allowlist_path) {
            return Ok(());
        }
        boot_volumes::record(id, volume).await.map_err(|why| {
            StorageError::Unit(format!("it cannot be set up for the next boot: {why}"))
        })
    }

    fn job_dir(&self) -> io::Result<PathBuf> {
        job::state_dir(&self.allowlist_path)
    }
}

fn check_storage_id(id: &str) -> Result<(), RequestError> {
    if id.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) {
        return Ok(());
    }
    Err(RequestError::Invalid(format!("{id:.80?} is not a valid storage name")))
}

/// Removes the Ceph keys of all storages except `retained`.
pub(super) async fn remove_ceph_keys_except<T>(
    retained: &BTreeMap<String, T>,
) -> Result<(), RequestError> {
    ceph::forget_except(retained).await?;
    if ceph::has_unused_secrets() {
        HostTask::RemoveCephSecrets.run().await?;
    }
    Ok(())
}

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

async fn log_response(
    read: impl Future<Output = Result<LogPage, EngineError>>,
) -> Result<HostResponse, RequestError> {
    let page = timeout(LOG_TIMEOUT, read)
        .await
        .map_err(|_| RequestError::TimedOut("it does not answer".into()))?;
    Ok(HostResponse::Log(page?))
}
