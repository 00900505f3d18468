//! A container that was restored elsewhere while its host was off.

use peerage_tests::wait::LATER;

use super::super::site::{Engine, TINY, container_site, engine, inside, instance};
use crate::system::hosts::vms::site::{prints, run, wait_for};

with_each_engine!(returning_host_neither_starts_nor_deletes_the_original);

fn returning_host_neither_starts_nor_deletes_the_original(kind: Engine) {
    let Some(mut site) = container_site(kind, 2) else { return };
    let host = &site[0];
    run(host, &format!("peerage guest create pve-1/dns {TINY} --ip 10.7.0.5/24 --onboot --start"));
    run(host, &format!("peerage guest create pve-1/web {TINY} --ip 10.7.0.6/24 --onboot --start"));
    run(host, &inside("dns", "echo saved >/srv/data"));
    run(host, "peerage guest backup dns --storage san");
    run(host, &inside("dns", "echo newer >/srv/data"));
    run(host, "peerage settings set app/synced at=1 --wait all");
    let original = instance(host, "pve-1/dns");
    let bystander = instance(host, "pve-1/web");

    site[0].power_cut();
    site.wait_for_state("pve-1", &["down"], LATER);
    run(&site[1], "peerage guest restore san/dns pve-2/dns --owner-is-off --start");
    assert_eq!(instance(&site[1], "pve-2/dns"), original);

    site[0].power_on();
    site[0].wait_booted();
    let host = &site[0];
    wait_for(host, &engine(&format!("list {bystander} -f csv -c s")), "RUNNING");
    // The engine is ready once it has started all of its containers with `onboot`.
    match kind {
        Engine::Lxd => run(host, "lxd waitready --timeout 120"),
        Engine::Incus => run(host, "HOME=/root incus admin waitready --timeout 120"),
    };
    wait_for(host, "peerage doctor", "is stale");

    prints(host, &engine(&format!("list {original} -f csv -c s")), "STOPPED");
    prints(host, &engine(&format!("file pull {original}/srv/data -")), "newer");
    prints(host, "peerage guest hardware pve-1/dns --json", r#""onboot":false"#);
    assert_eq!(run(&site[1], &inside("pve-2/dns", "cat /srv/data")), "saved");
}
