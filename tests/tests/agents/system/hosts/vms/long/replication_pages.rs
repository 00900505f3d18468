//! Replication, its jobs, and the recovery from a replica in Chromium.

use peerage_tests::programs::browser::{Browser, DisplayMode};
use peerage_tests::wait::LATER;

use crate::long::rollouts::in_browser;
use crate::system::hosts::vms::backup_site::TWO_DISKS;
use crate::system::hosts::vms::migration_site::migration_site;
use crate::system::hosts::vms::site::{run, wait_for};

/// The checkbox of the node that keeps the replica.
const TARGET: &str = "[name='node.pve-2']";

fn add_edit_and_remove_job(browser: &Browser) {
    browser.open_page("/replication");
    browser.click_text("Add job");
    browser.fill_field("Name", "prod");
    browser.fill_field("Guests", "tag:prod");
    browser.click_text("Save");
    browser.wait_for_text("main", "Select at least one node");
    browser.click(TARGET);
    browser.click_text("Save");
    browser.wait_for_text("#replication-jobs", "tag:prod");

    browser.click_text("Edit");
    browser.fill_field("Interval", "5m");
    browser.click_text("Save");
    browser.wait_for_text("#replication-jobs", "5 min");
    browser.click("[popovertarget=remove-prod]");
    browser.click("#remove-prod .danger");
    browser.wait_for_text("#replication-jobs", "No job replicates guests");
}

#[test]
fn vm_is_replicated_and_recovered_by_clicking() {
    let Some(mut site) = migration_site(2) else { return };
    run(&site[0], &format!("peerage guest create pve-1/a {TWO_DISKS} --start"));
    site[1].wait_for_guest("libvirt", "a", |guest| guest["state"] == "running");
    let uuid = run(&site[0], "virsh domuuid a");
    let page = format!("/guests/pve-1/libvirt/{uuid}/replication");
    in_browser(&site[1], |browser| {
        add_edit_and_remove_job(browser);

        browser.open_page(&page);
        browser.wait_for_text("#replicas", "This guest is not replicated");
        browser.click(TARGET);
        browser.fill_field("Interval", "often");
        browser.click_text("Save");
        browser.wait_for_field_error("Interval", "a duration such as");
        browser.fill_field("Interval", "15s");
        browser.click_text("Save");
        browser.wait_for_text_within(LATER, "#replicas", "Up to date");

        for mode in [DisplayMode::Phone, DisplayMode::Chinese, DisplayMode::Plain] {
            browser.set_display_mode(mode);
            for (number, path) in [&page, "/replication", "/replication/job"].iter().enumerate() {
                browser.open_page(path);
                browser.inspect_page(&format!("replication-{number}-{}", mode.as_str()));
            }
        }
    });

    site[0].power_cut();
    wait_for(&site[1], "peerage node list | grep pve-1", "down");
    in_browser(&site[1], |browser| {
        browser.open_page(&page);
        browser.click("#replicas td.do a");
        browser.wait_for_text_within(LATER, "main", "has written since then is lost");
        browser.inspect_page("replication-recover");
        browser.click("[name=owner_is_off][type=checkbox]");
        browser.click("#recover button");
        // `click` retries after an error, so the page may show the refusal of a second submission.
        wait_for(&site[1], "virsh domstate a", "running");
        browser.console_errors();
    });

    site[0].power_on();
    site[0].wait_booted();
    in_browser(&site[1], |browser| {
        browser.open_page(&format!("/guests/pve-2/libvirt/{uuid}/replication"));
        browser.wait_for_text_within(LATER, "main", "pve-1 keeps a diverged copy of a");
        browser.click_text("Stop replication");
        browser.click("#replicate dialog .danger");
        browser.wait_for_text_within(LATER, "#replicas", "This guest is not replicated");
    });
}
