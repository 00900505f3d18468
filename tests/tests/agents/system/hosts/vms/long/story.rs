//! The life of a cluster and of one VM in it, from a release to the loss of a node.

use peerage_tests::binary::{LATEST_RELEASE, RELEASE_0_2};
use peerage_tests::hosts::{HostKit, Site};
use peerage_tests::wait::LATER;

use crate::long::rollouts::{add_updates, boot_until};
use crate::system::hosts::package::{NEWER, install_release};
use crate::system::hosts::vms::backup_site::allow_backups;
use crate::system::hosts::vms::migration_site::{
    copies, prepare_migrations, start_counter, wait_for_counter, wait_until_settled,
};
use crate::system::hosts::vms::site::{console, prints, refuses, run, wait_for};

#[test]
fn upgraded_cluster_runs_migrates_backs_up_and_restores_a_vm() {
    run_story(LATEST_RELEASE);
}

#[test]
fn cluster_of_a_release_without_vms_does_the_same() {
    run_story(RELEASE_0_2);
}

fn run_story(release: &str) {
    let Some(kit) = HostKit::with_engines() else { return };
    let mut site = prepare_migrations(upgraded_site(&kit, release));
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

    // The original still has what it wrote after the backup.
    site[1].power_on();
    site[1].wait_booted();
    site.wait_all_alive();
    wait_for(&site[0], "peerage guest list --on pve-2", "running");
    wait_for(&site[1], "virsh domstate web", "running");
    wait_for_counter(&mut console(&site[0], "pve-2/web"), 3);
}

/// Forms a cluster with the package of a release, and upgrades one host at a time.
fn upgraded_site(kit: &HostKit, release: &str) -> Site {
    let site = Site::booted_with_shared_dir(kit, 3, "/mnt/san");
    site.for_each_parallel(|host| {
        install_release(host, release);
        run(host, "peerage helper allow guests storage network");
    });
    site.create_and_join();
    run(&site[0], "peerage settings set app/db password=hunter2 --secret --wait all");
    for host in site.iter() {
        host.install();
        host.wait_ready();
        site.wait_all_alive();
        prints(host, "peerage status --json", env!("CARGO_PKG_VERSION"));
        prints(host, "peerage settings get app/db --reveal", "hunter2");
    }
    refuses(&site[0], "peerage guest create pve-1/web", "helper allow vms");
    site
}
