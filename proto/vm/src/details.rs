//! Describes a spec to users.

use peerage_guest::vm::hardware::PciLocation;
use peerage_guest::vm::{CdDetails, DiskDetails, NicDetails, VmDetails};

use crate::cloud_init::CloudInit;
use crate::spec::{CdDrive, Disk, FileRef, Nic, VmSpec};

impl VmSpec {
    /// Returns what users see of it while it is stopped.
    pub fn to_details(&self) -> VmDetails {
        let platform = &self.platform;
        VmDetails {
            id: self.id.clone(),
            name: self.name.clone(),
            container: None,
            notes: self.description.clone(),
            running: false,
            memory: platform.memory,
            cores: platform.cores,
            cpu: platform.cpu.to_string(),
            machine: platform.machine.clone(),
            kvm: platform.kvm,
            os: platform.os,
            firmware: platform.firmware,
            tpm: platform.tpm,
            hardware_revision: Some(platform.revision),
            hardware: platform.to_settings(),
            spice_port: platform.settings.spice_port.map(|port| port.to_string()),
            disks: self.disks.iter().map(disk_details).collect(),
            nets: self.nics.iter().map(nic_details).collect(),
            devices: self.devices.iter().map(|device| self.device_details(device)).collect(),
            iso: self.cd.as_ref().map(FileRef::label),
            cds: self.cd_drives().iter().map(cd_details).collect(),
            boot: self.boot.clone(),
            onboot: self.onboot,
            startup: self.startup,
            failover: self.failover.clone(),
            firewall: self.firewall,
            protection: self.protection,
            store_secrets: false,
            template: self.template,
            cloud_init: self.cloud_init.as_ref().map(CloudInit::to_details),
            pending: Vec::new(),
            warnings: Vec::new(),
            quirks: platform.settings.quirks.iter().map(|quirk| quirk.name()).collect(),
            differences: Vec::new(),
            imported_rules: Vec::new(),
            vmid: None,
        }
    }
}

fn disk_details(disk: &Disk) -> DiskDetails {
    DiskDetails {
        name: disk.name(),
        storage: disk.chain.volume.storage().map(str::to_owned),
        path: disk.path(),
        size: disk.chain.size,
        base: disk.chain.bases.first().map(|base| base.file.path()),
        detached: disk.is_detached,
        bus: Some(disk.bus.to_string()),
        port: disk.port().map(|place| place.port),
        address: disk.address.map(PciLocation),
        serial: disk.settings.serial.clone(),
        cache: Some(disk.cache()),
        discard: Some(disk.settings.discard),
        ssd: Some(disk.settings.ssd),
        backup: Some(disk.settings.backup),
    }
}

fn nic_details(nic: &Nic) -> NicDetails {
    NicDetails {
        name: nic.name(),
        network: nic.network.clone(),
        libvirt_network: nic.is_libvirt_network,
        tag: nic.tag,
        mac: nic.mac.clone(),
        mtu: nic.mtu,
        model: Some(nic.model.to_string()),
        queues: Some(nic.queues.unwrap_or(1)),
        address: nic.address.map(PciLocation),
    }
}

fn cd_details(drive: &CdDrive) -> CdDetails {
    CdDetails {
        name: drive.name(),
        iso: drive.image.as_ref().map(FileRef::label),
        bus: drive.port.bus.to_string(),
        port: drive.port.port,
    }
}
