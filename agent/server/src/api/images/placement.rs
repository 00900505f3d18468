//! Finds the storages that can hold images, and the nodes on which they are active.

use peerage_api::images::{ImageStorage, ListImageStorages, StorageId};
use peerage_api::members::Member;
use peerage_api::storage::StorageState;
use peerage_api::{ApiError, ErrorCode};
use peerage_crdt::Replica;
use peerage_guest::vm::{StorageUse, VmError, VmStorage};
use peerage_model::access::{Area, Caller, Verb, decide};
use peerage_model::settings::{applies_to_node, effective_fields};
use peerage_services::vms::vm_error;
use serde_json::Value;

use crate::api::failure::{require_membership, write_error_to_api};
use crate::api::{Agent, ApiResult, List, Serve, Target};

/// The privileges on a storage, any of which shows its images.
const LISTING_VERBS: [Verb; 3] =
    [Verb::audit(Area::Settings), Verb::SETTINGS_USE, Verb::SETTINGS_IMAGES];

/// A storage as the settings describe it.
struct ConfiguredStorage {
    id: StorageId,
    storage: VmStorage,
    /// The names and IDs of its nodes, sorted. A disabled storage has none.
    nodes: Vec<(String, String)>,
}

impl ConfiguredStorage {
    fn check_holds_images(&self) -> Result<(), VmError> {
        self.storage
            .check_use(StorageUse::DiskImages)
            .or_else(|_| self.storage.check_use(StorageUse::Isos))
    }

    fn has_node(&self, id: &str) -> bool {
        self.nodes.iter().any(|node| node.1 == id)
    }
}

impl Serve<ListImageStorages> for Agent {
    async fn serve(&self, caller: &Caller, _: ListImageStorages) -> ApiResult<List<ImageStorage>> {
        let mut storages = self.configured_storages(caller).await?;
        storages.retain(|it| !it.nodes.is_empty() && it.check_holds_images().is_ok());
        Ok(List::from_vec(self.observe_storages(caller, &storages).await))
    }
}

impl Agent {
    /// Returns the node that serves a request for a storage, if the caller may see its images.
    pub(super) async fn locate_storage(
        &self,
        caller: &Caller,
        id: &StorageId,
        node: Option<&str>,
    ) -> ApiResult<Target> {
        let name = id.as_str();
        let found = self.configured_storages(caller).await?.into_iter().find(|it| it.id == *id);
        let found = found.ok_or_else(|| {
            ApiError::new(ErrorCode::NotFound, format!("the storage {name:.100} does not exist, or you have no permission to see its images"))
                .hint("`peerage storage list` lists the storages")
        })?;
        if let Some(node) = node {
            return self.resolve_target(node);
        }
        if matches!(caller, Caller::Forwarded(_)) || self.is_active_here(&found) {
            return Ok(Target::Here);
        }
        // A storage that was just added must not go to whichever node is first to set it up.
        if found.has_node(&self.id())
            && self.vms.settled(&[id.path().to_owned()]).await?.storage(name).is_ok()
        {
            return Ok(Target::Here);
        }
        found.check_holds_images().map_err(vm_error)?;
        let observed = self.observe_storages(caller, std::slice::from_ref(&found)).await;
        // If it is active nowhere, one of its nodes says why.
        let fallback = found.nodes.first().filter(|_| !found.has_node(&self.id())).map(|it| &it.1);
        let node = observed.first().and_then(|it| it.nodes.first()).or(fallback);
        node.map_or(Ok(Target::Here), |node| self.resolve_target(node))
    }

    /// Returns the storages whose images the caller may see.
    async fn configured_storages(&self, caller: &Caller) -> ApiResult<Vec<ConfiguredStorage>> {
        let membership = require_membership(&self.node)?;
        let roster = membership.roster();
        let read = move |replica: &Replica| {
            Vec::from_iter(replica.documents("storage/").filter_map(|(path, document)| {
                let id = path.as_str().split_once('/')?.1;
                let fields = effective_fields(path, document, &roster);
                let members =
                    roster.current().filter(|it| applies_to_node(&fields, &roster, &it.id));
                let mut nodes =
                    Vec::from_iter(members.map(|it| (it.name.clone(), it.id.to_string())));
                nodes.sort();
                let storage = VmStorage::from_fields(id, &Value::from_iter(fields));
                (!storage.type_name.is_empty()).then(|| ConfiguredStorage {
                    id: id.to_owned().into(),
                    storage,
                    nodes,
                })
            }))
        };
        let mut storages = membership.replica.read(read).await.map_err(write_error_to_api)?;
        let visibility = self.visibility_filter(caller);
        storages.retain(|it| {
            let rights = LISTING_VERBS.map(|verb| verb.on(it.id.resource()));
            // A rule that hides a storage also hides its images.
            !visibility.is_denied(Verb::audit(Area::Settings).on(it.id.resource()))
                && rights
                    .into_iter()
                    .any(|right| decide(&visibility.policy, caller, right).allows())
        });
        Ok(storages)
    }

    /// Asks the nodes of these storages whether they are active. A node reports only for itself.
    async fn observe_storages(
        &self,
        caller: &Caller,
        storages: &[ConfiguredStorage],
    ) -> Vec<ImageStorage> {
        let has_any = |member: &Member| storages.iter().any(|it| it.has_node(&member.id));
        let reports = self.list_from_members(caller, &ListImageStorages {}, has_any).await;
        let own_id = self.id();
        let observe = |configured: &ConfiguredStorage| {
            let VmStorage { id, is_shared, .. } = &configured.storage;
            let is_active = |node: &String| match *node == own_id {
                true => self.is_active_here(configured),
                false => reports
                    .iter()
                    .any(|(from, it)| from == node && it.id == *id && !it.nodes.is_empty()),
            };
            let names = |wanted| {
                configured
                    .nodes
                    .iter()
                    .filter(|it| is_active(&it.1) == wanted)
                    .map(|it| it.0.clone())
                    .collect()
            };
            ImageStorage {
                id: id.clone(),
                shared: *is_shared,
                nodes: names(true),
                other_nodes: names(false),
            }
        };
        storages.iter().map(observe).collect()
    }

    fn is_active_here(&self, storage: &ConfiguredStorage) -> bool {
        storage.has_node(&self.id())
            && self.programs.storage_status(storage.id.path(), self.node.name()).state
                == StorageState::Active
    }
}
