//! Tests of the hardware that a VM of Proxmox VE gets.

use peerage_guest::vm::import::ImportOptions;
use peerage_guest::vm::import::pve_config::PveConfig;
use peerage_guest::vm::{Firmware, VmId};
use serde_json::{Value, json};

use super::fixtures::{TestHost, assert_refused, assert_values, domain};
use crate::Result;
use crate::import::pve::{PveSource, translate};
use crate::plan::{ImportPlan, plan_import};
use crate::render::domain_xml;

const UUID: &str = "3dd750ce-d910-44d0-9493-525c0be4e687";
const BASE: &str = "name: web\ncpu: host\nostype: l26\nscsihw: virtio-scsi-single
scsi0: local:vm-100-disk-0,iothread=1,size=1G\nnet0: virtio=BC:24:11:00:00:01,bridge=vmbr0
smbios1: uuid=3DD750CE-D910-44D0-9493-525C0BE4E687\n";

pub(super) fn options(more: Value) -> ImportOptions {
    let mut all = json!({"storage": "nas", "nets": [{"to": "trunk"}]});
    all.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    serde_json::from_value(all).unwrap()
}

fn import_with(lines: &str, more: Value) -> Result<ImportPlan> {
    let config = format!("{BASE}{lines}");
    let volumes = PveConfig::parse(&config)?.volumes();
    let present = volumes.into_iter().filter(|(_, volume)| volume != "local:absent");
    let sizes = present.map(|(key, _)| (key, (1 << 30) + 512)).collect();
    let options = options(more);
    let vm = translate(&PveSource { config, sizes, ..PveSource::default() }, &options.drop)?;
    let id = vm.summary.uuid.clone().unwrap_or(VmId::from_random(1));
    let imported = plan_import(&TestHost::new(), &vm, &id, &options)?;

    // Otherwise the VM would seem to be edited with virsh.
    let spec = &imported.plan.spec;
    assert_eq!(domain(spec).differences(spec).unwrap(), [], "{lines}");
    assert_eq!(domain(spec).obstacles, [""; 0], "{lines}");
    Ok(imported)
}

fn import(lines: &str) -> ImportPlan {
    import_with(lines, json!({})).unwrap()
}

#[test]
fn start_order_is_kept() {
    let ImportPlan { plan, differences, .. } = import("startup: order=2,up=30,down=60");
    assert_eq!(plan.spec.startup.to_string(), "order=2,up=30,down=60");
    assert_eq!(differences, []);
}

#[test]
fn default_vm_has_no_difference_and_keeps_its_ids() {
    let ImportPlan { plan, differences, .. } =
        import("ide2: none,media=cdrom\nboot: order=ide2;scsi0;net0");
    assert_eq!(differences, []);
    assert_eq!(plan.spec.disks[0].chain.size.0, (1 << 30) + 512);
    assert_eq!(plan.spec.boot, ["cdrom", "disk0", "net0"]);
    assert_eq!(plan.spec.nics[0].address, Some([0, 18, 0]));
    let expected = [
        ("uuid", UUID),
        ("devices/disk/serial", "drive-scsi0"),
        ("devices/interface/mac@address", "bc:24:11:00:00:01"),
    ];
    assert_values(&domain_xml(&plan.spec, ""), &expected);
}

#[test]
fn each_setting_that_is_not_kept_is_listed() {
    let settings = [
        ("net1: virtio=BC:24:11:00:00:02,bridge=a,rate=1", true),
        ("net1: virtio=BC:24:11:00:00:02,bridge=a,link_down=1", true),
        ("net1: virtio=BC:24:11:00:00:02,bridge=a,trunks=2;3", true),
        ("net1: virtio=BC:24:11:00:00:02,bridge=a,mtu=9000", true),
        ("net1: virtio=FE:24:11:00:00:02,bridge=a", true),
        ("scsi1: local:absent,backup=0", true),
        ("scsi1: local:a,wwn=0x5000c50015ea71ac", true),
        ("scsi1: local:a,serial=A1", true),
        ("sata0: local:a,serial=a%3D", true),
        ("sata0: /dev/sda", true),
        ("sata9: local:a", true),
        ("virtio0: local:a,ro=1", true),
        ("ide2: /etc/shadow,media=cdrom", true),
        ("serial0: /dev/ttyS0", true),
        ("hostpci0: 01:00", true),
        ("usb0: host=1-2", true),
        ("tpmstate0: local:a", true),
        ("vga: qxl2", true),
        ("watchdog: action=debug", true),
        ("memory: 999999", true),
        ("machine: pc-i440fx-99.0+pve1", true),
        ("cpu: custom-mine", true),
        ("hookscript: local:snippets/a", true),
        ("from-the-future: 1", true),
        ("onboot: 1", false),
        ("startup: order=first", false),
        ("unused0: local:a", false),
        ("rng0: /dev/hwrng", false),
    ];
    for (line, needs_consent) in settings {
        let ImportPlan { plan, differences, .. } = import(line);
        let first = differences.first().expect(line);
        assert!(line.starts_with(&first.item) && first.needs_consent == needs_consent, "{first}");
        assert!(!plan.spec.onboot);
        let xml = domain_xml(&plan.spec, "").replace("/dev/urandom", "");
        assert!(!xml.contains("/dev/") && !xml.contains("/etc/"), "{xml}");
    }
}

#[test]
fn snapshots_and_pending_changes_do_not_override_the_settings() {
    let ImportPlan { plan, differences, .. } =
        import("#a%3A <b>%00\r\n#%C3%A9\r\n[PENDING]\ncores: 3\n[old]\n#then\nargs: -S\n");
    assert_eq!(plan.spec.platform.cores, 1);
    assert_eq!(plan.spec.description.as_deref(), Some("a: <b>\né"));
    assert_eq!(differences[0].removed, ["PENDING,old"]);
}

#[test]
fn obstacle_names_the_option_that_removes_it() {
    for (line, key) in [("args: -S", "args"), ("lock: clone", "lock"), ("cores: two", "cores")] {
        assert_refused(import_with(line, json!({})), &format!("--drop {key}"));
        import_with(line, json!({"drop": [key]})).unwrap();
    }
    assert_refused(import_with("", json!({"drop": ["arg"]})), "has no arg to drop");
    assert_refused(import_with("rootfs: local:a", json!({})), "container");

    let tagged = "net0: virtio=BC:24:11:00:00:02,bridge=a,tag=20";
    assert_eq!(import(tagged).plan.spec.nics[0].tag, Some(20));
    assert_refused(import_with(tagged, json!({"nets": [{"to": "lan"}]})), "tag=0");
    import_with(tagged, json!({"nets": [{"to": "lan", "tag": 0}]})).unwrap();
}

#[test]
fn windows_keeps_its_machine_version_firmware_and_smbios() {
    let windows = "ostype: win11\nmachine: q35\nbios: ovmf\nefidisk0: local:a,efitype=4m
tpmstate0: local:b,version=v2.0\nsmbios1: serial=YSxi,base64=1\nsockets: 2\ncores: 2\nmeta: creation-qemu=";
    for (created, pinned) in [("8.1.5", "pc-q35-5.1"), ("9.2.0", "pc-q35-9.2")] {
        let ImportPlan { plan, differences, .. } = import(&format!("{windows}{created}"));
        assert!(differences.iter().any(|difference| difference.removed == [pinned]));
        assert_eq!(plan.spec.platform.firmware, Firmware::UefiSecure);
        let expected = [
            ("clock@offset", "localtime"),
            ("devices/tpm@model", "tpm-tis"),
            ("sysinfo/system/entry", "a,b"),
            ("vcpu", "4"),
            ("features/hyperv/stimer@state", "on"),
        ];
        assert_values(&domain_xml(&plan.spec, ""), &expected);
    }
}

#[test]
fn host_device_keeps_its_port_even_if_it_is_left_out() {
    let lines =
        "machine: q35\nhostpci1: 01:00,pcie=1\nhostpci4: 02:00,pcie=1\nboot: order=hostpci1";
    let options = json!({"devices": {"hostpci1": "gpu"}, "drop": ["hostpci4"]});
    let spec = import_with(lines, options).unwrap().plan.spec;
    assert_eq!(spec.devices[0].address, [2, 0, 0]);
    assert_eq!(spec.boot, ["device-gpu"]);
    assert!(spec.platform.settings.pci_controllers.to_string().ends_with("pcie-root-port=00:10.0"));
    assert!(import_with("usb0: host=1-2", json!({"devices": {"usb0": "gpu"}})).is_err());
}

#[test]
fn cloud_init_is_kept_only_if_the_network_stays_the_same() {
    let drive = "ide2: local:vm-100-cloudinit,media=cdrom\nciuser: ada\ncipassword: $5$secret\n";
    let cases = [
        ("ipconfig0: ip=dhcp", true),
        ("ipconfig0: ip=10.0.0.5/24,gw=10.0.0.1\nnameserver: 10.0.0.2", true),
        ("ipconfig0: ip=10.0.0.5/24,gw=10.0.0.1", false),
        ("ipconfig0: ip=dhcp,ip6=fd00::5/64", false),
        ("ipconfig0: ip=dhcp\nnet1: virtio,bridge=a\nipconfig1: ip=10.1.0.5/24", false),
        ("searchdomain: example.org\ntemplate: 1", true),
    ];
    for (lines, is_kept) in cases {
        let ImportPlan { plan, differences, .. } = import(&format!("{drive}{lines}"));
        assert_eq!(plan.spec.cloud_init.is_some(), is_kept, "{lines}");
        let is_restored = json!(plan.spec.cloud_init)["is_restored"] == true;
        assert_eq!(is_restored, is_kept && !plan.spec.template);
        assert!(!json!(differences).to_string().contains("secret"));
    }
}

#[test]
fn vmid_comes_from_the_file_name_or_else_from_a_volume() {
    let config =
        PveConfig::parse("scsi0: local:900/base-900-disk-0.qcow2/101/vm-101-disk-0.qcow2").unwrap();
    let names = ["102.conf", "vzdump-qemu-103-2027_01_01-00_00_00.vma.zst", "renamed.vma"];
    assert_eq!(names.map(|name| config.vmid(name)), [Some(102), Some(103), Some(101)]);
}

#[test]
fn older_linux_guest_on_q35_gets_the_version_that_keeps_its_interface_names() {
    let pins_version = |lines: &str| {
        let differences = import(lines).differences;
        differences.iter().any(|difference| difference.added == ["pc-q35-6.0"])
    };
    assert!(pins_version("machine: q35"));
    assert!(pins_version("machine: q35\nmeta: creation-qemu=6.0.0"));
    assert!(!pins_version("machine: q35\nmeta: creation-qemu=6.1.0"));
    assert!(!pins_version("machine: q35\nostype: other"));
    assert!(!pins_version("machine: pc-q35-7.2"));

    // This host lacks that version.
    let differences = import("machine: q35").differences;
    let renaming = differences.iter().find(|difference| difference.effect.contains("enp6s18"));
    assert!(renaming.unwrap().needs_consent);
}

#[test]
fn memory_below_the_minimum_is_raised_with_consent() {
    let differences = import("memory: 16").differences;
    assert!(differences[0].needs_consent && differences[0].added == ["32 MiB"], "{differences:?}");
}

#[test]
fn machine_without_a_version_gets_the_newest_although_qemu_has_an_alias_of_that_name() {
    let mut host = TestHost::new();
    host.capabilities.machines.push("q35".to_owned());
    let source = PveSource { config: "machine: q35".to_owned(), ..PveSource::default() };
    let vm = translate(&source, &[]).unwrap();
    let imported = plan_import(&host, &vm, &VmId::from_random(1), &options(json!({}))).unwrap();
    assert_eq!(imported.plan.spec.platform.machine, "pc-q35-7.2");
}

#[test]
fn filtered_vm_arrives_filtered_with_its_rules_on_the_right_cards() {
    let config = format!("{BASE}net9: virtio=BC:24:11:00:00:02,bridge=a,firewall=1");
    let import = |firewall: Option<&str>| {
        let source = PveSource {
            config: config.clone(),
            firewall: firewall.map(str::to_owned),
            sizes: [("scsi0".to_owned(), 1 << 30)].into(),
            ..PveSource::default()
        };
        plan_import(
            &TestHost::new(),
            &translate(&source, &[]).unwrap(),
            &UUID.parse().unwrap(),
            &options(json!({})),
        )
        .unwrap()
    };

    let rules = "\u{feff}[OPTIONS]\r\nenable: 1\r\n[RULES]\r\nIN SSH(ACCEPT) -i net9\r\nIN ACCEPT -sport 53\r\n";
    let ImportPlan { plan, differences, rules } = import(Some(rules));
    assert!(plan.spec.firewall.enabled);
    let rules = Vec::from_iter(rules.iter().map(ToString::to_string));
    assert_eq!(rules, ["allow in any on net0", "allow out any on net0", "allow in ssh on net1"]);
    assert!(
        differences
            .iter()
            .any(|lost| lost.needs_consent && lost.removed == ["IN ACCEPT -sport 53"])
    );

    assert!(import(None).plan.spec.firewall.enabled);
    assert!(!import(Some("")).plan.spec.firewall.enabled);
}
