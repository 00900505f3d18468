//! Adopting a VM, and leaving the others alone.

use std::fs;

use peerage_tests::hosts::Host;
use serde_json::json;

use super::site::{hardware, prints, refuses, run};

fn define(host: &Host, name: &str, machine: &str, devices: &str) {
    let xml = format!(
        "<domain type='qemu'><name>{name}</name><description>R&amp;D</description><memory unit='MiB'>64</memory>
        <os><type machine='{machine}'>hvm</type></os><devices><disk type='file'><driver type='qcow2'/>
        <source file='/srv/{name}.qcow2'/><target dev='vda'/></disk><interface type='bridge'>
        <source bridge='backend'/><model type='virtio'/></interface>{devices}</devices></domain>"
    );
    fs::write(host.path("/srv/domain.xml"), xml).unwrap();
    run(host, "virsh define /srv/domain.xml");
}

pub(super) fn check(host: &Host) {
    run(
        host,
        "cd /srv; cp boot.qcow2 old.qcow2; qemu-img create -f qcow2 -b old.qcow2 -F qcow2 odd.qcow2",
    );
    define(host, "old", "q35", "");
    define(host, "odd", "pc", "<parallel type='pty'/>");
    host.wait_for_guest("libvirt", "odd", |it| !it.is_null());
    let before = run(host, "virsh dumpxml odd");
    refuses(host, "peerage guest adopt odd --yes", "<parallel>");
    refuses(host, "peerage guest set pve-1/odd --cores 1", "guest adopt");
    refuses(host, "peerage guest remove pve-1/odd --yes", "guest adopt");
    refuses(host, "peerage guest adopt old", &run(host, "virsh domuuid odd"));
    assert_eq!(run(host, "virsh dumpxml odd"), before);
    run(host, "virsh undefine odd; virsh start old");

    let request = json!({"uuid": run(host, "virsh domuuid old")});
    let refusal = host.client().post("vms/adopt", &request).unwrap_err();
    assert!(format!("{refusal:?}").contains("only root"), "{refusal:?}");

    let card = "virsh dumpxml --inactive old | sed -n '/<interface/,/<.interface/p' | grep address";
    let addresses = run(host, card);
    run(host, "peerage guest adopt old");
    // A disk that names no cache mode gets direct I/O at the next start.
    let pending = hardware(host, "old")["pending"].take();
    let [change] = pending.as_array().unwrap().as_slice() else { panic!("{pending}") };
    assert_eq!(change["current"].as_str().unwrap().replace("cache=writeback,", ""), change["next"]);
    run(
        host,
        "peerage guest set pve-1/old --add-disk nas1:4M --grow-disk disk0=8M; virsh destroy old; virsh start old",
    );
    assert_eq!(run(host, card), addresses);
    prints(host, "virsh desc old", "R&D");

    // A second adoption keeps what root has changed.
    run(host, "virsh destroy old; virsh setmaxmem old 48M --config; peerage guest adopt old");
    assert_eq!(hardware(host, "old")["memory"], 48 << 20);
    run(
        host,
        "peerage guest remove pve-1/old --yes; test ! -e /srv/old.qcow2; test -e /srv/odd.qcow2",
    );
}
