//! Handler for one VM's part in the move of a storage. It runs on the VM's node.

use std::path::Path;
use std::time::Duration;

use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::guests::vms::VmTask;
use peerage_api::storage::relocation::RelocateVm;
use peerage_api::{ApiError, ApiResult, ErrorCode, Operation as _};
use peerage_guest::vm::{RelocationStep, StorageBackend, VmContext, VmRequest};
use tokio::time::{Instant, sleep};

use crate::api::guests::vms::AUDIT;
use crate::api::guests::vms::planner::storage_path;
use crate::api::{Agent, Serve, Target};

/// How long a switch waits for the new setting and for the mount of a share, and how often it looks.
const SETUP_TIMEOUT: Duration = Duration::from_secs(45);
const SETUP_INTERVAL: Duration = Duration::from_millis(200);

impl Serve<RelocateVm> for Agent {
    async fn serve(&self, caller: &Caller, request: RelocateVm) -> ApiResult<VmTask> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = RelocateVm { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }

        let visibility = self.visibility_filter(caller);
        let path = storage_path(&request.storage);
        // The move of a storage calls this handler directly, so nothing is authorized yet.
        visibility.authorize(request.requirement())?;
        visibility.authorize(AUDIT.on(request.resource()))?;
        visibility.authorize(Privilege::SettingsModify.on(Resource::Setting(&path)))?;

        let RelocateVm { uuid, storage, directory, step, .. } = request;
        if step == RelocationStep::Switch {
            self.wait_for_directory(&storage, &directory).await?;
        }
        let context = self.context_with_directory(&storage, &directory).await?;
        let check = VmRequest::Relocate(uuid.clone(), storage.clone(), RelocationStep::Check);
        let plan = self.vms.query_vm(check, context.clone()).await?;

        let mut task = None;
        if step != RelocationStep::Check {
            let request = VmRequest::Relocate(uuid, storage, step);
            let user = self.caller_label(caller);
            task = Some(self.vms.start_job(request, context, &plan, &user).await);
        }
        Ok(VmTask { node: self.node.name(), task, plan, notes: Vec::new() })
    }
}

impl Agent {
    /// Returns a worker's context whose only storage is at `directory`.
    async fn context_with_directory(&self, id: &str, directory: &str) -> ApiResult<VmContext> {
        let settings = self.vms.settings().await?;
        let mut storage = settings.defined_storage(id)?.clone();
        if let StorageBackend::Directory { path, mount_point, .. } = &mut storage.backend {
            // A mount point that is the storage's own directory moves with it.
            if mount_point.as_deref().map(Path::new) == Some(Path::new(path.as_str())) {
                *mount_point = Some(directory.to_owned());
            }
            directory.clone_into(path);
        }
        Ok(VmContext { storages: vec![storage], ..settings.context() })
    }

    /// Waits until this node's settings have the directory, and a share is mounted there.
    async fn wait_for_directory(&self, id: &str, directory: &str) -> ApiResult<()> {
        let deadline = Instant::now() + SETUP_TIMEOUT;
        loop {
            // This comes first, so that the status is no longer that of the old mount.
            sleep(SETUP_INTERVAL).await;
            let settings = self.vms.settings().await?;
            let storage = settings.defined_storage(id)?;
            let has_directory = matches!(
                &storage.backend,
                StorageBackend::Directory { path, .. } if path == directory
            );
            let result = if !has_directory {
                let message = format!("the storage {id} has another path on this VM's node");
                Err(ApiError::new(ErrorCode::Changed, message))
            } else if storage.is_share() {
                settings.storage(id).map(drop)
            } else {
                Ok(())
            };
            if result.is_ok() || Instant::now() >= deadline {
                return result;
            }
        }
    }
}
