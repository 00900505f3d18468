//! Plans a new container, and has the steps that all plans share.
//!
//! Every spec, also one from a backup or another node, is built by these steps. Each of them checks
//! its part against the host and root's allowlist.

use std::mem::take;

use peerage_firewall::Switches;
use peerage_guest::vm::container::{DEFAULT_DISK, DEFAULT_MEMORY, HostMount};
use peerage_guest::vm::mac::random_mac;
use peerage_guest::vm::passthrough::DeviceMappings;
use peerage_guest::vm::{
    ByteSize, CloudInitOptions, NicOptions, Startup, VmId, VmName, VmOptions, printable,
};

use super::spec::{Card, ContainerSpec, Location, RootDisk};
use super::unsupported::refuse_rest;
use crate::cloud_init::CloudInit;
use crate::hardware::nic::{check_tag, parse_unicast_mac};
use crate::host::capabilities::Limits;
use crate::plan::Bridge;
use crate::spec::NICS_MAX;
use crate::{Result, fail, fail_at};

/// The least memory, as in Proxmox VE.
const MEMORY_MIN: ByteSize = ByteSize::mib(16);
/// The smallest disk on which the engine can make a file system.
const DISK_MIN: ByteSize = ByteSize::mib(16);
const MOUNTS_MAX: usize = 32;
const PATH_BYTES_MAX: usize = 1024;

/// What planning needs to know of a host. Each lookup applies the allowlist.
pub trait ContainerHost {
    /// Returns root's limits.
    fn limits(&self) -> Limits;
    /// Returns random bits.
    fn random(&self) -> u128;
    /// Returns the UUID that the agent has chosen for a new guest.
    fn new_id(&self) -> Option<&VmId> {
        None
    }
    /// Returns the start of new MAC addresses.
    fn mac_prefix(&self) -> Option<&str>;
    /// Returns MAC addresses that are known to be unused. A dry run has none.
    fn unused_macs(&self) -> &[String];
    /// Looks up a bridge.
    fn bridge(&self, name: &str) -> Result<Bridge>;
    /// Looks up the storage with this ID.
    fn location(&self, storage: &str) -> Result<Location>;
    /// Checks that root allows nesting.
    fn check_nesting(&self) -> Result<()>;
    /// Checks that root lists a directory of the host, and that it exists.
    fn check_directory(&self, path: &str) -> Result<()>;
    /// Returns the devices that root has named.
    fn devices(&self) -> DeviceMappings;
    /// Returns whether the user may give directories and devices of the host to the container.
    fn may_pass_directories(&self) -> bool;
    /// Returns one of the host's containers.
    fn container(&self, id: &VmId) -> Result<Option<ContainerSpec>>;
}

/// A container as it will be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// Its spec.
    pub spec: ContainerSpec,
    /// What the user should know.
    pub warnings: Vec<String>,
}

/// A plan that is being made.
pub(super) struct Draft<'h> {
    pub(super) host: &'h dyn ContainerHost,
    pub(super) spec: ContainerSpec,
    pub(super) warnings: Vec<String>,
}

/// Plans a container from an image. The agent has chosen its storage and its networks.
///
/// # Errors
/// An option is invalid, is only for VMs, or is not allowed on the host.
pub fn plan_create(host: &dyn ContainerHost, name: &VmName, options: &VmOptions) -> Result<Plan> {
    // Each step takes its options out of `rest`. Whatever remains is only for VMs, and is refused.
    let mut rest = options.clone();
    rest.start = false;
    let Some(image) = rest.image.take() else {
        fail_at!(
            "image",
            Invalid,
            "a container needs an image: add --image, with a name from `peerage image catalog` or \
             `peerage image list`"
        );
    };
    if !image.name().is_rootfs() {
        fail_at!(
            "image",
            Invalid,
            "{image} is for VMs, and a container needs a root file system, such as a template of \
             Proxmox VE: see `peerage guide containers`"
        );
    }
    if rest.disks.len() > 1 {
        fail_at!("disks", Invalid, "a container has exactly one disk: give --disk once");
    }
    let mut disk = rest.disks.pop().unwrap_or_default();
    let storage = disk.storage.take().unwrap_or_default();
    let size = disk.size.take().unwrap_or(DEFAULT_DISK);
    refuse_rest(&disk)?;

    let id = host.new_id().cloned().unwrap_or_else(|| VmId::for_container(host.random()));
    let mut draft = Draft::new(host, id, name, &storage, size)?;
    draft.spec.image = Some(image.to_string());
    draft.spec.onboot = take(&mut rest.onboot);
    draft.set_memory(rest.memory.take().unwrap_or(DEFAULT_MEMORY))?;
    draft.set_cores(rest.cores.take().unwrap_or(1))?;
    for card in rest.nets.take().unwrap_or_default() {
        draft.add_card(&card)?;
    }
    draft.protect_vnets(&[]);
    let container = rest.container.take().unwrap_or_default();
    if container.nesting {
        draft.enable_nesting()?;
    }
    for mount in &container.mounts {
        draft.add_mount(mount)?;
    }
    for device in take(&mut rest.devices) {
        draft.add_requested_device(&device)?;
    }
    let settings = take_settings(&mut rest.cloud_init);
    refuse_rest(&rest.cloud_init)?;
    refuse_rest(&rest)?;
    draft.spec.settings = CloudInit::new(name, &settings, None, host.random())?;
    draft.finish()
}

/// Takes the settings that a container has out of `options`.
pub(super) fn take_settings(options: &mut CloudInitOptions) -> CloudInitOptions {
    // A container's login is always root's. Any other user stays in `options`, to be refused.
    options.user.take_if(|user| user == "root");
    CloudInitOptions {
        hostname: options.hostname.take(),
        ssh_keys: take(&mut options.ssh_keys),
        password: options.password.take(),
        addresses: take(&mut options.addresses),
        gateways: take(&mut options.gateways),
        dns: take(&mut options.dns),
        ..CloudInitOptions::default()
    }
}

impl<'h> Draft<'h> {
    /// Begins with a container that has only its disk.
    pub(super) fn new(
        host: &'h dyn ContainerHost,
        id: VmId,
        name: &VmName,
        storage: &str,
        size: ByteSize,
    ) -> Result<Self> {
        let root =
            RootDisk { storage: storage.to_owned(), location: host.location(storage)?, size };
        let spec = ContainerSpec {
            id,
            name: name.to_string(),
            notes: None,
            image: None,
            memory: DEFAULT_MEMORY,
            cores: 1,
            root,
            cards: Vec::new(),
            nesting: false,
            mounts: Vec::new(),
            devices: Vec::new(),
            has_high_ids: false,
            settings: CloudInit::for_existing_guest(name.as_str()),
            onboot: false,
            startup: Startup::default(),
            firewall: Switches::default(),
            protection: false,
            template: false,
        };
        let mut draft = Self::of(host, spec);
        draft.set_size(size)?;
        Ok(draft)
    }

    /// Begins with a spec from this host's own record.
    pub(super) fn of(host: &'h dyn ContainerHost, spec: ContainerSpec) -> Self {
        Self { host, spec, warnings: Vec::new() }
    }

    pub(super) fn finish(mut self) -> Result<Plan> {
        if self.spec.template && self.spec.onboot {
            fail!(Refused, "a template cannot start, so it cannot start at boot");
        }
        if self.spec.cards.is_empty() && self.spec.settings.has_fixed_address() {
            self.warnings.push("the fixed address has no effect without a network card".to_owned());
        }
        self.spec.cards.sort_by_key(|card| card.index);
        Ok(Plan { spec: self.spec, warnings: self.warnings })
    }

    pub(super) fn set_memory(&mut self, memory: ByteSize) -> Result<()> {
        let limit = self.host.limits().memory;
        if !(MEMORY_MIN..=limit).contains(&memory) {
            fail_at!(
                "memory",
                Invalid,
                "a container on this node can have {MEMORY_MIN} to {limit} of memory"
            );
        }
        self.spec.memory = memory;
        Ok(())
    }

    pub(super) fn set_cores(&mut self, cores: u32) -> Result<()> {
        let limit = self.host.limits().cores;
        if !(1..=limit).contains(&cores) {
            fail_at!("cores", Invalid, "a container on this node can have 1 to {limit} cores");
        }
        self.spec.cores = cores;
        Ok(())
    }

    pub(super) fn set_size(&mut self, size: ByteSize) -> Result<()> {
        let limit = self.host.limits().disk;
        if !(DISK_MIN..=limit).contains(&size) {
            fail_at!(
                "size",
                Invalid,
                "the disk of a container on this node can have {DISK_MIN} to {limit}"
            );
        }
        self.spec.root.size = size.aligned();
        Ok(())
    }

    pub(super) fn add_card(&mut self, options: &NicOptions) -> Result<()> {
        let free_index = (0..NICS_MAX).find(|index| {
            let interface = format!("eth{index}");
            self.spec.cards.iter().all(|card| card.index != *index && card.interface != interface)
        });
        let Some(index) = free_index else {
            fail!(Invalid, "a container can have at most {NICS_MAX} network cards");
        };
        let interface = format!("eth{index}");
        let card =
            Card { index, interface, network: String::new(), tag: None, mac: self.new_mac() };
        self.connect(card, options)
    }

    /// Connects a card to the bridge that `options` names, and adds it.
    pub(super) fn connect(&mut self, mut card: Card, options: &NicOptions) -> Result<()> {
        check_tag(options, self.host.bridge(&options.network)?.is_vlan_aware)?;
        let mut rest = options.clone();
        card.network = take(&mut rest.network);
        card.tag = rest.tag.take();
        let text = rest.mac.take().unwrap_or(card.mac);
        refuse_rest(&rest)?;
        card.mac = parse_unicast_mac(&text)?;

        let is_taken = self.spec.cards.iter().any(|other| {
            other.index == card.index || other.interface == card.interface || other.mac == card.mac
        });
        if card.index >= NICS_MAX || !is_interface_name(&card.interface) || is_taken {
            let name = card.name();
            fail!(Invalid, "{name} needs a name and a MAC address that no other card has");
        }
        self.spec.cards.push(card);
        Ok(())
    }

    /// Turns the check of source addresses on for a container that comes onto a vnet. `earlier` are the
    /// cards that it had before.
    pub(super) fn protect_vnets(&mut self, earlier: &[Card]) {
        let has_vnet = |cards: &[Card]| {
            cards
                .iter()
                .any(|card| self.host.bridge(&card.network).is_ok_and(|bridge| bridge.is_vnet))
        };
        self.spec.firewall.anti_spoofing |=
            self.spec.cards != earlier && has_vnet(&self.spec.cards) && !has_vnet(earlier);
    }

    /// Returns the next of the host's unused MAC addresses, or else a random one.
    pub(super) fn new_mac(&self) -> String {
        for mac in self.host.unused_macs() {
            if self.spec.cards.iter().all(|card| card.mac != *mac) {
                return mac.clone();
            }
        }
        random_mac(self.host.mac_prefix(), self.host.random())
    }

    pub(super) fn enable_nesting(&mut self) -> Result<()> {
        self.host.check_nesting().map_err(|error| error.at("nesting"))?;
        self.spec.nesting = true;
        Ok(())
    }

    /// Adds a directory of the host, in place of one at the same path.
    pub(super) fn add_mount(&mut self, mount: &HostMount) -> Result<()> {
        if !self.host.may_pass_directories() {
            fail_at!(
                "mounts",
                Refused,
                "a directory of the host needs the privilege guest.passthrough on the node"
            );
        }
        self.add_permitted_mount(mount)
    }

    /// Like [`add_mount`](Self::add_mount), for a user whose privilege is known.
    pub(super) fn add_permitted_mount(&mut self, mount: &HostMount) -> Result<()> {
        let source = normalize_path(&mount.source)?;
        let path = normalize_path(&mount.path)?;
        self.host.check_directory(&source).map_err(|error| error.at("mounts"))?;
        self.spec.mounts.retain(|other| other.path != path);
        if self.spec.mounts.len() >= MOUNTS_MAX {
            fail_at!("mounts", Invalid, "a container can have at most {MOUNTS_MAX} directories");
        }
        self.spec.mounts.push(HostMount { source, path, read_only: mount.read_only });
        Ok(())
    }
}

/// Returns a path without a final slash, if it is absolute, plain and not the root.
pub(super) fn normalize_path(text: &str) -> Result<String> {
    let path = text.trim_end_matches('/');
    let is_valid = path.len() <= PATH_BYTES_MAX
        && !path.contains(|c: char| c.is_control() || c == '\\')
        && path
            .strip_prefix('/')
            .is_some_and(|rest| rest.split('/').all(|name| !["", ".", ".."].contains(&name)));
    if !is_valid {
        let text = printable(text);
        fail_at!("mounts", Invalid, "{text:?} is not an absolute path such as /srv/media");
    }
    Ok(path.to_owned())
}

fn is_interface_name(name: &str) -> bool {
    const BYTES_MAX: usize = 15;
    name.len() <= BYTES_MAX
        && name != "lo"
        && name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
}
