//! The settings of an `rbd` storage, and their changes under its VMs.

use super::site::{ceph_site, start_counter_on_rbd, wait_for_status};
use crate::system::hosts::vms::failover_site::assert_counter;
use crate::system::hosts::vms::import_site::{IMPORT, write_vma};
use crate::system::hosts::vms::site::{prints, refuses, run, try_run, wait_for};

const RESTART: &str = "peerage guest kill a; peerage guest start a";

/// CloudStack 13309 and Kubernetes 95624: the key was in a command line, and in a log.
#[test]
fn key_is_in_no_command_line_definition_or_log() {
    let Some(site) = ceph_site(1) else { return };
    let host = &site[0];
    run(
        host,
        "systemd-run -u tracer strace -f -qq -s 4096 -v -e trace=execve -e signal=none -o /srv/trace -p 1",
    );
    wait_for(host, "grep TracerPid /proc/1/status | grep -vw 0", "TracerPid");
    // A request that the helper's restart interrupts would mark the storage as failed for a while.
    run(
        host,
        "systemctl stop peerage; systemctl restart peerage-hands libvirtd; systemctl start peerage",
    );
    host.wait_ready();
    wait_for(host, "peerage storage list | grep ^rbd", " active");
    start_counter_on_rbd(host);
    run(host, "peerage guest kill a; peerage guest clone a b; peerage guest backup b");
    run(host, "peerage guest start a; systemctl stop tracer");

    for program in ["qemu-img", "qemu-nbd", "qemu-system", "rbd", "virsh"] {
        run(host, &format!(r#"grep -q 'execve("[^"]*/{program}' /srv/trace"#));
    }
    let leaks = try_run(
        host,
        "{ journalctl -a; virsh dumpxml --security-info a; peerage storage show rbd
           peerage guest hardware a --json; peerage task list --json; } >/srv/outputs
        grep -rlFf /srv/ceph/vms.key /srv/trace /srv/outputs /var/log /var/lib/peerage* /mnt /run/libvirt /etc",
    );
    let files: Vec<&str> = leaks.1.lines().collect();
    assert!(files.len() == 2 && files.iter().all(|file| file.starts_with("/etc/")), "{files:?}");
    assert_eq!(run(host, &format!("stat -c %U:%a {} | uniq", files.join(" "))), "root:600");
}

/// CloudStack 7334: VMs did not start while the first monitor was down.
#[test]
fn vm_follows_a_new_key_user_and_monitors() {
    let Some(site) = ceph_site(1) else { return };
    let host = &site[0];
    start_counter_on_rbd(host);
    let replace_user = |user: &str| {
        format!(
            "ceph-admin ceph auth rm client.vms
            ceph-admin ceph auth get-or-create client.{user} mon 'profile rbd' osd 'profile rbd pool=vms' |
                peerage storage set rbd username={user} keyring=- --wait all"
        )
    };

    run(host, &format!("{}; {RESTART}", replace_user("vms")));
    assert_counter(host, "a", 1);

    run(host, &replace_user("new"));
    prints(host, "peerage guest hardware a", "still uses the Ceph user vms");
    run(host, &format!("peerage guest set a --cores 1; {RESTART}"));
    assert_counter(host, "a", 1);

    // Nothing listens on the first address.
    run(
        host,
        "monitor=$(sed -n 's/^mon_host = //p' /srv/ceph/ceph.conf)
        peerage storage set rbd monhost=127.0.0.2,$monitor keyring=- --wait all <<END
$(ceph-admin ceph auth get-key client.new)
END",
    );
    run(host, &format!("grep 127.0.0.2 /etc/ceph/*-new.conf; {RESTART}"));
    assert_counter(host, "a", 1);
}

#[test]
fn removed_storage_takes_its_key_along_and_returns_under_another_name() {
    let Some(site) = ceph_site(1) else { return };
    let host = &site[0];
    start_counter_on_rbd(host);
    prints(host, "peerage guest kill a; peerage storage remove rbd --yes", "pve-1/a");

    wait_for(host, "grep -rlFf /srv/ceph/vms.key /etc || echo no key", "no key");
    refuses(host, "peerage guest start a", "no active storage on the Ceph cluster");
    refuses(host, "peerage guest remove a --yes", "no active storage on the Ceph cluster");

    run(
        host,
        "peerage storage add ceph type=rbd pool=vms username=vms content=images keyring=- --wait all \
            monhost=$(sed -n 's/^mon_host = //p' /srv/ceph/ceph.conf) </srv/ceph/vms.key
        peerage guest start a",
    );
    assert_counter(host, "a", 1);
}

#[test]
fn changes_under_a_vm_get_advice_that_fits_ceph() {
    let Some(site) = ceph_site(1) else { return };
    let host = &site[0];
    start_counter_on_rbd(host);

    prints(host, "peerage storage set rbd pool=other", "--move-disk");
    run(host, "peerage storage set rbd pool=vms --wait all");
    let set_user = "peerage storage set rbd keyring=@/srv/ceph/vms.key username";
    prints(host, &format!("{set_user}=other"), "they keep running");
    run(host, &format!("{set_user}=vms --wait all; peerage guest kill a"));
    let removal = run(host, "peerage guest remove a --keep-disks --yes");
    assert_eq!(removal.matches("-disk0 is kept").count(), 1, "{removal}");
}

#[test]
fn wrong_settings_are_named() {
    let Some(site) = ceph_site(1) else { return };
    let host = &site[0];
    let create = "peerage guest create pve-1/a --memory 64M --net none --disk rbd:8M";

    run(host, "mv /usr/lib/*/qemu/block-rbd.so /srv");
    refuses(host, create, "install the package qemu-block-extra");
    run(host, "mv /srv/block-rbd.so /usr/lib/*/qemu");

    run(host, "peerage storage set rbd pool=missing");
    wait_for_status(host, "lists no pool missing");
    refuses(host, create, "missing");
    run(host, "peerage storage set rbd pool=vms namespace=tenant --wait all");
    refuses(host, create, "namespace");
    run(host, "ceph-admin ceph auth caps client.vms mon 'profile rbd' osd 'profile rbd pool=rbd'");
    wait_for_status(host, "lacks the capability `osd 'profile rbd pool=vms'`");
    let set_user = "peerage storage set rbd keyring=@/srv/ceph/vms.key username";
    run(host, &format!("{set_user}=client.vms"));
    wait_for_status(host, "must be without `client.`");
    run(host, &format!("{set_user}=vms"));
    run(host, "ceph-authtool --gen-print-key | peerage storage set rbd keyring=-");
    wait_for_status(host, "rejects the key");
}

/// CloudStack 13361 and OpenNebula 2246: a clone left out the data pool.
#[test]
fn every_new_image_has_its_data_in_the_data_pool_and_stays_sparse() {
    let Some(site) = ceph_site(1) else { return };
    let host = &site[0];
    run(host, "ceph-admin ceph osd pool create data 8; ceph-admin rbd pool init data");
    wait_for(host, "ceph-admin ceph df", "data");
    write_vma(host, "");
    run(
        host,
        &format!(
            "peerage storage set rbd data-pool=data --wait all
            {} /srv/web.vma
            peerage guest clone web full; peerage guest backup web; peerage guest restore san/web restored
            peerage guest clone web moved --storage nas1; peerage guest set moved --grow-disk disk0=1G
            peerage guest start moved; peerage guest set moved --move-disk disk0=rbd
            peerage guest set web --onboot false --template true; peerage guest clone web linked --linked",
            IMPORT.replace("nas1", "rbd")
        ),
    );

    for vm in ["web", "full", "restored", "moved", "linked"] {
        let image = run(host, &format!("virsh domblklist {vm} | grep -o 'vms/vm-.*'"));
        prints(host, &format!("ceph-admin rbd info {image}"), "data_pool: data");
        run(host, &format!("ceph-admin qemu-img compare -F raw rbd:{image} /srv/disk.raw"));
    }
    let objects: u32 = run(host, "ceph-admin rados -p data ls | wc -l").parse().unwrap();
    assert!(objects < 20, "{objects} objects");
}
