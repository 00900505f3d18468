//! Definitions that emulation cannot start, and those that root brings by an adoption.

use std::fs;

use peerage_tests::hosts::Host;
use peerage_vm::render::domain_xml;
use peerage_vm::spec::VmSpec;
use serde_json::{Value, json};

use super::{qemu_arguments, settled_details};
use crate::system::hosts::vms::backup_site::backup_site;
use crate::system::hosts::vms::migration_site::migration_site;
use crate::system::hosts::vms::site::{prints, refuses, run, try_run};

/// Returns the definition that a VM would have on a host with KVM.
pub(super) fn definition_with_kvm(host: &Host, name: &str, change: fn(&mut Value)) -> String {
    let record = run(host, &format!("cat /var/lib/peerage-vms/$(virsh domuuid {name}).json"));
    let mut spec = serde_json::from_str::<Value>(&record).unwrap()["spec"].take();
    spec["platform"]["kvm"] = json!(true);
    change(&mut spec["platform"]);
    domain_xml(&serde_json::from_value::<VmSpec>(spec).unwrap(), "/srv/seed")
}

/// Defines a domain as emulated, after libvirt has checked it against its schema.
fn define_validated(host: &Host, xml: &str) -> (i32, String) {
    fs::write(host.path("/srv/domain.xml"), xml.replace("type='kvm'", "type='qemu'")).unwrap();
    try_run(host, "virsh define --validate /srv/domain.xml")
}

#[test]
fn definitions_for_kvm_satisfy_the_schema_of_libvirt() {
    let Some(site) = migration_site(1) else { return };
    let host = &site[0];
    let enlightenments = "relaxed,vapic,spinlocks,time,vpindex,runtime,synic,stimer,stimer_direct,\
        reset,frequencies,reenlightenment,tlbflush,ipi,evmcs,avic,vendor_id=Acme";
    run(
        host,
        &format!(
            "peerage image add san /srv/cd.iso; small='--memory 64M --cores 1 --net backend'
            peerage guest create linux $small --disk san:300G --hardware-revision 2
            peerage guest create windows $small --disk san:8M --os windows --drivers san/cd.iso
            peerage guest create all $small --disk san:8M,bus=sata,ssd=1,serial=A --hide-kvm 1 \
                --hyperv {enlightenments} --numa 1 --cpu-flags -aes --spice 1 --sound ich9 \
                --usb-redirection 2 --watchdog reset --smbios serial=A,chassis-asset=B"
        ),
    );

    let changes: [fn(&mut Value); 3] = [
        |_| {},
        |platform| platform["cpu"] = json!("host"),
        |platform| platform["memory"] = json!(1_u64 << 40),
    ];
    for name in ["linux", "windows", "all"] {
        for change in changes {
            let xml = definition_with_kvm(host, name, change);
            let (code, output) = define_validated(host, &xml);
            assert_eq!(code, 0, "{output}\n{xml}");
        }
    }
    prints(host, "virsh dumpxml windows", "<stimer state='on'/>");
    prints(host, "virsh dumpxml linux", "<metadata_cache>");

    let misspelled = definition_with_kvm(host, "windows", |_| {}).replace("synic", "cynic");
    assert!(define_validated(host, &misspelled).1.contains("schema"));
}

/// virtnbdbackup 254: with an I/O thread, the end of a backup crashed QEMU before 9.0.
#[test]
fn backup_does_not_crash_a_vm_that_was_adopted_with_an_io_thread() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    let xml = DESKTOP.replace("PASSWORD", "").replace("'qcow2'/>", "'qcow2' iothread='1'/>");
    let xml = xml.replace("dev='sda' bus='sata'", "dev='vda' bus='virtio'");
    fs::write(host.path("/srv/desktop.xml"), xml).unwrap();
    run(host, "virsh define /srv/desktop.xml; virsh start desktop");
    host.wait_for_guest("libvirt", "desktop", |guest| guest["state"] == "running");
    run(host, "peerage guest adopt desktop");

    let backup = "peerage guest backup desktop --storage san";
    if !run(host, "qemu-system-x86_64 -machine help").contains("pc-q35-9.0") {
        refuses(host, backup, "stop the VM and start it again");
        run(host, "peerage guest kill desktop; peerage guest start desktop");
    }
    run(host, backup);
    prints(host, backup, "incremental");
    assert_eq!(run(host, "virsh domstate desktop"), "running");
}

/// The devices of a desktop that virt-manager has made, with SPICE on a port.
const DESKTOP: &str = "<domain type='qemu'><name>desktop</name><genid/>
    <memory unit='MiB'>64</memory><vcpu>2</vcpu><iothreads>1</iothreads>
    <os><type machine='q35'>hvm</type></os><features><acpi/></features>
    <cpu><model>Nehalem</model><feature policy='require' name='aes'/></cpu><devices>
    <disk type='file'><driver type='qcow2'/><source file='/srv/boot.qcow2'/>
        <target dev='sda' bus='sata'/><serial>A1</serial></disk>
    <disk type='file' device='cdrom'><target dev='sdb' bus='sata'/></disk>
    <disk type='file' device='cdrom'><target dev='sdc' bus='sata'/></disk>
    <controller type='usb' model='qemu-xhci' ports='15'/>
    <interface type='bridge'><source bridge='backend'/><model type='virtio'/><driver queues='2'/>
        <mtu size='1450'/></interface>
    <channel type='spicevmc'><target type='virtio' name='com.redhat.spice.0'/></channel>
    <graphics type='spice' autoport='yes' listen='127.0.0.1' PASSWORD/><sound model='ich9'/>
    <video><model type='qxl'/></video><redirdev bus='usb' type='spicevmc'/>
    </devices></domain>";

#[test]
fn adopted_desktop_keeps_its_devices_and_its_spice_port() {
    let Some(site) = migration_site(2) else { return };
    let host = &site[0];
    let define = |password: &str| {
        fs::write(host.path("/srv/desktop.xml"), DESKTOP.replace("PASSWORD", password)).unwrap();
        run(host, "virsh undefine desktop || true; virsh define /srv/desktop.xml");
        let id = run(host, "virsh domuuid desktop");
        host.wait_for_guest("libvirt", "desktop", |guest| guest["key"] == id);
    };
    // The port would stay open without its password.
    define("passwd='secret'");
    refuses(host, "peerage guest adopt desktop", "<graphics>[passwd]");

    define("");
    let devices =
        "virsh qemu-monitor-command desktop --hmp info pci | grep -o 'PCI device .*' | sort";
    run(host, "virsh start desktop");
    let before = run(host, devices);
    let card = "virsh dumpxml desktop | sed -n '/<interface/,/<.interface/p' | grep address";
    let addresses = run(host, card);

    run(host, "virsh destroy desktop; peerage guest adopt desktop; virsh start desktop");
    let details = settled_details(host, "desktop");
    assert_eq!(details["spice_port"], "listen=127.0.0.1,port=auto");
    assert_eq!(details["disks"][0]["port"], 0);
    assert_eq!(run(host, card), addresses);
    let after = run(host, devices);
    assert!(before.lines().all(|device| after.contains(device)), "{before}\n{after}");
    assert!(qemu_arguments(host, "desktop").contains("sockets=2"));
    prints(host, "ss -Htlnp", "qemu");

    prints(host, "peerage guest migrate pve-1/desktop pve-2 --storage san", "no port");
    refuses(&site[1], "ss -Htlnp | grep -c qemu", "0");
}

#[test]
fn snapshot_with_a_closed_spice_port_rolls_back_once_root_has_opened_it_again() {
    let Some(site) = migration_site(1) else { return };
    let host = &site[0];
    fs::write(host.path("/srv/desktop.xml"), DESKTOP.replace("PASSWORD", "")).unwrap();
    run(host, "virsh define /srv/desktop.xml");
    host.wait_for_guest("libvirt", "desktop", |guest| guest["state"] == "stopped");
    run(
        host,
        "peerage guest adopt desktop; virsh dumpxml desktop >/srv/open.xml
        peerage guest start desktop; peerage guest snapshot add desktop open --memory
        peerage guest set desktop --spice false --usb-redirection 0
        peerage guest snapshot add desktop pending --memory; peerage guest kill desktop",
    );
    refuses(host, "peerage guest snapshot rollback desktop pending --yes", "SPICE port");

    let rollback = "peerage guest snapshot rollback desktop open --yes";
    refuses(host, rollback, "add that port with `virsh edit`, and run `peerage guest adopt`");
    run(host, "virsh define /srv/open.xml; peerage guest adopt desktop");
    run(host, rollback);
    prints(host, "ss -Htlnp", "qemu");
    run(host, "peerage guest snapshot rollback desktop pending --yes");
}
