//! What a start checks, and what the watcher attaches.

use peerage_guest::vm::{VmId, VmOutcome};
use peerage_vm::Result;
use peerage_vm::domain::Domain;
use peerage_vm::passthrough::DomainDevices;
use serde_json::json;

use super::{DeviceHost, assert_contains, assert_refused};
use crate::passthrough::start::check_start;
use crate::passthrough::sysfs::read_inventory;
use crate::passthrough::usb_watcher::UsbChanges;
use crate::tests::fakes::sysfs::{AUDIO, GPU, NIC};

impl DeviceHost {
    fn defined_devices(&self, id: &VmId) -> DomainDevices {
        DomainDevices::parse(&self.definition(id)).unwrap()
    }

    /// Runs the hook's check of the devices.
    fn may_start(&self, name: &str) -> Result<()> {
        let worker = &self.host.worker;
        let spec = self.host.spec(name);
        let devices = self.defined_devices(&spec.id);
        check_start(worker.system.as_ref(), &worker.policy.devices, &spec, &devices)
    }
}

/// The windows are those of `PlatformDynamicMmioWindow` in OVMF's `MemDetect.c`.
#[test]
fn gpu_that_fills_the_pci_window_of_uefi_gets_the_address_width_of_the_host() {
    for (vendor, os, bar_gib, is_widened) in [
        ("GenuineIntel", "windows", 16_u64, false),
        ("GenuineIntel", "windows", 32, true),
        ("GenuineIntel", "linux", 32, false),
        ("AuthenticAMD", "windows", 64, false),
        ("AuthenticAMD", "windows", 128, true),
    ] {
        let mut site = DeviceHost::new();
        site.sysfs.write("proc/cpuinfo", &format!("vendor_id\t: {vendor}"));
        let first = 1_u64 << 40;
        let last = first + (bar_gib << 30) - 1;
        let resources = format!("0x0 0x0 0x0\n{first:#018x} {last:#018x} 0x000000000014220c");
        site.sysfs.write("sys/bus/pci/devices/0000:01:00.0/resource", &resources);
        site.name("gpu", "01:00").unwrap();

        let id = site.host.create("web", os, &["dir"]);
        site.change(&id, json!({"add_devices": [{"name": "gpu"}]})).unwrap();
        let xml = site.definition(&id);
        assert_eq!(xml.contains("<maxphysaddr"), is_widened, "{vendor} {bar_gib}: {xml}");
        assert!(Domain::parse(&xml).unwrap().obstacles.is_empty(), "{xml}");

        // The width is no change outside peerage, and goes with the device.
        site.change(&id, json!({"remove_devices": ["gpu"]})).unwrap();
        assert!(!site.definition(&id).contains("<maxphysaddr"));
    }
}

/// 0.4 did not read the BARs, so its definition is that of a card without any.
#[test]
fn vm_with_a_large_gpu_keeps_its_earlier_definition_until_it_is_changed() {
    let mut site = DeviceHost::new();
    site.name("gpu", "01:00").unwrap();
    let id = site.host.create("web", "windows", &["dir"]);
    site.change(&id, json!({"add_devices": [{"name": "gpu"}]})).unwrap();
    let show = || format!("{:?}", site.host.request(&json!({"show": id})).unwrap());
    let shown = show();

    site.sysfs.write("sys/bus/pci/devices/0000:01:00.0/resource", "0x1000000000 0x1fffffffff 0x0");
    site.may_start("web").unwrap();
    assert_eq!(show(), shown);
    assert!(!site.definition(&id).contains("<maxphysaddr"));

    site.change(&id, json!({})).unwrap();
    assert!(site.definition(&id).contains("<maxphysaddr"));
    site.may_start("web").unwrap();
    assert_eq!(show(), shown);
}

/// XCP-ng 412: a new card changed the addresses of the others.
#[test]
fn start_is_refused_once_another_card_has_the_address() {
    let mut site = DeviceHost::new();
    site.name("gpu", "01:00").unwrap();
    let id = site.create_with("web", "gpu");
    site.may_start("web").unwrap();

    site.sysfs.add_pci("0000:01:00.0", "8086:1521", NIC, 1);
    site.sysfs.add_pci("0000:02:00.0", "10de:1b80", GPU, 3);
    site.sysfs.add_pci("0000:02:00.1", "10de:10f0", AUDIO, 3);
    assert_refused(site.may_start("web"), "is no longer at 0000:01:00");
    let Ok(VmOutcome::Vm(vm)) = site.host.request(&json!({"show": id})) else { panic!() };
    assert_contains(&vm.warnings.join("; "), "is no longer at 0000:01:00");

    // The definition still has the old address, until `peerage device add` has sent a change.
    site.name("gpu", "02:00").unwrap();
    assert_refused(site.may_start("web"), "has changed since web was defined");
    site.change(&id, json!({})).unwrap();
    site.may_start("web").unwrap();
    assert_eq!(site.defined_devices(&id).pci[0].source.to_string(), "0000:02:00.0");
}

#[test]
fn start_is_refused_once_the_host_uses_the_group_or_root_withdraws_the_name() {
    let mut site = DeviceHost::new();
    site.name("gpu", "01:00").unwrap();
    let id = site.create_with("web", "gpu");
    let card = site.sysfs.add_pci("0000:01:01.0", "8086:1521", NIC, 1);
    site.sysfs.write(site.sysfs.add_interface(&card, "eno1").join("flags"), "0x1003");
    assert_refused(site.may_start("web"), "the host's interface eno1 is up");
    assert_refused(site.change(&id, json!({"add_devices": [{"name": "gpu"}]})), "eno1 is up");

    site.host.worker.policy.devices.clear();
    site.change(&id, json!({"cores": 2})).unwrap();
    assert!(site.defined_devices(&id).pci.is_empty());
    assert_refused(site.may_start("web"), "no device named gpu");
    site.change(&id, json!({"remove_devices": ["gpu"]})).unwrap();
    site.may_start("web").unwrap();
}

#[test]
fn group_is_viable_only_if_the_same_vm_has_all_of_it() {
    let mut site = DeviceHost::new();
    site.name("gpu", "01:00.0").unwrap();
    site.name("sound", "01:00.1").unwrap();
    let id = site.create_with("web", "gpu");
    assert_refused(site.may_start("web"), "which has the driver snd_hda_intel");
    site.change(&id, json!({"add_devices": [{"name": "sound"}]})).unwrap();
    site.may_start("web").unwrap();
}

#[test]
fn two_vms_with_one_device_do_not_run_together() {
    let mut site = DeviceHost::new();
    site.name("gpu", "01:00").unwrap();
    let web = site.create_with("web", "gpu");
    site.create_with("db", "gpu");
    site.may_start("db").unwrap();

    site.sysfs.write("qemu/web.xml", &format!("<domstatus>{}</domstatus>", site.definition(&web)));
    assert_refused(site.may_start("db"), "another VM is running with the device gpu");
    let device = site.list().named.remove(0);
    let users = device.vms.iter().map(|vm| (vm.name.as_str(), vm.attached));
    assert_eq!(Vec::from_iter(users), [("db", false), ("web", true)]);
    assert!(device.in_use);
}

/// libvirt-usb-hotplug 1, KubeVirt 11979: a replugged device stayed with the host.
#[test]
fn usb_device_is_attached_whenever_it_is_plugged_in() {
    let mut site = DeviceHost::new();
    site.name("stick", "0781:5567").unwrap();
    let id = site.create_with("web", "stick");
    site.may_start("web").unwrap();

    let mut running = site.defined_devices(&id);
    // Returns the numbers of the devices that are detached, and of those that are attached.
    let mut reconcile = |site: &DeviceHost| {
        let inventory = read_inventory(site.host.worker.system.root()).unwrap();
        let changes = UsbChanges::plan(&running, &site.host.worker.policy.devices, &inventory);
        running.usb.retain(|hostdev| !changes.detach.contains(hostdev));
        running.usb.extend(changes.attach.iter().map(|(hostdev, _)| hostdev.clone()));
        let detached = changes.detach.first().and_then(|hostdev| hostdev.number);
        [detached, changes.attach.first().and_then(|(hostdev, _)| hostdev.number)]
    };
    assert_eq!(reconcile(&site), [None, None]);
    site.sysfs.add_usb(&site.usb_controller, "1-1", "0781:5567", 2);
    assert_eq!(reconcile(&site), [None, Some(2)]);
    site.sysfs.add_usb(&site.usb_controller, "1-1", "0781:5567", 3);
    assert_eq!(reconcile(&site), [Some(2), Some(3)]);
    let second = site.sysfs.add_usb(&site.usb_controller, "1-2", "0781:5567", 4);
    assert_eq!(reconcile(&site), [None, None]);

    site.sysfs.remove("sys/bus/usb/devices/1-1");
    site.sysfs.add_disk(&second, "sda");
    site.sysfs.write("proc/mounts", "/dev/sda /mnt ext4 rw 0 0");
    assert_eq!(reconcile(&site), [Some(3), None]);
    assert_refused(site.may_start("web"), "has mounted sda");
    site.sysfs.write("proc/mounts", "");
    assert_eq!(reconcile(&site), [None, Some(4)]);
    site.host.worker.policy.devices.clear();
    assert_eq!(reconcile(&site), [Some(4), None]);
}
