//! A cluster whose hosts are all lost is rebuilt from its storage and its recovery kit.

use std::fs;

use peerage_tests::hosts::{Host, HostKit, Site};
use serde_json::{Value, json};

use crate::system::hosts::vms::backup_site::{disk_file, disk_io};
use crate::system::hosts::vms::site::{prints, run, wait_for};

/// Each guest with the index of its host. The first two run.
const GUESTS: [(&str, usize); 5] = [("web", 0), ("db", 1), ("mail", 1), ("dns", 2), ("wiki", 2)];

#[test]
fn cluster_is_rebuilt_from_a_shared_directory() {
    let Some(kit) = HostKit::with_engines() else { return };
    rebuild(&kit, |_| "type=dir path=/mnt/san content=backup shared=true".to_owned());
}

/// Builds a cluster on three hosts, and rebuilds it on three others, which all share /mnt/san.
/// `provide_storage` returns the fields of a storage that does not depend on the first three.
pub(super) fn rebuild(kit: &HostKit, provide_storage: impl FnOnce(&Site) -> String) {
    let mut site = Site::booted_with_shared_dir(kit, 6, "/mnt/san");
    site.for_each_parallel(|host| {
        host.install();
        host.wait_ready();
        run(host, "peerage setup --yes --nat");
    });
    let storage = provide_storage(&site);
    build_cluster(&site[..3], &storage);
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
    wait_until_applied(first);

    // A trial starts nothing, and resumes nothing.
    prints(first, "peerage guest restore --all vault --dry-run | grep ^gone", "had been removed");
    prints(first, "peerage guest restore --all vault", "backups stay paused");
    for host in hosts {
        assert_eq!(run(host, "virsh list --name").trim(), "");
    }
    prints(first, "peerage guest backup-job list --json", r#""enabled":false"#);
    prints(first, "peerage backup-schedule show", "no backups are scheduled");

    prints(first, "peerage guest restore --all vault --owner-is-off", "resume");
    wait_for(first, "peerage guest list | grep -c running", "2");
    assert_eq!(describe(first), before);
    for (pattern, (name, host)) in (1..).zip(GUESTS) {
        let disk = disk_file(name, "vda");
        run(&hosts[host], &format!("qemu-io -r -U -c 'read -P {pattern} 1M 64k' {disk}"));
    }
    wait_for(first, "peerage backup-schedule show", ".age");
}

fn build_cluster(hosts: &[Host], storage: &str) {
    let first = &hosts[0];
    run(first, "peerage create lab");
    for host in &hosts[1..] {
        run(host, &format!("peerage join --yes {}", first.shell("peerage invite")));
    }
    run(first, &format!("peerage storage add vault {storage}"));
    wait_until_applied(first);

    for (pattern, (name, host)) in (1..).zip(GUESTS) {
        run(
            first,
            &format!("peerage guest create pve-{}/{name} --disk local:8M --memory 64M", host + 1),
        );
        disk_io(&hosts[host], name, 0, &format!("write -P {pattern} 1M 64k"));
    }
    run(
        first,
        "peerage guest create pve-1/gone --disk local:8M --memory 64M
        peerage guest start pve-1/web; peerage guest start pve-2/db
        peerage guest tag pve-1/web pve-3/dns --add prod; peerage node tag pve-3 --add rack-b
        peerage user add ada
        peerage grant add --to user:ada --role VmUser --path /nodes/pve-2/guests/db
        peerage grant add --to user:ada --role Operator --path /nodes/pve-3
        peerage guest backup-job add nightly --storage vault --schedule 2-29
        peerage guest backup-job run nightly",
    );
    wait_for(first, "peerage guest backup status | grep -c ' on vault' || true", "6");
    run(first, "peerage guest remove pve-1/gone --yes; peerage recovery-kit /root/kit.toml");
    assert_eq!(run(first, "stat -c %a /root/kit.toml"), "600");
    wait_for(first, "peerage backup-schedule show", ".age");

    // The index of VMs follows a removal with a delay, so the backup that counts is a second one.
    wait_for(first, "peerage guest restore --all vault --dry-run | grep ^gone", "had been removed");
    run(first, "peerage backup-schedule set");
    wait_for(first, "peerage backup-schedule show --json", r#""due":false"#);
}

fn wait_until_applied(host: &Host) {
    for path in ["storage/local", "storage/vault", "network/nat-subnet"] {
        wait_for(host, &format!("peerage settings status {path}"), "applied on 3 of 3");
    }
}

/// Returns what must be the same after the rebuild.
fn describe(host: &Host) -> Value {
    let json = |words: &[&str]| host.cli(&[words, &["--json"]].concat()).assert_exit(0).json();
    let mut guests = Vec::new();
    for guest in json(&["guest", "list"]).as_array().unwrap() {
        let fields = ["node", "name", "key", "state", "macs", "tags", "node_tags"];
        guests.push(json!(fields.map(|field| &guest[field])));
    }
    json!({
        "guests": guests,
        "grants": run(host, "peerage grant list | grep -o 'user:ada.*' | tr -s ' ' | cut -d' ' -f1-3 | sort"),
        "jobs": json(&["guest", "backup-job", "list"]),
    })
}
