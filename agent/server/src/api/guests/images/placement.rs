//! Finds the storages that can hold images, and the nodes on which they are active.

use peerage_access_proto::{Caller, Privilege, decide};
use peerage_api::cluster::members::Member;
use peerage_api::guests::archives::ListArchiveStorages;
use peerage_api::guests::images::{ImageStorage, ListImageStorages, StorageId};
use peerage_api::storage::StorageState;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_cluster::roster::Roster;
use peerage_crdt::Replica;
use peerage_guest::vm::{StorageUse, VmError, VmStorage};
use peerage_settings::{applies_to_node, effective_fields};
use peerage_vms::vm_error;
use serde_json::Value;

use crate::api::failure::{read_replica, require_membership};
use crate::api::{Agent, List, Serve, Target, VisibilityFilter};

/// The privileges on a storage, any of which shows its images.
const LISTING_PRIVILEGES: [Privilege; 3] =
    [Privilege::SettingsAudit, Privilege::SettingsUse, Privilege::SettingsImages];

/// What a request is about. A storage for backups has archives, but no images.
#[derive(Clone, Copy)]
pub(super) enum FileKind {
    Images,
    Archives,
}

/// A storage as the settings describe it.
struct ConfiguredStorage {
    id: StorageId,
    storage: VmStorage,
    /// The nodes on which it is enabled, sorted by name. A disabled storage has none.
    nodes: Vec<StorageNode>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct StorageNode {
    name: String,
    id: String,
}

impl ConfiguredStorage {
    fn check_holds(&self, files: FileKind) -> Result<(), VmError> {
        if self.holds(StorageUse::DiskImages) {
            return Ok(());
        }
        if matches!(files, FileKind::Images) && self.holds(StorageUse::ContainerImages) {
            return Ok(());
        }
        self.storage.check_use(match files {
            FileKind::Images => StorageUse::Isos,
            FileKind::Archives => StorageUse::Backups,
        })
    }

    fn holds(&self, purpose: StorageUse) -> bool {
        self.storage.check_use(purpose).is_ok()
    }

    fn has_node(&self, id: &str) -> bool {
        self.nodes.iter().any(|node| node.id == id)
    }
}

impl Serve<ListImageStorages> for Agent {
    async fn serve(&self, caller: &Caller, _: ListImageStorages) -> ApiResult<List<ImageStorage>> {
        self.list_storages_for(caller, FileKind::Images).await
    }
}

impl Agent {
    pub(super) async fn list_storages_for(
        &self,
        caller: &Caller,
        files: FileKind,
    ) -> ApiResult<List<ImageStorage>> {
        let mut storages = self.configured_storages(caller).await?;
        storages.retain(|storage| !storage.nodes.is_empty() && storage.check_holds(files).is_ok());
        Ok(List::from_vec(self.observe_storages(caller, &storages, files).await))
    }

    /// Returns the node that serves a request for a storage, if the caller may see its images.
    pub(super) async fn locate_storage(
        &self,
        caller: &Caller,
        id: &StorageId,
        node: Option<&str>,
    ) -> ApiResult<Target> {
        self.locate_storage_for(caller, id, node, FileKind::Images).await
    }

    pub(super) async fn locate_storage_for(
        &self,
        caller: &Caller,
        id: &StorageId,
        node: Option<&str>,
        files: FileKind,
    ) -> ApiResult<Target> {
        let name = id.as_str();
        let storages = self.configured_storages(caller).await?;
        let Some(storage) = storages.iter().find(|storage| storage.id == *id) else {
            let message = format!(
                "the storage {name:.100} does not exist, or you have no permission to see its \
                 images"
            );
            return Err(ApiError::new(ErrorCode::NotFound, message)
                .hint("`peerage storage list` lists the storages"));
        };

        if let Some(node) = node {
            return self.resolve_target(node);
        }
        if matches!(caller, Caller::Forwarded(_)) || self.is_active_here(storage) {
            return Ok(Target::Here);
        }
        // Wait for this node to set up a storage that was just added. Otherwise the request would
        // go to whichever node is first to set the storage up.
        if storage.has_node(&self.id()) {
            let settings = self.vms.settled(&[id.path().to_owned()]).await?;
            if settings.storage(name).is_ok() {
                return Ok(Target::Here);
            }
        }

        storage.check_holds(files).map_err(vm_error)?;
        let observed = self.observe_storages(caller, std::slice::from_ref(storage), files).await;
        if let Some(status) = observed.first()
            && let Some(active_node) = status.nodes.first()
        {
            return self.resolve_target(active_node);
        }

        // The storage is active nowhere. One of its nodes, preferably this one, will say why.
        match storage.nodes.first() {
            Some(node) if !storage.has_node(&self.id()) => self.resolve_target(&node.id),
            _ => Ok(Target::Here),
        }
    }

    /// Returns the storages whose images the caller may see.
    async fn configured_storages(&self, caller: &Caller) -> ApiResult<Vec<ConfiguredStorage>> {
        let membership = require_membership(&self.node)?;
        let roster = membership.roster();
        let mut storages =
            read_replica(&membership, move |replica| read_storages(replica, &roster)).await?;
        let visibility = self.visibility_filter(caller);
        storages.retain(|storage| may_see_images(&visibility, caller, &storage.id));
        Ok(storages)
    }

    /// Asks the nodes of these storages whether they are active. A node reports only for itself.
    async fn observe_storages(
        &self,
        caller: &Caller,
        storages: &[ConfiguredStorage],
        files: FileKind,
    ) -> Vec<ImageStorage> {
        let has_any = |member: &Member| storages.iter().any(|storage| storage.has_node(&member.id));
        let reports = match files {
            FileKind::Images => {
                self.list_from_members(caller, &ListImageStorages {}, has_any).await
            }
            FileKind::Archives => {
                self.list_from_members(caller, &ListArchiveStorages {}, has_any).await
            }
        };
        storages.iter().map(|storage| self.to_image_storage(storage, &reports)).collect()
    }

    /// Divides the nodes of a storage into those on which it is active, and the others. Each of the
    /// `reports` comes with the ID of the node that sent it.
    fn to_image_storage(
        &self,
        configured: &ConfiguredStorage,
        reports: &[(String, ImageStorage)],
    ) -> ImageStorage {
        let VmStorage { id, is_shared, .. } = &configured.storage;
        let local_id = self.id();
        let mut active_nodes = Vec::new();
        let mut other_nodes = Vec::new();
        for node in &configured.nodes {
            let is_active = if node.id == local_id {
                self.is_active_here(configured)
            } else {
                reports.iter().any(|(sender, report)| {
                    *sender == node.id && report.id == *id && !report.nodes.is_empty()
                })
            };
            if is_active {
                active_nodes.push(node.name.clone());
            } else {
                other_nodes.push(node.name.clone());
            }
        }
        ImageStorage { id: id.clone(), shared: *is_shared, nodes: active_nodes, other_nodes }
    }

    fn is_active_here(&self, storage: &ConfiguredStorage) -> bool {
        if !storage.has_node(&self.id()) {
            return false;
        }
        let status = self.programs.storage_status(storage.id.path(), self.node.name());
        status.state == StorageState::Active
    }
}

/// Reads all storages from the settings, except those without a type.
fn read_storages(replica: &Replica, roster: &Roster) -> Vec<ConfiguredStorage> {
    let mut storages = Vec::new();
    for (path, document) in replica.documents("storage/") {
        let Some((_, id)) = path.as_str().split_once('/') else { continue };
        let fields = effective_fields(path, document, roster);
        let mut nodes: Vec<StorageNode> = roster
            .current()
            .filter(|member| applies_to_node(&fields, roster, &member.id))
            .map(|member| StorageNode { name: member.name.clone(), id: member.id.to_string() })
            .collect();
        nodes.sort();

        let fields: Value = fields.into_iter().collect();
        let storage = VmStorage::from_fields(id, &fields);
        if !storage.type_name.is_empty() {
            storages.push(ConfiguredStorage { id: id.to_owned().into(), storage, nodes });
        }
    }
    storages
}

fn may_see_images(visibility: &VisibilityFilter, caller: &Caller, storage: &StorageId) -> bool {
    // A rule that hides a storage also hides its images.
    if visibility.is_denied(Privilege::SettingsAudit.on(storage.resource())) {
        return false;
    }
    LISTING_PRIVILEGES.into_iter().any(|privilege| {
        decide(&visibility.policy, caller, privilege.on(storage.resource())).allows()
    })
}
