//! Migrations whose source disappears after the target has voted.

use std::process::Stdio;

use peerage_tests::hosts::Site;
use peerage_tests::programs::browser::Browser;
use peerage_tests::wait::{LATER, until};

use super::pages::inspect;
use crate::long::rollouts::in_browser;
use crate::system::hosts::vms::crashes::stepping::{WORKER, phase, stops, trace_workers};
use crate::system::hosts::vms::migration_site::{
    copies, migration_site, start_counter, wait_for_counter, wait_until_settled,
};
use crate::system::hosts::vms::site::{console, prints, refuses, run, try_run, wait_for};

/// Returns hosts of which pve-1 has lost its power when `side` had stored `stored`, so that pve-2 waits
/// for its decision. The counter is 2 in memory, and 1 on the disk.
fn site_in_doubt(side: usize, stored: &str, options: &str) -> Option<Site> {
    let mut site = migration_site(3)?;
    start_counter(&site[0], "pve-1/a", "nas1", options).type_text("w+").expect("=0002;");
    trace_workers(&site);
    run(&site[side], "echo 1+ >/run/step");
    let mut command = site[2].command(&["peerage", "guest", "migrate", "pve-1/a", "pve-2"]);
    let mut command = command.stdout(Stdio::null()).spawn().unwrap();
    for stop in 1.. {
        until("the worker stops", LATER, || stops(&site[side]), |count| *count >= stop);
        if phase(&site[side]) == stored {
            break;
        }
        run(&site[side], &format!("pkill -CONT {WORKER}"));
    }
    site[0].power_cut();
    try_run(&site[1], &format!("rm /run/step && pkill -KILL {WORKER}"));
    assert!(!command.wait().unwrap().success());
    wait_for(&site[2], "peerage guest migration list", "in doubt");
    Some(site)
}

fn power_on_source(site: &mut Site) {
    site[0].power_on();
    site[0].wait_booted();
    site.wait_all_alive();
}

#[test]
fn target_waits_and_says_so_until_the_source_returns() {
    let Some(mut site) = site_in_doubt(1, "ready", "--onboot") else { return };
    let (target, other) = (&site[1], &site[2]);
    wait_for(other, "peerage doctor", "peerage guest migration list");
    prints(other, "peerage guest migration list", "waits for pve-1 to release the VM");
    wait_for(other, "peerage guest list", "migration in doubt");
    for command in
        ["resume pve-2/a", "set pve-2/a --cores 2", "remove pve-2/a --yes", "migrate pve-2/a pve-3"]
    {
        refuses(other, &format!("peerage guest {command}"), "peerage guest migration list");
    }
    assert_eq!(run(target, "virsh domstate a"), "paused");

    site[1].reboot();
    site[1].wait_booted();
    refuses(&site[1], "virsh start a", "peerage guest migration list");
    wait_for(&site[1], "peerage guest migration list", "in doubt");
    power_on_source(&mut site);
    wait_until_settled(&site);
    assert_eq!(copies(&site, "a"), ["pve-1 running"]);
    wait_for(&site[0], "peerage guest list state:running", "pve-1  a");
    wait_for_counter(&mut console(&site[0], "pve-1/a"), 1);
    wait_for(&site[2], "peerage doctor | grep 'in doubt' || echo clear", "clear");
}

#[test]
fn operator_keeps_the_copy_of_the_target_with_its_memory() {
    let Some(mut site) = site_in_doubt(0, "released", "--onboot") else { return };
    refuses(&site[2], "peerage guest migration resolve pve-2/a --keep", "can run twice");
    in_browser(&site[2], |browser: &Browser| {
        browser.open_page("/settings");
        browser.wait_for_text_within(LATER, "#migration-in-doubt", "pve-2");
        browser.click_text("See what to do");
        browser.wait_for_text_within(LATER, "main", "only if pve-1 is gone for good");
        inspect(browser, "in-doubt");
        browser.click_text("Keep this copy");
        browser.click("[popover]:popover-open .danger");
        browser.wait_for_text_within(LATER, "main", "pve-2 owns the VM");
    });
    wait_for(&site[1], "peerage guest list state:running", "pve-2  a");
    wait_for_counter(&mut console(&site[1], "pve-2/a"), 2);

    power_on_source(&mut site);
    wait_until_settled(&site);
    assert_eq!(copies(&site, "a"), ["pve-2 running"]);
}

#[test]
fn wrong_decision_of_an_operator_is_shown_and_deletes_nothing() {
    let Some(mut site) = site_in_doubt(1, "ready", "") else { return };
    prints(&site[2], "peerage guest migration resolve pve-2/a --keep --yes", "pve-2 now owns a");
    run(&site[2], "peerage guest tag pve-2/a --add prod");
    power_on_source(&mut site);
    wait_for(&site[2], "peerage guest migration list", "both pve-1 and pve-2 own the VM");
    assert_eq!(copies(&site, "a"), ["pve-1 shut off", "pve-2 running"]);

    run(&site[2], "peerage guest remove pve-1/a --keep-disks --yes");
    prints(&site[0], "peerage guest list tag:prod", "pve-2  a");
    run(&site[2], "peerage guest migration resolve pve-2/a --keep --yes");
    wait_until_settled(&site);
    assert_eq!(copies(&site, "a"), ["pve-2 running"]);
}

#[test]
fn late_cleanup_spares_a_newer_disk_and_an_operator_can_end_it() {
    let Some(site) = migration_site(3) else { return };
    let first = &site[0];
    let mut serial = start_counter(first, "pve-1/a", "san", "");
    // Each of these keeps the cleanup from its end, before and after it has deleted the disk.
    run(
        first,
        "install -D /dev/null /var/lib/libvirt/swtpm/$(virsh domuuid a); chattr +i /mnt/san/images/*",
    );
    prints(first, "peerage guest migrate pve-1/a pve-2 --storage nas1", "did not end cleanly");
    let back = "peerage guest migrate pve-2/a pve-3 --storage san";
    let refusal = try_run(first, back);
    run(first, "chattr -i /mnt/san/images/*");
    assert!(refusal.1.contains("has yet to delete"), "{refusal:?}");
    wait_for(first, back, "a was migrated to pve-3");

    refuses(
        first,
        "peerage guest migration resolve pve-1/$(ls /mnt/san/images) --keep --yes",
        "only be discarded",
    );
    run(
        first,
        "test $(ls /mnt/san/images/*/ | grep -vc gen-) = 2; peerage guest migration resolve pve-1/$(ls /mnt/san/images) --discard --yes",
    );
    wait_until_settled(&site);
    run(first, "qemu-img check -U /mnt/san/images/*/disk0.qcow2");
    wait_for_counter(&mut serial, 1);
}

#[test]
fn source_that_keeps_a_released_vm_starts_it() {
    let Some(mut site) = site_in_doubt(0, "released", "") else { return };
    site[1].power_cut();
    site[0].power_on();
    site[0].wait_booted();
    wait_for(&site[0], "peerage guest migration list", "in doubt");
    prints(
        &site[0],
        "peerage guest migration resolve pve-1/a --keep --yes",
        "was started from its disks",
    );
    site[1].power_on();
    site[1].wait_booted();
    wait_until_settled(&site);
    assert_eq!(copies(&site, "a"), ["pve-1 running"]);
}
