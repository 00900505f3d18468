//! From an image to a running VM, its changes and clones, and back to an empty host.

use peerage_tests::hosts::Host;
use serde_json::json;

use super::site::{
    SMALL, assert_boots, disk_path, hardware, prints, refuses, remains, run, vm_site, wait_for,
};

#[test]
fn vm_is_created_changed_cloned_and_removed() {
    let Some(site) = vm_site(1) else { return };
    run_life_cycle(&site[0], &site[0]);
}

/// Runs the commands on `from`, for VMs on `host`, which is pve-1.
pub(super) fn run_life_cycle(from: &Host, host: &Host) {
    let node = host.name();
    let add = format!("peerage image add nas1 --node {node}");
    refuses(from, &format!("{add} /srv/boot.qcow2 --sha256 {:064}", 0), "should be");
    run(
        from,
        &format!(
            "{add} /srv/boot.qcow2 --sha256 $(sha256sum /srv/boot.qcow2 | cut -c -64); {add} /srv/cd.iso"
        ),
    );
    let create = format!("peerage guest create {node}/web {SMALL} --linked");
    refuses(from, &create.replace("boot.", "bot."), "there is no image");
    prints(from, &format!("{create} --dry-run"), "emulated");
    assert_eq!(remains(host), "");
    run(
        from,
        &format!(
            "ssh-keygen -qN '' -t ed25519 -f /root/key; {create} --user ada --ssh-key /root/key.pub --start"
        ),
    );
    refuses(from, &create, "named web");
    assert_boots(from, "pve-1/web");
    let web = hardware(from, "web");
    assert_eq!(
        (&web["pending"], web["warnings"].as_array().unwrap().len()),
        (&json!([]), 1),
        "{web}"
    );
    assert_eq!(web["nets"][0]["mtu"], 1370);
    prints(host, "cat /mnt/nas1/images/*/*.json", web["id"].as_str().unwrap());
    prints(host, "blkid -p /var/lib/peerage-vms/*.img", " LABEL=\"CIDATA\"");
    let committed = format!("transaction committed vm={}", web["id"].as_str().unwrap());
    wait_for(host, "journalctl -t peerage -g task=", &committed);

    change(from, host);
    clone(from, host);
    refuses(
        from,
        &format!("peerage image remove nas1/boot.qcow2 --node {node} --yes"),
        web["id"].as_str().unwrap(),
    );
    refuses(
        from,
        "peerage guest set pve-1/web --protection true; peerage guest remove pve-1/web --yes",
        "protected",
    );
    run(
        from,
        "peerage guest set pve-1/web --protection false; peerage guest remove pve-1/web --yes",
    );
    run(from, &format!("peerage image remove nas1/boot.qcow2 --node {node} --yes"));

    // vagrant-libvirt 78: a snapshot and a saved state kept a VM from being removed.
    run(host, "virsh snapshot-create-as full s; virsh start full; virsh managedsave full");
    refuses(from, "peerage guest set pve-1/full --memory 96M", "saved memory state");
    run(from, "peerage guest remove pve-1/full --yes");
    assert_eq!(remains(host), "");
    assert_eq!(run(host, "ls -A /mnt/nas1/import; ls /mnt/nas1/template/iso"), "cd.iso");
}

fn change(from: &Host, host: &Host) {
    run(
        from,
        "peerage guest set pve-1/web --memory 96M --add-disk 4M --grow-disk disk0=+8M --iso nas1/cd.iso --onboot true",
    );
    prints(host, "virsh domblkinfo web vda", &(16 << 20).to_string());
    prints(host, "virsh domblklist web", "cd.iso");
    prints(host, "virsh list --autostart", "web");
    let pending = || {
        json!(Vec::from_iter(
            hardware(from, "web")["pending"].as_array().unwrap().iter().map(|it| &it["item"])
        ))
    };
    assert_eq!(pending(), json!(["memory"]));
    prints(host, "virsh domblklist web", "disk1.qcow2");
    run(host, "virsh blockresize web vda 32M");
    refuses(from, "peerage guest set pve-1/web --grow-disk disk0=24M", "shrinking");
    refuses(from, "peerage guest remove pve-1/web --yes", "stop it");
    run(from, "peerage guest clone pve-1/web copy; peerage guest remove pve-1/copy --yes");
    run(host, "virsh destroy web; virsh start web");
    assert_eq!(pending(), json!([]));

    let disk = disk_path(from, "web", 1);
    prints(
        from,
        "peerage guest set pve-1/web --remove-disk disk1 --no-hotplug --iso none --yes",
        "keeps its data",
    );
    run(host, &format!("test -e {disk}; virsh destroy web"));
    run(from, "peerage guest set pve-1/web --remove-disk disk1 --grow-disk disk0=40M --yes");
    run(host, &format!("test ! -e {disk}; virsh setmaxmem web 80M --config"));
    refuses(from, "peerage guest set pve-1/web --cores 1", "(memory)");
    run(from, "peerage guest set pve-1/web --cores 1 --force");
}

fn clone(from: &Host, host: &Host) {
    refuses(from, "peerage guest clone pve-1/web linked --linked", "only a template");
    run(from, "peerage guest set pve-1/web --template true");
    refuses(from, "peerage guest start pve-1/web", "is a template");
    refuses(host, "virsh start web", "is a template");
    prints(from, "peerage guest show pve-1/web", "template");
    run(from, "peerage guest clone pve-1/web linked; peerage guest clone pve-1/web full --full");
    assert_eq!(hardware(from, "linked")["disks"][0]["base"], disk_path(from, "web", 0));
    for name in ["linked", "full"] {
        run(host, &format!("qemu-img compare /srv/boot.raw {}", disk_path(from, name, 0)));
    }
    run(from, "peerage guest start pve-1/linked");
    refuses(from, "peerage guest remove pve-1/web --yes", &run(host, "virsh domuuid linked"));
    refuses(
        from,
        "peerage guest set pve-1/web --template false",
        &run(host, "virsh domuuid linked"),
    );
    run(host, "virsh destroy linked");
    run(from, "peerage guest remove pve-1/linked --yes");
}
