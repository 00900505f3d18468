//! Measures the local file systems, without waiting for one that hangs.

use std::io;

use peerage_helper::storage::file_systems::{
    file_system_usage, read_mountinfo, read_usage, with_mount,
};
use peerage_monitor_proto::resources::FileSystem;
use peerage_monitor_proto::resources::disks::DiskReport;
use peerage_monitor_proto::resources::mounts::{Mount, dataset_mounts, local_mounts};

/// Maximum number of datasets that are measured in one ZFS pool.
const DATASETS_MAX: usize = 500;

#[derive(Default)]
pub(super) struct FileSystems {
    /// Sorted by mount point.
    pub(super) measured: Vec<FileSystem>,
    pub(super) read_only: Vec<String>,
    pub(super) unresponsive: Vec<String>,
}

impl FileSystems {
    pub(super) async fn measure(disks: &DiskReport) -> Self {
        let mountinfo = read_mountinfo();
        let mut file_systems = Self::default();
        for mount in local_mounts(&mountinfo) {
            let path = mount.path.clone();
            let is_read_only = mount.is_read_only;
            let pool = pool_name(&mount.type_name, &mount.device);
            let datasets = pool.map(|pool| dataset_mounts(&mountinfo, pool)).unwrap_or_default();
            match with_mount(mount, move |mount| read_with_datasets(mount, datasets)).await {
                Ok(usage) => {
                    if is_read_only {
                        file_systems.read_only.push(path);
                    }
                    file_systems.measured.extend(usage);
                }
                Err(_) => file_systems.unresponsive.push(path),
            }
        }
        file_systems.add_findings_of_helper(disks);
        file_systems.measured.sort_by(|a, b| a.mount.cmp(&b.mount));
        file_systems
    }

    /// Adds the file systems that only root can reach, and the size of each ZFS pool. The datasets
    /// alone miss its volumes and snapshots.
    fn add_findings_of_helper(&mut self, disks: &DiskReport) {
        for hidden in &disks.hidden_file_systems {
            if !self.unresponsive.contains(&hidden.mount)
                && !self.measured.iter().any(|measured| is_same(measured, hidden))
            {
                self.measured.push(hidden.clone());
            }
        }
        for file_system in &mut self.measured {
            let Some(name) = pool_of(file_system) else { continue };
            let usage =
                disks.pools.iter().find(|pool| pool.name == name).and_then(|pool| pool.usage);
            let pool_total = usage.map_or(0, |(_, total)| total);
            file_system.total = pool_total.max(file_system.used + file_system.available);
            file_system.used = file_system.total - file_system.available;
            file_system.inodes = None;
        }
    }
}

/// Returns the pool of a ZFS dataset, whose device is `pool/dataset`. `None` for other types.
fn pool_name<'a>(type_name: &str, device: &'a str) -> Option<&'a str> {
    if type_name == "zfs" { device.split('/').next() } else { None }
}

/// A ZFS dataset reports only its own contents as used, so those of its pool are added up.
fn read_with_datasets(mount: Mount, datasets: Vec<Mount>) -> io::Result<Option<FileSystem>> {
    let Some(mounted) = read_usage(mount)? else { return Ok(None) };
    let datasets =
        datasets.into_iter().filter(|dataset| dataset.remote_parent.is_none()).take(DATASETS_MAX);
    let mut used = 0;
    let mut available = mounted.available;
    for usage in datasets.filter_map(file_system_usage) {
        used += usage.used;
        available = available.max(usage.available);
    }
    Ok(Some(FileSystem { used: used.max(mounted.used), available, ..mounted }))
}

fn pool_of(file_system: &FileSystem) -> Option<&str> {
    pool_name(&file_system.type_name, &file_system.device)
}

fn is_same(a: &FileSystem, b: &FileSystem) -> bool {
    let is_same_device = a.device == b.device && a.total == b.total;
    let is_same_pool = pool_of(a).is_some_and(|pool| pool_of(b) == Some(pool));
    is_same_device || is_same_pool
}
