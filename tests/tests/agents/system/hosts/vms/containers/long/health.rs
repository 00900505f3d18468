//! `guest health` and `doctor` watch containers as they watch VMs.

use super::super::site::{Engine, TINY, container_site, inside, wait_until_applied};
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

with_each_engine!(
    failed_start_at_boot_and_a_restored_copy_are_reported,
    container_that_is_slow_to_stop_is_not_killed_with_its_host,
    cards_that_have_lost_their_bridge_or_their_mtu_are_reported,
    engine_that_is_down_or_a_damaged_record_is_not_reported_as_healthy
);

const HEALTH: &str = "peerage guest health";
const HEALTHY: &str = "no guest has a known problem";

fn failed_start_at_boot_and_a_restored_copy_are_reported(engine: Engine) {
    let Some(mut site) = container_site(engine, 2) else { return };
    run(
        &site[0],
        &format!(
            "peerage network add lost type=vnet zone=overlay tag=8
            peerage guest create pve-1/dns {TINY} --ip 10.7.0.5/24 --onboot --start
            peerage guest backup dns --storage san; peerage guest kill dns"
        ),
    );
    wait_until_applied(&site, "network/lost");
    let options = TINY.replace("backend", "lost");
    run(&site[0], &format!("peerage guest create pve-1/late {options} --onboot"));
    run(&site[0], "peerage network remove lost --yes");
    wait_for(&site[0], "ip link show lost", "does not exist");
    wait_for(&site[0], "peerage doctor", HEALTHY);

    site[0].power_cut();
    run(&site[1], "peerage guest restore san/dns pve-2/copy --start");
    site[0].power_on();
    site[0].wait_booted();
    let host = &site[1];
    wait_for(host, HEALTH, "it did not start at boot: the network lost is not ready");
    wait_for(host, HEALTH, "also runs, on pve-2");
    wait_for(host, "peerage node list", "a guest did not start at boot");

    prints(host, "peerage guest ack pve-1/late", "acknowledged");
    run(host, "peerage guest kill pve-1/dns");
    wait_for(host, HEALTH, HEALTHY);
}

/// LXD 6270: a container kept the former MTU of its bridge.
fn cards_that_have_lost_their_bridge_or_their_mtu_are_reported(engine: Engine) {
    let Some(site) = container_site(engine, 1) else { return };
    let host = &site[0];
    run(host, &format!("peerage guest create dns {TINY} --ip 10.7.0.5/24 --start"));
    let restart = || {
        run(host, "peerage guest kill dns; peerage guest start dns");
        let report = run(host, "peerage doctor || true; peerage guest hardware dns");
        assert!(!report.contains("start it again"), "{report}");
    };

    run(host, "peerage network set overlay mtu=1300");
    wait_for(host, "peerage guest hardware dns", "the MTU of backend has changed to 1300");
    restart();
    assert_eq!(run(host, &inside("dns", "cat /sys/class/net/eth0/mtu")), "1300");

    run(host, "ip link delete backend");
    wait_for(host, "ip link show backend", "mtu 1300");
    wait_for(host, "peerage doctor", "is not attached to backend, so it has no connection");
    restart();

    // Each warning names the guests that it affects.
    assert!(!run(host, "peerage helper deny vms").contains("dns"));
    prints(host, "peerage helper deny containers", "back up or remove these containers: dns");
    prints(host, "dpkg --remove peerage", "covers them any more: dns");
}

fn engine_that_is_down_or_a_damaged_record_is_not_reported_as_healthy(engine: Engine) {
    let Some(mut site) = container_site(engine, 1) else { return };
    let unit = match engine {
        Engine::Lxd => "lxd",
        Engine::Incus => "incus",
    };
    let host = &site[0];
    run(host, &format!("peerage guest create dns {TINY} --ip 10.7.0.5/24 --start"));
    wait_for(host, "peerage doctor", HEALTHY);

    run(
        host,
        "cp /var/lib/peerage-vms/*.container /srv/record; truncate -s 0 /var/lib/peerage-vms/*.container",
    );
    wait_for(host, "peerage doctor", "dns: its disks could not be checked");
    run(host, "cp /srv/record /var/lib/peerage-vms/*.container");
    wait_for(host, "peerage doctor", HEALTHY);

    // The engine is in this state while it starts its containers after a boot.
    let drop_ins = format!("/etc/systemd/system/{unit}.service.d");
    run(
        host,
        &format!(
            "mkdir -p {drop_ins}; printf '[Service]\\nExecStartPre=sleep 500\\n' >{drop_ins}/slow.conf
            systemctl daemon-reload; systemctl restart --no-block {unit}"
        ),
    );
    wait_for(host, "peerage guest list", "1 running");
    refuses(host, "peerage node drain pve-1 --yes", "incomplete");

    run(host, &format!("sed -i 's/sleep 500/false/' {drop_ins}/slow.conf; sync"));
    site[0].power_cut();
    site[0].power_on();
    site[0].wait_booted();
    wait_for(&site[0], HEALTH, "on these nodes is unknown: pve-1");
}

/// The engine by itself kills a container after 30 s.
fn container_that_is_slow_to_stop_is_not_killed_with_its_host(engine: Engine) {
    let Some(mut site) = container_site(engine, 1) else { return };
    let host = &site[0];
    run(host, &format!("peerage guest create db {TINY} --onboot --start"));
    let slow_stop = "echo \"::shutdown:/bin/sleep 40\" >>/etc/inittab
        echo \"::shutdown:/bin/touch /flushed\" >>/etc/inittab; kill -HUP 1";
    run(host, &inside("db", slow_stop));
    // Another container's damaged record must not cost it that time.
    run(host, &format!("peerage guest create damaged {TINY}"));
    run(host, "truncate -s 9 $(grep -l '\"damaged\"' /var/lib/peerage-vms/*.container)");

    site[0].reboot();
    site[0].wait_booted();
    wait_for(&site[0], &inside("db", "ls /"), "flushed");
}
