//! What keeps a second writer from an image, since RBD's exclusive lock does not.

use std::fs;

use peerage_tests::wait::{LATER, until};

use super::site::{BLOCKLIST, ceph_site, image_of, start_counter_on_rbd, watchers};
use crate::system::hosts::vms::crashes::stepping::{WORKER, phase, stops, trace_workers};
use crate::system::hosts::vms::failover_site::{assert_counter, boot, wait_for_only_copy};
use crate::system::hosts::vms::migration_site::wait_until_settled;
use crate::system::hosts::vms::site::{console, prints, refuses, run, wait_for};

const KEYS: &str = "ceph-admin rados -p vms listomapkeys peerage.vm.$(virsh domuuid a)";

#[test]
fn image_that_another_program_has_open_is_not_started_removed_or_rolled_back() {
    let Some(site) = ceph_site(1) else { return };
    let host = &site[0];
    start_counter_on_rbd(host);
    let image = image_of(host, "a", "vda");
    run(host, "virsh destroy a; peerage guest snapshot add a one");

    run(host, &format!("systemd-run -u writer ceph-admin qemu-nbd -f raw -k /run/nbd rbd:{image}"));
    wait_for(host, &format!("ceph-admin rbd status {image}"), "watcher=");
    refuses(host, "peerage guest start a", "is open in another process");
    refuses(host, "virsh start a", "is open in another process");
    refuses(host, "peerage guest remove a --yes", "is open in another process");
    refuses(host, "peerage guest snapshot rollback a one --yes", "is open in another process");
    assert_eq!(run(host, BLOCKLIST), "");

    run(host, "systemctl stop writer; peerage guest start a");
    assert_counter(host, "a", 1);
}

/// Stands in for rbd-mirror, which librbd knows by its watch on `rbd_mirroring` (`ListWatchersRequest.cc`).
const MIRROR: &str = "import rados, rbd, signal, sys
cluster = rados.Rados(conffile='/srv/ceph/ceph.conf')
cluster.connect()
pool = cluster.open_ioctx('vms')
pool.write_full('rbd_mirroring', b'')
watch = pool.watch('rbd_mirroring', lambda *notification: None)
image = rbd.Image(pool, sys.argv[1].split('/')[1])
signal.pause()
";

#[test]
fn mirrored_image_is_started_and_rolled_back_and_its_daemon_is_not_blocklisted() {
    let Some(site) = ceph_site(1) else { return };
    let host = &site[0];
    start_counter_on_rbd(host);
    let image = image_of(host, "a", "vda");
    run(host, "virsh destroy a; peerage guest snapshot add a one");

    fs::write(host.path("/srv/mirror.py"), MIRROR).unwrap();
    run(host, &format!("systemd-run -u mirror python3 /srv/mirror.py {image}"));
    let found = until("it watches", LATER, || watchers(host, &image), |found| found.len() == 1);
    run(host, "peerage guest snapshot rollback a one --yes; peerage guest start a");
    assert_counter(host, "a", 1);
    assert!(!run(host, KEYS).contains(&found[0]));

    run(host, "virsh destroy a; peerage guest start a");
    assert!(!run(host, BLOCKLIST).contains(&found[0]));
    assert!(watchers(host, &image).contains(&found[0]));
}

/// Red Hat 3391211: the lock of a killed client kept the next QEMU from writing.
#[test]
fn vm_starts_and_writes_at_once_after_its_qemu_was_killed() {
    let Some(site) = ceph_site(1) else { return };
    let host = &site[0];
    start_counter_on_rbd(host);

    run(host, "kill -KILL $(cat /run/libvirt/qemu/a.pid)");
    wait_for(host, "virsh domstate a", "shut off");
    run(host, "virsh start a");
    assert_counter(host, "a", 1);
    console(host, "pve-1/a").type_text("+w+").expect("=0003;");

    // A rollback and a removal need the lock too.
    run(host, "peerage guest snapshot add a one; kill -KILL $(cat /run/libvirt/qemu/a.pid)");
    wait_for(host, "virsh domstate a", "shut off");
    run(host, "peerage guest snapshot rollback a one --yes; peerage guest start a");
    assert_counter(host, "a", 2);
    run(host, "kill -KILL $(cat /run/libvirt/qemu/a.pid)");
    wait_for(host, "virsh domstate a", "shut off");
    run(host, "peerage guest remove a --yes");
}

#[test]
fn host_with_an_old_definition_does_not_start_the_vm() {
    let Some(site) = ceph_site(2) else { return };
    let source = &site[0];
    start_counter_on_rbd(source);
    run(
        source,
        "virsh dumpxml a --inactive >/srv/a.xml; cp -a /var/lib/peerage-vms /srv
        peerage guest migrate pve-1/a pve-2",
    );
    wait_until_settled(&site);
    run(source, "systemctl stop peerage; cp -a /srv/peerage-vms /var/lib; virsh define /srv/a.xml");

    refuses(source, "virsh start a", "names pve-2 as its owner");
    run(source, "systemctl start peerage");
    wait_for_only_copy(&site, "a", "pve-2 running");
    console(source, "pve-2/a").type_text("w+").expect("=0003;");
    assert_eq!(run(source, BLOCKLIST), "");
}

#[test]
fn migration_refuses_an_image_that_another_program_has_open() {
    let Some(site) = ceph_site(2) else { return };
    let host = &site[0];
    start_counter_on_rbd(host);
    let image = image_of(host, "a", "vda");
    run(host, &format!("systemd-run -u writer ceph-admin qemu-nbd -f raw -k /run/nbd rbd:{image}"));
    until("both watch", LATER, || watchers(host, &image), |found| found.len() == 2);

    refuses(host, "peerage guest migrate pve-1/a pve-2", "is open in another process");
    assert_eq!(run(host, &format!("{KEYS} | grep -c client")), "1");
    wait_until_settled(&site);
    run(host, "systemctl stop writer; peerage guest migrate pve-1/a pve-2");
}

#[test]
fn operator_who_keeps_the_target_of_a_migration_blocklists_its_source() {
    let Some(site) = ceph_site(2) else { return };
    let source = &site[0];
    let target = &site[1];
    start_counter_on_rbd(source);
    let client = watchers(source, &image_of(source, "a", "vda")).remove(0);
    trace_workers(&site);
    run(target, "echo 1+ >/run/step");
    run(source, "peerage guest migrate pve-1/a pve-2 --detach");
    for stop in 1.. {
        until("the worker stops", LATER, || stops(target), |count| *count >= stop);
        if phase(target) == "ready" {
            break;
        }
        run(target, &format!("pkill -CONT {WORKER}"));
    }

    source.freeze();
    run(target, &format!("rm /run/step; pkill -KILL {WORKER}"));
    wait_for(target, "peerage node list | grep pve-1", "down");
    wait_for(target, "peerage guest migration resolve pve-2/a --keep --yes", "pve-2 now owns a");
    prints(target, BLOCKLIST, &client);
    assert_counter(target, "a", 2);
    console(target, "pve-2/a").type_text("w+").expect("=0003;");
    source.thaw();
}

/// Rook 17790: an entry must outlast the fenced host's absence, and by default lasts an hour.
#[test]
fn client_stays_on_the_blocklist_until_its_qemu_is_seen_to_be_gone() {
    let Some(mut site) = ceph_site(2) else { return };
    start_counter_on_rbd(&site[0]);
    let client = watchers(&site[0], &image_of(&site[0], "a", "vda")).remove(0);
    let entry_year = format!("{BLOCKLIST} | grep -F {client} | cut -d' ' -f2 | cut -d- -f1");
    let distant_year = run(&site[0], "date -d '+3652 days' +%Y");

    site[0].power_cut();
    let target = &site[1];
    wait_for(target, "peerage node list | grep pve-1", "down");
    let recover = "peerage guest recover pve-1/a pve-2 --owner-is-off --start";
    let set_monitor_caps = |caps: &str| {
        format!("ceph-admin ceph auth caps client.vms mon '{caps}' osd 'profile rbd pool=vms'")
    };
    // Ceph-CSI 5150: the user could not blocklist.
    run(target, &set_monitor_caps("allow r"));
    refuses(target, recover, "lacks a capability");
    run(target, &set_monitor_caps(r#"profile rbd, allow command "osd blocklist""#));
    run(target, &recover.replace("pve-1/a", "pve-2/a"));
    assert_counter(target, "a", 1);
    assert_eq!(run(target, &entry_year), distant_year);

    // The restart brings the next check forward.
    let check_again = "rm -r /run/libvirt/peerage-checks || true; systemctl restart peerage";
    run(target, &format!("ceph-admin ceph osd blocklist rm {client}; {check_again}"));
    wait_for(target, &entry_year, &distant_year);

    boot(&mut site[0]);
    wait_for_only_copy(&site, "a", "pve-2 running");
    let target = &site[1];
    wait_for(target, KEYS, "client gone-");
    prints(target, BLOCKLIST, &client);

    // The hour after that has passed.
    run(
        target,
        &format!(
            r#"key=$({KEYS} | grep gone-); object=peerage.vm.$(virsh domuuid a)
            ceph-admin rados -p vms setomapval $object "client gone-1 ${{key#* * }}" ''
            ceph-admin rados -p vms rmomapkey $object "$key"; {check_again}"#
        ),
    );
    wait_for(target, &format!("{KEYS} | grep -c gone- || true"), "0");
    assert!(!run(target, BLOCKLIST).contains(&client));
}
