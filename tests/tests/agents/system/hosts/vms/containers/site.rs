//! Hosts that are ready for containers, and what the tests ask of them.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::{LATER, until};
use tempfile::TempDir;

use crate::system::hosts::vms::site::{run, try_run, wait_for};

/// The options of a container that boots at once.
pub(super) const TINY: &str =
    "--container --image local/tiny.tar.gz --disk local:64M --net backend";

/// Makes /srv/tiny, a root with the init, ifup and DHCP client of BusyBox, which Alpine uses too.
const MAKE_TINY_ROOT: &str = r#"mkdir /srv/tiny; cd /srv/tiny
    mkdir -p bin sbin dev proc sys root srv tmp var/run etc/udhcpc
    for phase in pre-up up down post-down; do mkdir -p etc/network/if-$phase.d; done
    cp /bin/busybox bin; chroot . /bin/busybox --install -s /bin
    for applet in init ifup udhcpc; do ln -s /bin/busybox sbin/$applet; done
    echo '::sysinit:/sbin/ifup -af' >etc/inittab
    echo 'root:x:0:0::/root:/bin/sh' >etc/passwd; echo 'root:*:1::::::' >etc/shadow
    printf '#!/bin/sh\n[ $1 != bound ] || ip address add $ip/$mask dev $interface\n' >etc/udhcpc/default.script
    chmod +x etc/udhcpc/default.script; tar -czf /srv/tiny.tar.gz ."#;

#[derive(Debug, Clone, Copy)]
pub(super) enum Engine {
    Lxd,
    Incus,
}

/// Returns hosts with the storages `local` and `san` (shared), the VXLAN vnet `backend`, and the image
/// `local/tiny.tar.gz` on the first.
pub(super) fn container_site(engine: Engine, hosts: usize) -> Option<Site> {
    container_site_with(engine, hosts, Host::install)
}

/// Returns a [`container_site`] whose hosts get peerage from `install`.
pub(super) fn container_site_with(
    engine: Engine,
    hosts: usize,
    install: fn(&Host),
) -> Option<Site> {
    let kit = match engine {
        Engine::Lxd => HostKit::with_lxd()?,
        Engine::Incus => HostKit::with_incus()?,
    };
    let mut site = Site::powered_off(&kit, hosts);
    site.share_dir("/mnt/san");
    // A host's root is an overlay, which has no ID-mapped mounts.
    for host in site.iter_mut() {
        let dir = TempDir::with_prefix("peerage-local-").unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
        host.add_shared_dir(Arc::new(dir), "/mnt/local");
    }
    site.power_on();
    site.for_each_parallel(install);
    site.create_and_join();

    site.for_each_parallel(|host| {
        run(
            host,
            "peerage helper allow containers storage network consoles backups migration --yes",
        );
    });
    run(
        &site[0],
        "peerage storage add local type=dir path=/mnt/local content=images,backup
        peerage storage add san type=dir path=/mnt/san content=images,backup shared=true
        peerage network add overlay type=vxlan
        peerage network add backend type=vnet zone=overlay tag=7",
    );
    for path in ["storage/local", "storage/san", "network/backend"] {
        wait_until_applied(&site, path);
    }
    run(&site[0], &format!("{MAKE_TINY_ROOT}; peerage image add local /srv/tiny.tar.gz"));
    Some(site)
}

#[track_caller]
pub(super) fn wait_until_applied(site: &Site, path: &str) {
    let applied = format!("applied on {count} of {count} node", count = site.len());
    wait_for(&site[0], &format!("peerage settings status {path}"), &applied);
}

/// Returns the command that runs a script in a container. The script has no single quote.
pub(super) fn inside(guest: &str, script: &str) -> String {
    format!("peerage guest exec -n {guest} -- sh -ec '{script}'")
}

/// Returns the command that runs the engine's own client on the project of peerage.
pub(super) fn engine(arguments: &str) -> String {
    format!(
        "HOME=/root $(command -v incus || echo lxc) --quiet --project peerage {arguments} </dev/null"
    )
}

/// Returns the name of a container's instance.
pub(super) fn instance(host: &Host, guest: &str) -> String {
    let details = host.cli(&["guest", "hardware", guest, "--json"]).assert_exit(0).json();
    format!("ct-{}", details["id"].as_str().unwrap())
}

/// Waits until no work is left, and the engine has exactly the instances that have a record. Returns
/// their number.
#[track_caller]
pub(super) fn wait_until_settled(host: &Host) -> usize {
    let observe = || {
        let work = "pgrep -af '^/usr/bin/peerage @vm-worker'; cd /var/lib/peerage-vms
            ls | grep migration$; grep -sL '\"work\": null' *.container";
        let records = r"ls /var/lib/peerage-vms | sed -n 's/\(.*\)\.container$/ct-\1/p'";
        let volumes = "ls /mnt/*/peerage-containers/containers/* -d 2>/dev/null | sed 's/.*peerage_//' | sort";
        let instances = format!("{} 2>/dev/null | sort", engine("list -f csv -c n"));
        [work, records, volumes, &instances]
            .map(|script| try_run(host, &format!("set +e; {script}")).1)
    };
    let [_, records, ..] = until("the containers settle", LATER, observe, |seen| {
        let [work, records, volumes, instances] = seen;
        work.is_empty() && records == volumes && records == instances
    });
    records.lines().count()
}
