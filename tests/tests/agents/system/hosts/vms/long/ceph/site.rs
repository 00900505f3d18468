//! Hosts with the storage `rbd`. The last one also runs Ceph.

use std::fs;

use peerage_tests::hosts::{Host, HostKit, Site};

use crate::system::hosts::vms::backup_site::allow_backups;
use crate::system::hosts::vms::migration_site::{prepare_migrations, wait_for_counter};
use crate::system::hosts::vms::site::{console, run, wait_for};

const SCRIPTS: [(&str, &str); 3] = [
    ("ceph.sh", include_str!("../../../../../../../vm/ceph.sh")),
    ("driver.sh", include_str!("../../../../../../../vm/driver.sh")),
    ("step.sh", include_str!("../../../../../../../vm/step.sh")),
];

/// What a host needs for `ceph-admin`, and the key of the storage.
const CLIENT_FILES: [&str; 4] =
    ["/srv/ceph/ceph.conf", "/srv/ceph/keyring", "/srv/ceph/vms.key", "/usr/local/bin/ceph-admin"];

/// Prints the entries of the blocklist.
pub(super) const BLOCKLIST: &str = "ceph-admin ceph osd blocklist ls 2>/dev/null";

/// Returns a [`backup_site`](crate::system::hosts::vms::backup_site::backup_site) with Ceph.
pub(super) fn ceph_site(hosts: usize) -> Option<Site> {
    Some(add_ceph(Site::with_shared_dir(&HostKit::with_ceph()?, hosts, "/mnt/san")))
}

/// Sets a cluster that shares /mnt/san up as [`ceph_site`] does.
pub(super) fn add_ceph(site: Site) -> Site {
    let mut site = prepare_migrations(site);
    allow_backups(&site);
    for host in site.iter() {
        for (name, text) in SCRIPTS {
            fs::write(host.path(&format!("/srv/{name}")), text).unwrap();
        }
    }

    let last = site.len() - 1;
    let monitor = site.network().addresses(last)[0];
    run(&site[last], &format!("systemd-run --quiet --scope bash /srv/ceph.sh {monitor}"));
    for host in &site[..last] {
        run(host, "mkdir /srv/ceph");
        for file in CLIENT_FILES {
            fs::copy(site[last].path(file), host.path(file)).unwrap();
        }
    }
    run(
        &site[0],
        &format!(
            "peerage storage add rbd type=rbd pool=vms monhost={monitor} username=vms content=images \
                keyring=- --wait all </srv/ceph/vms.key"
        ),
    );
    site
}

/// Starts the counter guest `a` on pve-1, with 1 on its disk and 2 in its memory.
pub(super) fn start_counter_on_rbd(host: &Host) {
    run(
        host,
        "peerage guest create pve-1/a --image nas1/counter.raw --disk rbd:8M --memory 64M \
            --net backend --start",
    );
    let mut serial = console(host, "pve-1/a");
    wait_for_counter(&mut serial, 0);
    serial.type_text("+w+").expect("=0002;");
}

/// Returns the pool and the name of the image behind a disk, such as `vda`.
pub(super) fn image_of(host: &Host, vm: &str, target: &str) -> String {
    run(
        host,
        &format!("virsh domblklist {vm} --inactive | awk '$1 == \"{target}\" {{ print $2 }}'"),
    )
}

/// Returns the addresses of the clients that have an image open.
pub(super) fn watchers(host: &Host, image: &str) -> Vec<String> {
    let script = format!(r"ceph-admin rbd status {image} | sed -n 's/.*watcher=\([^ ]*\).*/\1/p'");
    run(host, &script).lines().map(str::to_owned).collect()
}

/// Waits until the storage's line in `storage list` has `text`. A node probes a healthy storage only
/// every five minutes, and after each change of its settings.
#[track_caller]
pub(super) fn wait_for_status(host: &Host, text: &str) {
    run(host, "peerage storage set rbd comment=$(date +%N)");
    wait_for(host, "peerage storage list | grep rbd", text);
}
