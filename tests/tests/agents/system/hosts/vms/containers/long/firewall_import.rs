//! Importing Proxmox VE's `.fw` files, whose syntax is that of pve-firewall's manual.

use std::fs;

use super::super::firewall::{SERVE, fetch, site_with_guests};
use super::super::site::inside;
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

const CLUSTER_RULES: &str =
    "[OPTIONS]\r\nenable: 1\r\n\r\n[IPSET office] # first floor\r\n10.7.0.5\r\n\r
[RULES]\r\nIN SSH(ACCEPT)\r\n\r\n[group shop]\r\nIN HTTP(ACCEPT) -source +dc/office -log nolog\r\n";

const GUEST_RULES: &str =
    "[OPTIONS]\nenable: 1\n\n[RULES]\nGROUP shop\nIN ACCEPT -p tcp -dport 22 -sport 1000\n";

const CONFIG: &str = "hostname: shop\nmemory: 64\nrootfs: local:vm-105-disk-0,size=1G
net0: name=eth0,bridge=vmbr0,firewall=1,hwaddr=BC:24:11:00:01:05,ip=10.7.0.5/24\n";

#[test]
fn filtered_container_arrives_closed_and_opens_with_its_group() {
    let Some(site) = site_with_guests() else { return };
    let host = &site[0];
    run(host, "mkdir -p /srv/pve/firewall /srv/dump/etc/vzdump; touch /srv/pve/user.cfg");
    fs::write(host.path("/srv/pve/firewall/cluster.fw"), CLUSTER_RULES).unwrap();
    fs::write(host.path("/srv/dump/etc/vzdump/pct.fw"), GUEST_RULES).unwrap();
    fs::write(host.path("/srv/dump/etc/vzdump/pct.conf"), CONFIG).unwrap();
    let archive = "/srv/vzdump-lxc-105-2027_01_01-00_00_00.tar";
    run(
        host,
        &format!(
            "tar cpf {archive} --numeric-owner -C /srv/dump ./etc/vzdump/pct.conf ./etc/vzdump/pct.fw \
                -C /proc/$(pgrep -o httpd)/root --one-file-system --owner=0 --group=0 ./"
        ),
    );

    let import = format!("peerage guest import {archive} --net backend");
    prints(host, &format!("{import} --dry-run"), "-sport 1000");
    // The files have the address of the container that they were taken from.
    run(
        host,
        &format!(
            "{import} --yes; peerage guest set shop --ip 10.7.0.9/24; peerage guest start shop"
        ),
    );
    run(host, &inside("shop", SERVE));
    prints(host, &fetch("web", "10.7.0.9:80"), "dropped");
    prints(host, "peerage firewall show shop", "there is no group shop");

    prints(host, "peerage import proxmox /srv/pve --dry-run", "IN SSH(ACCEPT)");
    refuses(host, "peerage firewall show set:office", "there is no set office");
    run(host, "peerage import proxmox /srv/pve");
    wait_for(host, &fetch("web", "10.7.0.9:80"), "hello");
    prints(host, &fetch("db", "10.7.0.9:80"), "dropped");
    prints(host, &fetch("web", "10.7.0.9:22"), "dropped");

    // A second import adds nothing.
    let group = run(host, "peerage firewall show group:shop");
    run(host, "peerage import proxmox /srv/pve");
    assert_eq!(run(host, "peerage firewall show group:shop"), group);
}
