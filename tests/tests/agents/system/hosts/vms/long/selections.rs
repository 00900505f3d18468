//! Snapshots, backups and migrations of several VMs in one command.

use peerage_tests::hosts::Host;

use super::super::backup_site::{backup_site, backups};
use super::super::migration_site::{copies, wait_until_settled};
use super::super::site::{prints, refuses, run, wait_for};

/// Runs `peerage guest LINE --json`, and returns each VM's name and status, sorted.
#[track_caller]
fn statuses(host: &Host, line: &str, code: i32) -> String {
    let line = format!("guest {line} --json");
    let reports = host.cli(&Vec::from_iter(line.split(' '))).assert_exit(code).json();
    let mut statuses = Vec::new();
    for report in reports.as_array().unwrap() {
        let (_, name) = report["guest"].as_str().unwrap().split_once(':').unwrap();
        statuses.push(format!("{name} {}", report["status"].as_str().unwrap()));
    }
    statuses.sort();
    statuses.join(", ")
}

#[test]
fn each_vm_of_a_selection_is_reported_and_a_failure_stops_no_other() {
    let Some(site) = backup_site(2) else { return };
    let host = &site[1];
    let options = "--image san/counter.raw --disk san:8M --memory 64M --net backend";
    run(
        host,
        &format!(
            "peerage guest create pve-1/a {options} --start; peerage guest create pve-1/b {options} --start
            peerage guest create pve-2/c {options}; peerage guest create pve-1/other {options}
            peerage guest tag a b c --add prod; peerage guest snapshot add b first"
        ),
    );

    prints(host, "peerage guest snapshot add tag:prod first --dry-run", "this selects 3 guests");
    assert_eq!(statuses(host, "snapshot add tag:prod first", 1), "a ok, b failed, c ok");
    prints(host, "peerage guest snapshot list other", "has no snapshots");
    refuses(host, "peerage guest snapshot rollback a b first", "--yes");
    assert_eq!(statuses(host, "snapshot rollback a b first --yes", 0), "a ok, b ok");
    assert_eq!(statuses(host, "snapshot remove tag:prod first --yes", 0), "a ok, b ok, c ok");
    assert_eq!(statuses(host, "reset tag:prod", 0), "a ok, b ok, c skipped");

    refuses(host, "peerage guest backup a b --detach", "would run at once");
    assert_eq!(statuses(host, "backup tag:prod --parallel 3", 0), "a ok, b ok, c ok");
    run(host, "peerage helper deny backups");
    refuses(
        host,
        "peerage guest backup c a",
        "has not succeeded for 1 of 2 guests: pve-2/libvirt:c",
    );
    run(host, "peerage helper allow backups --yes");
    assert_eq!(["a", "b", "c", "other"].map(|vm| backups(host, vm).len()), [2, 1, 1, 0]);
    prints(host, "peerage guest backup pve-1/b list", "san/b/");

    // The target lacks the CD of `d`.
    run(
        &site[0],
        "peerage image add nas1 /srv/cd.iso; peerage guest create pve-1/d --disk nas1:8M --net none --iso nas1/cd.iso",
    );
    wait_for(host, "peerage guest list", " d ");
    assert_eq!(statuses(host, "migrate a d pve-2 --dry-run", 1), "a ok, d failed");
    assert_eq!(copies(&site, "a"), ["pve-1 running"]);
    assert_eq!(statuses(host, "migrate d a c pve-2", 1), "a ok, c skipped, d failed");
    let output = run(host, "peerage guest migrate tag:prod pve-2");
    assert!(output.contains("libvirt:a: skipped: it is already on the target"), "{output}");
    wait_until_settled(&site);
    assert_eq!([copies(&site, "a"), copies(&site, "b")], [["pve-2 running"]; 2]);
    assert_eq!(statuses(host, "migrate node:pve-2 state:running --parallel 2", 0), "a ok, b ok");
    wait_until_settled(&site);
    assert_eq!([copies(&site, "a"), copies(&site, "b")], [["pve-1 running"]; 2]);
}
