//! Driver for Proxmox VE, which reads its cluster file system. The files describe the guests of the
//! whole Proxmox VE cluster; only those on this host are listed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use peerage_model::guests::{
    Action, Engine, GUESTS_MAX, Guest, Kind, Manager, ManagerKind, PowerOrder, PowerOutcome, State,
    mac, machine_id_hash,
};
use serde::Deserialize;
use tokio::task::spawn_blocking;

use super::discovery::EngineSite;
use super::driver::EngineError;
use super::polled::GuestScanner;
use super::{command, processes};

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
}

impl GuestScanner for Pve {
    fn scan_guests(&mut self) -> Result<Vec<Guest>, EngineError> {
        let own = self.local_guests()?;
        let (rrd, ha) =
            (self.read_file(".rrd")?, self.read_file("ha/resources.cfg").unwrap_or_default());
        let statuses: BTreeMap<&str, &str> = rrd.lines().filter_map(parse_rrd_status).collect();
        self.configs
            .retain(|id, (version, _)| own.get(id).is_some_and(|entry| entry.version == *version));
        let mut guests = Vec::new();
        for (id, entry) in own.into_iter().take(GUESTS_MAX + 1) {
            let (kind, folder) = if entry.r#type == "lxc" {
                (Kind::Container, "lxc")
            } else {
                (Kind::Vm, "qemu-server")
            };
            if !self.configs.contains_key(&id) {
                let Ok(config) = self.read_file(&format!("local/{folder}/{id}.conf")) else {
                    continue;
                };
                self.configs.insert(id.clone(), (entry.version, config));
            }
            let is_ha =
                ha.lines().any(|line| line.split_once(':').is_some_and(|(_, it)| it.trim() == id));
            guests.extend(parse_guest(
                &id,
                kind,
                statuses.get(&*id).unwrap_or(&"unknown"),
                &self.configs[&id].1,
                is_ha,
            ));
        }
        Ok(guests)
    }
}

/// Parses the id and the status from a line of `.rrd`, such as
/// `pve2.3-vm/100:UPTIME:NAME:STATUS:…`.
fn parse_rrd_status(line: &str) -> Option<(&str, &str)> {
    let mut fields =
        line.split_once('/').filter(|(series, _)| series.contains("-vm"))?.1.split(':');
    Some((fields.next()?, fields.nth(2)?))
}

/// Builds a guest from its configuration. Returns `None` for a template.
fn parse_guest(id: &str, kind: Kind, status: &str, config: &str, is_ha: bool) -> Option<Guest> {
    // Stop at the first snapshot section.
    let pairs = || {
        config
            .lines()
            .take_while(|line| !line.starts_with('['))
            .filter_map(|line| line.split_once(": "))
    };
    let value = |key: &str| pairs().find(|pair| pair.0 == key).map(|pair| pair.1.trim());
    let options = |text: &str| text.split([',', '=']).map(str::to_owned).collect::<Vec<_>>();
    if value("template") == Some("1") {
        return None;
    }
    let state = match status {
        "running" => State::Running,
        "stopped" => State::Stopped,
        "paused" | "suspended" | "prelaunch" => State::Paused,
        "shutdown" => State::Stopping,
        "internal-error" | "io-error" | "guest-panicked" => State::Crashed,
        _ => State::Unknown,
    };
    let pid = match kind {
        _ if state == State::Stopped => None,
        Kind::Vm => fs::read_to_string(Path::new("/run/qemu-server").join(format!("{id}.pid")))
            .ok()
            .and_then(|pid| pid.trim().parse().ok()),
        Kind::Container => processes::init_pid(&processes::cgroup_dir(&format!("/lxc/{id}"))),
    };
    let manager = match value("onboot") {
        _ if is_ha => Some(Manager::new(ManagerKind::Ha, "")),
        Some("1") => Some(Manager::new(ManagerKind::Autostart, "")),
        _ => None,
    };
    let networks =
        pairs().filter(|(key, _)| key.starts_with("net")).flat_map(|(_, value)| options(value));
    let tags =
        value("tags").unwrap_or_default().split([';', ',', ' ']).filter(|tag| !tag.is_empty());
    Some(Guest {
        pid,
        since_ms: pid.and_then(processes::start_time_ms),
        macs: networks.filter_map(|option| mac(&option)).collect(),
        manager,
        tags: tags.map(str::to_owned).collect(),
        machine: options(value("smbios1").unwrap_or_default())
            .iter()
            .find_map(|it| machine_id_hash(it)),
        ..Guest::new(
            Engine::Pve,
            id,
            value("name").or(value("hostname")).unwrap_or(id),
            kind,
            state,
            status,
        )
    })
}

pub(super) async fn apply_power_action(
    site: &EngineSite,
    order: &PowerOrder,
) -> Result<PowerOutcome, EngineError> {
    let pve = Pve::new(site);
    let own = spawn_blocking(move || pve.local_guests()).await.map_err(EngineError::failed)??;
    let entry = own
        .get(&order.id)
        .ok_or_else(|| EngineError::failed(format!("this host has no guest {}", order.id)))?;
    let (id, seconds) = (order.id.as_str(), order.deadline().as_secs().to_string());
    let args: &[&str] = match order.action {
        Action::Start => &["start", id],
        Action::Stop => &["shutdown", id, "--timeout", &seconds],
        Action::Restart => &["reboot", id, "--timeout", &seconds],
        Action::Kill => &["stop", id],
        Action::Pause => &["suspend", id],
        Action::Resume => &["resume", id],
    };
    command::run_command(
        None,
        &[&[if entry.r#type == "lxc" { "pct" } else { "qm" }], args].concat(),
    )
    .await?;
    // Report the action as begun, not done: the status file `.rrd` lags by ten seconds, and for an
    // HA-managed guest the command only records a request.
    Ok(if order.action == Action::Restart { PowerOutcome::Done } else { PowerOutcome::Begun })
}
