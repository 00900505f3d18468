//! Snapshots with real libvirt and LXD.

use peerage_tests::hosts::{ENGINES, HostKit, Site};
use serde_json::{Value, json};

use crate::system::hosts::vms::backup_site::{
    TWO_DISKS, backup_site, disk_file, disk_io, wait_until_clean,
};
use crate::system::hosts::vms::migration_site::{start_counter, wait_for_counter};
use crate::system::hosts::vms::site::{console, hardware, prints, refuses, remains, run, wait_for};

const SNAPSHOT: &str = "peerage guest snapshot";

#[test]
fn tree_is_walked_with_its_memory_disks_and_hardware() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    let tree = || {
        let list =
            host.cli(&["guest", "snapshot", "list", "pve-1/a", "--json"]).assert_exit(0).json();
        let parents = list["snapshots"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| (it["name"].as_str().unwrap(), it["parent"].clone()));
        json!([list["current"], Value::from_iter(parents)])
    };
    let mut serial = start_counter(host, "pve-1/a", "nas1", "--linked");
    serial.type_text("w+").expect("=0002;");
    run(
        host,
        &format!(
            "{SNAPSHOT} add pve-1/a disks --description '<b> & \"ü\"'; {SNAPSHOT} add pve-1/a ram --memory"
        ),
    );
    prints(host, &format!("{SNAPSHOT} list pve-1/a"), "<b> & \"ü\"");
    serial.type_text("+w+").expect("=0004;");
    run(
        host,
        &format!(
        "peerage guest set pve-1/a --memory 96M --add-disk 4M --grow-disk disk0=16M --onboot true
        {SNAPSHOT} add pve-1/a grown --memory"
    ),
    );

    let daemon = run(host, "pidof libvirtd");
    prints(host, &format!("{SNAPSHOT} rollback pve-1/a ram --yes"), "disk1 is not in the snapshot");
    serial.type_text("+").expect_exit(0);
    wait_for_counter(&mut console(host, "pve-1/a"), 2);
    assert_eq!(run(host, "pidof libvirtd"), daemon);
    let vm = hardware(host, "a");
    assert_eq!(
        json!([
            vm["memory"],
            vm["disks"][0]["size"],
            vm["disks"][1]["detached"],
            vm["onboot"],
            vm["pending"],
            vm["warnings"][1]
        ]),
        json!([64 << 20, 8 << 20, true, true, [], null])
    );
    run(host, &format!("{SNAPSHOT} rollback pve-1/a disks --yes"));
    wait_for_counter(&mut console(host, "pve-1/a"), 1);
    run(
        host,
        &format!(
            "{SNAPSHOT} remove pve-1/a ram --yes; peerage guest kill pve-1/a; {SNAPSHOT} add pve-1/a off"
        ),
    );
    assert_eq!(tree(), json!(["off", {"disks": null, "grown": "disks", "off": "disks"}]));
    run(
        host,
        &format!("{SNAPSHOT} remove pve-1/a disks --yes; {SNAPSHOT} rollback pve-1/a grown --yes"),
    );
    wait_for_counter(&mut console(host, "pve-1/a"), 4);
    assert_eq!(tree(), json!(["grown", {"grown": null, "off": null}]));
    assert_eq!(
        run(
            host,
            &format!(
                "qemu-img snapshot -U -l {} | awk 'NR > 2 {{ print $2 }}'",
                disk_file("a", "vda")
            )
        ),
        "grown\noff"
    );
    wait_until_clean(host);
    run(host, "peerage guest kill pve-1/a; peerage guest remove pve-1/a --yes");
    assert_eq!(remains(host), "");
}

/// cockpit-machines 917: a revert under a saved memory state. cockpit-machines 2122: a raw disk made
/// it fail. Incus 4030: restoring a half-missing snapshot deleted the disk. virt-manager 811: mixing
/// internal and external snapshots deleted the base image.
#[test]
fn impossible_changes_are_refused_beforehand() {
    let Some(site) = backup_site(1) else { return };
    let (host, rollback) = (&site[0], format!("{SNAPSHOT} rollback pve-1/a one --yes"));
    run(
        host,
        &format!(
            "peerage guest create pve-1/a {TWO_DISKS}; {SNAPSHOT} add pve-1/a one; virsh snapshot-create-as a 'by hand'"
        ),
    );
    for (command, reason) in [
        ("add pve-1/a one", "already exists"),
        ("add pve-1/a 7", "not a valid snapshot name"),
        ("add pve-1/a two --memory", "no memory to save"),
        ("rollback pve-1/a two --yes", "no snapshot \"two\""),
        ("rollback pve-1/a 'by hand' --yes", "outside of peerage"),
    ] {
        refuses(host, &format!("{SNAPSHOT} {command}"), reason);
    }
    run(
        host,
        &format!(
            "{SNAPSHOT} remove pve-1/a 'by hand' --yes; qemu-img snapshot -d one {}; virsh start a; virsh managedsave a",
            disk_file("a", "vdb")
        ),
    );
    refuses(host, &rollback, "saved memory state");
    let process = run(host, "virsh -q start a; pidof qemu-system-x86_64");
    refuses(host, &rollback, "disk1 no longer has the snapshot");
    assert_eq!(run(host, "pidof qemu-system-x86_64"), process);
    run(host, "virsh destroy a; virsh snapshot-create-as a outer --disk-only");
    refuses(host, &format!("{SNAPSHOT} remove pve-1/a one --yes"), "external snapshot");

    run(
        host,
        &format!(
            "peerage guest create pve-1/b {TWO_DISKS}; head -c 1000448 /dev/urandom >/srv/odd.raw
        virsh attach-disk b /srv/odd.raw vdc --config; peerage guest adopt b; virsh start b"
        ),
    );
    refuses(host, &format!("{SNAPSHOT} add pve-1/b one"), "disk2 is not a qcow2 file");
    // The remedy that the error names. The write is to the disk's last cluster, which is partial.
    prints(host, "peerage guest backup pve-1/b", "the full backup");
    disk_io(host, "b", 2, "write -q -P 7 999936 512");
    prints(host, "peerage guest backup pve-1/b", "the incremental backup");
    run(
        host,
        &format!(
            "peerage guest restore san/b c --storage nas1; qemu-img compare -U /srv/odd.raw {}",
            disk_file("c", "vdc")
        ),
    );
}

/// virt-manager 851: UEFI VMs had no snapshots. virtnbdbackup 277: a restore failed on the variables.
#[test]
fn firmware_variables_and_tpm_go_back_with_a_snapshot_and_a_backup() {
    let Some(site) = backup_site(1) else { return };
    let host = &site[0];
    run(host, "peerage guest create pve-1/a --image nas1/counter.raw --disk nas1:8M --memory 128M --net backend --os windows --firmware uefi
        peerage guest backup pve-1/a; peerage guest restore san/a unused; peerage guest start pve-1/a");
    let files = |vm| {
        format!(
            "/var/lib/libvirt/qemu/nvram/$(virsh domuuid {vm})* /var/lib/libvirt/swtpm/$(virsh domuuid {vm})/tpm2/*.permall"
        )
    };
    let sums = |vm| run(host, &format!("ls {0} >/dev/null; cat {0} | sha256sum", files(vm)));
    wait_for(host, &format!("cat {} | tr -d '\\0' | grep -ao BootOrder", files("a")), "BootOrder");
    run(host, "virsh suspend a");
    refuses(host, &format!("{SNAPSHOT} add pve-1/a one --memory"), "without memory");
    let before = sums("a");
    run(
        host,
        &format!(
        "{SNAPSHOT} add pve-1/a one; {SNAPSHOT} add pve-1/a two; {SNAPSHOT} remove pve-1/a two --yes
        peerage guest backup pve-1/a; peerage guest kill pve-1/a; peerage guest restore san/a b"
    ),
    );
    assert_eq!(sums("b"), before);
    for command in [
        format!("{SNAPSHOT} rollback pve-1/a one --yes; {SNAPSHOT} remove pve-1/a one --yes"),
        "peerage guest restore san/a --in-place --yes".to_owned(),
    ] {
        run(host, &format!("truncate -s 1 {}; {command}", files("a")));
        assert_eq!(sums("a"), before);
    }
    run(
        host,
        "for it in a b unused; do peerage guest start pve-1/$it; peerage guest kill pve-1/$it; done",
    );
}

#[test]
fn rollback_that_cannot_succeed_leaves_the_vm_running() {
    let Some(site) = backup_site(1) else { return };
    let (host, rollback) = (&site[0], format!("{SNAPSHOT} rollback pve-1/a one --yes"));
    run(
        host,
        &format!(
            "peerage guest create pve-1/a {TWO_DISKS} --cores 2 --start; {SNAPSHOT} add pve-1/a one"
        ),
    );
    refuses(
        host,
        &format!("virsh checkpoint-create-as a other; {rollback}"),
        "\"other\" of another program",
    );
    run(
        host,
        "virsh checkpoint-delete a other; peerage guest set pve-1/a --cores 1
        sed -i '/^\\[vms\\]/a max_cores = 1' /etc/peerage/helper.toml",
    );
    refuses(host, &rollback, "than this node allows");
    prints(host, "virsh domstate a", "running");
}

#[test]
fn lxd_takes_the_snapshots_of_its_container() {
    let Some(kit) = HostKit::with_engines() else { return };
    let (site, lxd) = (Site::with_cluster(&kit, 1), ENGINES[ENGINES.len() - 1]);
    let host = &site[0];
    host.allow_guest_control();
    host.run_engine_command(lxd.create);
    host.wait_for_guest("incus", "i", |it| it["state"] == "running");
    refuses(host, &format!("{SNAPSHOT} add pve-1/i one"), "helper allow snapshots");
    run(host, "peerage helper allow snapshots --yes");
    refuses(host, &format!("{SNAPSHOT} add pve-1/i one --memory"), "migration.stateful");
    run(
        host,
        &format!(
            "{SNAPSHOT} add pve-1/i one; HOME=/root lxc file push /etc/hostname i/later; {SNAPSHOT} rollback pve-1/i one --yes"
        ),
    );
    refuses(host, "HOME=/root lxc file pull i/later -", "ound");
    assert_eq!(run(host, "HOME=/root lxc list -f csv -c sS"), "RUNNING,1");
    prints(
        host,
        &format!("{SNAPSHOT} remove pve-1/i one --yes; {SNAPSHOT} list pve-1/i"),
        "has no snapshots",
    );
}
