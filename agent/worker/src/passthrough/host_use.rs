//! Finds the disks and network interfaces that this host uses, and the devices that they are behind.
//!
//! sysfs nests each disk and interface below its controller, so a PCI or USB device is in use if
//! its directory contains one that is.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use peerage_helper::recorded_volume_groups;
use peerage_vm::Result;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::attributes::{entries, file_name, link_name, read_hex, read_text};
use crate::storage::lvm;

/// `IFF_UP` in the `flags` of an interface.
const INTERFACE_UP: u32 = 1;

/// The mode bit of a link in `/proc/PID/fd` whose descriptor is open for writing.
const OPEN_FOR_WRITING: u32 = 0o200;

/// The directories in sysfs of all that the host uses, each with a description of the use.
#[derive(Default)]
pub(super) struct HostUse(Vec<(PathBuf, String)>);

impl HostUse {
    /// Looks at the interfaces, and at the disks whose directory `is_relevant`.
    pub(super) fn read(root: &Path, is_relevant: impl Fn(&Path) -> bool) -> Result<Self> {
        let mut uses = Vec::new();
        for link in entries(&root.join("sys/class/net"))? {
            if let Ok(path) = link.canonicalize()
                && let Some(why) = interface_use(&path)
            {
                uses.push((path, why));
            }
        }

        let disks = DiskUsers::read(root)?;
        for link in entries(&root.join("sys/class/block"))? {
            let Ok(path) = link.canonicalize() else { continue };
            let places = physical_places(&path)?;
            if places.iter().any(|place| is_relevant(place))
                && let Some(why) = disks.describe_use(&path)?
            {
                uses.extend(places.into_iter().map(|place| (place, why.clone())));
            }
        }
        // `of_device` takes the first match, so partitions must precede their disk: a mounted
        // partition says more than the claim that it causes on the disk.
        uses.reverse();
        Ok(Self(uses))
    }

    /// Returns how the host uses the device with this directory in sysfs.
    pub(super) fn of_device(&self, device: &Path) -> Option<String> {
        if let Some((_, why)) = self.0.iter().find(|(path, _)| path.starts_with(device)) {
            return Some(why.clone());
        }
        if read_text(&device.join("sriov_numvfs")).is_some_and(|count| count != "0") {
            return Some("it has virtual functions, which depend on its driver".to_owned());
        }
        if has_hidden_interface(device) {
            return Some("a container or another network namespace has its interface".to_owned());
        }
        None
    }
}

/// Returns whether another network namespace has an interface of this device, or of one behind it.
/// sysfs hides such an interface, but not its directory `net`.
fn has_hidden_interface(device: &Path) -> bool {
    let Ok(listing) = fs::read_dir(device) else { return false };
    // No link is followed, so this ends.
    listing.flatten().filter(is_directory).any(|entry| {
        if entry.file_name() == "net" {
            fs::read_dir(entry.path()).is_ok_and(|mut interfaces| interfaces.next().is_none())
        } else {
            has_hidden_interface(&entry.path())
        }
    })
}

/// An interface that is up counts even without an address, because at boot a VM can start before
/// DHCP has answered.
fn interface_use(path: &Path) -> Option<String> {
    let name = file_name(path);
    if let Some(master) = link_name(&path.join("master")) {
        return Some(format!("the host's interface {name} is a port of {master}"));
    }
    let flags = read_hex(&path.join("flags"))?;
    if flags & INTERFACE_UP != 0 {
        return Some(format!("the host's interface {name} is up"));
    }
    None
}

/// Returns the directories that tie a block device to hardware. A loop or LVM device has none.
fn physical_places(block_device: &Path) -> Result<Vec<PathBuf>> {
    if !block_device.iter().any(|component| component == "virtual") {
        return Ok(vec![block_device.to_owned()]);
    }

    // With native multipath, an NVMe namespace is below its subsystem, which links to the controllers.
    let Some(subsystem) = block_device.ancestors().find(|path| is_nvme_subsystem(path)) else {
        return Ok(Vec::new());
    };
    let links = entries(subsystem)?.into_iter().filter(|path| path.is_symlink());
    Ok(links.filter_map(|link| link.canonicalize().ok()).collect())
}

/// What uses the block devices, by their names in `/dev`.
struct DiskUsers {
    dev: PathBuf,
    mount_points: BTreeMap<String, String>,
    /// The programs that have a device open for writing, as QEMU has a raw disk.
    writers: BTreeMap<String, String>,
    /// The volume groups of storages. One without an active volume leaves no trace in sysfs.
    storage_groups: BTreeMap<String, String>,
}

impl DiskUsers {
    fn read(root: &Path) -> Result<Self> {
        let mut mount_points = BTreeMap::new();
        // In reverse, so that the first mount of a device is the one that stays in the map.
        for line in read_text(&root.join("proc/mounts")).unwrap_or_default().lines().rev() {
            let mut fields = line.split(' ');
            if let Some(name) = fields.next().and_then(|source| source.strip_prefix("/dev/"))
                && let Some(mount_point) = fields.next()
            {
                mount_points.insert(name.to_owned(), mount_point.to_owned());
            }
        }
        Ok(Self {
            dev: root.join("dev"),
            mount_points,
            writers: find_writers(root)?,
            storage_groups: find_storage_groups(root, lvm::physical_volumes),
        })
    }

    fn describe_use(&self, block_device: &Path) -> Result<Option<String>> {
        let name = file_name(block_device);
        if let Some(mount_point) = self.mount_points.get(&name) {
            return Ok(Some(format!("the host has mounted {name} on {mount_point}")));
        }
        if let Some(holder) = entries(&block_device.join("holders"))?.first() {
            let holder = read_text(&holder.join("dm/name")).unwrap_or_else(|| file_name(holder));
            return Ok(Some(format!("the host's disk {name} is a part of {holder}")));
        }
        if let Some(program) = self.writers.get(&name) {
            return Ok(Some(format!("the host's program {program} writes to the disk {name}")));
        }
        if let Some(group) = self.storage_groups.get(&name) {
            return Ok(Some(format!("the host's disk {name} is a part of {group}")));
        }

        // One path of a multipath namespace, and a drive without a medium, cannot be opened.
        let has_value = |file, value| read_text(&block_device.join(file)).as_deref() == Some(value);
        if has_value("hidden", "1") || has_value("size", "0") {
            return Ok(None);
        }
        Ok(self.describe_claim(&name))
    }

    /// Finds the uses that only the kernel knows: swap, ZFS, the other devices of a Btrfs, and
    /// mounts in other namespaces. Each makes an exclusive open fail (open(2), `O_EXCL`).
    fn describe_claim(&self, name: &str) -> Option<String> {
        // sysfs writes a slash in a device's name as `!`.
        let path = self.dev.join(name.replace('!', "/"));
        let flags = OFlags::RDONLY | OFlags::EXCL | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let open = || rustix::fs::open(&path, flags, Mode::empty());
        // The first attempt may have met the same probe of another process.
        match open().or_else(|_| open()) {
            Ok(_) | Err(Errno::NOMEDIUM) => None,
            Err(Errno::BUSY) => {
                Some(format!("the host uses the disk {name} for a file system, a pool or swap"))
            }
            Err(error) => Some(format!("it is unknown whether the host uses {name}: {error}")),
        }
    }
}

/// Returns the volume group of each disk that a storage of this host has.
fn find_storage_groups(
    root: &Path,
    physical_volumes: impl Fn(&str) -> Result<Vec<String>>,
) -> BTreeMap<String, String> {
    let mut groups = BTreeMap::new();
    for group in recorded_volume_groups(root) {
        // A group that LVM cannot find has no disk on this host.
        for path in physical_volumes(&group).unwrap_or_default() {
            groups.insert(file_name(Path::new(&path)), group.clone());
        }
    }
    groups
}

fn find_writers(root: &Path) -> Result<BTreeMap<String, String>> {
    let mut writers = BTreeMap::new();
    for process in entries(&root.join("proc"))? {
        // Other entries are no processes, and a process can end at any moment.
        let Ok(descriptors) = fs::read_dir(process.join("fd")) else { continue };
        for link in descriptors.flatten().map(|entry| entry.path()) {
            if let Ok(target) = fs::read_link(&link)
                && let Ok(name) = target.strip_prefix("/dev")
                && let Ok(metadata) = link.symlink_metadata()
                && metadata.permissions().mode() & OPEN_FOR_WRITING != 0
                && let Some(program) = read_text(&process.join("comm"))
            {
                writers.insert(name.to_string_lossy().into_owned(), program);
            }
        }
    }
    Ok(writers)
}

fn is_nvme_subsystem(path: &Path) -> bool {
    path.parent().is_some_and(|parent| parent.ends_with("nvme-subsystem"))
}

fn is_directory(entry: &fs::DirEntry) -> bool {
    entry.file_type().is_ok_and(|kind| kind.is_dir())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_of_a_storages_volume_group_count_without_an_active_volume() {
        let root = tempfile::tempdir().unwrap();
        let records = root.path().join("etc/peerage/storage");
        fs::create_dir_all(&records).unwrap();
        let record = r#"{"type": "lvm", "vgname": "data", "shared": false}"#;
        fs::write(records.join("san.volume"), record).unwrap();

        let groups = find_storage_groups(root.path(), |group| {
            assert_eq!(group, "data");
            Ok(vec!["/dev/sdb1".to_owned()])
        });
        assert_eq!(groups, [("sdb1".to_owned(), "data".to_owned())].into());
    }

    #[test]
    fn usb_card_in_a_container_counts_for_its_controller() {
        let controller = tempfile::tempdir().unwrap();
        let interfaces = controller.path().join("usb1/1-2/1-2:1.0/net");
        fs::create_dir_all(interfaces.join("eth1")).unwrap();
        assert!(!has_hidden_interface(controller.path()));
        fs::remove_dir(interfaces.join("eth1")).unwrap();
        assert!(has_hidden_interface(controller.path()));
    }
}
