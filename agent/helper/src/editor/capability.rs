//! The parts of the allowlist that `peerage helper allow` can enable by name, and their defaults.

use std::fmt;
use std::path::Path;

use peerage_inventory::Engine;
use peerage_rollout_proto::updates::{REBOOT, SHUTDOWN};
use peerage_settings::Section;
use toml::{Table, Value};

use crate::allowlist::vm_policy::{has_any, has_container_engine, missing_packages};
use crate::updates::{DefaultCommand, PackageManager};

/// The storage types that a `[storage]` table without `types` allows.
const LEGACY_STORAGE_TYPES: [&str; 3] = ["nfs", "cifs", "dir"];

/// A table of the allowlist that has usable defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    /// `[storage]`.
    Storage,
    /// `[network]`.
    Network,
    /// `[guests]`.
    Guests,
    /// `[follow.hosts]`.
    Hosts,
    /// `[follow.time]`.
    Time,
    /// `[follow.trust]`.
    Trust,
    /// `[http-01]`.
    Http01,
    /// `[disks]`.
    Disks,
    /// `[logs]`.
    Logs,
    /// `[updates]`.
    Updates,
    /// `[consoles]`.
    Consoles,
    /// `[shell]`.
    Shell,
    /// `[vms]`.
    Vms,
    /// `[migration]`.
    Migration,
    /// `[snapshots]`.
    Snapshots,
    /// `[backups]`.
    Backups,
    /// `[failover]`.
    Failover,
    /// `[containers]`.
    Containers,
    /// `[guest-agent]`.
    GuestAgent,
}

/// What the allowlist permits of one capability.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CapabilityStatus {
    /// The name of the capability.
    pub name: &'static str,
    /// Whether any of it is allowed.
    pub allowed: bool,
    /// Whether it is allowed for fewer storage types, engines or actions than by default.
    pub limited: bool,
    /// The values in effect, on one line.
    pub details: String,
    /// The allowed storage types. Empty for other capabilities.
    pub types: Vec<String>,
}

impl Capability {
    /// All capabilities, in the order in which they are listed.
    pub const ALL: [Self; 19] = [
        Self::Storage,
        Self::Network,
        Self::Guests,
        Self::Hosts,
        Self::Time,
        Self::Trust,
        Self::Http01,
        Self::Disks,
        Self::Logs,
        Self::Updates,
        Self::Consoles,
        Self::Shell,
        Self::Vms,
        Self::Migration,
        Self::Snapshots,
        Self::Backups,
        Self::Failover,
        Self::Containers,
        Self::GuestAgent,
    ];

    /// Returns the name used on the command line.
    pub fn name(self) -> &'static str {
        self.table_key()[self.table_key().len() - 1]
    }

    /// Returns the settings section that takes effect with this capability, if there is one.
    pub fn section(self) -> Option<&'static str> {
        matches!(self, Self::Storage | Self::Network | Self::Hosts | Self::Time | Self::Trust)
            .then(|| self.name())
    }

    /// Returns the dotted key of the table.
    pub(crate) fn table_key(self) -> &'static [&'static str] {
        match self {
            Self::Storage => &["storage"],
            Self::Network => &["network"],
            Self::Guests => &["guests"],
            Self::Hosts => &["follow", "hosts"],
            Self::Time => &["follow", "time"],
            Self::Trust => &["follow", "trust"],
            Self::Http01 => &["http-01"],
            Self::Disks => &["disks"],
            Self::Logs => &["logs"],
            Self::Updates => &["updates"],
            Self::Consoles => &["consoles"],
            Self::Shell => &["shell"],
            Self::Vms => &["vms"],
            Self::Migration => &["migration"],
            Self::Snapshots => &["snapshots"],
            Self::Backups => &["backups"],
            Self::Failover => &["failover"],
            Self::Containers => &["containers"],
            Self::GuestAgent => &["guest-agent"],
        }
    }

    /// Returns the capability's table in a parsed allowlist.
    pub(crate) fn table_in(self, allowlist: &Table) -> Option<&Table> {
        self.table_key().iter().try_fold(allowlist, |table, key| table.get(*key)?.as_table())
    }

    /// Returns the default entries for the host whose file system is at `root`.
    pub(crate) fn default_entries(self, root: &Path) -> Vec<(&'static str, Value)> {
        match self {
            Self::Storage => vec![
                ("folders", list(&["/mnt"])),
                ("types", list(&storage_types())),
                ("libvirt", true.into()),
            ],
            Self::Network
            | Self::Http01
            | Self::Disks
            | Self::Shell
            | Self::Migration
            | Self::Snapshots
            | Self::GuestAgent
            | Self::Failover => Vec::new(),
            Self::Guests => vec![("list", list(&engines())), ("power", list(&engines()))],
            Self::Logs | Self::Consoles => vec![("engines", list(&engines()))],
            Self::Containers => vec![("nesting", false.into()), ("directories", list(&[]))],
            Self::Backups => vec![("storages", list(&["*"]))],
            Self::Vms => {
                vec![("storages", list(&["*"])), ("networks", list(&["*"])), ("bridges", list(&[]))]
            }
            Self::Updates => {
                let mut entries = Vec::new();
                if let Some(manager) = PackageManager::detect(root) {
                    for command in DefaultCommand::ALL {
                        entries
                            .push((command.name(), list(&["sh", "-c", &manager.script(command)])));
                    }
                }
                entries.push((REBOOT, list(&["systemctl", "reboot"])));
                entries.push((SHUTDOWN, list(&["systemctl", "poweroff"])));
                entries
            }
            Self::Hosts => vec![("block", "/etc/hosts".into())],
            // A removed package leaves its files in /etc, so look for the program.
            Self::Time if has_any(root, &["usr/sbin/chronyd", "usr/bin/chronyd"]) => vec![
                ("file", "/etc/chrony/sources.d/peerage.sources".into()),
                ("form", "chrony".into()),
                ("run", list(&["chronyc", "reload", "sources"])),
            ],
            Self::Time => vec![
                ("file", "/etc/systemd/timesyncd.conf.d/peerage.conf".into()),
                ("run", list(&["systemctl", "restart", "systemd-timesyncd"])),
            ],
            Self::Trust if root.join("etc/pki/ca-trust/source/anchors").exists() => vec![
                ("folder", "/etc/pki/ca-trust/source/anchors".into()),
                ("run", list(&["update-ca-trust"])),
            ],
            Self::Trust => vec![
                ("folder", "/usr/local/share/ca-certificates".into()),
                ("run", list(&["update-ca-certificates"])),
            ],
        }
    }

    /// Returns what root must still do on the host at `root` before the defaults have an effect.
    pub(crate) fn manual_step(self, root: &Path) -> Option<&'static str> {
        if self == Self::Vms {
            return missing_packages(root);
        }
        if self == Self::Containers && !has_container_engine(root) {
            return Some(
                "install Incus with `apt install incus`, or on Debian 12 LXD with `apt install lxd`",
            );
        }
        if self != Self::Time {
            return None;
        }
        // Debian's /etc/chrony/chrony.conf reads the directory. Fedora's /etc/chrony.conf does not.
        let config = std::fs::read_to_string(root.join("etc/chrony.conf")).ok()?;
        // Only the defaults for chrony have the key `form`.
        let uses_chrony = self.default_entries(root).iter().any(|(key, _)| *key == "form");
        (uses_chrony && !config.contains("/etc/chrony/sources.d")).then_some(
            "add `sourcedir /etc/chrony/sources.d` to /etc/chrony.conf and restart chronyd, or \
             it does not read the servers",
        )
    }

    /// Returns what a parsed allowlist permits of this capability.
    pub(crate) fn status_in(self, allowlist: &Table) -> CapabilityStatus {
        let found = self.table_in(allowlist);
        let mut table = found.cloned().unwrap_or_default();
        if self == Self::Storage && found.is_some() {
            table.entry("types").or_insert_with(|| LEGACY_STORAGE_TYPES.to_vec().into());
        }

        let (allowed, limited) = match self {
            Self::Guests => (
                ["list", "power"].iter().any(|key| !words(table.get(*key)).is_empty()),
                lacks_any(table.get("power"), &engines()),
            ),
            Self::Consoles => (
                !words(table.get("engines")).is_empty(),
                lacks_any(table.get("engines"), &engines()),
            ),
            Self::Storage => (
                found.is_some(),
                lacks_any(table.get("types"), &storage_types())
                    || table.get("libvirt") != Some(&Value::Boolean(true)),
            ),
            _ => (found.is_some(), false),
        };

        let details = table.iter().map(|(key, value)| match value {
            _ if self == Self::Updates => key.clone(),
            Value::Array(_) | Value::String(_) => {
                format!("{key}: {}", words(Some(value)).join(" "))
            }
            _ => format!("{key}: {value}"),
        });
        CapabilityStatus {
            name: self.name(),
            allowed,
            limited: allowed && limited,
            details: Vec::from_iter(details).join("; "),
            types: words(table.get("types")).into_iter().map(str::to_owned).collect(),
        }
    }
}

impl fmt::Display for Capability {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

/// Returns a string, or the strings of an array.
fn words(value: Option<&Value>) -> Vec<&str> {
    match value {
        Some(Value::Array(items)) => items.iter().filter_map(Value::as_str).collect(),
        _ => value.and_then(Value::as_str).into_iter().collect(),
    }
}

fn list(words: &[&str]) -> Value {
    words.to_vec().into()
}

fn lacks_any(value: Option<&Value>, expected: &[&str]) -> bool {
    expected.iter().any(|word| !words(value).contains(word))
}

fn storage_types() -> Vec<&'static str> {
    let types = Section::of("storage").into_iter().flat_map(|section| section.types);
    types.map(|storage_type| storage_type.name).collect()
}

/// Returns the engines that can start and stop guests. Plain QEMU processes are only displayed.
fn engines() -> Vec<&'static str> {
    Engine::ALL.into_iter().filter(|engine| *engine != Engine::Qemu).map(Engine::as_str).collect()
}
