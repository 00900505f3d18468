//! One import from each kind of source, on real libvirt. `long::imports` has the rest.

use std::fs;

use peerage_vm::archive::samples;

use super::import_site::{IMPORT, UUID, compare_and_remove, config, pack, write_vma};
use super::migration_site::wait_for_counter;
use super::site::{console, hardware, prints, refuses, remains, run, vm_site};

#[test]
fn vm_is_imported_from_a_vzdump_archive_an_ova_and_a_configuration() {
    let Some(site) = vm_site(1) else { return };
    let host = &site[0];
    write_vma(host, "net0: virtio=BC:24:11:00:01:00,bridge=vmbr0,firewall=1,trunks=2;3");
    fs::write(host.path("/srv/100.conf"), config("")).unwrap();
    fs::write(host.path("/srv/vm.ovf"), samples::OVF).unwrap();
    pack(
        host,
        "lzop web.vma; head -c -4096 web.vma >cut.vma
        qemu-img convert -f raw -O vmdk -o subformat=streamOptimized disk.raw disk.vmdk
        tar -cf mail.ova vm.ovf disk.vmdk",
    );

    refuses(host, "peerage guest import /srv/web.vma", "add --net net0=NETWORK");
    refuses(host, "peerage guest import /srv/web.vma --net vmbr0=backend", "trunks=2;3");
    refuses(host, &format!("{IMPORT} /srv/cut.vma"), "damaged or incomplete");
    assert_eq!(remains(host), "");

    prints(host, &format!("{IMPORT} /srv/web.vma.lzo"), "warning: the copy must never run");
    let vm = hardware(host, "web");
    assert_eq!([&vm["id"], &vm["notes"]], [UUID, "Serves <b>shop</b>: all"]);
    assert_eq!([&vm["running"], &vm["onboot"]], [false, false]);
    prints(host, "peerage guest list tag:vmid-100 tag:prod tag:eu", "web");
    refuses(host, &format!("{IMPORT} /srv/web.vma copy"), "--new-uuid --new-macs");
    run(host, "virsh start web");
    host.wait_for_guest("libvirt", "web", |guest| guest["state"] == "running");
    wait_for_counter(&mut console(host, "pve-1/web"), 0);
    run(host, "virsh destroy web");
    compare_and_remove(host, "web");

    run(host, &format!("{IMPORT} /srv/100.conf --disk scsi0=/srv/disk.raw"));
    compare_and_remove(host, "web");
    run(host, &format!("peerage archive add nas1 /srv/mail.ova; {IMPORT} nas1/mail.ova"));
    run(host, "peerage guest set Mail-Gateway --onboot true");
    compare_and_remove(host, "Mail-Gateway");
    assert_eq!(remains(host), "");
}
