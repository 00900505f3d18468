//! Reads the host's figures for the metrics.

use std::sync::Arc;

use peerage_api::guests::statistics::VmStatistics;
use peerage_monitor::resources::{Measurement, Resources};
use peerage_monitor_proto::resources::disks::{DiskReport, Health};
use peerage_monitor_proto::resources::{Figure, FileSystem, StorageUsage};

/// A label, which is empty if the metric has none, and a value.
pub(super) type Sample = (String, String);

/// The last periodic measurement, with the storages, disks and VMs.
pub(super) struct HostSnapshot {
    measurement: Arc<Measurement>,
    storages: Vec<StorageUsage>,
    disks: DiskReport,
    vms: Vec<VmStatistics>,
}

impl HostSnapshot {
    /// Returns `None` until the first measurement.
    pub(super) fn of(resources: &Resources) -> Option<Self> {
        Some(Self {
            measurement: resources.sampled()?,
            storages: resources.storages(),
            disks: resources.disks(),
            vms: resources.vm_statistics(),
        })
    }

    pub(super) fn figures(&self, labelled: &[(&str, Figure)]) -> Vec<Sample> {
        labelled
            .iter()
            .filter_map(|(label, figure)| {
                Some(((*label).to_owned(), self.measurement.figures[*figure]?.to_string()))
            })
            .collect()
    }

    pub(super) fn boot_time(&self) -> Vec<Sample> {
        Vec::from_iter(self.measurement.boot_s().map(|boot_s| (String::new(), boot_s.to_string())))
    }

    pub(super) fn file_systems(&self, read: fn(&FileSystem) -> Option<u64>) -> Vec<Sample> {
        let file_systems = self.measurement.file_systems.iter();
        file_systems
            .filter_map(|usage| Some((usage.mount.clone(), read(usage)?.to_string())))
            .collect()
    }

    pub(super) fn storages(&self, read: fn(&StorageUsage) -> u64) -> Vec<Sample> {
        let storages = self.storages.iter();
        storages.map(|storage| (storage.id.clone(), read(storage).to_string())).collect()
    }

    /// Returns a sample for each VM that is on.
    pub(super) fn vms(&self, read: fn(&VmStatistics) -> Option<u64>) -> Vec<Sample> {
        let running = self.vms.iter().filter(|vm| vm.totals.is_some());
        running.filter_map(|vm| Some((vm.name.clone(), read(vm)?.to_string()))).collect()
    }

    pub(super) fn vm_named(&self, name: &str) -> Option<&VmStatistics> {
        self.vms.iter().find(|vm| vm.name == name)
    }

    pub(super) fn disk_health(&self) -> Vec<Sample> {
        let disks = self.disks.disks.iter().map(|disk| (&disk.device, disk.health));
        let known = disks
            .chain(self.disks.pools.iter().map(|pool| (&pool.name, pool.health)))
            .filter(|entry| entry.1 != Health::Unknown);
        known
            .map(|(name, health)| (name.clone(), u8::from(health == Health::Ok).to_string()))
            .collect()
    }
}
