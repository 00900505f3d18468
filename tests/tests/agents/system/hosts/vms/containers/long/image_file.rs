//! Containers on a directory without project quotas: their size, their owners, and their sparse files.

use super::super::site::{Engine, TINY, container_site, inside};
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

with_each_engine!(size_is_enforced_and_an_older_container_moves_in);

/// A test host has no loop devices until it makes their files.
const ADD_LOOP_DEVICES: &str = "for n in $(seq 0 63); do echo b /dev/loop$n 0600 - - - 7:$n; done >/etc/tmpfiles.d/loop.conf
    echo c /dev/loop-control 0600 - - - 10:237 >>/etc/tmpfiles.d/loop.conf; systemd-tmpfiles --create loop.conf";

fn size_is_enforced_and_an_older_container_moves_in(engine: Engine) {
    let Some(mut site) = container_site(engine, 1) else { return };
    let host = &site[0];
    let fill = "dd if=/dev/urandom of=/large bs=1M count=200 conv=fsync";
    prints(host, &format!("peerage guest create old {TINY} --start"), "does not enforce the size");
    run(
        host,
        &inside(
            "old",
            "echo kept | dd of=/srv/sparse bs=1M seek=400000; dd if=/dev/urandom of=/srv/data bs=1M count=80",
        ),
    );
    refuses(host, "peerage guest snapshot add old one", "sparse files");
    run(host, "peerage guest backup old --storage san; peerage guest clone old copy");

    run(host, ADD_LOOP_DEVICES);
    prints(host, "peerage guest hardware old", "--move-disk disk0=local");
    wait_for(host, "peerage doctor || true", "guest set old --move-disk disk0=local");
    prints(
        host,
        "peerage guest stop old; peerage guest set old --move-disk disk0=local",
        "the disk grows",
    );
    run(
        host,
        &format!("peerage guest create new {TINY} --onboot --start; peerage guest start old"),
    );
    run(host, "peerage guest snapshot add old one; peerage guest restore san/old back --start");
    for name in ["old", "back"] {
        prints(host, &inside(name, "dd if=/srv/sparse bs=1M skip=400000"), "kept");
    }
    for name in ["old", "new"] {
        refuses(host, &inside(name, fill), "quota");
    }

    // A subvolume would not count towards the size.
    run(
        host,
        "peerage guest exec back -- busybox rm /srv/data; peerage guest set back --grow-disk disk0=400M
         files=\"/usr/bin/btrfs $(ldd /usr/bin/btrfs | grep -o '/[^ ]*')\"
         tar ch $files | peerage guest exec back -- busybox tar x -C /",
    );
    refuses(host, &inside("back", "/usr/bin/btrfs subvolume create /own"), "Inappropriate ioctl");

    site[0].reboot();
    site[0].wait_booted();
    let host = &site[0];
    wait_for(host, &inside("new", "hostname"), "new");
    wait_for(host, "peerage guest health", "no guest has a known problem");
    run(host, "peerage guest snapshot rollback old one --yes; peerage guest remove old --yes");

    // The guide's steps for a new disk.
    let daemon = if matches!(engine, Engine::Lxd) { "lxd" } else { "incus" };
    run(
        host,
        &format!(
            "peerage guest stop new; peerage guest stop back; umount --all-targets /mnt/local/peerage-btrfs
             cp -a /mnt/local /mnt/san/disk; mount --bind /mnt/san/disk /mnt/local
             systemctl restart {daemon}"
        ),
    );
    wait_for(host, "peerage guest start back && echo succeeded", "succeeded");
    run(host, &inside("back", "echo moved >/srv/marker; sync"));
    prints(host, "losetup -nO BACK-INO -j /mnt/san/disk/peerage-btrfs.img | wc -l", "1");

    // The way out of the refusal, for a disk that was swapped without those steps.
    run(
        host,
        &format!(
            "peerage guest stop back; sync; umount /mnt/local/peerage-btrfs
             cp -a /mnt/local /mnt/san/third; mount --bind /mnt/san/third /mnt/local
             systemctl restart {daemon}"
        ),
    );
    wait_for(
        host,
        "peerage guest start back",
        &format!("`umount /var/lib/{daemon}/storage-pools/"),
    );
    let pool =
        format!("$(findmnt -nt btrfs -o TARGET --list | grep ^/var/lib/{daemon}/storage-pools/)");
    run(host, &format!("umount {pool}; systemctl restart {daemon}"));
    wait_for(host, "peerage guest start back && echo succeeded", "succeeded");
    // After the engine's restart, the agent's list can still show the container as stopped.
    wait_for(host, &inside("back", "cat /srv/marker"), "moved");
}

#[test]
fn owner_above_65535_outlasts_a_restore_and_a_clone() {
    let Some(site) = container_site(Engine::Lxd, 1) else { return };
    let host = &site[0];
    run(
        host,
        &format!(
            "cd /srv/tiny; touch srv/file; chown 165536:200500 srv/file; tar --numeric-owner -czf /srv/high.tar.gz .
            peerage image add local /srv/high.tar.gz; peerage guest create a {} --start
            peerage guest backup a --storage san; peerage guest restore san/a b --start; peerage guest clone a c --start",
            TINY.replace("tiny", "high")
        ),
    );
    for name in ["a", "b", "c"] {
        assert_eq!(run(host, &inside(name, "stat -c %u:%g /srv/file")), "165536:200500");
    }
}
