//! Driver for Proxmox VE, which reads its cluster file system. The files describe the guests of the
//! whole Proxmox VE cluster; only those on this host are listed.

mod console;
mod ha;
mod migration;
mod migration_log;
mod operations;
mod power;
mod snapshots;
mod status;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

pub(super) use operations::PveEngine;
use peerage_base::blocking::run_isolated;
use peerage_inventory::{
    Engine, GUESTS_MAX, Guest, Kind, Manager, ManagerKind, PveDetails, mac, machine_id_hash,
};
use serde::Deserialize;
use serde_json::Value;

use self::status::{RrdLine, Runtime};
use super::discovery::EngineSite;
use super::driver::EngineError;
use super::polled::GuestScanner;
use super::processes;

/// `/etc/pve` is a FUSE file system, which hangs with its daemon.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Pve {
    folder: PathBuf,
    /// The cached configuration of each guest, with its version from `.vmlist`.
    configs: BTreeMap<String, (u64, String)>,
}

/// The file `.vmlist`.
#[derive(Deserialize)]
struct VmList {
    #[serde(default)]
    ids: BTreeMap<String, VmListEntry>,
}

#[derive(Deserialize)]
struct VmListEntry {
    node: String,
    r#type: String,
    #[serde(default)]
    version: u64,
}

impl VmListEntry {
    fn kind(&self) -> Kind {
        if self.r#type == "lxc" { Kind::Container } else { Kind::Vm }
    }
}

impl Pve {
    pub(super) fn new(site: &EngineSite) -> Self {
        Self { folder: site.place.clone(), configs: BTreeMap::new() }
    }

    fn read_file(&self, file: &str) -> Result<String, EngineError> {
        let path = self.folder.join(file);
        let bytes = fs::read(&path).map_err(|error| EngineError::from_io(&path, &error))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Returns the guests on this host, by id.
    fn local_guests(&self) -> Result<BTreeMap<String, VmListEntry>, EngineError> {
        let VmList { mut ids } = serde_json::from_str(&self.read_file(".vmlist")?)
            .map_err(|error| EngineError::failed(format!(".vmlist cannot be parsed: {error}")))?;
        let link = self.folder.join("local");
        let local = fs::read_link(&link).map_err(|error| EngineError::from_io(&link, &error))?;
        ids.retain(|id, entry| local.ends_with(&entry.node) && id.parse::<u32>().is_ok());
        Ok(ids)
    }

    /// Returns the name and root certificate of the Proxmox VE cluster, which together identify it.
    /// Returns `None` on a standalone host.
    fn cluster_identity(&self) -> Option<String> {
        let members: Value = serde_json::from_str(&self.read_file(".members").ok()?).ok()?;
        let name = members["cluster"]["name"].as_str()?;
        Some(format!("{name}\n{}", self.read_file("pve-root-ca.pem").ok()?))
    }

    /// Returns the ids of the guests that the HA manager controls.
    fn ha_guests(&self) -> Vec<String> {
        let resources = self.read_file("ha/resources.cfg").unwrap_or_default();
        let status = self.read_file("ha/manager_status").unwrap_or_default();
        ha::managed_guests(&resources, &status)
    }
}

impl GuestScanner for Pve {
    fn scan_guests(&mut self) -> Result<Vec<Guest>, EngineError> {
        let local_guests = self.local_guests()?;
        let rrd = self.read_file(".rrd")?;
        let lines: BTreeMap<&str, RrdLine> = rrd.lines().filter_map(RrdLine::parse).collect();
        let ha_guests = self.ha_guests();
        let cluster = self.cluster_identity();
        let runtime = Runtime::of_this_host();
        self.configs.retain(|id, (version, _)| {
            local_guests.get(id).is_some_and(|entry| entry.version == *version)
        });

        let mut guests = Vec::new();
        for (id, entry) in local_guests.into_iter().take(GUESTS_MAX + 1) {
            let kind = entry.kind();
            if !self.configs.contains_key(&id) {
                let folder = config_folder(kind);
                let Ok(config) = self.read_file(&format!("local/{folder}/{id}.conf")) else {
                    continue;
                };
                self.configs.insert(id.clone(), (entry.version, config));
            }
            let process = runtime.find_process(&id, kind);
            let (state, word) = status::state(kind, process, lines.get(&*id), SystemTime::now());
            let listed = Guest {
                pid: process.pid(),
                since_ms: process.pid().and_then(processes::start_time_ms),
                manager: ha_guests.contains(&id).then(|| Manager::new(ManagerKind::Ha, "")),
                ..Guest::new(Engine::Pve, &id, &id, kind, state, word)
            };
            guests.extend(with_config(listed, &self.configs[&id].1, cluster.as_deref()));
        }
        Ok(guests)
    }
}

fn config_folder(kind: Kind) -> &'static str {
    if kind == Kind::Vm { "qemu-server" } else { "lxc" }
}

/// Reads from the cluster file system, with a timeout.
async fn read_files<T: Send + 'static>(
    site: &EngineSite,
    read: impl FnOnce(Pve) -> Result<T, EngineError> + Send + 'static,
) -> Result<T, EngineError> {
    let pve = Pve::new(site);
    run_isolated("/etc/pve", READ_TIMEOUT, move || read(pve)).await.map_err(EngineError::failed)?
}

/// Returns whether a guest of this host is a VM or a container.
async fn kind_of(site: &EngineSite, id: &str) -> Result<Kind, EngineError> {
    let kind = read_files(site, |pve| pve.local_guests()).await?.get(id).map(VmListEntry::kind);
    kind.ok_or_else(|| EngineError::failed(format!("this host has no guest {}", id.escape_debug())))
}

/// Completes a guest from its configuration. Returns `None` for a template.
fn with_config(guest: Guest, config: &str, cluster: Option<&str>) -> Option<Guest> {
    // Stop at the first snapshot section.
    let lines = config.lines().take_while(|line| !line.starts_with('['));
    let pairs = Vec::from_iter(lines.filter_map(|line| line.split_once(": ")));
    let value = |key: &str| pairs.iter().find(|pair| pair.0 == key).map(|pair| pair.1.trim());
    if value("template") == Some("1") {
        return None;
    }
    let autostart =
        (value("onboot") == Some("1")).then(|| Manager::new(ManagerKind::Autostart, ""));
    let networks = pairs
        .iter()
        .filter(|(key, _)| key.starts_with("net"))
        .flat_map(|(_, value)| value.split([',', '=']));
    let tags =
        value("tags").unwrap_or_default().split([';', ',', ' ']).filter(|tag| !tag.is_empty());
    Some(Guest {
        name: value("name").or(value("hostname")).map_or(guest.name, str::to_owned),
        macs: networks.filter_map(mac).collect(),
        manager: guest.manager.or(autostart),
        tags: tags.map(str::to_owned).collect(),
        machine: value("smbios1").unwrap_or_default().split([',', '=']).find_map(machine_id_hash),
        pve: Some(PveDetails::new(cluster, value("startup").unwrap_or_default())),
        ..guest
    })
}
