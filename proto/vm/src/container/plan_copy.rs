//! Plans a container from the spec of another: a clone, a restored backup, or one that arrives in a
//! migration. The other spec is not trusted, so the new one is built from it step by step.

use peerage_guest::vm::import::NO_NETWORK;
use peerage_guest::vm::{
    ByteSize, CloneOptions, NicOptions, RestoreOptions, VmId, VmName, printable,
};

use super::plan::{ContainerHost, Draft, Plan, take_settings};
use super::spec::{Card, ContainerSpec};
use super::unsupported::refuse_rest;
use crate::cloud_init::CloudInit;
use crate::plan::normalize_notes;
use crate::{Result, fail, fail_at};

/// Whether inherited cards get new MAC addresses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NewMacs {
    Yes,
    No,
}

/// Plans a clone.
///
/// # Errors
/// An option is invalid, or the host does not allow what the source has.
pub fn plan_clone(
    host: &dyn ContainerHost,
    source: &ContainerSpec,
    name: &VmName,
    options: &CloneOptions,
) -> Result<Plan> {
    let storage = options.storage.as_ref().unwrap_or(&source.root.storage);
    let id = host.new_id().cloned().unwrap_or_else(|| VmId::for_container(host.random()));
    let mut draft = Draft::copy_of(host, source, id, name, storage)?;
    draft.inherit_cards(source, None, NewMacs::Yes)?;
    draft.spec.firewall = source.firewall.of_clone();
    draft.protect_vnets(&[]);
    draft.inherit_host_access(source, None);
    draft.make_mounts_read_only();
    draft.spec.onboot = source.onboot;

    let mut rest = options.cloud_init.clone();
    let settings = take_settings(&mut rest);
    refuse_rest(&rest)?;
    draft.spec.settings = CloudInit::new(name, &settings, Some(&source.settings), host.random())?;
    if options.linked == Some(true) && !source.root.location.is_copy_on_write() {
        fail_at!(
            "linked",
            Refused,
            "only Btrfs, ZFS and LVM-thin share data between containers: leave out --linked"
        );
    }
    draft.finish()
}

/// Plans the restore of a backup. `current` is the container that it replaces.
///
/// # Errors
/// An option is invalid, or the host lacks a storage or a network of the backup.
pub fn plan_restore(
    host: &dyn ContainerHost,
    saved: &ContainerSpec,
    current: Option<&ContainerSpec>,
    options: &RestoreOptions,
) -> Result<Plan> {
    if options.disk.is_some() {
        fail!(
            Invalid,
            "the backup of a container has no disk that a VM could use: restore it as a new \
             container, or unpack its rootfs.tar.zst with tar"
        );
    }
    if current.is_some() && options.name.is_some() {
        fail_at!("name", Invalid, "a container that is restored in place keeps its name");
    }
    let defaults = current.unwrap_or(saved);
    let name = match &options.name {
        Some(name) => name.clone(),
        None => parse_name(&defaults.name)?,
    };
    let storage = options.storage.as_ref().unwrap_or(&defaults.root.storage);
    let id = match (current, host.new_id()) {
        (Some(current), _) => current.id.clone(),
        (None, Some(id)) if id.is_container() => id.clone(),
        (None, Some(id)) => fail!(Invalid, "{} is not the UUID of a container", id),
        (None, None) => VmId::for_container(host.random()),
    };
    let is_copy = current.is_none() && id != saved.id;

    let mut draft = Draft::copy_of(host, saved, id, &name, storage)?;
    let new_macs = if is_copy { NewMacs::Yes } else { NewMacs::No };
    draft.inherit_cards(saved, options.network.as_deref(), new_macs)?;
    draft.inherit_host_access(saved, current);
    if is_copy {
        draft.spec.firewall = saved.firewall.of_clone();
        draft.protect_vnets(&[]);
    }
    if is_copy && let Some(original) = host.container(&saved.id)? {
        // The container that was backed up is still on this host, beside the new one.
        draft.spec.settings = saved.settings.with_login_of(&original.settings);
        draft.make_mounts_read_only();
    }
    draft.spec.template = saved.template;
    if let Some(current) = current {
        draft.spec.onboot = current.onboot && !saved.template;
        draft.spec.startup = current.startup;
        draft.spec.firewall = current.firewall;
        draft.spec.settings = saved.settings.with_login_of(&current.settings);
    } else if !is_copy {
        draft.spec.onboot = saved.onboot && !saved.template;
        draft.spec.startup = saved.startup;
        draft.spec.protection = saved.protection;
    } else if saved.settings.has_fixed_address() {
        draft.warnings.push(
            "the container keeps the fixed address of its original, so do not run both".to_owned(),
        );
    }
    if options.start && saved.template {
        fail!(Refused, "the backup is of a template, which cannot start: leave out --start");
    }
    draft.finish()
}

/// Plans a container that migrates here, with all that it has. Its node has checked the user's
/// privileges.
///
/// # Errors
/// The host lacks something that the container has, or does not allow it.
pub fn plan_arrival(
    host: &dyn ContainerHost,
    offered: &ContainerSpec,
    storage: Option<&str>,
) -> Result<Plan> {
    if !offered.id.is_container() {
        fail!(Invalid, "{} is not the UUID of a container", offered.id);
    }
    let name = parse_name(&offered.name)?;
    let storage = storage.unwrap_or(&offered.root.storage);
    let mut draft = Draft::copy_of(host, offered, offered.id.clone(), &name, storage)?;
    draft.inherit_cards(offered, None, NewMacs::No)?;
    if offered.nesting {
        draft.enable_nesting()?;
    }
    for mount in &offered.mounts {
        draft.add_permitted_mount(mount)?;
        draft.warnings.push(format!(
            "the contents of {} do not move: the container sees the target's directory of that name",
            mount.source
        ));
    }
    for device in &offered.devices {
        draft.add_permitted_device(device)?;
    }
    draft.spec.onboot = offered.onboot;
    draft.spec.startup = offered.startup;
    draft.spec.protection = offered.protection;
    draft.spec.template = offered.template;
    draft.finish()
}

pub(super) fn parse_name(name: &str) -> Result<VmName> {
    match name.parse() {
        Ok(name) => Ok(name),
        Err(why) => fail_at!("name", Invalid, "{why}"),
    }
}

impl<'h> Draft<'h> {
    /// Begins with the disk, the resources and the settings of `source`.
    fn copy_of(
        host: &'h dyn ContainerHost,
        source: &ContainerSpec,
        id: VmId,
        name: &VmName,
        storage: &str,
    ) -> Result<Self> {
        let mut draft = Self::new(host, id, name, storage, source.root.size)?;
        draft.inherit_resources(source.memory, source.cores)?;
        draft.spec.notes = normalize_notes(source.notes.as_deref().unwrap_or_default())?;
        draft.spec.image = source.image.as_ref().map(printable);
        draft.spec.settings = source.settings.clone();
        draft.spec.has_high_ids = source.has_high_ids;
        draft.spec.firewall = source.firewall;
        Ok(draft)
    }

    /// Takes a source's memory and cores. Both are only limits, so a smaller host lowers them.
    pub(super) fn inherit_resources(
        &mut self,
        source_memory: ByteSize,
        source_cores: u32,
    ) -> Result<()> {
        let limits = self.host.limits();
        self.set_memory(source_memory.min(limits.memory))?;
        self.set_cores(source_cores.min(limits.cores))?;
        let ContainerSpec { memory, cores, .. } = self.spec;
        if memory != source_memory {
            self.warnings.push(format!("its memory is lowered to {memory}, the limit of the node"));
        }
        if cores != source_cores {
            self.warnings.push(format!("its cores are lowered to {cores}, the limit of the node"));
        }
        Ok(())
    }

    /// Adds the cards of `source`, on their networks, or else on `network` without their VLAN tags.
    pub(super) fn inherit_cards(
        &mut self,
        source: &ContainerSpec,
        network: Option<&str>,
        new_macs: NewMacs,
    ) -> Result<()> {
        if network == Some(NO_NETWORK) {
            return Ok(());
        }
        for card in &source.cards {
            let options = NicOptions {
                network: network.unwrap_or(&card.network).to_owned(),
                tag: card.tag.filter(|_| network.is_none()),
                ..NicOptions::default()
            };
            let mac = if new_macs == NewMacs::Yes { self.new_mac() } else { card.mac.clone() };
            self.connect(Card { mac, ..card.clone() }, &options)?;
        }
        Ok(())
    }

    /// Keeps a copy from writing to the data of its source.
    fn make_mounts_read_only(&mut self) {
        for mount in self.spec.mounts.iter_mut().filter(|mount| !mount.read_only) {
            self.warnings.push(format!(
                "the copy can only read {path}, which its source writes to: to share it, run `peerage \
                 guest set {name} --add-mount {mount}`",
                path = mount.path,
                name = self.spec.name
            ));
            mount.read_only = true;
        }
    }

    /// Takes the nesting, the directories and the devices of `source`, as far as they are allowed, and
    /// warns of the rest. A directory or a device that `current` has needs no privilege.
    pub(super) fn inherit_host_access(
        &mut self,
        source: &ContainerSpec,
        current: Option<&ContainerSpec>,
    ) {
        if source.nesting
            && let Err(why) = self.enable_nesting()
        {
            self.warnings.push(format!("nesting is turned off: {why}"));
        }
        for mount in &source.mounts {
            let added = if current.is_some_and(|current| current.mounts.contains(mount)) {
                self.add_permitted_mount(mount)
            } else {
                self.add_mount(mount)
            };
            if let Err(why) = added {
                let mount = printable(mount);
                self.warnings.push(format!("the directory {mount} is left out: {why}"));
            }
        }
        for device in &source.devices {
            let name = &device.name;
            let kept =
                current.is_some_and(|current| current.devices.iter().any(|own| own.name == *name));
            let added =
                if kept { self.add_permitted_device(device) } else { self.add_device(device) };
            if let Err(why) = added {
                self.warnings.push(format!("the device {name} is left out: {why}"));
            }
        }
    }
}
