//! A cluster whose hosts are all lost is rebuilt from its storage and its recovery kit.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::{LATER, until};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::identity::identity;
use crate::system::hosts::vms::backup_site::{disk_file, disk_io};
use crate::system::hosts::vms::site::{prints, run, wait_for};

/// Each guest with the index of its host.
const VMS: [(&str, usize); 3] = [("web", 0), ("mail", 1), ("dns", 2)];
const CONTAINERS: [(&str, usize); 2] = [("db", 1), ("wiki", 2)];

const RUNNING: [&str; 2] = ["db", "web"];

pub(super) const SHARED_DIR: &str = "type=dir path=/mnt/san content=backup shared=true";
pub(super) const VM: &str = "--disk local:8M --memory 64M";
pub(super) const CONTAINER: &str = "--container --image local/tiny.tar.gz --disk local:64M";

/// Stores the image of [`CONTAINER`], which has only BusyBox.
const ADD_IMAGE: &str = "mkdir /srv/tiny; cd /srv/tiny
    mkdir -p bin sbin dev proc sys root srv tmp etc/network
    cp /bin/busybox bin; chroot . /bin/busybox --install -s /bin
    for applet in init ifup; do ln -s /bin/busybox sbin/$applet; done
    echo '::sysinit:/bin/true' >etc/inittab
    echo 'root:x:0:0::/root:/bin/sh' >etc/passwd; echo 'root:*:1::::::' >etc/shadow
    tar -czf /srv/tiny.tar.gz .; peerage image add local /srv/tiny.tar.gz";

#[test]
fn cluster_is_rebuilt_from_a_shared_directory() {
    let Some(kit) = HostKit::with_lxd() else { return };
    rebuild(&kit, |_| SHARED_DIR.to_owned());
}

/// Builds a cluster on three hosts, and rebuilds it on three others, which all share /mnt/san.
/// `provide_storage` returns the fields of a storage that does not depend on the first three.
pub(super) fn rebuild(kit: &HostKit, provide_storage: impl FnOnce(&Site) -> String) {
    let mut site = standalone_hosts(kit, 6);
    let storage = provide_storage(&site);
    create_cluster(&site[..3], &storage);
    create_guests(&site[..3]);
    let removed_identity = identity(&site[0], "pve-1/gone");
    let all_grants = grants(&site[0]);
    remove_guest_and_back_up_cluster(&site[0]);
    let before = describe(&site[0]);
    let page = run(&site[0], "cat /root/kit.toml").replace('\n', "\r\n");
    site.iter_mut().take(3).for_each(Host::power_cut);

    let hosts = &site[3..];
    let first = &hosts[0];
    fs::write(first.path("/srv/kit.toml"), format!("\u{feff}{page}")).unwrap();
    prints(first, "peerage restore /srv/kit.toml --dry-run", "would create a new cluster");
    prints(first, "peerage restore /srv/kit.toml --node-name pve-1", "takes over the settings");
    for (host, name) in hosts[1..].iter().zip(["pve-2", "pve-3"]) {
        let token = first.shell("peerage invite");
        prints(
            host,
            &format!("peerage join --yes --name {name} {token}"),
            "takes over the settings",
        );
    }
    wait_until_applied(hosts);

    // A trial starts nothing, and resumes nothing.
    prints(first, "peerage guest restore --all vault --dry-run | grep ^gone", "had been removed");
    prints(first, "peerage guest restore --all vault", "backups stay paused");
    for host in hosts {
        assert_eq!(run(host, "virsh list --name").trim(), "");
        assert!(!container_states(host).contains("RUNNING"));
    }
    prints(first, "peerage guest backup-job list --json", r#""enabled":false"#);
    prints(first, "peerage backup-schedule show", "no backups are scheduled");

    prints(first, "peerage guest restore --all vault --owner-is-off", "resume");
    wait_until_running(first);
    assert_eq!(describe(first), before);
    assert_data_is_back(hosts);
    wait_for(first, "peerage backup-schedule show", ".age");

    // The cluster's backup lacks this guest's grant, so it must come from the guest's own backup.
    prints(first, "peerage guest restore vault/gone pve-1/gone", "comes back as itself");
    assert_eq!(identity(first, "pve-1/gone"), removed_identity);
    assert_eq!(grants(first), all_grants);
}

/// Returns hosts that share /mnt/san, and have run `setup` for VMs and containers.
pub(super) fn standalone_hosts(kit: &HostKit, count: usize) -> Site {
    let mut site = Site::powered_off(kit, count);
    site.share_dir("/mnt/san");
    // A host's root is an overlay, which has no ID-mapped mounts.
    for host in site.iter_mut() {
        let dir = TempDir::with_prefix("peerage-local-").unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
        host.add_shared_dir(Arc::new(dir), "/mnt/local");
    }
    site.power_on();

    site.for_each_parallel(|host| {
        host.install();
        host.wait_ready();
        run(host, "peerage setup --yes --nat --containers");
    });
    site
}

/// Creates a cluster with the storage `vault`, and the image of [`CONTAINER`].
pub(super) fn create_cluster(hosts: &[Host], storage: &str) {
    let first = &hosts[0];
    run(first, "peerage create lab");
    for host in &hosts[1..] {
        run(host, &format!("peerage join --yes {}", first.shell("peerage invite")));
    }
    run(first, &format!("peerage storage add vault {storage}"));
    wait_until_applied(hosts);
    run(first, ADD_IMAGE);
}

/// Creates the five guests and the VM `gone`, and backs them up with a job.
fn create_guests(hosts: &[Host]) {
    let first = &hosts[0];
    for (pattern, (name, host)) in (1..).zip(VMS) {
        run(first, &format!("peerage guest create pve-{}/{name} {VM}", host + 1));
        disk_io(&hosts[host], name, 0, &format!("write -P {pattern} 1M 64k"));
    }
    for (name, host) in CONTAINERS {
        let guest = format!("pve-{}/{name}", host + 1);
        run(first, &format!("peerage guest create {guest} {CONTAINER} --start"));
        run(first, &format!("peerage guest exec -n {guest} -- sh -c 'echo {name} >/srv/data'"));
    }
    run(first, &format!("peerage guest create pve-1/gone {VM}"));

    run(
        first,
        "peerage guest start pve-1/web; peerage guest kill pve-3/wiki
        peerage guest tag pve-1/web pve-3/dns pve-3/wiki --add prod
        peerage node tag pve-3 --add rack-b
        peerage user add ada
        peerage grant add --to user:ada --role VmUser --path /nodes/pve-2/guests/db
        peerage grant add --to user:ada --role VmUser --path /nodes/pve-2/guests/mail
        peerage grant add --to user:ada --role VmUser --path /nodes/pve-1/guests/gone
        peerage grant add --to user:ada --role Operator --path /nodes/pve-3
        peerage settings set app/synced at=1 --wait all
        peerage guest backup-job add nightly --storage vault --schedule 2-29
        peerage guest backup-job run nightly",
    );
    wait_for(first, "peerage guest backup status | grep -c ' on vault' || true", "6");
    wait_until_running(first);
}

/// Removes `gone` with its grant, and saves the kit as /root/kit.toml.
fn remove_guest_and_back_up_cluster(host: &Host) {
    assert_eq!(grants(host).lines().count(), 4);
    run(host, "peerage guest remove pve-1/gone --yes; peerage recovery-kit /root/kit.toml");
    assert_eq!(run(host, "stat -c %a /root/kit.toml"), "600");
    wait_for(host, "peerage backup-schedule show", ".age");
    until("the grant is deleted", LATER, || grants(host), |grants| grants.lines().count() == 3);

    // The index of VMs follows a removal with a delay, so the backup that counts is a second one.
    wait_for(host, "peerage guest restore --all vault --dry-run | grep ^gone", "had been removed");
    run(host, "peerage backup-schedule set");
    wait_for(host, "peerage backup-schedule show --json", r#""due":false"#);
}

pub(super) fn wait_until_applied(hosts: &[Host]) {
    let applied = format!("applied on {0} of {0}", hosts.len());
    for path in ["storage/local", "storage/vault", "network/nat-subnet"] {
        wait_for(&hosts[0], &format!("peerage settings status {path}"), &applied);
    }
}

/// Waits until exactly the guests of [`RUNNING`] run.
#[track_caller]
fn wait_until_running(host: &Host) {
    until("the guests run", LATER, || running_guests(host), |names| *names == RUNNING);
}

fn running_guests(host: &Host) -> Vec<String> {
    let mut names = Vec::new();
    for guest in list_guests(host) {
        if guest["state"] == "running" {
            names.push(guest["name"].as_str().unwrap().to_owned());
        }
    }
    names.sort();
    names
}

/// Returns LXD's state of each container on a host, once LXD has started those with `onboot`.
pub(super) fn container_states(host: &Host) -> String {
    host.shell(
        "lxd waitready --timeout 120
        HOME=/root lxc --quiet list --all-projects -f csv -c s </dev/null",
    )
}

fn assert_data_is_back(hosts: &[Host]) {
    for (pattern, (name, host)) in (1..).zip(VMS) {
        let disk = disk_file(name, "vda");
        run(&hosts[host], &format!("qemu-io -r -U -c 'read -P {pattern} 1M 64k' {disk}"));
    }

    run(&hosts[0], "peerage guest start pve-3/wiki");
    for (name, host) in CONTAINERS {
        let read = format!("peerage guest exec -n {name} -- sh -c 'cat /srv/data'");
        assert_eq!(run(&hosts[host], &read), name);
    }
}

/// Returns what must be the same after the rebuild.
fn describe(host: &Host) -> Value {
    let mut guests = Vec::new();
    for guest in list_guests(host) {
        let fields = ["node", "name", "key", "kind", "state", "macs", "tags", "node_tags"];
        guests.push(json!(fields.map(|field| &guest[field])));
    }
    json!({
        "guests": guests,
        "grants": grants(host),
        "container": identity(host, "pve-2/db"),
        "jobs": host.cli(&["guest", "backup-job", "list", "--json"]).assert_exit(0).json(),
    })
}

fn list_guests(host: &Host) -> Vec<Value> {
    let list = host.cli(&["guest", "list", "--json"]).assert_exit(0).json();
    list.as_array().unwrap().clone()
}

/// Returns a line with the role and the path of each of ada's grants.
fn grants(host: &Host) -> String {
    run(host, "peerage grant list | grep -o 'user:ada.*' | tr -s ' ' | cut -d' ' -f1-3 | sort")
}
