//! The firewall of VMs, whose tap devices get their names only when QEMU starts.

use peerage_tests::hosts::Host;

use super::site::{SMALL, prints, refuses, run, vm_site, wait_for};

/// Checks that the kernel filters exactly the tap devices of these VMs.
#[track_caller]
fn assert_filtered(host: &Host, vms: &str) {
    let taps =
        format!("for vm in {vms}; do virsh domiflist $vm; done | grep -o 'vnet[0-9]*' | sort");
    let filtered =
        "nft list map bridge peerage_firewall inbound 2>/dev/null | grep -o 'vnet[0-9]*' | sort";
    assert_eq!(run(host, filtered), run(host, &taps));
}

#[test]
fn rules_cover_each_tap_of_a_vm_and_it_does_not_start_without_them() {
    let Some(site) = vm_site(1) else { return };
    let host = &site[0];
    run(
        host,
        &format!(
            "peerage image add nas1 /srv/boot.qcow2; peerage guest create pve-1/web {SMALL} --start"
        ),
    );
    prints(host, "peerage guest hardware web", "off, source addresses are checked");
    prints(
        host,
        "peerage firewall allow web tcp/22 --from 10.0.0.0/8",
        "the firewall of web is off",
    );
    run(host, "peerage guest set web --firewall true");
    assert_filtered(host, "web");
    run(host, "peerage guest set web --add-net backend");
    prints(host, "virsh domiflist web | grep -c vnet", "2");
    prints(host, "peerage firewall show web | tr -s ' '", "state active");

    // The hook needs no agent, and holds the frames of new taps until it knows their names.
    run(host, "virsh destroy web; systemctl stop peerage peerage-hands.socket peerage-hands
        printf '#!/bin/sh\n[ $2 != start ] || nft list table bridge peerage_firewall >/srv/at-start\n' >/etc/libvirt/hooks/qemu.d/spy
        chmod +x /etc/libvirt/hooks/qemu.d/spy; virsh start web");
    prints(host, "cat /srv/at-start", "iifkind \"tun\"");
    prints(host, "nft list table bridge peerage_firewall | grep -c iifkind || true", "0");
    assert_filtered(host, "web");
    run(host, "virsh destroy web");
    assert_filtered(host, "");

    run(host, "mv /usr/sbin/nft /srv");
    refuses(host, "virsh start web", "its firewall cannot be loaded");
    run(host, "mv /srv/nft /usr/sbin; mv /usr/bin/peerage /srv");
    refuses(host, "virsh start web", "its firewall needs");
    run(host, "mv /srv/peerage /usr/bin; systemctl start peerage-hands.socket peerage");
    wait_for(host, "peerage firewall show web | tr -s ' '", "state idle");
}
