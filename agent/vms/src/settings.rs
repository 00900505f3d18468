//! The storages and networks of the cluster, with their state on this node.
//!
//! A worker, the privileged process that works on a VM, gets its settings with its request, in a
//! [`VmContext`] that is built here. Each storage and network is defined by a replicated
//! *document*, at a path such as `storage/nas1`. [`Programs`] knows how far this node has set each
//! one up.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_access_proto::approval;
use peerage_api::storage::{StorageOnNode, StorageState};
use peerage_api::{ApiError, ErrorCode};
use peerage_apply::{NetworkState, Programs};
use peerage_backups::schedule::{BackupStorage, BackupTarget};
use peerage_cluster::roster::Roster;
use peerage_crdt::{Path, Replica};
use peerage_guest::vm::{StorageUse, VmContext, VmStorage};
use peerage_inventory::record_keys::{KeyProgress, RecordKeys};
use peerage_network::{Host, VnetDhcp, bridge_names, nodes_by_document, read_documents, vnet_dhcp};
use peerage_settings::{applies_to_node, deserialize_document, effective_fields};
use peerage_storage::ResticRepository;
use peerage_types::id::NodeId;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::record_keys::{create_key, may_encrypt};
use super::worker::read_error;
use super::{MigrationOptions, Vms};

const STORAGES: &str = "storage/";

/// How long a request waits for a storage or a network that is being set up, and how often it
/// looks.
const PENDING_TIMEOUT: Duration = Duration::from_secs(5);
const PENDING_INTERVAL: Duration = Duration::from_millis(100);

/// A snapshot of the settings that VMs and images use.
#[derive(Debug, Clone, Default)]
pub struct VmSettings {
    node: String,
    node_id: String,
    cluster: String,
    mac_prefix: Option<String>,
    /// The options for migrations.
    pub migration: MigrationOptions,
    storages: BTreeMap<String, StorageEntry>,
    networks: Vec<VmNetwork>,
    record_keys: RecordKeys,
    /// Whether a shared storage for disks needs a key that the cluster does not have yet.
    lacks_record_key: bool,
}

#[derive(Debug, Clone)]
struct StorageEntry {
    storage: VmStorage,
    fields: BTreeMap<String, Value>,
    status: StorageOnNode,
    /// The secrets of a restic storage, if they may be sent to its server.
    repository: Option<ResticRepository>,
}

/// A vnet or a bridge that is enabled on this node.
#[derive(Debug, Clone)]
pub struct VmNetwork {
    /// The ID of its document.
    pub id: String,
    /// The name of its device.
    pub bridge: String,
    /// Who serves DHCP, if it is a vnet.
    pub dhcp: Option<VnetDhcp>,
    state: NetworkState,
}

impl Vms {
    /// Reads the settings. A standalone node has none.
    ///
    /// # Errors
    /// The agent is stopping.
    pub async fn settings(&self) -> Result<VmSettings, ApiError> {
        let mut settings = VmSettings { node: self.0.node.name(), ..VmSettings::default() };
        let Some(membership) = self.0.node.membership() else { return Ok(settings) };
        settings.node_id = membership.me.to_string();
        settings.cluster = membership.datacenter.to_string();

        let roster = membership.roster();
        let me = membership.me;
        let programs = self.0.programs.clone();
        let may_encrypt = may_encrypt(&membership);
        let read = membership.replica.read(move |replica: &Replica| {
            let options = read_options(replica, &roster).unwrap_or_default();
            settings.mac_prefix = options["mac_prefix"].as_str().map(str::to_owned);
            settings.migration = MigrationOptions::from_options(&options);
            settings.storages = read_storages(replica, &roster, &me, &programs);
            settings.networks = read_networks(replica, &roster, &me, &programs);

            let (keys, progress) = RecordKeys::read(replica, &roster);
            settings.record_keys = keys;
            if may_encrypt {
                let has_shared_disks = settings.active_storages().any(holds_shared_disks);
                settings.lacks_record_key = has_shared_disks && progress != KeyProgress::Ready;
            } else {
                settings.record_keys.current = None;
            }
            settings
        });
        read.await.map_err(read_error)
    }

    /// Reads the settings for a worker that may write owner records, after creating the key for their
    /// secrets if that is missing.
    pub(super) async fn settings_with_key(&self) -> Result<VmSettings, ApiError> {
        let settings = self.settings().await?;
        match self.0.node.membership() {
            Some(membership) if settings.lacks_record_key => {
                create_key(&membership).await;
                self.settings().await
            }
            _ => Ok(settings),
        }
    }

    /// Reads the settings, after waiting a moment for the documents at `paths` to be set up. A path
    /// can also be a whole section, such as `storage/`.
    ///
    /// # Errors
    /// The agent is stopping.
    pub async fn settled(&self, paths: &[String]) -> Result<VmSettings, ApiError> {
        let deadline = Instant::now() + PENDING_TIMEOUT;
        loop {
            let settings = self.settings_with_key().await?;
            if Instant::now() >= deadline || !paths.iter().any(|path| settings.is_pending(path)) {
                return Ok(settings);
            }
            sleep(PENDING_INTERVAL).await;
        }
    }
}

impl VmSettings {
    /// Returns the context for a worker, with the active storages.
    pub fn context(&self) -> VmContext {
        self.context_with(|_| false)
    }

    /// Returns a context with every storage that is enabled on this node, active or not.
    pub(super) fn context_with_inactive(&self) -> VmContext {
        self.context_with(|_| true)
    }

    /// Returns a context with all storages, for a request that touches none.
    pub fn context_with_disabled(&self) -> VmContext {
        let storages = self.storages.values().map(|entry| entry.storage.clone()).collect();
        VmContext { storages, ..self.context() }
    }

    /// Returns a context with the active storages, and with each inactive storage for whose ID
    /// `is_needed` returns true. For example, a VM must be removable from a storage that is
    /// inactive because it is full.
    pub fn context_with(&self, is_needed: impl Fn(&str) -> bool) -> VmContext {
        let storages = self.storages.values().filter(|entry| match entry.status.state {
            StorageState::Active => true,
            StorageState::Disabled => false,
            _ => is_needed(&entry.storage.id),
        });
        VmContext {
            node: self.node.clone(),
            node_id: self.node_id.clone(),
            cluster: self.cluster.clone(),
            repositories: storages
                .clone()
                .filter_map(|entry| Some((entry.storage.id.clone(), entry.repository.clone()?)))
                .collect(),
            storages: storages.map(|entry| entry.storage.clone()).collect(),
            mac_prefix: self.mac_prefix.clone(),
            record_keys: self.record_keys.clone(),
            ..VmContext::default()
        }
    }

    /// Returns the storages that are active on this node, by ID.
    pub fn active_storages(&self) -> impl Iterator<Item = &VmStorage> {
        self.storages
            .values()
            .filter(|entry| entry.status.state == StorageState::Active)
            .map(|entry| &entry.storage)
    }

    /// Returns all storages of the cluster, by ID.
    pub fn defined_storages(&self) -> impl Iterator<Item = &VmStorage> {
        self.storages.values().map(|entry| &entry.storage)
    }

    /// Returns the paths of the storages and networks that are active on this node.
    pub(super) fn active_paths(&self) -> Vec<String> {
        let storages = self.active_storages().map(|storage| format!("{STORAGES}{}", storage.id));
        let networks = self.networks.iter().filter(|entry| entry.state == NetworkState::Active);
        storages
            .chain(networks.map(|entry| format!("{}{}", peerage_network::SECTION, entry.id)))
            .collect()
    }

    /// Returns a storage, whatever its state on this node.
    ///
    /// # Errors
    /// It does not exist.
    pub fn defined_storage(&self, id: &str) -> Result<&VmStorage, ApiError> {
        let Some(entry) = self.storages.get(id) else {
            let shortened_id = format!("{id:.80}");
            let message = format!("there is no storage {:?}", shortened_id);
            return Err(ApiError::new(ErrorCode::NotFound, message)
                .hint("`peerage storage list` shows the state of each storage"));
        };
        Ok(&entry.storage)
    }

    /// Returns a storage that is active on this node.
    ///
    /// # Errors
    /// It does not exist, or is not active.
    pub fn storage(&self, id: &str) -> Result<&VmStorage, ApiError> {
        let storage = self.defined_storage(id)?;
        let node = &self.node;
        let status = &self.storages[id].status;
        let message = match (status.state, &status.reason) {
            (StorageState::Active, _) => return Ok(storage),
            (StorageState::Disabled, _) => format!("the storage {id} is not enabled on {node}"),
            (_, Some(why)) => format!("the storage {id} is not active on {node}: {why}"),
            _ => format!("{node} is still setting up the storage {id}"),
        };
        Err(ApiError::new(ErrorCode::Refused, message)
            .hint("`peerage storage list` shows the state of each storage"))
    }

    /// Returns whether a storage is enabled on a node.
    pub fn is_storage_enabled(&self, id: &str, roster: &Roster, node: &NodeId) -> bool {
        self.storages.get(id).is_some_and(|entry| applies_to_node(&entry.fields, roster, node))
    }

    /// Returns the free bytes of a storage at its last probe.
    pub fn free_space(&self, id: &str) -> Option<u64> {
        let status = &self.storages.get(id)?.status;
        Some(status.total?.saturating_sub(status.used?))
    }

    /// Finds a network by the name of its bridge, or else by its ID.
    pub fn network(&self, name: &str) -> Option<&VmNetwork> {
        let by_bridge = self.networks.iter().find(|network| network.bridge == name);
        by_bridge.or_else(|| self.networks.iter().find(|network| network.id == name))
    }

    /// Checks that a network is active on this node.
    ///
    /// # Errors
    /// The network is still being set up, or has failed.
    pub fn check_network(&self, network: &VmNetwork) -> Result<(), ApiError> {
        let VmNetwork { id, state, .. } = network;
        let node = &self.node;
        let message = match state {
            NetworkState::Active => return Ok(()),
            NetworkState::Pending => format!("{node} is still setting up the network {id}"),
            NetworkState::Failed(why) => format!("the network {id} is not active on {node}: {why}"),
        };
        Err(ApiError::new(ErrorCode::Refused, message))
    }

    /// Returns whether a storage or a network at `path` is still being set up on this node.
    pub(super) fn is_pending(&self, path: &str) -> bool {
        let has_pending_storage = self.storages.iter().any(|(id, entry)| {
            path_covers(path, STORAGES, id) && entry.status.state == StorageState::Pending
        });
        let has_pending_network =
            self.networks.iter().any(|VmNetwork { id, bridge, state, .. }| {
                let is_covered = path_covers(path, peerage_network::SECTION, id)
                    || path_covers(path, peerage_network::SECTION, bridge);
                is_covered && *state == NetworkState::Pending
            });
        has_pending_storage || has_pending_network
    }
}

fn holds_shared_disks(storage: &VmStorage) -> bool {
    storage.is_shared && storage.check_use(StorageUse::Disks).is_ok()
}

/// Returns whether `path` names the whole `section`, or the document `id` in that section.
fn path_covers(path: &str, section: &str, id: &str) -> bool {
    path.strip_prefix(section).is_some_and(|rest| rest.is_empty() || rest == id)
}

fn read_options(replica: &Replica, roster: &Roster) -> Option<Value> {
    let path = Path::setting("options").ok()?;
    let fields = replica.document(&path).map(|document| effective_fields(&path, document, roster));
    deserialize_document(path.as_str(), fields.unwrap_or_default()).ok()
}

fn read_storages(
    replica: &Replica,
    roster: &Roster,
    me: &NodeId,
    programs: &Programs,
) -> BTreeMap<String, StorageEntry> {
    let mut entries = BTreeMap::new();
    for (path, document) in replica.documents(STORAGES) {
        let Some(id) = path.as_str().strip_prefix(STORAGES) else { continue };
        let fields = effective_fields(path, document, roster);
        let status = if applies_to_node(&fields, roster, me) {
            programs.storage_status(path.as_str(), roster.name_of(me))
        } else {
            StorageOnNode::new(roster.name_of(me), StorageState::Disabled, None)
        };
        let object: Value = fields.clone().into_iter().collect();
        let storage = VmStorage::from_fields(id, &object);
        if !fields.is_empty() {
            let is_restic = storage.type_name == ResticRepository::TYPE;
            let repository = is_restic.then(|| read_repository(replica, roster, id)).flatten();
            entries.insert(id.to_owned(), StorageEntry { storage, fields, status, repository });
        }
    }
    entries
}

fn read_repository(replica: &Replica, roster: &Roster, id: &str) -> Option<ResticRepository> {
    approval::check(replica, &Path::setting(&format!("{STORAGES}{id}")).ok()?).ok()?;
    match BackupStorage::find(id, replica, roster).ok()?.decrypt(replica)? {
        BackupTarget::Restic(repository) => Some(*repository),
        BackupTarget::Directory(_) => None,
    }
}

/// Reads the vnets and bridges that are enabled on this node.
fn read_networks(
    replica: &Replica,
    roster: &Roster,
    me: &NodeId,
    programs: &Programs,
) -> Vec<VmNetwork> {
    let documents = read_documents(replica, roster);
    let Some(host) = roster.member(me).map(Host::from_member) else { return Vec::new() };
    let nodes_by_id = nodes_by_document(&documents);

    let dhcp_by_vnet = vnet_dhcp(&documents, &host);

    let mut networks = Vec::new();
    for (id, bridge) in bridge_names(&documents) {
        let Some(enabled_nodes) = nodes_by_id.get(id.as_str()) else { continue };
        if !host.is_among(enabled_nodes.as_deref()) {
            continue;
        }
        let Ok(path) = Path::setting(&format!("{}{id}", peerage_network::SECTION)) else {
            continue;
        };
        let Some(document) = replica.document(&path) else { continue };
        let state = programs.network_state(&path, document.stamp());
        let dhcp = dhcp_by_vnet.get(id.as_str()).copied();
        networks.push(VmNetwork { id, bridge, dhcp, state });
    }
    networks
}
