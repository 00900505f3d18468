//! Snapshots, backups and jobs in Chromium.

use peerage_tests::programs::browser::{Browser, DisplayMode};
use peerage_tests::wait::LATER;

use crate::long::rollouts::in_browser;
use crate::system::hosts::vms::backup_site::{TWO_DISKS, backup_site};
use crate::system::hosts::vms::site::{hardware, prints, run, wait_for};

fn finish_job(browser: &Browser, text: &str) {
    browser.wait_for_text_within(LATER, "#output", text);
    browser.wait_for_text("h1", "a Running");
}

#[test]
fn vm_is_snapshotted_backed_up_and_restored_by_clicking() {
    let Some(site) = backup_site(2) else { return };
    run(
        &site[0],
        &format!(
            "peerage guest create pve-1/a {TWO_DISKS} --start; peerage guest snapshot add pve-1/a one"
        ),
    );
    let page = format!("/guests/pve-1/libvirt/{}", hardware(&site[0], "a")["id"].as_str().unwrap());
    in_browser(&site[1], |browser| {
        browser.open_page(&page);
        browser.click_text("Snapshots");
        browser.fill_field("Name", "not valid");
        browser.fill_field("Description", "<i>why</i>");
        browser.click("#take-snapshot button");
        browser.wait_for_field_error("Name", "not a valid snapshot name");
        browser.fill_field("Name", "two");
        browser.click("#take-snapshot button");
        finish_job(browser, "was taken");
        browser.wait_for_text("[data-key=two]", "<i>why</i>");
        browser.click("[popovertarget=rollback-one]");
        browser.wait_for_text("#rollback-one", "are lost");
        browser.inspect_page("backup-rollback");
        browser.click("#rollback-one .danger");
        finish_job(browser, "was rolled back");
        browser.wait_for_text("[data-key=one]", "You are here");

        browser.click_text("Backups");
        browser.click_text("Back up now");
        finish_job(browser, "full backup");
        browser.click_text("Verify");
        finish_job(browser, "is intact");
        browser.wait_for_text("#backups", "Verified");

        browser.open_page("/backup");
        browser.wait_for_text("#vm-backups", "Not covered by a job");
        browser.click_text("Add job");
        browser.fill_field("Name", "nightly");
        browser.choose_option("Storage", "san");
        browser.choose_option("Back up", "Selected guests");
        browser.click(".if-vms [type=checkbox]");
        browser.choose_option("Schedule", "Custom");
        browser.fill_field("Custom schedule", "0 2 * * *");
        browser.click_text("Save");
        browser.wait_for_field_error("Custom schedule", "is not a schedule");
        browser.fill_field("Custom schedule", "2-29 01:00");
        browser.click_text("Save");
        browser.click_text("Run now");
        wait_for(&site[1], "peerage guest backup list a", "nightly");
        browser.wait_for_text_within(LATER, "#vm-backups", "Up to date");

        browser.click_text("Browse and restore");
        browser.click_text("Restore");
        browser.fill_field("Name", "a");
        let restore = browser.current_path();
        browser.click("#restore button");
        browser.wait_for_text_within(LATER, "main", "already has a VM named a");
        browser.inspect_page("restore-refused");
        browser.fill_field("Name", "b");
        browser.click("#restore button");
        browser.wait_for_text_within(LATER, "#output", "was restored");
        prints(&site[1], "virsh domstate b", "shut off");

        let pages = [
            &format!("{page}/snapshots"),
            &format!("{page}/backups"),
            "/backup",
            "/backup/job?job=nightly",
            "/backup/vms",
            &restore,
        ];
        for mode in [DisplayMode::Phone, DisplayMode::Chinese, DisplayMode::Plain] {
            browser.set_display_mode(mode);
            for (number, page) in pages.iter().enumerate() {
                browser.open_page(page);
                browser.inspect_page(&format!("backup-{number}-{}", mode.as_str()));
            }
        }
    });
}
