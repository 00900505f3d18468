//! Building and parsing domain XML, and the checks of storages.

use peerage_guest::vm::{StorageBackend, StorageUse, VmStorage};
use serde_json::json;

use super::fixtures::{TestHost, assert_refused, assert_values, domain, new_spec};
use crate::domain::Domain;
use crate::host::mounts::Mount;
use crate::models::{CpuModel, DiskBus, NicModel};
use crate::render::{comparable_xml, domain_xml};
use crate::xml::{parse, select};

/// cockpit 14330: the installer must not boot again.
#[test]
fn defaults_are_those_of_a_migratable_vm() {
    let xml = domain_xml(&new_spec(json!({"iso": "nas/a.iso"})), "");
    let expected = [
        ("cpu/model", "Westmere"),
        ("os/type@machine", "pc-q35-7.2"),
        ("devices/disk/target@bus", "virtio"),
        ("devices/disk/driver@cache", "none"),
        ("devices/disk/boot@order", "1"),
        ("devices/interface/mtu@size", "1450"),
        ("devices/serial@type", "pty"),
        ("devices/graphics/listen@type", "none"),
    ];
    assert_values(&xml, &expected);
}

#[test]
fn windows_preset_meets_the_requirements_of_windows_11() {
    let plan = TestHost::new().create(json!({"os": "windows"})).unwrap();
    let expected = [
        ("memory", "4194304"),
        ("cpu/topology@cores", "2"),
        ("os/firmware/feature@enabled", "yes"),
        ("clock@offset", "localtime"),
        ("features/hyperv/relaxed@state", "on"),
        ("devices/tpm/backend@version", "2.0"),
        ("devices/disk/target@bus", "sata"),
        ("devices/interface/model@type", "e1000e"),
    ];
    assert_values(&domain_xml(&plan.spec, ""), &expected);
    assert!(plan.warnings[0].contains("1450"));
}

/// terraform-provider-libvirt 1354: AppArmor permits only the files that the XML names.
#[test]
fn backing_chain_is_explicit_and_terminated() {
    let xml = domain_xml(&new_spec(json!({"image": "nas/a.qcow2", "linked": true})), "");
    let expected = [
        ("devices/disk@type", "file"),
        ("devices/disk/backingStore/source@file", "/mnt/nas/import/a.qcow2"),
        ("devices/disk/backingStore/source/seclabel@relabel", "no"),
    ];
    assert_values(&xml, &expected);
    let document = parse(&xml).unwrap();
    let terminator = select(document.root_element(), "devices/disk/backingStore/backingStore")[0];
    assert!(!terminator.has_children());
}

#[test]
fn text_stays_text() {
    let mut spec = new_spec(json!({}));
    spec.name = "a'\"&</name><hostdev/>".to_owned();
    spec.nics[0].network = "x'/><script path='/bin/sh".to_owned();
    let domain = domain(&spec);
    assert_eq!(domain.name, spec.name);
    assert_eq!(domain.ports[0].nic, spec.nics[0]);
    assert!(domain.obstacles.is_empty());
}

#[test]
fn pending_changes_are_the_differences_from_the_running_domain() {
    let host = TestHost::new();
    let spec = host.spec(json!({"nets": [{"network": "trunk", "tag": 5}]}));
    let changes = json!({
        "cores": 2,
        "onboot": true,
        "add_disks": [{"storage": "thin"}],
        "set_nets": [{"net": "net0", "to": {"network": "trunk", "tag": 6}}],
    });
    let pending =
        domain(&spec).differences(&host.change_live(&spec, changes).unwrap().spec).unwrap();
    let items: Vec<_> = pending.iter().map(|change| change.item.as_str()).collect();
    assert_eq!(items, ["cores", "disk1", "net0"]);
}

#[test]
fn what_a_spec_cannot_express_is_listed() {
    let xml = "<domain xmlns:q='q'><os><kernel>/k</kernel></os>\
        <devices><hostdev type='scsi'/><graphics type='rdp'/><graphics type='spice' passwd='x'/>
        <disk type='file' device='disk'><target dev='hda' bus='usb'/><shareable/></disk>
        <interface type='direct'/></devices><q:commandline/></domain>";
    assert_eq!(
        Domain::parse(xml).unwrap().obstacles.join(" "),
        "<os><kernel> <hostdev>[scsi] <graphics>[rdp] <disk><shareable> <interface>[direct] \
         <commandline> <disk>[hda,bus=usb] <graphics>[passwd]"
    );
}

/// libvirt 9.0 turns `monitor` off when an EPYC starts, and refuses to migrate to XML without that.
#[test]
fn flags_that_libvirt_adds_are_no_change_and_are_shown_to_it_again() {
    let spec = new_spec(json!({"hardware_revision": 1}));
    let xml = domain_xml(&spec, "");
    let with_feature = |feature: &str| xml.replace("</cpu>", &format!("{feature}</cpu>"));
    let live_xml = with_feature("<feature policy='require' name='hypervisor'/>");
    let migratable_xml = with_feature("<feature policy='disable' name='monitor'/>");

    let running = Domain::parse_running(&live_xml, &migratable_xml).unwrap();
    assert_eq!(running.differences(&spec).unwrap(), []);
    assert_eq!(running.running_spec(&spec), spec);
    assert_eq!(comparable_xml(&xml, &migratable_xml).unwrap(), migratable_xml);
}

#[test]
fn running_host_model_is_the_model_that_it_has_become() {
    let mut spec = new_spec(json!({"hardware_revision": 1}));
    let live_xml = domain_xml(&spec, "")
        .replace("</cpu>", "<feature policy='require' name='hypervisor'/></cpu>");
    let model = std::mem::replace(&mut spec.platform.cpu, crate::models::CpuModel::HostModel);

    let running = Domain::parse_running(&live_xml, &domain_xml(&spec, "")).unwrap();
    assert_eq!(running.differences(&spec).unwrap(), []);
    assert_eq!(running.running_spec(&spec).platform.cpu, model);
}

#[test]
fn controllers_are_compared_in_the_order_of_the_running_domain() {
    let xml = |controllers: &[&str]| {
        let elements = controllers.iter().map(|text| format!("<controller {text}></controller>"));
        format!("<domain><devices>{}</devices></domain>", elements.collect::<String>())
    };
    let usb = "type='usb'";
    let sata = "type='sata' index='0'";
    let port = "type='pci' index='1'";
    let running = xml(&["type='usb' index='0'", sata, port, "type='scsi' index='0'"]);

    // The SCSI controller stays missing, so that libvirt reports it.
    let compared = comparable_xml(&xml(&[port, usb]), &running).unwrap();
    assert_eq!(compared, xml(&[usb, sata, port]));
}

#[test]
fn storages_that_cannot_stop_a_second_writer_are_recognized() {
    let storage = |kind| {
        VmStorage::from_fields("s", &json!({"type": kind, "shared": true, "content": ["images"]}))
    };
    assert_refused(storage("lvm").check_use(StorageUse::Disks), "shared LVM");
    assert_refused(storage("iscsi").check_use(StorageUse::Disks), "cannot use yet");
    assert_refused(storage("nfs").check_use(StorageUse::Isos), "content=images,iso");
    assert_eq!(storage("cephfs").check_use(StorageUse::Disks), Ok(()));
    assert!(matches!(
        storage("cephfs").backend,
        StorageBackend::Directory { mount_point: Some(path), .. } if path == "/mnt/s"
    ));

    let table = "1 0 8:1 / / rw - ext4 /dev/a rw\n\
        2 1 0:9 / /mnt/a rw - nfs h:/a rw,nolock,local_lock=all\n\
        3 1 0:8 / /mnt/ab rw - nfs4 h:/b rw,local_lock=none";
    let option = |path| Mount::containing(table, path).unwrap().local_lock_option();
    assert_eq!(["/mnt/a/x", "/mnt/ab/x", "/mnt/ac"].map(option), [Some("nolock"), None, None]);
    let is_mandatory = |options| {
        let table = format!("1 0 0:9 / / rw - cifs //h/s {options}");
        Mount::containing(&table, "/x").unwrap().has_mandatory_locks()
    };
    assert_eq!(["rw", "rw,nobrl"].map(is_mandatory), [true, false]);
    let is_remote = |path| Mount::containing(table, path).unwrap().is_remote();
    assert_eq!(["/mnt/ab/x", "/x"].map(is_remote), [true, false]);
}

#[test]
fn any_name_of_a_model_or_bus_is_stored_unchanged() {
    let known = ["host", "host-model", "virtio", "sata", "scsi", "ide", "e1000e", "x86-64-v3"];
    for name in known.into_iter().chain(["Westmere", "Host", "usb", "rtl8139", "other", ""]) {
        let stored = json!([name, name, name]);
        let read: (CpuModel, DiskBus, NicModel) = serde_json::from_value(stored.clone()).unwrap();
        assert_eq!(read, (name.into(), name.into(), name.into()));
        assert_eq!(json!(read), stored);

        let (cpu, bus, card) = read;
        assert_eq!([cpu.as_str(), bus.as_str(), card.as_str()], [name; 3]);
    }
}

#[test]
fn mount_point_with_a_space_or_a_backslash_is_found() {
    let table = "1 0 8:1 / / rw - ext4 /dev/a rw\n\
        2 1 0:9 / /mnt/my\\040nas rw - nfs h:/a rw,nolock\n\
        3 1 0:8 / /mnt/a\\134040 rw - nfs h:/b rw,nolock";
    for path in ["/mnt/my nas", "/mnt/a\\040"] {
        let mount = Mount::containing(table, &format!("{path}/disk0.qcow2")).unwrap();
        assert_eq!(mount.path, path);
        assert_eq!(mount.local_lock_option(), Some("nolock"));
    }
}
