//! A VM administrator migrates a VM in Chromium, with its console open.

use std::time::{Duration, SystemTime};

use peerage_tests::hosts::Host;
use peerage_tests::programs::browser::{Browser, DisplayMode};
use peerage_tests::wait::{LATER, until};

use crate::long::rollouts::in_browser;
use crate::system::hosts::vms::migration_site::{copies, migration_site, start_counter};
use crate::system::hosts::vms::site::{hardware, run};

#[test]
fn vm_is_migrated_by_clicking_and_its_links_and_console_follow() {
    let Some(site) = migration_site(3) else { return };
    drop(start_counter(&site[0], "pve-1/a", "san", ""));
    run(&site[2], "peerage helper deny migration");
    let page = format!("/guests/pve-1/libvirt/{}", hardware(&site[0], "a")["id"].as_str().unwrap());
    in_browser(&site[2], |browser| {
        browser.open_page(&page);
        browser.click_text("Migrate");
        browser.wait_for_text_within(LATER, "[data-node=pve-2]", "Proposed");
        browser.wait_for_text("#not-set-up", "Migration is not set up on pve-3");
        assert_eq!(browser.count_elements("[data-node=pve-3] .btn"), 0);
        inspect(browser, "checks");
        for mode in [DisplayMode::Phone, DisplayMode::Chinese, DisplayMode::Plain] {
            browser.set_display_mode(mode);
            browser.open_page(&format!("{page}/migrate"));
            inspect(browser, &format!("checks-{}", mode.as_str()));
        }
        browser.fill_field("Bandwidth limit (MiB/s)", "fast");
        browser.click_text("Migrate to pve-2");
        browser.wait_for_text_within(LATER, "main", "must be a whole number");
        browser.fill_field("Bandwidth limit (MiB/s)", "0");
        browser.choose_option("Target storage", "nas1");
        browser.click_text("Check again");
        browser.wait_for_text_within(LATER, "#storage [selected]", "nas1");
        browser.click("[data-node=pve-2] summary");
        browser.wait_for_text("[data-node=pve-2]", "is copied to nas1");
        let started = start_time(&site[0]);
        browser.click_text("Migrate to pve-2");
        browser.wait_for_text_within(LATER, "#job", "with a downtime of");
        browser.wait_for_text("#guest-head", "on pve-2");
        // Both nodes have the same clock, so only the time to send the uptime makes a difference.
        let is_kept = |now: &SystemTime| *now < started + Duration::from_secs(2);
        until("the uptime is kept", LATER, || start_time(&site[1]), is_kept);
        inspect(browser, "job");
        assert_eq!(copies(&site, "a"), ["pve-2 running"]);

        browser.open_page(&page);
        browser.wait_for_text("main", "was migrated from pve-1 to pve-2");
        inspect(browser, "summary");
        browser.open_page(&format!("{page}/console?kind=serial"));
        browser.wait_for_text("#console-status", "Connected");
        run(&site[2], "peerage guest migrate pve-2/a pve-1");
        until(
            "the console follows",
            LATER,
            || {
                browser.type_into(".xterm textarea", "?");
                browser.element_text(".xterm-rows").unwrap_or_default()
            },
            |text| text.contains("=0001;"),
        );

        browser.open_page("/nodes/pve-1/drain");
        browser.wait_for_text_within(LATER, "main", "is migrated to pve-2");
        inspect(browser, "drain");
    });
}

/// Returns when the only running guest of the cluster was started.
fn start_time(host: &Host) -> SystemTime {
    let guests = host.cli(&["guest", "list", "--json"]).assert_exit(0).json();
    let mut times = guests.as_array().unwrap().iter().filter_map(|guest| guest["since"].as_str());
    humantime::parse_rfc3339(times.next().unwrap()).unwrap()
}

#[track_caller]
pub(super) fn inspect(browser: &Browser, name: &str) {
    browser.inspect_page(&format!("migration-{name}"));
}
