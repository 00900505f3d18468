//! The life of a cluster and of its VMs, from a release to the loss of a node.

use peerage_tests::binary::LATEST_RELEASE;
use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::LATER;

use crate::long::rollouts::{add_updates, boot_until};
use crate::system::hosts::package::{NEWER, install_release};
use crate::system::hosts::vms::backup_site::allow_backups;
use crate::system::hosts::vms::failover_site::{
    allow_failover, assert_counter, boot, boot_with_watchdogs, qemu_pid, wait_for_only_copy,
    wait_until_ready, wait_until_running,
};
use crate::system::hosts::vms::import_site::write_vma;
use crate::system::hosts::vms::migration_site::{
    copies, prepare_migrations, start_counter, wait_for_counter, wait_until_settled,
};
use crate::system::hosts::vms::site::{console, prints, refuses, run, wait_for};

/// The guests count in their RAM, and `w` saves the counter to the disk.
#[test]
fn cluster_of_the_latest_release_is_upgraded_under_a_vm_and_survives_a_lost_host() {
    let Some((site, watchdogs)) = boot_with_watchdogs(3) else { return };
    site.for_each_parallel(|host| install_release(host, LATEST_RELEASE));
    site.create_and_join();
    let mut site = prepare_migrations(site);
    allow_backups(&site);

    // The release creates `web` and backs it up. It ends with 3 on its disk, and 4 in its RAM.
    let mut serial = start_counter(&site[2], "pve-1/web", "san", "--onboot");
    let backup = "peerage guest backup pve-1/web --storage san";
    serial.type_text("w+").expect("=0002;");
    prints(&site[0], backup, "the full backup");
    serial.type_text("w+").expect("=0003;");
    prints(&site[0], backup, "the incremental backup");
    serial.type_text("w+").expect("=0004;");
    drop(serial);

    // Neither the upgrade nor `setup` restarts the VM, or changes its hardware.
    let observe_vm =
        |site: &Site| [qemu_pid(&site[0], "web"), run(&site[0], "virsh dumpxml --inactive web")];
    let before = observe_vm(&site);
    for host in site.iter() {
        upgrade(&site, host);
        wait_for_counter(&mut console(host, "pve-1/web"), 4);
    }
    for host in site.iter() {
        let setup = host.cli(&["setup", "--yes", "--nat", "--json"]).assert_exit(0).json();
        assert_eq!(setup["ready"], true, "{setup}");
    }
    assert_eq!(observe_vm(&site), before);

    write_vma(&site[1], "");
    run(&site[1], "peerage guest import /srv/web.vma pve-1/shop --storage san --net nat --yes");
    run(&site[1], "peerage guest start shop");
    let mut serial = console(&site[1], "pve-1/shop");
    wait_for_counter(&mut serial, 0);
    serial.type_text("+w+").expect("=0002;");
    drop(serial);

    refuses(&site[2], "peerage guest set web --failover true", "peerage helper allow failover");
    site.for_each_parallel(allow_failover);
    for (name, node) in [("web", "pve-2"), ("shop", "pve-3")] {
        run(
            &site[2],
            &format!("peerage guest set {name} --failover true --preferred-nodes {node}"),
        );
        wait_until_ready(&site[2], name);
    }
    assert_counter(&site[0], "web", 4);

    site[0].power_cut();
    assert_eq!(wait_until_running(&site[1..], "web"), 0);
    assert_eq!(wait_until_running(&site[1..], "shop"), 1);
    assert_counter(&site[1], "web", 3);
    assert_counter(&site[2], "shop", 1);

    // The host returns without its VMs, although `web` was to start at its boot.
    boot(&mut site[0]);
    site.wait_all_alive();
    wait_for_only_copy(&site, "web", "pve-2 running");
    wait_for_only_copy(&site, "shop", "pve-3 running");
    assert!(!watchdogs[1].has_fired() && !watchdogs[2].has_fired());

    run(&site[0], "peerage guest restore san/web pve-1/old --net none --start");
    assert_counter(&site[0], "old", 2);
    assert_counter(&site[1], "web", 3);
    for host in site.iter() {
        wait_for(host, "peerage status --json", r#""notices":[]"#);
    }
}

#[test]
fn cluster_of_a_release_without_vms_runs_migrates_backs_up_and_restores_a_vm() {
    let Some(kit) = HostKit::with_engines() else { return };
    let mut site = prepare_migrations(upgraded_site(&kit));
    allow_backups(&site);

    // The console is on a node that never has the VM. The guest counts in its RAM, and `w` saves that.
    let mut serial = start_counter(&site[2], "pve-1/web", "san", "--onboot");
    run(&site[2], "peerage guest migrate pve-1/web pve-2");
    assert_eq!(copies(&site, "web"), ["pve-2 running"]);
    wait_for_counter(&mut serial, 1);
    let backup = "peerage guest backup pve-2/web --storage san";
    serial.type_text("w+").expect("=0002;");
    prints(&site[0], backup, "the full backup");
    serial.type_text("w+").expect("=0003;");
    prints(&site[0], backup, "the incremental backup");
    drop(serial);

    add_updates(&site);
    run(&site[0], "peerage rollout upgrade --migrate --reboot --yes --detach");
    assert_eq!(boot_until(&mut site, "done done done done"), ["pve-1", "pve-2", "pve-3"]);
    site.iter().for_each(|host| prints(host, "dpkg-query --show peerage", NEWER));
    wait_until_settled(&site);
    assert_eq!(copies(&site, "web"), ["pve-2 running"]);
    let mut serial = console(&site[2], "pve-2/web");
    wait_for_counter(&mut serial, 3);
    serial.type_text("w+").expect("=0004;");
    drop(serial);

    site[1].power_cut();
    site.wait_for_state("pve-2", &["down"], LATER);
    run(&site[0], "peerage guest restore san/web pve-3/web --start");
    wait_for_counter(&mut console(&site[0], "pve-3/web"), 2);
    prints(&site[2], "virsh domiflist web", "backend");

    // The original stays off beside its copy, and still has what it wrote after the backup.
    site[1].power_on();
    site[1].wait_booted();
    site.wait_all_alive();
    wait_for(&site[1], "peerage doctor", "did not start at boot");
    run(&site[0], "peerage guest start pve-2/web");
    wait_for_counter(&mut console(&site[0], "pve-2/web"), 3);
}

/// Forms a cluster with the package of the latest release, and upgrades one host at a time.
fn upgraded_site(kit: &HostKit) -> Site {
    let site = Site::booted_with_shared_dir(kit, 3, "/mnt/san");
    site.for_each_parallel(|host| {
        install_release(host, LATEST_RELEASE);
        run(host, "peerage helper allow guests storage network");
    });
    site.create_and_join();
    run(&site[0], "peerage settings set app/db password=hunter2 --secret --wait all");
    for host in site.iter() {
        upgrade(&site, host);
        prints(host, "peerage settings get app/db --reveal", "hunter2");
    }
    refuses(&site[0], "peerage guest create pve-1/web", "helper allow vms");
    site
}

fn upgrade(site: &Site, host: &Host) {
    host.install();
    host.wait_ready();
    site.wait_all_alive();
    prints(host, "peerage status --json", env!("CARGO_PKG_VERSION"));
}
