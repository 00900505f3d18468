//! Renders the configuration of the engine's instance and project. The keys are those of "Instance
//! options", "Devices" and "Project configuration" in the manuals of LXD 5.0 and Incus 6.0.

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::digest::{SHA256, digest};
use peerage_guest::vm::container::{MOUNT_PREFIX, NAME_KEY, STARTUP_KEY, TEMPLATE_KEY};
use peerage_guest::vm::passthrough::DeviceMappings;
use serde::{Deserialize, Serialize};

use super::devices::find_device;
use super::spec::{Card, ContainerSpec, Location};

/// The engine starts the highest priority first, and peerage the lowest order.
const PRIORITY_MAX: u32 = 1_000_000;

/// The start of the name of a card's port on its bridge.
const PORT_PREFIX: &str = "vethp";

/// The device that keeps an instance from starting.
const LOCK_DEVICE: &str = "lock";

/// The option with a container's own rules for seccomp.
pub const DENIED_CALLS_KEY: &str = "security.syscalls.deny";

/// The requests of ioctl(2) that create a subvolume or a snapshot (linux/btrfs.h). The quota of a
/// container does not cover another subvolume.
const BTRFS_CREATE_REQUESTS: [u32; 4] = [0x5000_9401, 0x5000_940E, 0x5000_9417, 0x5000_9418];

type Table = BTreeMap<String, String>;

/// Whether an instance may start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Startability {
    /// As its spec says.
    Normal,
    /// Not when its host boots.
    NotAtBoot,
    /// Not at all. The engine has no hook before a start, so the instance gets a card on a bridge
    /// that cannot exist. That can only be added while it is stopped.
    Locked,
}

/// The part of an instance that peerage sets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InstanceConfig {
    /// The options.
    pub config: Table,
    /// The devices, by name.
    pub devices: BTreeMap<String, Table>,
}

fn table<const N: usize>(entries: [(&str, &str); N]) -> Table {
    entries.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

impl InstanceConfig {
    /// Renders a spec whose root file system is in the storage pool `pool`.
    pub fn new(spec: &ContainerSpec, pool: &str, startability: Startability) -> Self {
        let size = spec.root.size.0.to_string();
        let root = table([("type", "disk"), ("path", "/"), ("pool", pool), ("size", &size)]);
        let mut devices = BTreeMap::from([("root".to_owned(), root)]);
        for card in &spec.cards {
            devices.insert(card.name(), card_device(spec, card));
        }
        for mount in &spec.mounts {
            let mut device =
                table([("type", "disk"), ("source", &mount.source), ("path", &mount.path)]);
            if mount.read_only {
                device.insert("readonly".to_owned(), "true".to_owned());
            }
            // With a name that follows from its path, a change of another mount leaves it mounted.
            let hash = digest(&SHA256, mount.path.as_bytes());
            let suffix = data_encoding::HEXLOWER.encode(&hash.as_ref()[..6]);
            devices.insert(format!("{MOUNT_PREFIX}{suffix}"), device);
        }
        if spec.template || startability == Startability::Locked {
            // The engine's error quotes this name.
            let bridge = if spec.template { "is.a.template" } else { "peerage.is.busy" };
            let lock = table([("type", "nic"), ("nictype", "bridged"), ("parent", bridge)]);
            devices.insert(LOCK_DEVICE.to_owned(), lock);
        }
        Self { config: options(spec, startability), devices }
    }

    /// Adds the devices of a spec. One whose name root has withdrawn is left out.
    #[must_use]
    pub fn with_devices(mut self, spec: &ContainerSpec, mappings: &DeviceMappings) -> Self {
        for device in &spec.devices {
            let Ok(path) = find_device(mappings, &device.name) else { continue };
            // The engine attaches a device that is not required whenever it appears.
            let mut settings =
                table([("type", "unix-char"), ("source", path.as_str()), ("required", "false")]);
            // An engine that itself runs in a container refuses any group.
            if device.gid != 0 {
                settings.insert("gid".to_owned(), device.gid.to_string());
            }
            self.devices.insert(device.name.item(), settings);
        }
        self
    }

    /// Returns the names of the options and devices in which `actual` differs. The engine's own
    /// state does not count.
    pub fn differences(&self, actual: &Self) -> Vec<String> {
        let mut names = differing_keys(&self.config, &actual.config);
        names.retain(|key| !is_volatile(key));
        names.extend(differing_keys(&self.devices, &actual.devices));
        names
    }

    /// Adds the engine's own state from `actual`, which an update must repeat.
    pub fn keep_state_of(&mut self, actual: &Self) {
        for (key, value) in actual.config.iter().filter(|(key, _)| is_volatile(key)) {
            self.config.insert(key.clone(), value.clone());
        }
    }

    /// Returns a setting of the root disk.
    pub fn root(&self, key: &str) -> Option<&str> {
        self.devices.get("root")?.get(key).map(String::as_str)
    }
}

fn differing_keys<V: PartialEq>(
    left: &BTreeMap<String, V>,
    right: &BTreeMap<String, V>,
) -> Vec<String> {
    let keys: BTreeSet<&String> = left.keys().chain(right.keys()).collect();
    keys.into_iter().filter(|key| left.get(*key) != right.get(*key)).cloned().collect()
}

fn is_volatile(key: &str) -> bool {
    key.starts_with("volatile.")
}

fn options(spec: &ContainerSpec, startability: Startability) -> Table {
    let mut options = Table::new();
    let mut set = |key: &str, value: &dyn ToString| {
        options.insert(key.to_owned(), value.to_string());
    };
    set(NAME_KEY, &spec.name);
    set("limits.memory", &spec.memory.0);
    set("limits.cpu", &spec.cores);
    set("security.idmap.isolated", &spec.has_own_ids());
    set("security.nesting", &spec.nesting);
    if matches!(spec.root.location, Location::Btrfs(_)) {
        // With ENOTTY, as from any other file system, programs create a directory instead. The kernel
        // ignores the upper half of a request.
        let rules = BTRFS_CREATE_REQUESTS
            .map(|request| format!("ioctl errno 25 [1,{request},SCMP_CMP_MASKED_EQ,{}]", u32::MAX));
        set(DENIED_CALLS_KEY, &rules.join("\n"));
    }
    // Without this key, the engine would start whatever ran before the boot.
    set("boot.autostart", &(spec.onboot && startability == Startability::Normal));
    if let Some(image) = &spec.image {
        set("image.description", image);
    }
    if spec.template {
        set(TEMPLATE_KEY, &true);
    }

    let startup = &spec.startup;
    let rank = startup.order.unwrap_or(PRIORITY_MAX).min(PRIORITY_MAX);
    set("boot.autostart.priority", &(PRIORITY_MAX - rank));
    set("boot.stop.priority", &rank);
    if !startup.is_empty() {
        set(STARTUP_KEY, startup);
    }
    if let Some(seconds) = startup.up {
        set("boot.autostart.delay", &seconds);
    }
    // A restricted project forbids `boot.host_shutdown_timeout`, which `down` would become.
    options
}

fn card_device(spec: &ContainerSpec, card: &Card) -> Table {
    let port = port_name(spec, card);
    let mut device = table([
        ("type", "nic"),
        ("nictype", "bridged"),
        ("parent", &card.network),
        ("name", &card.interface),
        ("hwaddr", &card.mac),
        ("host_name", &port),
    ]);
    if let Some(tag) = card.tag {
        device.insert("vlan".to_owned(), tag.to_string());
    }
    device
}

/// Returns the name that a card has on its bridge while the container runs.
pub fn port_name(spec: &ContainerSpec, card: &Card) -> String {
    format!("{PORT_PREFIX}{:.8}n{}", spec.id, card.index)
}

/// Returns whether a port of a bridge belongs to a container.
pub fn is_port_name(name: &str) -> bool {
    name.starts_with(PORT_PREFIX)
}

/// Returns the restrictions of the project, by which the engine enforces the allowlist a second
/// time. All that it does not name is blocked, such as privileged containers and raw settings.
pub fn project_config(allows_nesting: bool, directories: &BTreeSet<String>) -> Table {
    // With no paths, `allow` would allow all of them.
    let disks = if directories.is_empty() { "managed" } else { "allow" };
    let paths: Vec<&str> = directories.iter().map(String::as_str).collect();
    table([
        ("restricted", "true"),
        ("restricted.containers.privilege", "unprivileged"),
        ("restricted.containers.nesting", if allows_nesting { "allow" } else { "block" }),
        ("restricted.devices.nic", "allow"),
        ("restricted.devices.disk", disks),
        ("restricted.devices.disk.paths", &paths.join(",")),
        ("restricted.snapshots", "allow"),
    ])
}
