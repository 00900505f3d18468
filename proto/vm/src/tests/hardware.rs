//! The hardware settings: from a request to the XML, and back to a spec.

use peerage_guest::vm::ByteSize;
use serde_json::{Value, json};

use super::fixtures::{TestHost, assert_refused, assert_values, domain, new_spec};
use crate::domain::Domain;
use crate::format::{FIRST_FORMAT, HARDWARE_FORMAT, Stored as _};
use crate::render::domain_xml;
use crate::spec::VmSpec;
use crate::xml::{parse, select};

const GENERATION_ID: &str = "1e35e769-3e3b-4c8c-98b5-6fcc85c74687";

/// A VM that release 0.3 could have created.
pub(super) fn first_revision(host: &TestHost, os: &str) -> VmSpec {
    host.spec(json!({"hardware_revision": 1, "os": os, "cores": 4}))
}

/// One change for each setting that a running VM can have pending, with the item that shows it.
fn single_changes() -> Vec<(&'static str, Value)> {
    let settings = json!({
        "machine": "i440fx", "kvm": false, "sockets": 2, "threads": 2, "numa": true,
        "cpu_flags": "-aes,+pcid", "hide_kvm": true,
        "hyperv": "time,vpindex,synic,stimer,stimer_direct,vendor_id=A B",
        "balloon": false, "free_page_reporting": true, "display": "none", "display_memory": 64,
        "tablet": false, "spice": true, "sound": "ac97", "clock": "localtime", "hpet": true,
        "watchdog": "pause", "smbios": "bios-vendor=<'&,,>,serial=A1", "generation_id": GENERATION_ID,
        "pci_controllers": "pcie-root-port=00:02.0", "pci_addresses": "rng=00:07.0",
    });
    let mut changes = Vec::new();
    for field in peerage_guest::vm::fields::VM_FIELDS {
        let name = field.item.as_str();
        changes.extend(settings.get(name).map(|value| (name, json!({"hardware": {name: value}}))));
    }
    assert_eq!(changes.len(), settings.as_object().unwrap().len());

    let disk = |to: Value| ("disk0", json!({"set_disks": [{"disk": "disk0", "to": to}]}));
    let card = |mut to: Value| {
        to["network"] = json!("lan");
        ("net0", json!({"set_nets": [{"net": "net0", "to": to}]}))
    };
    changes.extend([
        ("hardware_revision", json!({"upgrade_hardware": true})),
        disk(json!({"bus": "sata", "port": 7, "ssd": true})),
        disk(json!({"bus": "scsi", "port": 3})),
        disk(json!({"serial": "A 1"})),
        disk(json!({"cache": "writeback"})),
        disk(json!({"discard": false})),
        disk(json!({"address": "00:1a.0"})),
        card(json!({"model": "vmxnet3"})),
        card(json!({"queues": 4})),
        card(json!({"address": "03:00.0"})),
        ("cdrom1", json!({"add_cds": [{"bus": "scsi"}]})),
        ("cdrom", json!({"set_cds": [{"cd": "cdrom", "to": {"port": 4}}]})),
    ]);
    changes
}

#[test]
fn each_setting_is_pending_until_a_restart_and_is_read_back_from_the_running_vm() {
    let host = TestHost::new();
    let old = first_revision(&host, "linux");
    for (item, change) in single_changes() {
        let new = host.change_live(&old, change.clone()).unwrap().spec;

        let pending = domain(&old).differences(&new).unwrap();
        assert!(pending.iter().any(|one| one.item.as_str() == item), "{change}: {pending:?}");
        assert_eq!(domain(&new).differences(&new).unwrap(), [], "{change}");
        assert_eq!(domain(&new).obstacles, [""; 0], "{change}");

        // A migration starts the hardware of the running domain, whatever the spec says by now.
        let xml = |spec: &VmSpec| domain_xml(spec, "");
        assert_eq!(xml(&domain(&new).running_spec(&new)), xml(&new), "{change}");
        assert_eq!(xml(&domain(&old).running_spec(&new)), xml(&old), "{change}");
        let running = domain(&new).running_spec(&old);
        assert_eq!(domain(&new).differences(&running).unwrap(), [], "{change}");
    }
}

#[test]
fn emulated_scsi_controller_is_pending_and_is_read_back() {
    let host = TestHost::new();
    let scsi = json!({"storage": "nas", "bus": "scsi"});
    for disks in [json!([scsi]), json!([scsi, scsi])] {
        let old =
            host.spec(json!({"disks": disks, "hardware": {"scsi_controller": "virtio-scsi-pci"}}));
        for model in ["lsi", "megasas", "pvscsi"] {
            let change = json!({"hardware": {"scsi_controller": model}});
            let new = host.change_live(&old, change).unwrap().spec;
            assert_ne!(domain(&old).differences(&new).unwrap(), [], "{model}");
            assert_eq!(domain(&new).obstacles, [""; 0], "{model}");
            assert_eq!(domain_xml(&domain(&new).running_spec(&old), ""), domain_xml(&new, ""));
        }
    }
}

#[test]
fn format_is_new_exactly_if_the_first_cannot_hold_the_hardware() {
    let host = TestHost::new();
    let old = first_revision(&host, "linux");
    for (_, change) in single_changes() {
        let plan = host.change(&old, change.clone()).unwrap();
        let stored = json!(plan.spec).to_string();
        let new_keys = ["revision", "settings", "cd_port", "further_cds", "queues"];
        let has_new_key = new_keys.iter().any(|key| stored.contains(&format!("\"{key}\"")));
        assert_eq!(plan.spec.lowest_format() == HARDWARE_FORMAT, has_new_key, "{change}");
        assert_eq!(serde_json::from_str::<VmSpec>(&stored).unwrap(), plan.spec);
    }
}

#[test]
fn vm_of_revision_1_keeps_its_hardware_and_format_through_ordinary_changes() {
    let host = TestHost::new();
    for os in ["linux", "windows"] {
        let changes = json!({
            "cpu": "x86-64-v2-AES",
            "cores": 3,
            "add_disks": [{"storage": "nas"}],
            "add_nets": [{"network": "lan"}],
        });
        let spec = host.changed(&first_revision(&host, os), changes);
        assert_eq!(spec.lowest_format(), FIRST_FORMAT);
        assert_eq!(domain(&spec).running_spec(&spec), spec);
        assert_eq!(host.clone_vm(&spec, json!({})).unwrap().spec.lowest_format(), FIRST_FORMAT);
        for tuning in ["iothread", "native", "genid", "freePageReporting", "stimer"] {
            assert!(!domain_xml(&spec, "").contains(tuning), "{tuning}");
        }
    }
}

#[test]
fn upgrade_adds_the_tuning_and_moves_no_device() {
    let host = TestHost::new();
    let old = first_revision(&host, "windows");
    let new = host.change_live(&old, json!({"upgrade_hardware": true})).unwrap().spec;
    let pending = domain(&old).differences(&new).unwrap();
    let items: Vec<&str> = pending.iter().map(|change| change.item.as_str()).collect();
    assert_eq!(
        items,
        ["free_page_reporting", "generation_id", "hardware_revision", "hyperv", "pci_controllers"]
    );

    let again = host.change(&new, json!({"upgrade_hardware": true})).unwrap();
    assert_eq!(again.spec, new);
    assert!(again.warnings[0].contains("already has"));
}

fn host_with_machine(machine: &str) -> TestHost {
    let mut host = TestHost::new();
    host.capabilities.machines.push(machine.to_owned());
    host
}

/// virtnbdbackup 254: the end of a backup crashed the VM.
#[test]
fn disks_use_io_threads_only_from_qemu_9_on() {
    let newer = host_with_machine("pc-q35-10.0").spec(json!({}));
    for (machine, is_used) in [
        ("pc-q35-8.2", false),
        ("pc-q35-noble", false),
        ("pc-q35-rhel9.4.0", false),
        ("pc-q35-9.0", true),
        ("pc-q35-rhel9.6.0", true),
        ("pc-q35-rhel10.0.0", true),
    ] {
        let host = host_with_machine(machine);
        let changed = host.changed(&newer, json!({"onboot": true}));
        for spec in [host.spec(json!({})), changed] {
            assert_eq!(domain_xml(&spec, "").contains("iothread='1'"), is_used, "{machine}");
            assert_eq!(domain(&spec).running_spec(&spec).platform, spec.platform, "{machine}");
        }
        assert!(!first_revision(&host, "linux").has_new_hardware());
    }
}

#[test]
fn new_vm_has_io_threads_native_io_and_free_page_reporting() {
    let disks =
        json!([{"storage": "nas"}, {"storage": "nas", "bus": "scsi", "cache": "writeback"}]);
    let mut spec = host_with_machine("pc-q35-10.0").spec(json!({"disks": disks}));
    spec.disks[0].chain.size = ByteSize::gib(1024);
    let xml = domain_xml(&spec, "");
    let expected = [
        ("iothreads", "2"),
        ("devices/disk/driver@io", "native"),
        ("devices/disk/driver@iothread", "1"),
        ("devices/disk/driver/metadata_cache/max_size", "134217728"),
        ("devices/controller/driver@iothread", "2"),
        ("devices/memballoon@freePageReporting", "on"),
    ];
    assert_values(&xml, &expected);
    // libvirt refuses native I/O with the page cache, and would fill the gap with an LSI controller.
    assert_eq!(xml.matches("native").count(), 1);
    assert_eq!(xml.matches("model='virtio-scsi'").count(), 2);
}

#[test]
fn windows_with_a_driver_cd_has_virtio_devices_and_synthetic_timers() {
    let options = json!({"os": "windows", "iso": "nas/setup.iso", "drivers": "nas/virtio.iso"});
    let spec = new_spec(options);
    let images: Vec<String> = spec.cd_images().map(|image| image.label()).collect();
    assert_eq!(images, ["nas/setup.iso", "nas/virtio.iso"]);
    let expected = [
        ("devices/disk/target@bus", "scsi"),
        ("devices/interface/model@type", "virtio"),
        ("features/hyperv/stimer@state", "on"),
        ("features/hyperv/ipi@state", "on"),
    ];
    assert_values(&domain_xml(&spec, ""), &expected);
}

#[test]
fn enlightenment_that_the_host_lacks_is_left_out_with_those_that_need_it() {
    let mut host = TestHost::new();
    host.capabilities.enlightenments =
        ["relaxed", "vapic", "vpindex", "stimer"].map(String::from).into();
    let spec = host.spec(json!({"os": "windows"}));
    assert_eq!(spec.platform.hyperv().to_string(), "relaxed,vapic,spinlocks,time,vpindex");
    let change = json!({"hardware": {"hyperv": "vpindex,ipi"}});
    assert_refused(host.change(&spec, change), "lacks Hyper-V's ipi");
}

/// terraform-provider-proxmox 2172: the other disks moved when one was removed.
#[test]
fn adding_and_removing_devices_moves_no_other() {
    let host = TestHost::new();
    let scsi = json!({"storage": "nas", "bus": "scsi"});
    let old = host.spec(json!({"disks": [scsi, scsi, scsi]}));
    let changes = json!({
        "remove_disks": ["disk1"],
        "add_disks": [{"storage": "nas", "bus": "sata", "port": 9}],
        "hardware": {"watchdog": "reset", "sound": "ich9"},
    });
    let new = host.changed(&old, changes);

    assert_eq!(new.disks[1], old.disks[2]);
    let mut addresses = new.platform.settings.pci_addresses.0.clone();
    assert_eq!(addresses.len(), old.platform.settings.pci_addresses.0.len() + 3);
    addresses.retain(|device, _| old.platform.settings.pci_addresses.0.contains_key(device));
    assert_eq!(addresses, old.platform.settings.pci_addresses.0);
}

#[test]
fn cd_drive_gives_way_to_a_disk_on_its_port() {
    let disks = json!([{"storage": "nas", "bus": "sata", "port": 0}]);
    let vm = new_spec(json!({"disks": disks})).to_details();
    assert_eq!(vm.disks[0].port, Some(0));
    assert_eq!(vm.cds[0].port, 1);
}

#[test]
fn change_of_chipset_moves_what_the_new_one_cannot_have() {
    let host = TestHost::new();
    let options = json!({
        "hardware": {"machine": "pc-i440fx-7.2+pve1"},
        "disks": [{"storage": "nas", "bus": "sata", "port": 0}, {"storage": "nas", "bus": "ide"}],
        "nets": [{"network": "lan", "address": "00:1f.0"}],
        "cds": [{}],
    });
    let old = host.spec(options);
    let mut change = json!({"hardware": {"machine": "q35"}});
    assert_refused(host.change(&old, change.clone()), "disk1 is on IDE");

    change["set_disks"] = json!([{"disk": "disk1", "to": {"bus": "sata"}}]);
    let vm = host.changed(&old, change).to_details();
    assert!(vm.cds.iter().all(|cd| cd.bus == "sata"));
    assert_eq!(vm.nets[0].address.unwrap().to_string(), "00:08.0");
}

#[test]
fn level_is_qemu64_with_flags_and_a_flag_can_override_it() {
    let mut host = TestHost::new();
    host.capabilities.cpus.push("x86-64-v3".to_owned());
    let spec = host.spec(json!({"cpu": "X86-64-v3", "hardware": {"cpu_flags": "+pcid"}}));
    assert_eq!(domain(&spec).platform.cpu.as_str(), "x86-64-v3");
    assert_eq!(domain(&spec).platform.settings.cpu_flags.to_string(), "+pcid");
    assert_refused(host.create(json!({"cpu": "x86-64-v4"})), "cannot run");

    let spec = host.changed(&spec, json!({"hardware": {"cpu_flags": "-avx2"}}));
    let xml = domain_xml(&spec, "");
    assert_values(&xml, &[("cpu/model", "qemu64"), ("cpu/feature@policy", "disable")]);
    assert_eq!(xml.matches("'avx2'").count(), 1);
}

#[test]
fn numa_nodes_add_up_to_the_memory_and_the_cores() {
    let hardware = json!({"sockets": 3, "numa": true});
    let spec = new_spec(json!({"memory": 100 << 20, "hardware": hardware}));
    let xml = domain_xml(&spec, "");
    let document = parse(&xml).unwrap();
    let cells = select(document.root_element(), "cpu/numa/cell");
    let attribute =
        |name| cells.iter().map(|cell| cell.attribute(name).unwrap()).collect::<Vec<_>>();
    assert_eq!(attribute("memory"), ["34", "33", "33"]);
    assert_eq!(attribute("cpus"), ["0-0", "1-1", "2-2"]);
}

#[test]
fn only_a_vm_that_needs_them_gets_wider_addresses() {
    let mut spec = first_revision(&TestHost::new(), "linux");
    spec.platform.memory = ByteSize::gib(990);
    assert!(!domain_xml(&spec, "").contains("maxphysaddr"));
    spec.platform.memory = ByteSize::gib(1024);
    assert_values(&domain_xml(&spec, ""), &[("cpu/maxphysaddr@bits", "42")]);
}

#[test]
fn firmware_changes_only_while_stopped_and_never_reuses_its_variables() {
    let host = TestHost::new();
    let old = host.spec(json!({"firmware": "uefi", "hardware": {"firmware_size": "2m"}}));
    assert_values(&domain_xml(&old, ""), &[("os/loader", "/usr/share/OVMF/OVMF_CODE.fd")]);

    let same = json!({"firmware": "uefi", "hardware": {"firmware_size": "2m"}});
    assert_eq!(host.change_live(&old, same).unwrap().spec, old);

    let larger = json!({"hardware": {"firmware_size": "4m"}});
    assert_refused(host.change_live(&old, larger.clone()), "stop it");
    assert_refused(host.change_live(&old, json!({"hardware": {"tpm": "tis"}})), "stop it");
    let new = host.changed(&old, larger);
    assert_eq!(json!(new.to_details().hardware.firmware_size), "4m");
    assert_ne!(new.platform.nvram, old.platform.nvram);
}

#[test]
fn firmware_state_is_kept_if_it_is_protected_or_its_size_is_unknown() {
    let host = TestHost::new();
    let mut spec = host.spec(json!({"os": "windows"}));
    let size = json!({"hardware": {"firmware_size": "4m"}});
    assert_refused(host.change(&spec, size), "is unknown");

    spec.protection = true;
    for change in [json!({"firmware": "bios"}), json!({"hardware": {"tpm": "none"}})] {
        assert_refused(host.change(&spec, change), "is protected");
    }
}

#[test]
fn no_device_is_given_an_address_that_the_request_names() {
    let disk = json!({"storage": "nas"});
    let nets = json!([{"network": "lan", "address": "00:12.0"}]);
    let spec = new_spec(json!({"disks": [disk, disk, disk], "nets": nets}));
    assert_eq!(spec.disks[2].address, Some([0, 0x13, 0]));
}

#[test]
fn long_serial_number_cannot_move_to_a_bus_that_cuts_it() {
    let host = TestHost::new();
    let disk = json!({"storage": "nas", "bus": "scsi", "serial": "x".repeat(36)});
    let spec = host.spec(json!({"disks": [disk]}));
    let change = json!({"set_disks": [{"disk": "disk0", "to": {"bus": "virtio"}}]});
    assert_refused(host.change(&spec, change), "only 20 characters");
}

#[test]
fn flag_that_is_added_to_a_running_host_model_is_pending() {
    let mut host = TestHost::new();
    host.capabilities.cpus.push("host-model".to_owned());
    let spec = host.spec(json!({"cpu": "host-model"}));
    let expanded = json!({"cpu": "Westmere", "hardware": {"cpu_flags": "+hypervisor,+pcid"}});
    let running = domain(&host.changed(&spec, expanded));
    assert_eq!(running.differences(&spec).unwrap(), []);

    let changed = host.change_live(&spec, json!({"hardware": {"cpu_flags": "-pcid"}})).unwrap();
    assert_eq!(running.differences(&changed.spec).unwrap()[0].item.as_str(), "cpu_flags");
}

#[test]
fn settings_that_a_spec_would_drop_are_obstacles() {
    let xml = "<domain><vcpu>2</vcpu><cpu><maxphysaddr mode='passthrough'/><numa>
        <cell cpus='0' memory='1048576'/><cell cpus='1' memory='4194304'/></numa></cpu><devices>
        <interface type='bridge'><driver name='vhost' rx_queue_size='1024'/></interface>
        <graphics type='spice' defaultMode='secure'><clipboard copypaste='no'/></graphics>
        </devices></domain>";
    assert_eq!(
        Domain::parse(xml).unwrap().obstacles.join(" "),
        "<graphics>[defaultMode] <graphics><clipboard> <interface><driver>[rx_queue_size] \
         <cpu><numa> <cpu><maxphysaddr>"
    );
}

#[test]
fn contradictory_settings_are_refused_at_their_field() {
    let mut host = TestHost::new();
    host.capabilities.processor.flags.insert("pcid".to_owned());
    host.capabilities.displays = vec!["vga".to_owned(), "cirrus".to_owned()];
    let setting = |hardware: Value| json!({"cores": 3, "hardware": hardware});
    let disk = |mut disk: Value| {
        disk["storage"] = json!("nas");
        json!({"disks": [{"storage": "nas", "bus": "scsi"}, disk]})
    };
    let card = |mut card: Value| {
        card["network"] = json!("lan");
        json!({"nets": [card]})
    };
    let cases = [
        ("sockets", setting(json!({"sockets": 2}))),
        ("sockets", setting(json!({"threads": 0}))),
        ("machine", setting(json!({"machine": "pc-q35-99.0"}))),
        ("cpu", json!({"cpu": "host", "hardware": {"kvm": false}})),
        ("cpu_flags", setting(json!({"cpu_flags": "+avx512f"}))),
        ("hyperv", setting(json!({"hyperv": "stimer"}))),
        ("min_memory", setting(json!({"min_memory": 3_u64 << 30}))),
        ("balloon", setting(json!({"balloon": false, "min_memory": 1 << 30}))),
        ("firmware", json!({"os": "windows", "hardware": {"machine": "i440fx"}})),
        ("firmware_size", setting(json!({"firmware_size": "2m"}))),
        ("display", setting(json!({"display": "qxl"}))),
        ("display_memory", setting(json!({"display_memory": 48}))),
        ("display_memory", setting(json!({"display": "cirrus", "display_memory": 32}))),
        ("display_memory", setting(json!({"display_memory": 1024}))),
        ("display_memory", setting(json!({"display": "bochs", "display_memory": 2}))),
        ("min_memory", setting(json!({"min_memory": 1 << 20}))),
        ("sockets", setting(json!({"sockets": 0}))),
        ("usb_redirection", setting(json!({"usb_redirection": 1}))),
        ("pci_addresses", setting(json!({"pci_addresses": "sound=00:1b.0"}))),
        ("pci_controllers", setting(json!({"pci_controllers": "pcie-root-port=00:02.1"}))),
        ("hardware_revision", json!({"hardware_revision": 3})),
        ("port", disk(json!({"port": 0}))),
        ("port", disk(json!({"port": 31}))),
        ("port", disk(json!({"bus": "virtio", "port": 1}))),
        ("bus", disk(json!({"bus": "ide"}))),
        ("ssd", disk(json!({"bus": "virtio", "ssd": true}))),
        ("serial", disk(json!({"serial": "a'b"}))),
        ("serial", disk(json!({"bus": "sata", "serial": "x".repeat(21)}))),
        ("disk_address", disk(json!({"address": "00:1a.0"}))),
        ("queues", card(json!({"model": "e1000", "queues": 2}))),
        (
            "net_address",
            json!({"nets": [{"network": "lan", "address": "00:09.0"}, {"network": "lan", "address": "00:09.0"}]}),
        ),
        ("net_address", card(json!({"address": "00:1f.3"}))),
        ("net_address", card(json!({"address": "01:01.0"}))),
        ("cd_bus", json!({"cds": [{"bus": "virtio"}]})),
    ];
    for (field, options) in cases {
        let error = host.create(options.clone()).expect_err(&options.to_string());
        assert_eq!(error.field.as_deref(), Some(field), "{options}: {error}");
    }
    assert_refused(host.create(json!({"cds": [{}, {}, {}, {}]})), "at most 4");
    assert_refused(host.create(setting(json!({"cpu_flags": "-unknown"}))), "does not know");
}

#[test]
fn setting_without_an_effect_says_so() {
    let host = TestHost::new();
    let warnings = |hardware| host.create(json!({"hardware": hardware})).unwrap().warnings.concat();
    assert!(warnings(json!({"sound": "ich9"})).contains("without SPICE"));
    assert!(warnings(json!({"kvm": false, "hyperv": "relaxed"})).contains("no effect"));

    let mut spec = host.spec(json!({}));
    spec.disks[0].is_direct = false;
    let change = json!({"set_disks": [{"disk": "disk0", "to": {"cache": "directsync"}}]});
    let plan = host.change(&spec, change).unwrap();
    assert!(plan.warnings[0].contains("its cache mode is writethrough"));
}

#[test]
fn other_number_of_cores_does_not_change_the_chosen_sockets() {
    let host = TestHost::new();
    let old = host.spec(json!({"cores": 2, "hardware": {"sockets": 2}}));
    assert_refused(host.change(&old, json!({"cores": 3})), "sockets");

    let old = host.spec(json!({"hardware_revision": 1, "cores": 2, "hardware": {"sockets": 2}}));
    let plan = host.change(&old, json!({"cores": 3})).unwrap();
    assert!(plan.warnings.concat().contains("sockets becomes 3"));
}

#[test]
fn machine_type_without_support_for_a_generation_id_gets_none() {
    let host = TestHost::new();
    let mut old = first_revision(&host, "linux");
    old.platform.machine = "pc-q35-2.10".to_owned();
    let mut upgrade = json!({"upgrade_hardware": true});
    host.change(&old, upgrade.clone()).unwrap();

    old.platform.machine = "pc-q35-2.4".to_owned();
    assert_refused(host.change(&old, upgrade.clone()), "--generation-id none");
    upgrade["hardware"] = json!({"generation_id": "none"});
    host.change(&old, upgrade).unwrap();
}

#[test]
fn firmware_of_an_unknown_size_asks_for_a_start_only_if_that_can_show_it() {
    let host = TestHost::new();
    let resize = |spec: &VmSpec| {
        let changes = json!({"hardware": {"firmware_size": "4m"}});
        host.change(spec, changes).unwrap_err().message
    };
    assert!(resize(&host.spec(json!({"firmware": "uefi"}))).contains("start the VM once"));

    let mut pinned = host.spec(json!({"firmware": "uefi", "hardware": {"firmware_size": "2m"}}));
    pinned.platform.loader.as_mut().unwrap().path = "/usr/share/edk2/ovmf/OVMF_CODE.fd".to_owned();
    assert!(!resize(&pinned).contains("start the VM once"));
}
