//! The replicas of containers.

use peerage_tests::wait::LATER;

use super::super::site::{Engine, TINY, container_site, engine, inside, instance};
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

with_each_engine!(busy_container_is_recovered_at_one_point_in_time_and_migrates_back);

/// Appends each number to two files, which a walk reads in either order.
const WRITER: &str =
    "n=0; while :; do n=$((n+1)); echo $n >>/srv/first; echo $n >>/etc/second; sleep 0.02; done";
const REPLICATE: &str = "peerage guest replicate dns --every 15s --wait";

fn busy_container_is_recovered_at_one_point_in_time_and_migrates_back(kind: Engine) {
    let Some(mut site) = container_site(kind, 2) else { return };
    let host = &site[0];
    run(host, &format!("peerage guest create pve-1/dns {TINY} --ip 10.7.0.5/24 --onboot --start"));
    run(host, "peerage guest tag pve-1/dns --add prod");
    run(host, &inside("dns", "head -c 8000000 /dev/urandom >/srv/data; chown 7:8 /srv/data"));
    let check = "md5sum /srv/data; stat -c %u:%g /srv/data";
    let data = run(host, &inside("dns", check));
    let original = instance(host, "pve-1/dns");
    run(host, "peerage storage add isos type=dir path=/mnt/isos content=iso --wait all");
    run(host, "peerage storage add cts type=dir path=/mnt/cts content=rootdir --wait all");
    refuses(host, &format!("{REPLICATE} --to pve-2 --storage isos"), "content");
    run(host, &format!("{REPLICATE} --to pve-2 --storage cts"));

    let writer = engine(&format!("exec {original} -- sh -c '{WRITER}'"));
    run(host, &format!("({writer}) </dev/null >/dev/null 2>&1 &"));
    wait_for(host, &inside("dns", "cat /etc/second"), "50");
    run(host, REPLICATE);
    let status = host.client().get("replication").unwrap();
    let sent = status["guests"][0]["replicas"][0]["sent"].as_u64();
    assert!(sent.is_some_and(|sent| sent < 1 << 20), "{status}");
    wait_for(host, &engine(&format!("list {original} -f csv -c s")), "RUNNING");
    refuses(&site[1], "peerage guest recover dns --owner-is-off --yes", "pve-1");

    site[0].power_cut();
    site.wait_for_state("pve-1", &["down"], LATER);
    let target = &site[1];
    prints(target, "peerage guest recover", "pve-1/dns");
    run(target, "peerage guest recover pve-1/incus:dns --owner-is-off --yes --start");
    assert_eq!(instance(target, "pve-2/dns"), original);
    assert_eq!(run(target, &inside("pve-2/dns", check)), data);
    wait_for(target, "peerage guest list tag:prod", "pve-2");
    let [first, second] = ["/srv/first", "/etc/second"].map(|path| {
        run(target, &inside("pve-2/dns", &format!("tail -n 1 {path}"))).parse::<u64>().unwrap()
    });
    assert!(second >= 50 && (second..=second + 1).contains(&first), "{first} {second}");

    site[0].power_on();
    site[0].wait_booted();
    let host = &site[0];
    let target = &site[1];
    wait_for(host, "peerage doctor", "is stale");
    prints(host, &engine(&format!("list {original} -f csv -c s")), "STOPPED");
    run(host, "peerage guest remove pve-1/dns --yes");
    wait_for(target, "peerage guest replicate dns --status --json", r#""state":"ok""#);

    run(target, &inside("pve-2/dns", "echo newest >/srv/note"));
    prints(target, "peerage guest migrate pve-2/dns pve-1", "the changes since the replica");
    assert_eq!(run(host, &inside("pve-1/dns", check)), data);
    assert_eq!(run(host, &inside("pve-1/dns", "cat /srv/note")), "newest");

    let replicas =
        "find /mnt /var/lib/peerage-vms -path '*/peerage-replicas/*' | grep . || echo none";
    wait_for(host, replicas, "none");
    wait_for(target, replicas, "peerage-replicas");
    run(host, "peerage guest kill pve-1/dns; peerage guest remove pve-1/dns --yes");
    wait_for(target, replicas, "none");
}
