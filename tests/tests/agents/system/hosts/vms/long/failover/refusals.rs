//! Where failover would not be safe, and who may turn it on.

use crate::system::hosts::vms::failover_site::{
    allow_failover, start_protected, wait_until_ready, watchdog_site,
};
use crate::system::hosts::vms::migration_site::start_counter;
use crate::system::hosts::vms::site::{prints, refuses, run, wait_for};

const TURN_ON: &str = "peerage guest set pve-1/a --failover true";

#[test]
fn each_unsafe_host_or_change_is_refused_with_its_reason() {
    let Some((site, _watchdogs)) = watchdog_site(2) else { return };
    let owner = &site[0];
    let other = &site[1];
    drop(start_counter(owner, "pve-1/a", "san", ""));
    prints(owner, "peerage failover status", "no node allows failover");
    wait_for(owner, "pgrep -f '^/usr/bin/peerage @vm-(worker|guard)' || echo idle", "idle");
    refuses(owner, TURN_ON, "peerage helper allow failover");
    run(owner, "peerage helper allow failover --yes");
    refuses(owner, TURN_ON, "failover needs NFS 4");

    allow_failover(owner);
    run(owner, "mv /run/wdmd/wdmd.sock /run/wdmd/away");
    refuses(owner, TURN_ON, "the host has no watchdog");
    run(owner, "mv /run/wdmd/away /run/wdmd/wdmd.sock; systemctl stop peerage-failover");
    refuses(owner, TURN_ON, "peerage-failover.service is not active");
    run(owner, "systemctl start peerage-failover");
    refuses(owner, &format!("{TURN_ON} --preferred-nodes pve-9"), "pve-9");
    prints(owner, TURN_ON, "no other node takes part");
    refuses(owner, "peerage guest migrate a pve-2", "does not allow failover");

    allow_failover(other);
    run(other, "sed -i 's/^io_timeout = 3/io_timeout = 4/' /etc/peerage/helper.toml");
    wait_for(
        owner,
        "peerage failover status",
        "has an io_timeout of 4 s, and the hosts on san use 3",
    );
    refuses(owner, "peerage guest migrate a pve-2", "io_timeout");
    wait_for(owner, "peerage doctor", "no other node could take it");
    run(other, "sed -i '/^io_timeout/d' /etc/peerage/helper.toml");
    wait_until_ready(owner, "a");

    run(owner, "virsh dumpxml --inactive a >/mnt/san/a.xml");
    run(other, "peerage guest create pve-2/b --disk san:8M --memory 64M --net none");
    run(other, "virsh define /mnt/san/a.xml; virsh detach-disk a vdz --config");
    refuses(other, "virsh start a", "another host may run it");
    wait_for(other, "peerage guest list --on pve-2", " a ");
    refuses(other, "peerage guest adopt pve-2/a --yes", "a has failover on pve-1");
    run(other, "virsh undefine a");
    wait_for(owner, "peerage guest list | grep -c ' a '", "1");

    refuses(owner, "peerage guest set a --move-disk disk0=nas1", "--failover false");
    refuses(owner, "peerage guest set a --set-disk disk0,cache=writeback", "cache=none");
    run(owner, "peerage guest kill a");
    refuses(owner, "peerage guest set a --template true", "a template never runs");
    run(owner, "virsh attach-disk a /srv/boot.raw vdy --config --subdriver raw");
    refuses(owner, "virsh start a", "differs from its settings");
    run(owner, "virsh detach-disk a vdy --config; peerage guest start a");
    run(owner, "peerage guest set a --failover false; peerage guest set a --move-disk disk0=nas1");
}

#[test]
fn only_who_may_recover_vms_turns_failover_on_or_disarms_it() {
    let Some((site, _watchdogs)) = watchdog_site(2) else { return };
    site.for_each_parallel(allow_failover);
    let host = &site[0];
    start_protected(&site, "a", "san", "");
    start_protected(&site, "hidden", "san", "");
    let uuid = run(host, "virsh domuuid a");
    let grant = |privilege: &str, path: &str| {
        let role = privilege.replace('.', "-");
        run(host, &format!("peerage role add {role} {privilege} || true"));
        run(host, &format!("peerage grant add --to local:others --role {role} {path}"));
    };
    let user = "runuser -u nobody -- peerage";
    let hidden = format!("/nodes/pve-1/guests/libvirt/{}", run(host, "virsh domuuid hidden"));
    grant("guest.audit", "/");
    run(host, &format!("peerage grant add --deny --to local:others --role guest-audit {hidden}"));
    grant("guest.modify", &format!("/nodes/pve-1/guests/libvirt/{uuid}"));

    let status = run(host, &format!("{user} failover status"));
    assert!(status.contains("pve-1/a") && !status.contains("hidden"), "{status}");
    refuses(host, &format!("{user} guest set a --failover false"), "guest.recover");
    grant("guest.recover", "/nodes/pve-1");
    run(host, &format!("{user} guest set a --failover false"));
    refuses(host, &format!("{user} failover disarm"), "guest.recover");
    grant("guest.recover", "/");
    run(host, &format!("{user} failover disarm"));
}
