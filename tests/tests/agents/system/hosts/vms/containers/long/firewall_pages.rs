//! The Firewall pages in Chromium, through another node than the guest's.

use peerage_tests::programs::browser::{Browser, DisplayMode};
use peerage_tests::wait::LATER;

use super::super::firewall::{fetch, site_with_guests};
use super::super::site::instance;
use crate::long::rollouts::in_browser;
use crate::system::hosts::vms::site::{prints, run, wait_for};

const ADD_RULE: &str = "#add-rule .primary";

fn confirm(browser: &Browser, row: &str) {
    browser.click(&format!("{row} td.do button[popovertarget]"));
    browser.click(&format!("{row} dialog .danger"));
}

#[test]
fn guest_is_filtered_and_published_by_clicking() {
    let Some(site) = site_with_guests() else { return };
    let host = &site[0];
    let uuid = instance(&site[1], "db").replace("ct-", "");
    let page = format!("/guests/pve-2/incus/{uuid}/firewall");
    in_browser(host, |browser| {
        browser.open_page(&page);
        confirm(browser, "[data-key=firewall]");
        browser.wait_for_text_within(LATER, "[data-key=firewall]", "Turn off");
        browser.wait_for_text("#firewall-options", "In force");
        prints(host, &fetch("web", "10.7.0.6:80"), "dropped");
        browser.open_page(&page);
        browser.wait_for_text("#firewall-drops", "tcp/80");

        browser.fill_field("Ports or services", "tcp/99999");
        browser.fill_field("Comment", "<b>shop</b>");
        browser.click(ADD_RULE);
        browser.wait_for_field_error("Ports or services", "is not a service");
        browser.fill_field("Ports or services", "http");
        browser.fill_field("From or to", "web");
        browser.click(ADD_RULE);
        browser.wait_for_text("#firewall-rules", "<b>shop</b>");
        wait_for(host, &fetch("web", "10.7.0.6:80"), "hello");

        browser.fill_input("#firewall-test [name=from]", "web");
        browser.fill_input("#firewall-test [name=service]", "tcp/80");
        browser.click("#firewall-test button");
        browser.wait_for_text("#firewall-test", "rule 1 of db");

        browser.open_page("/firewall");
        browser.fill_input("#firewall-definitions .form [name=name]", "office");
        browser.fill_field("Entries to add", "10.7.0.0/24");
        browser.click("#firewall-definitions .foot button");
        browser.wait_for_text("[data-key='set:office']", "10.7.0.0/24");
        browser.fill_field("Ports or services", "ssh");
        browser.fill_field("From or to", "set:office");
        browser.click(ADD_RULE);
        browser.wait_for_text("#firewall-rules", "allow in ssh from set:office");
        wait_for(host, &fetch("web", "10.7.0.6:22"), "hello");
        confirm(browser, "[data-key='set:office']");
        browser.wait_for_text("main", "rule names the set office");
        let errors = browser.console_errors();
        assert!(errors.iter().all(|error| error.contains("status of 409")), "{errors:?}");

        browser.choose_option("Node", "pve-1");
        browser.fill_field("Node's port", "tcp/8022");
        browser.fill_field("Guest", "db");
        browser.fill_field("Guest's port", "22");
        browser.click("#forwards .foot button");
        browser.wait_for_text_within(LATER, "#forwards", "Active");

        for mode in [DisplayMode::Phone, DisplayMode::Chinese, DisplayMode::Plain] {
            browser.set_display_mode(mode);
            for (number, path) in [&page, "/firewall"].iter().enumerate() {
                browser.open_page(path);
                browser.inspect_page(&format!("firewall-{number}-{}", mode.as_str()));
            }
        }

        browser.open_page("/firewall");
        confirm(browser, "#forwards");
        browser.wait_for_text("#forwards", "No port is forwarded");
        confirm(browser, "#firewall-rules");
        browser.wait_for_text("#firewall-rules", "There are no rules");
        // The refusals are in the console.
        browser.console_errors();
    });
    wait_for(host, &fetch("web", "10.7.0.6:22"), "dropped");
    assert!(!run(host, "peerage firewall show db").contains("office"));
}
