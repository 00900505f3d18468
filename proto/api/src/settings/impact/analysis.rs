//! Compares two states of the settings with what VMs and backup jobs use.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use peerage_backups::location::UNPINNED_FIELDS;
use peerage_guest::vm::{BridgeUsage, StorageBackend, StorageUse, VmStorage, VmUsage, VolumeUsage};
use peerage_network::{Documents, GuestBridge, Host, SECTION as NETWORKS, bridges_of_host};
use serde::Deserialize as _;
use serde_json::Value;

use super::effect::{Effect, Impact};
use super::operations::{DocumentStates, ListImpact};
use crate::settings::Fields;

const STORAGES: &str = "storage/";

/// The fields of a storage whose change has an effect on the VMs that stay on it.
const STORAGE_FIELDS: [(Effect, &[&str]); 4] = [
    (Effect::StorageReplaced, &["type", "server", "export", "share", "subdir", "fs-name"]),
    (Effect::MigrationChanged, &["shared", "content-dirs", "thinpool", "lease-storage"]),
    (Effect::MountChanged, &["options", "username", "domain", "smbversion", "monhost"]),
    (Effect::MountPointChanged, &["is_mountpoint"]),
];

/// The fields that only describe a document.
const DESCRIPTIVE_FIELDS: [&str; 2] = ["alias", "comment"];

type Bridges = BTreeMap<String, GuestBridge>;

/// What a write to its storage does to the pin of a backup job or of the schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PinState {
    /// It follows the write, because the caller may manage those backups.
    Follows,
    /// It is valid, and stays as it is.
    Fixed,
    /// The stored settings keep the backups from running.
    Broken,
}

/// Collects the effects of one change.
#[derive(Debug)]
pub struct Analysis {
    before: DocumentStates,
    after: DocumentStates,
    /// The documents for which `after` is not stored yet.
    planned: BTreeSet<String>,
    /// Whether to report all mismatches with the settings, and not only those of a change.
    is_audit: bool,
    /// The names of the affected VMs or jobs, by the path of a document and its effect.
    impacts: BTreeMap<(String, Effect), BTreeSet<String>>,
}

impl Analysis {
    /// Begins the analysis of a request, given the `current` storages and networks.
    pub fn new(current: &DocumentStates, request: ListImpact) -> Self {
        let is_audit = request == ListImpact::default();
        let [before, after] = [request.before, request.after].map(|changes| {
            let mut state = current.clone();
            state.extend(changes);
            state.retain(|_, fields| !fields.is_empty());
            state
        });
        let mut planned = BTreeSet::from_iter(after.keys().cloned());
        planned.retain(|path| after.get(path) != current.get(path));
        Self { before, after, planned, is_audit, impacts: BTreeMap::new() }
    }

    /// Returns whether the change can affect a VM, so that the nodes must be asked. A new network
    /// cannot, but a new storage can have the name of a removed one.
    pub fn needs_vms(&self) -> bool {
        let mut storages = self.after.keys().filter(|path| path.starts_with(STORAGES));
        self.is_audit
            || storages.any(|path| !self.before.contains_key(path))
            || self.before.keys().any(|path| !self.changed_fields(path).is_empty())
    }

    /// Adds the VMs of a node.
    pub fn add_vms(&mut self, host: &Host, vms: &[VmUsage]) {
        let old_bridges = bridges(&self.before, host);
        let new_bridges = bridges(&self.after, host);
        for vm in vms {
            let mut effects = Vec::new();
            for volume in &vm.volumes {
                let Some(path) = self.storage_of(volume, host) else { continue };
                let purpose = match &vm.id {
                    _ if volume.is_cd => StorageUse::Isos,
                    Some(id) => id.capabilities().disk_use,
                    None => StorageUse::Disks,
                };
                for effect in self.storage_effects(&path, volume, purpose, host) {
                    effects.push((path.clone(), effect));
                }
            }
            for bridge in &vm.bridges {
                effects.extend(self.network_effects(bridge, &old_bridges, &new_bridges));
            }
            for key in effects {
                self.impacts.entry(key).or_default().insert(format!("{}/{}", host.name, vm.name));
            }
        }
    }

    /// Adds the last known VMs of a node that cannot say what they use.
    pub fn add_unknown_vms(&mut self, host: &Host, names: &[String]) {
        for (path, fields) in &self.before {
            if is_enabled(fields, host) && !self.changed_fields(path).is_empty() {
                let affected = self.impacts.entry((path.clone(), Effect::Unknown)).or_default();
                affected.extend(names.iter().map(|name| format!("{}/{name}", host.name)));
            }
        }
    }

    /// Adds a backup job, with one of its storages.
    pub fn add_job(&mut self, id: &str, storage: &str, pin: PinState) {
        let path = format!("{STORAGES}{storage}");
        let changed = self.changed_fields(&path);
        if changed.is_empty() {
            return;
        }
        let takes_backups = self.after.get(&path).is_some_and(|fields| {
            !is_disabled(fields)
                && read_storage(&path, fields).check_use(StorageUse::Backups).is_ok()
        });
        let effect = match (takes_backups, self.breaks_pin(&path, pin)) {
            (false, _) => Effect::JobStopped,
            (true, true) => Effect::JobUnconfirmed,
            (true, false) => return,
        };
        self.impacts.entry((path, effect)).or_default().insert(id.to_owned());
    }

    /// Adds the schedule of the configuration's backups, like [`Self::add_job`].
    pub fn add_schedule(&mut self, storage: &str, pin: PinState) {
        let path = format!("{STORAGES}{storage}");
        let changed = self.changed_fields(&path);
        let is_suspended = match self.after.get(&path) {
            Some(fields) if self.planned.contains(&path) => {
                let content = fields.get("content").and_then(Value::as_array);
                is_disabled(fields)
                    || !content.is_some_and(|kinds| kinds.iter().any(|kind| kind == "backup"))
                    || self.breaks_pin(&path, pin)
            }
            Some(_) => self.breaks_pin(&path, pin),
            None => true,
        };
        if is_suspended && !changed.is_empty() {
            self.impacts.insert((path, Effect::ScheduleSuspended), BTreeSet::new());
        }
    }

    /// Returns the effects, by document.
    pub fn finish(self) -> Vec<Impact> {
        self.impacts
            .into_iter()
            .map(|((path, effect), names)| Impact::new(path, effect, Vec::from_iter(names)))
            .collect()
    }

    fn breaks_pin(&self, path: &str, pin: PinState) -> bool {
        if !self.planned.contains(path) {
            return pin == PinState::Broken;
        }
        pin != PinState::Follows
            && self.changed_fields(path).iter().any(|name| !UNPINNED_FIELDS.contains(name))
    }

    fn changed_fields(&self, path: &str) -> BTreeSet<&str> {
        let old = self.before.get(path);
        let new = self.after.get(path);
        let mut changed = BTreeSet::new();
        for name in old.into_iter().chain(new).flat_map(Fields::keys) {
            let old_value = old.and_then(|fields| fields.get(name));
            let new_value = new.and_then(|fields| fields.get(name));
            if old_value != new_value && !DESCRIPTIVE_FIELDS.contains(&name.as_str()) {
                changed.insert(name.as_str());
            }
        }
        changed
    }

    /// Returns the path of the storage that a volume names, or else of one that contained it.
    fn storage_of(&self, volume: &VolumeUsage, host: &Host) -> Option<String> {
        if let Some(id) = &volume.storage {
            return Some(format!("{STORAGES}{id}"));
        }
        let file = volume.path.as_ref()?;
        let mut paths = self.before.keys().filter(|path| path.starts_with(STORAGES));
        let path = paths.find(|path| {
            storage_on(&self.before, path, host).is_some_and(|storage| contains(&storage, file))
        });
        path.cloned()
    }

    /// Returns what the change of the storage at `path` means for one volume on it.
    fn storage_effects(
        &self,
        path: &str,
        volume: &VolumeUsage,
        purpose: StorageUse,
        host: &Host,
    ) -> Vec<Effect> {
        let changed = self.changed_fields(path);
        if changed.is_empty() && !self.is_audit {
            return Vec::new();
        }
        let Some(new) = storage_on(&self.after, path, host) else {
            return vec![Effect::StorageUnavailable];
        };
        let old = self.before.get(path).map(|fields| read_storage(path, fields));
        let is_elsewhere = match &volume.path {
            Some(file) => !contains(&new, file),
            None => old.as_ref().is_some_and(|old| location(old) != location(&new)),
        };
        if is_elsewhere {
            return vec![match (&new.backend, &volume.storage) {
                (StorageBackend::Directory { .. }, Some(_)) => Effect::StorageElsewhere,
                (StorageBackend::Directory { .. }, None) => Effect::FilesLeftBehind,
                _ => Effect::PoolElsewhere,
            }];
        }

        let mut effects = Vec::new();
        let was_allowed = old.as_ref().is_none_or(|old| old.check_use(purpose).is_ok());
        if was_allowed && new.check_use(purpose).is_err() && volume.storage.is_some() {
            effects.push(Effect::ContentRemoved);
        }
        if old.is_some() {
            for (effect, fields) in STORAGE_FIELDS {
                if !fields.iter().any(|name| changed.contains(name)) {
                    continue;
                }
                effects.push(match (effect, &new.backend) {
                    (Effect::MountChanged, StorageBackend::Rbd(_)) => Effect::CephAccessChanged,
                    _ => effect,
                });
            }
        } else if new.is_share() {
            // The volume is on a new storage that has the name of a removed one.
            effects.push(Effect::StorageReplaced);
        }
        // A VM that has followed a new path has the new mount point too.
        if changed.contains("path") {
            effects.retain(|effect| *effect != Effect::MountPointChanged);
        }
        effects
    }

    fn network_effects(
        &self,
        bridge: &BridgeUsage,
        old_bridges: &Bridges,
        new_bridges: &Bridges,
    ) -> Vec<(String, Effect)> {
        let Some(old) = old_bridges.get(&bridge.name) else {
            if self.is_audit && bridge.is_missing {
                return vec![(format!("{NETWORKS}{}", bridge.name), Effect::NetworkUnavailable)];
            }
            return Vec::new();
        };
        let Some(new) = new_bridges.get(&bridge.name) else {
            return vec![(format!("{NETWORKS}{}", old.id), Effect::NetworkUnavailable)];
        };
        if bridge.is_tagged && old.is_vlan_aware && !new.is_vlan_aware {
            return vec![(format!("{NETWORKS}{}", new.id), Effect::VlansUnavailable)];
        }

        let mut effects = Vec::new();
        for id in &old.dependencies {
            let path = format!("{NETWORKS}{id}");
            // These two fields only decide whether the node has the document.
            let is_changed =
                self.changed_fields(&path).iter().any(|name| !["nodes", "disable"].contains(name));
            if is_changed || !new.dependencies.contains(id) {
                effects.push((path, Effect::NetworkChanged));
            }
        }
        effects
    }
}

fn bridges(state: &DocumentStates, host: &Host) -> Bridges {
    let mut documents = Documents::new();
    for (path, fields) in state {
        if let Some(id) = path.strip_prefix(NETWORKS) {
            documents.insert(id.to_owned(), fields.clone());
        }
    }
    bridges_of_host(&documents, host)
}

fn is_disabled(fields: &Fields) -> bool {
    fields.get("disable") == Some(&Value::Bool(true))
}

fn is_enabled(fields: &Fields, host: &Host) -> bool {
    let nodes = fields.get("nodes").and_then(|nodes| Vec::<String>::deserialize(nodes).ok());
    !is_disabled(fields) && host.is_among(nodes.as_deref())
}

fn read_storage(path: &str, fields: &Fields) -> VmStorage {
    VmStorage::from_fields(path.trim_start_matches(STORAGES), &Value::from_iter(fields.clone()))
}

fn storage_on(state: &DocumentStates, path: &str, host: &Host) -> Option<VmStorage> {
    let fields = state.get(path).filter(|fields| is_enabled(fields, host))?;
    Some(read_storage(path, fields))
}

/// Returns the directory with the files or devices of a storage.
fn location(storage: &VmStorage) -> Option<String> {
    match &storage.backend {
        StorageBackend::Directory { path, .. } => Some(path.clone()),
        StorageBackend::Lvm { group, .. } => Some(format!("/dev/{group}")),
        StorageBackend::Zfs { dataset, .. } => Some(format!("/dev/zvol/{dataset}")),
        StorageBackend::Rbd(backend) => Some(format!("rbd:{}", backend.pool)),
        StorageBackend::Restic { .. } | StorageBackend::Unsupported => None,
    }
}

fn contains(storage: &VmStorage, file: &str) -> bool {
    // The disk of a container is given by its volume group or its dataset.
    let is_container_pool = match &storage.backend {
        StorageBackend::Lvm { group, .. } => file == group,
        StorageBackend::Zfs { dataset, .. } => Path::new(file).parent() == Some(Path::new(dataset)),
        _ => false,
    };
    is_container_pool
        || location(storage).is_some_and(|directory| Path::new(file).starts_with(directory))
}
