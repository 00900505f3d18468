//! Failover in Chromium, through another node.

use peerage_tests::wait::LATER;

use crate::long::rollouts::in_browser;
use crate::system::hosts::vms::failover_site::{failover_site, wait_until_ready};
use crate::system::hosts::vms::long::pages::{inspect, inspect_other_modes};
use crate::system::hosts::vms::migration_site::start_counter;
use crate::system::hosts::vms::site::{hardware, run};

#[test]
fn failover_is_turned_on_disarmed_and_armed_by_clicking() {
    let Some((site, _watchdogs)) = failover_site(2) else { return };
    let host = &site[0];
    drop(start_counter(host, "pve-1/a", "san", ""));
    drop(start_counter(host, "pve-1/neighbour", "san", ""));
    let page = format!("/guests/pve-1/libvirt/{uuid}", uuid = run(host, "virsh domuuid a"));

    in_browser(&site[1], |browser| {
        browser.open_page(&format!("{page}/hardware"));
        browser.click("[data-key=failover] .do a");
        browser.click("[name=failover][type=checkbox]");
        browser.choose_option("Preferred node 1", "pve-2");
        browser.click("#edit .primary");
        browser.wait_for_text_within(LATER, "#edit", "fail the pending I/O of neighbour");
        browser.save_screenshot("vm-failover-form");
        assert_eq!(browser.accessibility_violations(), [""; 0]);
        assert!(hardware(host, "a")["failover"].is_null());
        browser.click("[name=accept_failover][type=checkbox]");
        browser.click("#edit .primary");
        browser.wait_for_text_within(LATER, "[data-key=failover]", "Prefers pve-2");
        // The form's request for consent has an error status.
        browser.console_errors();

        wait_until_ready(&site[1], "a");
        browser.click("[data-key=failover] td:not(.do) a");
        browser.wait_for_text_within(LATER, "#failover-vms", "Ready");
        browser.wait_for_text("#failover-nodes", "Armed");
        inspect(browser, "failover");

        browser.click("#disarm");
        browser.fill_field("Reason", "<b>new switch</b>");
        browser.click("#disarm-dialog .primary");
        browser.wait_for_text_within(LATER, "main", "<b>new switch</b>");
        browser.wait_for_text_within(LATER, "#failover-vms", "Disarmed");
        inspect_other_modes(browser, "failover");
        browser.open_page("/guests");
        browser.wait_for_text_within(LATER, "#failover", "Failover needs attention on pve-1");
        browser.click("#failover a");
        browser.click("#arm");
        browser.wait_for_text_within(LATER, "#failover-vms", "Held");
    });
}

#[test]
fn failover_from_a_replica_is_turned_on_by_clicking() {
    let Some((site, _watchdogs)) = failover_site(2) else { return };
    let host = &site[0];
    drop(start_counter(host, "pve-1/a", "nas1", ""));
    run(host, "peerage guest replicate a --to pve-2 --every 15s --wait");
    let page = format!("/guests/pve-1/libvirt/{uuid}", uuid = run(host, "virsh domuuid a"));

    in_browser(&site[1], |browser| {
        browser.open_page(&format!("{page}/replication"));
        browser.wait_for_text("#replicas", "maximum age");
        browser.open_page(&format!("{page}/hardware"));
        browser.click("[data-key=failover] .do a");
        browser.click("[name=failover][type=checkbox]");
        for (age, reply) in [("5s", "at least 30 s"), ("5m", "loses up to 300 s")] {
            browser.fill_field("Maximum age of the replica", age);
            browser.click("#edit .primary");
            browser.wait_for_text_within(LATER, "#edit", reply);
        }
        assert_eq!(browser.accessibility_violations(), [""; 0]);
        browser.click("[name=accept_failover][type=checkbox]");
        browser.click("#edit .primary");
        browser.wait_for_text_within(LATER, "[data-key=failover]", "at most 5m old");
        // The rejected forms have an error status.
        browser.console_errors();
    });
    wait_until_ready(host, "a");
}
