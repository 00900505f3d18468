//! Translates the disks and the CD drives of a VM.

use peerage_api::guests::vms::hardware::{Bus, CacheMode};
use peerage_api::guests::vms::{CdChange, CdOptions, DiskChange, DiskOptions};
use peerage_guest::vm::import::pve_config::Properties;
use peerage_vm::import::pve::{drive_port, take_disk_settings};

use super::keys::{CLOUD_INIT, drive_of, number_of};
use super::translation::{Translation, refuse_rest};
use super::volumes::{disk_volume, parse_allocation, parse_image};
use crate::error::{Error, Result};
use crate::params::parse;

/// The CD drive that every VM has.
const FIRST_CD: &str = "cdrom";

impl Translation<'_> {
    pub(super) fn take_drives(&mut self, is_q35: bool) -> Result<()> {
        for (key, value) in
            self.take_all(|key| drive_of(key).is_some() || number_of(key, "unused").is_some())
        {
            let Some(value) = value else {
                self.release_drive(&key);
                continue;
            };
            let (bus, number) = drive_of(&key).ok_or_else(|| Error::unsupported(&key))?;
            let place = drive_port(bus.into(), number, is_q35)
                .ok_or_else(|| Error::at(&key, "the bus has no such drive"))?;
            let bus: Bus = parse(&key, &place.bus.to_string())?;

            let mut drive = Properties::parse(&value, "file");
            if !drive.0.contains_key("file") && !drive.0.contains_key("volume") {
                return Err(Error::at(&key, "it names no volume"));
            }
            let volume = drive.take_volume();
            let is_cd = drive.take("media").as_deref() == Some("cdrom");
            if volume.trim_end_matches(".qcow2").ends_with(CLOUD_INIT) {
                self.place_device(&key, CLOUD_INIT);
            } else if is_cd || volume == "none" {
                self.set_cd(&key, &volume, bus)?;
            } else {
                self.set_disk(
                    &key,
                    &volume,
                    &mut drive,
                    bus,
                    (bus != Bus::Virtio).then_some(place.port),
                )?;
            }
            refuse_rest(&key, &drive)?;
        }
        Ok(())
    }

    /// Frees a key. As in Proxmox VE, a disk keeps its data until it is deleted again as `unusedN`.
    fn release_drive(&mut self, key: &str) {
        let disk = self.current.disk(key);
        let Some(name) = self.names.remove(key) else { return };
        match disk {
            Some(disk) if disk.detached => self.changes.remove_disks.push(name),
            Some(_) => self.changes.detach_disks.push(name),
            None if name == FIRST_CD => self.changes.eject = true,
            None if name == CLOUD_INIT => {
                self.warnings.push(
                    "the cloud-init options stay in effect until they are deleted too".to_owned(),
                );
            }
            None => self.changes.remove_cds.push(name),
        }
    }

    /// Gives a device that the VM has, or gets anyway, this key in place of any other.
    fn place_device(&mut self, key: &str, name: &str) {
        if self.names.get(key).is_some_and(|other| other != name) {
            self.release_drive(key);
        }
        self.names.retain(|_, other| other != name);
        self.names.insert(key.to_owned(), name.to_owned());
    }

    fn set_cd(&mut self, key: &str, volume: &str, bus: Bus) -> Result<()> {
        let iso = if volume == "none" { None } else { Some(parse_image(key, volume)?) };
        let mut to = CdOptions { eject: iso.is_none(), iso, bus: None, port: None };
        let cd = match self.names.get(key).filter(|name| name.starts_with(FIRST_CD)) {
            Some(name) => name.clone(),
            None if self.names.values().all(|name| name != FIRST_CD) => {
                self.place_device(key, FIRST_CD);
                self.changes.eject = false;
                to.bus = Some(bus);
                FIRST_CD.to_owned()
            }
            None => {
                self.release_drive(key);
                self.changes.add_cds.push(CdOptions { bus: Some(bus), eject: false, ..to });
                self.added.cds.push(key.to_owned());
                return Ok(());
            }
        };
        self.changes.set_cds.push(CdChange { cd, to });
        Ok(())
    }

    fn set_disk(
        &mut self,
        key: &str,
        volume: &str,
        drive: &mut Properties,
        bus: Bus,
        port: Option<u8>,
    ) -> Result<()> {
        let mut wanted = take_disk_settings(drive);
        // VirtIO cannot show an SSD.
        wanted.ssd.take_if(|_| bus == Bus::Virtio);
        let current = self.current;
        let disks = current.vm.iter().flat_map(|vm| &vm.disks);
        let Some(disk) = disks.into_iter().find(|disk| disk_volume(current.vmid, disk) == volume)
        else {
            let (storage, size) = parse_allocation(volume).ok_or_else(|| {
                Error::at(
                    key,
                    "peerage takes only a volume of this VM, or STORAGE:SIZE for a new one",
                )
            })?;
            let image =
                drive.take("import-from").map(|volume| parse_image(key, &volume)).transpose()?;
            let size = image.is_none().then_some(size);
            self.release_drive(key);
            let storage = Some(storage.to_owned());
            self.changes.add_disks.push(DiskOptions {
                storage,
                size,
                image,
                bus: Some(bus),
                port,
                ..wanted
            });
            self.added.disks.push(key.to_owned());
            return Ok(());
        };

        let name = &disk.name;
        let old_key =
            current.names.iter().find(|(_, other)| *other == name).map_or("", |(key, _)| key);
        let old = take_disk_settings(&mut Properties::parse(
            current.shown.get(old_key).map_or("", |text| text),
            "file",
        ));
        let mut to = DiskOptions {
            serial: changed(wanted.serial, old.serial, "none".to_owned()),
            cache: changed(wanted.cache, old.cache, CacheMode::None),
            discard: changed(wanted.discard, old.discard, false),
            ssd: changed(wanted.ssd, old.ssd, false),
            backup: changed(wanted.backup, old.backup, true),
            ..DiskOptions::default()
        };
        if old_key != key {
            if !disk.detached && self.names.contains_key(old_key) {
                return Err(Error::at(key, format!("the volume is attached as {old_key}")));
            }
            self.changes.detach_disks.retain(|other| other != name);
            self.changes.remove_disks.retain(|other| other != name);
            self.changes.attach_disks.extend(disk.detached.then(|| name.clone()));
            self.place_device(key, name);
            to = DiskOptions { bus: Some(bus), port, ..to };
        }
        if to != DiskOptions::default() {
            self.changes.set_disks.push(DiskChange { disk: name.clone(), to });
        }
        Ok(())
    }
}

/// Returns the new value of a property if it differs, with `default` for one that is left out.
fn changed<T: PartialEq>(wanted: Option<T>, old: Option<T>, default: T) -> Option<T> {
    if wanted == old { None } else { Some(wanted.unwrap_or(default)) }
}
