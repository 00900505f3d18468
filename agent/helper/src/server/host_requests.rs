//! Serves the requests about the host's network, disks, logs and packages, and dispatches those about
//! its storages.

use std::path::PathBuf;
use std::time::Duration;

use peerage_engines::{EngineError, read_guest_log, read_journal};
use peerage_helper_proto::{HostRequest, HostResponse};
use peerage_monitor_proto::logs::LogPage;
use peerage_rollout_proto::updates::{UPGRADE, UpdateReport};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::{HelperServer, check_connected};
use crate::allowlist::Allowlist;
use crate::allowlist::guests::EngineAccess;
use crate::allowlist_error::AllowlistError;
use crate::error::RequestError;
use crate::paused_vms::has_unsavable_vm;
use crate::unconfined::HostTask;
use crate::updates::{DefaultCommand, PackageJob, refresh_record_path};
use crate::vms::has_frozen_vm;
use crate::{AllowlistEditor, Capability, job, network, updates};

const LOG_TIMEOUT: Duration = Duration::from_secs(8);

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
                if let Some(type_name) = storage_type {
                    check_storage_allowed(&allowlist, &type_name, place)?;
                } else if let Some(file) = place {
                    allowlist.dir_containing(&file, has_secrets)?;
                }
                for name in &commands {
                    allowlist.find_command(name)?;
                }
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
            // This only reads, so it needs no entry in the allowlist.
            HostRequest::CheckUpdates { skip_packages } => {
                let report = self.check_updates(&allowlist, skip_packages, stream).await?;
                Ok(HostResponse::Updates(report))
            }
            HostRequest::StartJob { id, command } => {
                let allows_removals = false;
                self.start_job(&allowlist, &id, &command, allows_removals).await
            }
            HostRequest::StartJobWithRemovals { id, command } => {
                let allows_removals = true;
                self.start_job(&allowlist, &id, &command, allows_removals).await
            }
            HostRequest::CheckJob(id) => {
                let _lock = self.lock_resource("job".to_owned()).await;
                let last_job = job::last_job(&job::state_dir(&self.allowlist_path)?);
                Ok(HostResponse::Job(last_job.filter(|job| job.id == id)))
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
                check_connected(stream, "network: the requesting agent has disconnected")?;
                let state_dir = network::state_dir(&self.allowlist_path);
                HostTask::ReconcileNetwork { request, state_dir }.run().await
            }
            HostRequest::ActivateDirectory { id, storage, libvirt } => {
                self.activate_directory(&allowlist, &id, &storage, libvirt, stream).await
            }
            HostRequest::ActivateVolume { id, volume, libvirt, is_active }
                if allowlist.storage_of_type(volume.type_name()).is_some() =>
            {
                self.activate_volume(&allowlist, &id, volume, libvirt, is_active, stream).await
            }
            HostRequest::ActivateRbd { id, volume, data_pool }
                if allowlist.storage_of_type("rbd").is_some() =>
            {
                self.activate_rbd(&allowlist, &id, volume, data_pool, stream).await
            }
            // The allowlist lacks what one of the guards above requires.
            _ => Ok(HostResponse::NotAllowed),
        }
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
            has_default_upgrade: matches!(upgrade, Some((_, DefaultCommand::Upgrade))),
            has_unsavable_vm: has_unsavable_vm(),
            has_frozen_vm: has_frozen_vm(&self.allowlist_path),
            ..updates::check_host().await?
        };
        if !skip_packages {
            let _lock = self.lock_resource("packages".to_owned()).await;
            check_connected(stream, "the requesting agent has disconnected")?;
            let state_dir = job::state_dir(&self.allowlist_path)?;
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
        let state_dir = job::state_dir(&self.allowlist_path)?;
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
}

fn check_storage_allowed(
    allowlist: &Allowlist,
    type_name: &str,
    directory: Option<PathBuf>,
) -> Result<(), AllowlistError> {
    let Some(allowed) = allowlist.storage_of_type(type_name) else {
        return Err(AllowlistError::NotAllowed(format!(
            "this node does not allow {type_name} storage: as root, run `peerage helper allow storage`"
        )));
    };
    match directory {
        Some(directory) => allowed.check_location(&directory),
        None => Ok(()),
    }
}

async fn log_response(
    read: impl Future<Output = Result<LogPage, EngineError>>,
) -> Result<HostResponse, RequestError> {
    let page = timeout(LOG_TIMEOUT, read)
        .await
        .map_err(|_| RequestError::TimedOut("it does not answer".into()))?;
    Ok(HostResponse::Log(page?))
}
