//! Builds the parts of sysfs, `/proc` and `/dev` that describe devices, with the layout of Linux 6.1.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

/// The classes of PCI functions.
pub(crate) const GPU: u32 = 0x03_00_00;
pub(crate) const AUDIO: u32 = 0x04_03_00;
pub(crate) const NIC: u32 = 0x02_00_00;
pub(crate) const NVME: u32 = 0x01_08_02;
pub(crate) const XHCI: u32 = 0x0c_03_30;
pub(crate) const PCI_BRIDGE: u32 = 0x06_04_00;

pub(crate) struct FakeSysfs(PathBuf);

impl FakeSysfs {
    /// Returns a host with interrupt remapping and vfio-pci, and no devices.
    pub(crate) fn new(root: impl Into<PathBuf>) -> Self {
        let sysfs = Self(root.into());
        sysfs.write("proc/interrupts", "  0:  9  IR-IO-APIC  2-edge  timer");
        sysfs.write("proc/sys/kernel/osrelease", "6.1.0");
        sysfs.write("lib/modules/6.1.0/modules.dep", "kernel/drivers/vfio/pci/vfio-pci.ko.xz:");
        sysfs
    }

    pub(crate) fn write(&self, path: impl AsRef<Path>, text: &str) {
        let path = self.0.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, format!("{text}\n")).unwrap();
    }

    /// Makes or replaces a symbolic link.
    pub(crate) fn link(&self, path: impl AsRef<Path>, target: impl AsRef<Path>) {
        let path = self.0.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        if path.is_symlink() {
            fs::remove_file(&path).unwrap();
        }
        symlink(self.0.join(target), path).unwrap();
    }

    pub(crate) fn remove(&self, path: impl AsRef<Path>) {
        fs::remove_file(self.0.join(path)).unwrap();
    }

    /// Adds or replaces a PCI function, and returns its directory.
    pub(crate) fn add_pci(&self, address: &str, id: &str, class: u32, group: u32) -> PathBuf {
        let dir = Path::new("sys/devices/pci0000:00").join(address);
        let (vendor, product) = id.split_once(':').unwrap();
        self.write(dir.join("vendor"), &format!("0x{vendor}"));
        self.write(dir.join("device"), &format!("0x{product}"));
        self.write(dir.join("class"), &format!("{class:#08x}"));
        self.link(dir.join("iommu_group"), format!("sys/kernel/iommu_groups/{group}"));
        self.link(format!("sys/bus/pci/devices/{address}"), &dir);
        dir
    }

    pub(crate) fn bind(&self, device: &Path, driver: &str) {
        self.link(device.join("driver"), format!("sys/bus/pci/drivers/{driver}"));
    }

    /// Plugs a device into bus 1, and returns its directory.
    pub(crate) fn add_usb(&self, controller: &Path, port: &str, id: &str, number: u32) -> PathBuf {
        let dir = controller.join("usb1").join(port);
        let (vendor, product) = id.split_once(':').unwrap();
        self.write(dir.join("idVendor"), vendor);
        self.write(dir.join("idProduct"), product);
        self.write(dir.join("bDeviceClass"), "00");
        self.write(dir.join("busnum"), "1");
        self.write(dir.join("devnum"), &number.to_string());
        self.link(format!("sys/bus/usb/devices/{port}"), &dir);
        dir
    }

    /// Adds a network interface that is down, and returns its directory.
    pub(crate) fn add_interface(&self, device: &Path, name: &str) -> PathBuf {
        let dir = device.join("net").join(name);
        self.write(dir.join("flags"), "0x1002");
        self.link(format!("sys/class/net/{name}"), &dir);
        dir
    }

    /// Adds an unused disk or partition, and returns its directory.
    pub(crate) fn add_disk(&self, parent: &Path, name: &str) -> PathBuf {
        let dir = parent.join(name);
        self.write(dir.join("size"), "2048");
        self.write(format!("dev/{name}"), "");
        self.link(format!("sys/class/block/{name}"), &dir);
        dir
    }
}
