//! Translates the options of a request into changes, and records what was written once they are made.

use std::mem::take;

use peerage_api::guests::Kind;
use peerage_api::guests::vms::container::ContainerOptions;
use peerage_api::guests::vms::{ImageRef, OsType, VmChanges, VmDetails, VmName, VmOptions};
use peerage_api::settings::Fields;
use peerage_guest::vm::import::pve_config::{EFI_DISK, Properties, TPM_STATE};
use peerage_settings::is_tag;
use serde_json::json;

use super::current::Current;
use super::keys::{
    CLOUD_INIT, Config, DeviceNames, drive_of, is_among, natural_order, normalize, number_of,
};
use super::native::{HIDDEN_PASSWORD, assign_keys, render};
use super::translation::{Edits, NewDevices, Translation};
use super::written::{Entry, Written, complete_device};
use crate::error::{Error, Result};
use crate::params::{parse, split_list};

const VALUE_BYTES_MAX: usize = 1024;
const TEXT_BYTES_MAX: usize = 32 * 1024;

/// The keys that are secret, or that only say how a guest is created. They are not recorded.
const UNRECORDED: &str = "cipassword password ssh-public-keys ostemplate";

/// The keys that a new guest has in Proxmox VE even if no client wrote them.
const ALWAYS_SHOWN: &str =
    "arch boot cipassword hostname memory name ostype smbios1 swap unprivileged";

/// The keys that [`Update::last_changes`] and the tags carry out.
const LAST_KEYS: &str = "boot bootdisk protection tags template";

#[derive(Debug)]
pub(crate) struct Update {
    /// The first changes.
    pub(crate) changes: VmChanges,
    /// All of the guest's tags, if they change.
    pub(crate) tags: Option<Vec<String>>,
    pub(crate) warnings: Vec<String>,
    kind: Kind,
    edits: Edits,
    /// The keys that the guest boots from, if that changes.
    boot: Option<Vec<String>>,
    names: DeviceNames,
    added: NewDevices,
    os: OsType,
    image: Option<ImageRef>,
}

/// Returns the edits that change what clients see.
fn find_edits(current: &Current, options: Config, deleted: &[String]) -> Result<Edits> {
    let mut edits =
        Edits::from_iter(deleted.iter().map(|key| (key.replace("cdrom", "ide2"), None)));
    for (key, value) in options {
        let is_long = is_among(&key, "description sshkeys ssh-public-keys");
        let bytes_max = if is_long { TEXT_BYTES_MAX } else { VALUE_BYTES_MAX };
        if value.len() > bytes_max {
            return Err(Error::at(&key, format!("it has more than {bytes_max} bytes")));
        }
        match key.as_str() {
            // An empty value deletes a text, and must not detach a device.
            _ if value.trim().is_empty() => {
                edits.extend((!current.names.contains_key(&key)).then_some((key, None)))
            }
            "cdrom" => drop(edits.insert("ide2".to_owned(), Some(format!("{value},media=cdrom")))),
            "cipassword" if value == HIDDEN_PASSWORD => {}
            _ => drop(edits.insert(key.clone(), Some(normalize(&key, value)?))),
        }
    }
    edits.retain(|key, value| current.shown.get(key) != value.as_ref());
    // These have no default to return to, so they stay, and stay shown.
    let kept = if current.kind == Kind::Vm { "name scsihw" } else { "cores hostname" };
    edits.retain(|key, value| value.is_some() || !is_among(key, kept));
    // A template of Proxmox VE keeps `onboot`, which one of peerage loses.
    if edits.contains_key("template")
        && let Some(onboot) = current.shown.get("onboot")
    {
        edits.entry("onboot".to_owned()).or_insert_with(|| Some(onboot.clone()));
    }
    // A boot order can name a device that is added only now.
    let adds_device = edits
        .iter()
        .any(|(key, value)| value.is_some() && is_device(key) && !current.names.contains_key(key));
    let written_order = current.written.0.get("boot").and_then(|entry| entry.written.as_ref());
    if adds_device && written_order.is_some() && written_order == current.shown.get("boot") {
        edits.entry("boot".to_owned()).or_insert_with(|| written_order.cloned());
    }
    Ok(edits)
}

fn is_device(key: &str) -> bool {
    drive_of(key).is_some() || number_of(key, "net").is_some()
}

impl Update {
    /// `has_kvm` says whether the VM uses KVM unless an option says otherwise.
    pub(crate) fn new(
        current: &Current,
        options: Config,
        deleted: &[String],
        has_kvm: bool,
    ) -> Result<Self> {
        let edits = find_edits(current, options, deleted)?;
        let mut before = current.native.clone();
        before.extend(current.shown.clone());
        let mut after = before.clone();
        for (key, value) in &edits {
            match value {
                Some(value) => after.insert(key.clone(), value.clone()),
                None => after.remove(key),
            };
        }
        let mut translation = Translation {
            current,
            rest: edits.clone(),
            before,
            after,
            changes: VmChanges::default(),
            names: current.names.clone(),
            added: NewDevices::default(),
            image: None,
            warnings: Vec::new(),
        };

        let tags = translation.take_management()?;
        let mut os = OsType::default();
        if current.kind == Kind::Container {
            translation.take_container()?;
        } else {
            os = translation.take_vm(has_kvm)?;
        }
        let changes_boot =
            ["boot", "bootdisk"].iter().any(|key| edits.get(*key).is_some_and(Option::is_some));
        let boot = changes_boot.then(|| translation.boot_order()).transpose()?;
        let Translation { changes, names, added, image, warnings, .. } = translation;
        Ok(Self {
            changes,
            tags,
            warnings,
            kind: current.kind,
            edits,
            boot,
            names,
            added,
            os,
            image,
        })
    }

    /// Destroys the disks with these keys, instead of detaching them.
    pub(crate) fn destroy_disks(&mut self, current: &Current, keys: &[String]) {
        let is_named =
            |name: &mut String| keys.iter().any(|key| current.names.get(key) == Some(name));
        self.changes.remove_disks.extend(self.changes.detach_disks.extract_if(.., is_named));
    }

    /// Takes the changes that creating the guest makes. The others follow once it exists.
    pub(crate) fn take_creation_options(&mut self, name: &VmName) -> Result<VmOptions> {
        let changes = &mut self.changes;
        changes.clear_cloud_init.clear();
        let mut options = VmOptions {
            memory: changes.memory.take(),
            cores: changes.cores.take(),
            disks: take(&mut changes.add_disks),
            nets: Some(take(&mut changes.add_nets)),
            cloud_init: take(&mut changes.cloud_init),
            onboot: changes.onboot.take().unwrap_or_default(),
            ..VmOptions::default()
        };
        if self.kind == Kind::Container {
            let missing = || Error::at("ostemplate", "property is missing and it is not optional");
            options.image = Some(self.image.take().ok_or_else(missing)?);
            let nesting = changes.nesting.take().unwrap_or_default();
            options.container =
                Some(ContainerOptions { nesting, mounts: take(&mut changes.add_mounts) });
            return Ok(options);
        }
        if self.names.values().any(|device| device == CLOUD_INIT) {
            options.cloud_init.hostname = Some(name.clone());
        }
        Ok(VmOptions {
            diskless: true,
            os: self.os,
            cpu: changes.cpu.take(),
            firmware: changes.firmware.take(),
            hardware: take(&mut changes.hardware),
            ..options
        })
    }

    /// Learns the names that the added devices have got. Each gets the lowest free number of its kind.
    pub(crate) fn name_new_devices(&mut self, before: &Current, vm: &VmDetails) {
        let lists = |vm: &VmDetails| {
            [
                Vec::from_iter(vm.disks.iter().map(|disk| disk.name.clone())),
                Vec::from_iter(vm.cds.iter().skip(1).map(|cd| cd.name.clone())),
                Vec::from_iter(vm.nets.iter().map(|nic| nic.name.clone())),
            ]
        };
        let mut old = before.vm.as_ref().map(lists).unwrap_or_default().concat();
        old.retain(|name| {
            !self.changes.remove_nets.contains(name) && !self.changes.remove_cds.contains(name)
        });
        let NewDevices { disks, cds, nets } = take(&mut self.added);
        for (keys, mut names) in [disks, cds, nets].into_iter().zip(lists(vm)) {
            names.retain(|name| !old.contains(name));
            names.sort_by(|one, other| natural_order(one).cmp(&natural_order(other)));
            // After a concurrent change, each device gets the key that suits its place instead.
            if names.len() == keys.len() {
                self.names.extend(keys.into_iter().zip(names));
            }
        }
    }

    /// Returns the changes that name new devices, or that would keep a failed creation from being undone.
    pub(crate) fn last_changes(&self, vm: &VmDetails) -> VmChanges {
        let is_turned_on = |key: &str| self.edits.get(key).and_then(Option::as_deref) == Some("1");
        let names = self.boot.iter().flatten().filter_map(|key| self.names.get(key));
        let boot = Vec::from_iter(names.filter(|name| *name != CLOUD_INIT).cloned());
        VmChanges {
            boot: Some(boot).filter(|boot| !boot.is_empty() && *boot != vm.boot),
            protection: is_turned_on("protection").then_some(true),
            template: is_turned_on("template").then_some(true),
            ..VmChanges::default()
        }
    }

    pub(crate) fn forget_last_changes(&mut self) {
        self.edits.retain(|key, _| !is_among(key, LAST_KEYS));
        self.tags = None;
    }

    /// Returns the entries of the record that change, now that the guest is `vm`.
    pub(crate) fn written_fields(
        &self,
        before: &Current,
        vmid: u32,
        vm: &VmDetails,
        tags: &[String],
    ) -> Fields {
        // Every device keeps its key from now on, also one that had only a derived key.
        let mut record = before.written.clone();
        record.0.retain(|key, entry| {
            entry.device.is_none() || entry.device.as_ref() == self.names.get(key)
        });
        for (key, name) in &self.names {
            record.0.entry(key.clone()).or_default().device = Some(name.clone());
        }
        let had_drive = before.names.values().any(|name| name == CLOUD_INIT);
        if had_drive || before.vm.is_none() {
            record.0.insert(CLOUD_INIT.to_owned(), Entry::default());
        }
        let names = assign_keys(vm, &record);
        let native = render(vmid, vm, tags, &names);
        self.record_edits(&mut record, &native, &names);
        for (key, name) in &names {
            record.0.entry(key.clone()).or_default().device = Some(name.clone());
        }
        if before.vm.is_none() {
            for (key, value) in &native {
                if !names.contains_key(key) && !is_among(key, ALWAYS_SHOWN) {
                    record.0.entry(key.clone()).or_insert_with(|| Entry {
                        native: Some(value.clone()),
                        ..Entry::default()
                    });
                }
            }
        }

        let old = &before.written.0;
        let removed = old
            .keys()
            .filter(|key| !record.0.contains_key(*key))
            .map(|key| (key.clone(), json!(null)));
        let changed = record.0.iter().filter(|(key, entry)| old.get(*key) != Some(entry));
        removed.chain(changed.map(|(key, entry)| (key.clone(), json!(entry)))).collect()
    }

    fn record_edits(&self, record: &mut Written, native: &Config, names: &DeviceNames) {
        for (key, value) in self.edits.iter().filter(|(key, _)| !is_among(key, UNRECORDED)) {
            let native = native.get(key).cloned();
            let has_volume =
                names.contains_key(key) || [EFI_DISK, TPM_STATE].contains(&key.as_str());
            let written = match (value, &native) {
                (Some(value), Some(native)) if has_volume => Some(complete_device(value, native)),
                (Some(tags), _) if key == "tags" => {
                    Some(Vec::from_iter(split_list(tags)).join(";"))
                }
                _ => value.clone(),
            };
            // Another device may have moved up to the key of a deleted one.
            if written.is_none() && (native.is_none() || names.contains_key(key)) {
                record.0.remove(key);
            } else {
                record.0.insert(
                    key.clone(),
                    Entry { written, native, device: names.get(key).cloned() },
                );
            }
        }
    }
}

impl Translation<'_> {
    /// Takes the options that both kinds of guests have. Returns the tags, if they change.
    fn take_management(&mut self) -> Result<Option<Vec<String>>> {
        self.changes.notes = self.take("description", "");
        self.changes.onboot = self.take("onboot", "0").map(|flag| flag == "1");
        self.changes.startup =
            self.take("startup", "none").map(|text| parse("startup", &text)).transpose()?;
        let vm = self.current.vm.as_ref();
        let is_turned_off = |flag: Option<String>| flag.as_deref() == Some("0");
        if is_turned_off(self.take("protection", "0")) && vm.is_some_and(|vm| vm.protection) {
            self.changes.protection = Some(false);
        }
        if is_turned_off(self.take("template", "0")) && vm.is_some_and(|vm| vm.template) {
            self.changes.template = Some(false);
        } else if vm.is_some_and(|vm| vm.template) {
            self.changes.onboot = None;
        }

        let Some(text) = self.take("tags", "") else { return Ok(None) };
        let mut tags = Vec::from_iter(split_list(&text).map(str::to_lowercase));
        tags.sort_unstable();
        tags.dedup();
        match tags.iter().find(|tag| !is_tag(tag)) {
            Some(tag) => Err(Error::at("tags", format!("{tag:.80} is not a valid tag"))),
            None => Ok(Some(tags)),
        }
    }

    fn take_vm(&mut self, has_kvm: bool) -> Result<OsType> {
        self.changes.name =
            self.rest.remove("name").flatten().map(|name| parse("name", &name)).transpose()?;
        let (os, is_q35) = self.take_machine(has_kvm)?;
        self.take_drives(is_q35)?;
        self.take_cards()?;
        self.take_cloud_init()?;
        let mut unknown = self
            .rest
            .iter()
            .filter(|(key, value)| value.is_some() && !is_among(key, "boot bootdisk"));
        if let Some((key, _)) = unknown.next() {
            return Err(Error::unsupported(key));
        }

        // As in Proxmox VE, cloud-init gives the guest the VM's name.
        if let Some(vm) = &self.current.vm {
            let gets_drive =
                vm.cloud_init.is_none() && self.names.values().any(|name| name == CLOUD_INIT);
            if gets_drive || (vm.cloud_init.is_some() && self.changes.name.is_some()) {
                self.changes.cloud_init.hostname =
                    self.changes.name.clone().or_else(|| vm.name.parse().ok());
            }
        }
        Ok(os)
    }

    /// Returns the keys that the VM boots from.
    fn boot_order(&self) -> Result<Vec<String>> {
        let mut boot = Properties::parse(self.after.get("boot").map_or("", |text| text), "legacy");
        let NewDevices { disks, cds, nets } = &self.added;
        let keys_of = |prefix: &str, added: &[String]| {
            let present = self
                .names
                .iter()
                .filter(|(key, name)| name.starts_with(prefix) && !key.starts_with("unused"));
            Vec::from_iter(present.map(|(key, _)| key).chain(added).cloned())
        };
        if let Some(order) = boot.take("order") {
            let order = Vec::from_iter(split_list(&order).map(str::to_owned));
            return match order.iter().find(|key| !is_device(key)) {
                Some(key) => Err(Error::at("boot", format!("the VM has no device {key:.40}"))),
                None => Ok(order),
            };
        }

        // The legacy order has a letter for each kind: the boot disk, the CD drives and the network.
        let mut order = Vec::new();
        for letter in boot.take("legacy").as_deref().unwrap_or("cdn").chars().take(4) {
            let keys = match letter {
                'c' => Vec::from_iter(
                    self.after
                        .get("bootdisk")
                        .cloned()
                        .or(keys_of("disk", disks).into_iter().next()),
                ),
                'd' => keys_of("cdrom", cds),
                'n' => keys_of("net", nets),
                'a' => continue,
                _ => return Err(Error::at("boot", "write it as order=scsi0;net0")),
            };
            order.extend(keys);
        }
        Ok(order)
    }
}
