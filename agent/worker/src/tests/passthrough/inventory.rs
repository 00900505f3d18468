//! Which devices can be named, and what the listing says of them.

use std::path::Path;

use super::{DeviceHost, assert_contains, assert_refused};
use crate::tests::fakes::sysfs::{NIC, NVME};

#[test]
fn listing_has_groups_names_and_descriptions() {
    let mut site = DeviceHost::new();
    let ids = "# List\n10de  NVIDIA\n\t1b80  GTX 1080\n10df  Other\n\t10f0  Wrong";
    site.sysfs.write("usr/share/misc/pci.ids", ids);
    let stick = site.sysfs.add_usb(&site.usb_controller, "1-2", "10c4:ea60", 5);
    site.sysfs.write(stick.join("product"), "CP2102\u{1b}[2J");
    let hub = site.sysfs.add_usb(&site.usb_controller, "1-3", "05e3:0608", 6);
    site.sysfs.write(hub.join("bDeviceClass"), "09");
    assert_eq!(site.name("gpu", "01:00"), Ok(Vec::new()));
    assert_eq!(site.name("zigbee", "10c4:ea60"), Ok(Vec::new()));

    let devices = site.list();
    assert_eq!(devices.missing, [""; 0]);
    let rows = devices.pci.iter().map(|function| {
        let group = function.iommu_group.unwrap();
        format!("{} {group} {} {}", function.address, function.description, function.names.len())
    });
    let expected = [
        "0000:00:14.0 2 USB 0",
        "0000:01:00.0 1 NVIDIA GTX 1080 1",
        "0000:01:00.1 1 NVIDIA Multimedia 1",
    ];
    assert_eq!(Vec::from_iter(rows), expected);
    assert_eq!(devices.usb.len(), 1);
    assert_eq!(devices.usb[0].description, "CP2102 [2J");
    assert!(devices.named.iter().all(|device| device.problem.is_none()));
    assert_refused(site.name("bridge", "00:01.0"), "no PCI device at 0000:00:01.0");
}

#[test]
fn each_missing_prerequisite_is_named() {
    let mut site = DeviceHost::new();
    site.sysfs.write("proc/interrupts", "  0:  9  IO-APIC  2-edge  timer");
    assert_contains(&site.name("gpu", "01:00").unwrap()[0], "interrupt remapping is off");
    assert_contains(&site.problem("gpu"), "interrupt remapping is off");
    site.sysfs.write("sys/module/vfio_iommu_type1/parameters/allow_unsafe_interrupts", "Y");
    assert_eq!(site.problem("gpu"), "");

    site.sysfs.write("lib/modules/6.1.0/modules.dep", "");
    for address in ["00:01.0", "00:14.0", "01:00.0", "01:00.1"] {
        site.sysfs.remove(format!("sys/bus/pci/devices/0000:{address}/iommu_group"));
    }
    let missing = site.list().missing;
    assert_contains(&missing[0], "the IOMMU is off");
    assert_contains(&missing[1], "no module vfio-pci");
}

/// dranet 186: the other port of a card carried the host's default route.
#[test]
fn group_with_an_interface_of_the_host_is_refused() {
    let mut site = DeviceHost::new();
    let uplink = site.sysfs.add_pci("0000:02:00.0", "14e4:165f", NIC, 3);
    site.sysfs.add_pci("0000:02:00.1", "14e4:165f", NIC, 3);
    let interface = site.sysfs.add_interface(&uplink, "eno1");
    site.name("lan", "02:00.1").unwrap();

    site.sysfs.write(interface.join("flags"), "0x1003");
    let why = "shares its IOMMU group with 0000:02:00.0, and the host's interface eno1 is up";
    assert_refused(site.name("other", "02:00.1"), why);
    assert_contains(&site.problem("lan"), why);

    site.sysfs.write(interface.join("flags"), "0x1002");
    site.sysfs.link(interface.join("master"), "sys/devices/virtual/net/bond0");
    assert_refused(site.name("other", "02:00"), "eno1 is a port of bond0");

    std::fs::remove_dir_all(Path::new(&site.host.machine.root).join(interface)).unwrap();
    assert_refused(site.name("other", "02:00"), "another network namespace");
}

#[test]
fn controller_with_a_disk_of_the_host_is_refused() {
    let mut site = DeviceHost::new();
    let stick = site.sysfs.add_usb(&site.usb_controller, "1-1", "0781:5567", 2);
    let disk = site.sysfs.add_disk(&stick.join("host0/block"), "sda");
    let partition = site.sysfs.add_disk(&disk, "sda1");
    site.name("ports", "00:14.0").unwrap();
    site.name("stick", "1-1").unwrap();
    let assert_used = |why: &str| {
        assert_contains(&site.problem("ports"), why);
        assert_contains(&site.problem("stick"), why);
    };

    site.sysfs.remove("dev/sda");
    assert_used("it is unknown whether the host uses sda");
    site.sysfs.write("proc/77/comm", "kvm");
    std::fs::create_dir(site.host.machine.path("proc/77/fd")).unwrap();
    std::os::unix::fs::symlink("/dev/sda1", site.host.machine.path("proc/77/fd/9")).unwrap();
    assert_used("program kvm writes to the disk sda1");
    site.sysfs.write(partition.join("holders/dm-0/dm/name"), "vg0-root");
    assert_used("sda1 is a part of vg0-root");
    site.sysfs.write("proc/mounts", "/dev/sda1 /boot ext4 rw 0 0");
    assert_used("has mounted sda1 on /boot");
}

#[test]
fn multipath_namespace_counts_for_its_controller() {
    let mut site = DeviceHost::new();
    let controller = site.sysfs.add_pci("0000:03:00.0", "144d:a80a", NVME, 4).join("nvme/nvme0");
    let path = site.sysfs.add_disk(&controller, "nvme0c0n1");
    site.sysfs.write(path.join("hidden"), "1");
    site.sysfs.remove("dev/nvme0c0n1");
    let subsystem = Path::new("sys/devices/virtual/nvme-subsystem/nvme-subsys0");
    site.sysfs.link(subsystem.join("nvme0"), &controller);
    site.sysfs.add_disk(&site.sysfs.add_disk(subsystem, "nvme0n1"), "nvme0n1p2");
    site.name("ssd", "03:00").unwrap();

    site.sysfs.write("proc/mounts", "/dev/nvme0n1p2 / ext4 rw 0 0");
    assert_contains(&site.problem("ssd"), "has mounted nvme0n1p2 on /");
}

/// Incus 3422, KubeVirt 6718: QEMU says only that the group "is not viable".
#[test]
fn rest_of_a_group_must_be_named_or_left_to_vfio() {
    let mut site = DeviceHost::new();
    let why = "with 0000:01:00.1, which has the driver snd_hda_intel";
    assert_contains(&site.name("gpu", "01:00.0").unwrap()[0], why);
    assert_contains(&site.problem("gpu"), why);
    site.sysfs.bind(Path::new("sys/bus/pci/devices/0000:01:00.1"), "vfio-pci");
    assert_eq!(site.problem("gpu"), "");
}

/// i915-sriov-dkms 342: "all functions" took the physical function, and so ended the virtual ones.
#[test]
fn card_with_virtual_functions_is_refused_but_they_are_not() {
    let mut site = DeviceHost::new();
    let physical = site.sysfs.add_pci("0000:00:02.0", "8086:4680", NIC, 5);
    site.sysfs.write(physical.join("sriov_numvfs"), "1");
    let function = site.sysfs.add_pci("0000:00:02.1", "8086:4680", NIC, 6);
    site.sysfs.link(function.join("physfn"), &physical);
    assert_refused(site.name("all", "00:02"), "it has virtual functions");
    assert_eq!(site.name("one", "00:02.1"), Ok(Vec::new()));
}

/// KubeVirt 13754, cockpit-machines 472: two devices had the same vendor and product.
#[test]
fn identical_usb_devices_are_named_by_port() {
    let mut site = DeviceHost::new();
    assert_contains(&site.name("keys", "413c:2003").unwrap()[0], "not plugged in");
    site.sysfs.add_usb(&site.usb_controller, "1-1", "413c:2003", 2);
    assert_eq!(site.problem("keys"), "");
    site.sysfs.add_usb(&site.usb_controller, "1-4.2", "413c:2003", 3);
    assert_contains(&site.problem("keys"), "in the ports 1-1, 1-4.2");
    site.name("keys", "1-4.2").unwrap();
    assert_eq!(site.problem("keys"), "");
}

#[test]
fn bridge_in_a_group_is_not_used_by_what_is_behind_it() {
    let mut site = DeviceHost::new();
    let behind_bridge = Path::new("sys/devices/pci0000:00/0000:00:01.0/0000:05:00.0");
    site.sysfs.write(site.sysfs.add_interface(behind_bridge, "eno1").join("flags"), "0x1003");
    assert_eq!(site.name("gpu", "01:00"), Ok(Vec::new()));
}
