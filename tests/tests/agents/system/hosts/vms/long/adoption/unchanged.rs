//! The default VM of each program keeps its hardware without a question, and can be given back.

use peerage_tests::hosts::Host;

use super::{TERRAFORM, VAGRANT, adoption_site, create_overlay, define, virt_install};
use crate::system::hosts::vms::site::{hardware, prints, refuses, remains, run};

/// Returns QEMU's devices with their properties, without the names that only the host sees, and then
/// its machine, processors, clock and firmware. The boot menu is off by default, and emulation
/// ignores Hyper-V's enlightenments.
fn emulated_hardware(host: &Host, name: &str) -> String {
    run(
        host,
        &format!(
            "virsh -q start {name} --paused
            virsh qemu-monitor-command {name} --hmp info qtree |
                sed -E 's/, id \".*//; /(drive|netdev|write-cache|audiodev) = /d'
            tr '\\0' '\\n' </proc/$(cat /run/libvirt/qemu/{name}.pid)/cmdline >/srv/arguments
            grep -A1 -xE -- '-(machine|cpu|rtc|global|boot|uuid|m)' /srv/arguments |
                sed -E 's/menu=off,|,hv-[^,]*//g'
            grep -oE '/[^\"]*[.]fd|sockets=[0-9]+' /srv/arguments; virsh -q destroy {name}"
        ),
    )
}

fn assert_adopted_unchanged(host: &Host, name: &str) {
    let before = emulated_hardware(host, name);
    let definition = run(host, &format!("virsh dumpxml {name}"));
    let files = remains(host);

    run(host, &format!("peerage guest adopt {name}"));
    let after = emulated_hardware(host, name);
    let mismatch = before.lines().zip(after.lines()).find(|(before, after)| before != after);
    assert!(before == after, "{name}: {mismatch:?}");
    let warnings = hardware(host, name)["warnings"].to_string();
    assert!(!warnings.contains("outside of peerage"), "{warnings}");

    run(host, &format!("peerage guest adopt {name} --undo"));
    assert_eq!(run(host, &format!("virsh dumpxml {name}")), definition);
    assert_eq!(remains(host), files);
    refuses(host, &format!("peerage guest adopt {name} --undo"), "nothing to undo");
}

#[test]
fn vms_of_virt_install_keep_their_hardware() {
    let Some(site) = adoption_site(1) else { return };
    let host = &site[0];
    for (name, options) in [
        ("desktop", "--osinfo debian11 --graphics spice"),
        ("headless", "--osinfo debian11 --graphics none"),
        ("cockpit", "--osinfo debian11 --graphics spice,listen=::1 --graphics vnc"),
        ("windows", "--osinfo win11 --graphics spice --disk /srv/cd.iso,device=cdrom"),
        ("generic", "--osinfo generic --graphics spice --controller scsi,model=virtio-scsi"),
        ("uefi", "--osinfo debian11 --graphics vnc --machine pc --boot uefi"),
    ] {
        create_overlay(host, name);
        virt_install(host, name, options);
        assert_adopted_unchanged(host, name);
    }
}

/// terraform-provider-libvirt 920: a qcow2 volume became raw. CloudStack 11737: a VM that was given
/// back could not be imported again.
#[test]
fn vms_of_terraform_and_vagrant_keep_their_hardware() {
    let Some(site) = adoption_site(1) else { return };
    let host = &site[0];
    let metadata = "<metadata xmlns:a='urn:a'><a:vm><a:id b='c'/></a:vm></metadata><os>";
    for (name, xml) in [("terraform", TERRAFORM), ("vagrant", &VAGRANT.replace("<os>", metadata))] {
        create_overlay(host, name);
        define(host, name, xml);
        assert_adopted_unchanged(host, name);
        prints(host, &format!("peerage guest adopt {name}; virsh dumpxml {name}"), "base.qcow2");
    }
}

#[test]
fn vm_that_has_changed_is_given_back_as_it_is_now() {
    let Some(site) = adoption_site(1) else { return };
    let host = &site[0];
    create_overlay(host, "a");
    define(host, "a", VAGRANT);
    run(
        host,
        "peerage guest adopt a; peerage guest set a --add-disk san:4M --user ada; virsh start a
        peerage guest backup a; peerage guest snapshot add a first",
    );

    let undo = "peerage guest adopt a --undo";
    refuses(host, undo, "snapshot remove");
    run(host, "peerage guest snapshot remove a first --yes");
    refuses(host, undo, "virsh detach-disk a vdz --config");
    run(host, "virsh detach-disk a vdz --config");
    prints(host, undo, "keeps its current definition");
    prints(host, "cat /var/lib/peerage-vms/*.original.xml", "ua-box-volume-0");

    run(host, "virsh destroy a");
    assert!(!run(host, "qemu-img info /srv/pool/a.qcow2").contains("bitmaps"));
    assert_eq!(run(host, "ls -A /mnt/san/images/*"), "disk1.qcow2");
    prints(host, "virsh start a; virsh domblklist a", "disk1.qcow2");
}
