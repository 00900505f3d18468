//! Handlers for the archives of VMs on storages.

use peerage_access_proto::{Caller, Privilege};
use peerage_api::ApiResult;
use peerage_api::duplex::Control;
use peerage_api::guests::archives::{
    ArchiveList, InspectArchive, ListArchiveStorages, ListArchives, RemoveArchive, SourceVm,
    UploadArchive,
};
use peerage_api::guests::images::{ImageStorage, StorageId};
use peerage_api::guests::snapshots::AcceptedJob;
use peerage_guest::vm::VmOutcome;
use peerage_guest::vm::import::{ArchiveScope, ImportOptions, ImportRequest, ImportSource};
use peerage_vms::unexpected_outcome;

use super::placement::FileKind;
use super::{UploadRequest, UploadSource};
use crate::api::{Agent, DuplexReply, List, Serve, Target, VisibilityFilter};

impl Serve<ListArchiveStorages> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        _: ListArchiveStorages,
    ) -> ApiResult<List<ImageStorage>> {
        self.list_storages_for(caller, FileKind::Archives).await
    }
}

impl Serve<ListArchives> for Agent {
    async fn serve(&self, caller: &Caller, request: ListArchives) -> ApiResult<ArchiveList> {
        let target =
            self.locate_archives(caller, &request.storage, request.node.as_deref()).await?;
        if let Target::There(other) = target {
            let request = ListArchives { node: Some(other.id.to_string()), ..request };
            return self.ask(caller, other, &request).await;
        }
        let scope = self.visibility_filter(caller).archive_scope(&request.storage);
        self.images.list_archives(scope).await
    }
}

impl Serve<InspectArchive> for Agent {
    async fn serve(&self, caller: &Caller, request: InspectArchive) -> ApiResult<SourceVm> {
        let target =
            self.locate_archives(caller, &request.storage, request.node.as_deref()).await?;
        if let Target::There(other) = target {
            let request = InspectArchive { node: Some(other.id.to_string()), ..request };
            return self.ask(caller, other, &request).await;
        }
        let (_, context) = self.images.find_archive_storage(request.storage.as_str()).await?;
        let scope = self.visibility_filter(caller).archive_scope(&request.storage);
        let source = ImportSource::Stored(scope, request.name);
        let keys = request.drop.as_deref().unwrap_or_default().split([',', ' ']);
        let options = ImportOptions {
            member: request.member,
            drop: keys.filter(|key| !key.is_empty()).map(str::to_owned).collect(),
            ..ImportOptions::default()
        };
        let inspection = ImportRequest::Inspect(source, options.into());
        match self.vms.query_import(inspection, context, None).await? {
            VmOutcome::Source(vm) => Ok(*vm),
            _ => Err(unexpected_outcome()),
        }
    }
}

impl Serve<RemoveArchive> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveArchive) -> ApiResult<AcceptedJob> {
        let target =
            self.locate_archives(caller, &request.storage, request.node.as_deref()).await?;
        if let Target::There(other) = target {
            let request = RemoveArchive { node: Some(other.id.to_string()), ..request };
            return self.ask(caller, other, &request).await;
        }
        let user = self.caller_label(caller);
        let task = self.images.start_archive_removal(&request.storage, request.name, &user).await?;
        Ok(AcceptedJob { node: self.node.name(), task })
    }
}

impl Serve<UploadArchive> for Agent {
    async fn serve(&self, caller: &Caller, request: UploadArchive) -> ApiResult<DuplexReply> {
        let target =
            self.locate_archives(caller, &request.storage, request.node.as_deref()).await?;
        Ok(request.into_session(self, caller, target))
    }
}

impl UploadRequest for UploadArchive {
    fn for_node(&self, id: String) -> Self {
        Self { node: Some(id), ..self.clone() }
    }

    async fn consume(self, agent: &Agent, caller: &Caller, source: UploadSource) -> ApiResult<()> {
        let socket = source.socket.clone();
        let job =
            agent.images.start_archive_upload(self, &agent.caller_label(caller), source).await?;
        socket.send(Control::Opened { task: job.saved_id().await, host_access: false }).await;
        job.wait().await.map(drop)
    }
}

impl Agent {
    /// Returns the node that serves a request for the archives on a storage.
    pub(in crate::api) async fn locate_archives(
        &self,
        caller: &Caller,
        storage: &StorageId,
        node: Option<&str>,
    ) -> ApiResult<Target> {
        self.locate_storage_for(caller, storage, node, FileKind::Archives).await
    }
}

impl VisibilityFilter {
    pub(in crate::api) fn archive_scope(&self, storage: &StorageId) -> ArchiveScope {
        ArchiveScope {
            storage: storage.as_str().to_owned(),
            has_backups: self.may_read_all_backups(),
        }
    }

    pub(in crate::api) fn may_read_all_backups(&self) -> bool {
        let privileges = [Privilege::GuestAudit, Privilege::GuestBackup];
        privileges.into_iter().all(|privilege| self.is_allowed_everywhere(privilege))
    }
}
