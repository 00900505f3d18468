//! A storage's disk is swapped, lost, or has the containers of another pool.

use peerage_tests::hosts::{Host, Site};

use super::super::site::{
    Engine, TINY, container_site, inside, wait_until_applied, wait_until_settled,
};
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

with_each_engine!(
    container_does_not_use_a_disk_that_was_swapped_out,
    writes_since_a_swap_of_the_disk_are_kept,
    containers_are_restored_after_their_disk_has_died,
    container_with_a_snapshot_is_restored_to_a_new_disk_without_a_reboot,
    leftovers_of_another_pool_are_set_aside,
    files_of_a_container_whose_disk_is_mounted_elsewhere_are_not_set_aside
);

const STALE: &str = "/mnt/hdd/peerage-containers is not on the disk that Incus or LXD has open";

/// Adds the storage `hdd` on a disk that a reboot loses.
fn add_disk(site: &Site) {
    run(
        &site[0],
        "mkdir /mnt/hdd; mount -t tmpfs -o size=400M,mode=755 first /mnt/hdd
        peerage storage add hdd type=dir path=/mnt/hdd content=images is_mountpoint=yes",
    );
    wait_until_applied(site, "storage/hdd");
}

fn create_on_disk(host: &Host, name: &str) {
    let options = TINY.replace("local:", "hdd:");
    run(host, &format!("peerage guest create {name} {options} --ip 10.7.0.5/24 --start"));
    run(host, &inside(name, "echo monday >/srv/data"));
}

fn unit_of(engine: Engine) -> &'static str {
    match engine {
        Engine::Lxd => "lxd",
        Engine::Incus => "incus",
    }
}

fn container_does_not_use_a_disk_that_was_swapped_out(engine: Engine) {
    let Some(site) = container_site(engine, 1) else { return };
    let host = &site[0];
    add_disk(&site);
    create_on_disk(host, "db");
    run(host, &format!("peerage guest create other {TINY} --ip 10.7.0.6/24 --start"));
    run(
        host,
        "peerage guest kill db; mkdir /mnt/local/copy; cp -a /mnt/hdd/. /mnt/local/copy
        umount /mnt/hdd",
    );
    refuses(host, "peerage guest start db", STALE);

    run(host, "mount --bind /mnt/local/copy /mnt/hdd");
    wait_for(host, "peerage doctor", STALE);
    refuses(host, "peerage guest backup db --storage san", STALE);
    let unit = unit_of(engine);
    refuses(host, "peerage guest start db", &format!("`systemctl restart {unit}`"));

    run(host, &inside("other", "touch /dev/.has-run"));
    run(host, &format!("systemctl restart {unit}"));
    wait_for(host, "peerage doctor", "no guest has a known problem");
    run(host, "peerage guest start db");
    run(host, &inside("db", "echo tuesday >>/srv/data"));
    let data = run(host, "cat /mnt/local/copy/peerage-containers/containers/*/rootfs/srv/data");
    assert_eq!(data, "monday\ntuesday");
    run(host, &inside("other", "test -e /dev/.has-run"));
}

/// LXD 18543, 6009: a pool whose directory was gone stayed unavailable.
fn writes_since_a_swap_of_the_disk_are_kept(engine: Engine) {
    let Some(site) = container_site(engine, 1) else { return };
    let host = &site[0];
    add_disk(&site);
    create_on_disk(host, "db");
    run(
        host,
        "mkdir /mnt/local/copy; cp -a /mnt/hdd/. /mnt/local/copy
        umount /mnt/hdd; mount --bind /mnt/local/copy /mnt/hdd",
    );
    run(host, &inside("db", "echo tuesday >>/srv/data"));

    let unit = unit_of(engine);
    let current = run(host, &format!("dirname /var/lib/{unit}/storage-pools/*/containers/?*/"));
    let current = current.strip_suffix("/containers").unwrap();
    wait_for(host, "peerage doctor", &format!("files of its containers are in {current}:"));
    run(
        host,
        &format!(
            "peerage guest kill db; rm -r /mnt/hdd/peerage-containers
            cp -a {current} /mnt/hdd/peerage-containers; systemctl restart {unit}"
        ),
    );

    wait_for(host, "peerage doctor", "no guest has a known problem");
    run(host, "peerage guest start db");
    assert_eq!(run(host, &inside("db", "cat /srv/data")), "monday\ntuesday");
}

fn container_with_a_snapshot_is_restored_to_a_new_disk_without_a_reboot(engine: Engine) {
    let Some(site) = container_site(engine, 1) else { return };
    let host = &site[0];
    add_disk(&site);
    create_on_disk(host, "db");
    run(
        host,
        "peerage guest kill db; peerage guest snapshot add db one
        peerage guest backup db --storage san
        umount /mnt/hdd; mount -t tmpfs -o size=400M,mode=755 second /mnt/hdd",
    );

    let unit = unit_of(engine);
    run(host, &format!("mkdir /mnt/hdd/peerage-containers; systemctl restart {unit}"));
    run(host, "peerage guest snapshot remove db one --yes");
    run(host, "peerage guest restore san/db --in-place --start --yes");
    assert_eq!(run(host, &inside("db", "cat /srv/data")), "monday");
    wait_for(host, "peerage doctor", "no guest has a known problem");
}

fn containers_are_restored_after_their_disk_has_died(engine: Engine) {
    let Some(mut site) = container_site(engine, 1) else { return };
    add_disk(&site);
    for name in ["moved", "stays"] {
        create_on_disk(&site[0], name);
        let backup = format!("peerage guest backup {name} --storage san");
        run(&site[0], &format!("peerage guest kill {name}; {backup}"));
    }
    site[0].reboot();
    site[0].wait_booted();
    let host = &site[0];
    wait_for(host, "peerage guest health", "the disk disk0 is missing or unavailable");
    refuses(host, "peerage guest start stays", "tries again once a minute");
    run(host, "peerage guest restore san/moved --in-place --storage local --start --yes");

    run(host, "mount -t tmpfs -o size=400M,mode=755 second /mnt/hdd");
    wait_for(host, "peerage storage list | grep ^hdd", " active");
    run(host, "peerage guest restore san/stays --in-place --start --yes");
    for name in ["moved", "stays"] {
        assert_eq!(run(host, &inside(name, "cat /srv/data")), "monday");
    }
    assert_eq!(wait_until_settled(host), 2);
    wait_for(host, "peerage doctor", "no guest has a known problem");
}

/// A reinstalled host finds the same on a data disk that has survived.
fn leftovers_of_another_pool_are_set_aside(engine: Engine) {
    let Some(site) = container_site(engine, 1) else { return };
    let host = &site[0];
    add_disk(&site);
    create_on_disk(host, "db");
    run(
        host,
        "peerage guest kill db; mkdir /mnt/bigger; mount -t tmpfs -o size=400M,mode=755 new /mnt/bigger
        cp -a /mnt/hdd/. /mnt/bigger; peerage guest set db --move-disk disk0=local
        peerage storage set hdd path=/mnt/bigger",
    );
    wait_until_applied(&site, "storage/hdd");

    prints(
        host,
        "peerage guest set db --move-disk disk0=hdd",
        "renamed to peerage-containers.old-",
    );
    let copies = run(host, "cat /mnt/bigger/peerage-containers*/containers/*/rootfs/srv/data");
    assert_eq!(copies, "monday\nmonday");
    run(host, "peerage guest start db");
}

fn files_of_a_container_whose_disk_is_mounted_elsewhere_are_not_set_aside(engine: Engine) {
    let Some(site) = container_site(engine, 1) else { return };
    let host = &site[0];
    add_disk(&site);
    create_on_disk(host, "db");
    run(
        host,
        "mkdir /mnt/data; mount --bind /mnt/hdd /mnt/data; umount /mnt/hdd
        peerage storage add data type=dir path=/mnt/data content=images",
    );
    wait_until_applied(&site, "storage/data");

    let create = format!("peerage guest create new {}", TINY.replace("local:", "data:"));
    refuses(host, &create, "has the files of the container db");

    run(host, "mount --bind /mnt/data /mnt/hdd; peerage guest kill db");
    wait_for(host, "peerage guest set db --move-disk disk0=local", "was changed");
    run(host, &format!("umount /mnt/hdd; {create}; peerage guest start db"));
    assert_eq!(run(host, &inside("db", "cat /srv/data")), "monday");
}
