//! In Chromium, root follows the checklist of a new cluster to the backup of a real VM, on a host
//! that already has a bridge.

use std::fs;

use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::programs::browser::{Browser, DisplayMode};
use peerage_tests::wait::LATER;

use crate::system::hosts::vm_consoles::boot_disk;
use crate::system::hosts::vms::site::{hardware, run};

#[test]
fn checklist_leads_to_the_first_backup() {
    let Some(kit) = HostKit::with_engines() else { return };
    let mut site = Site::with_cluster(&kit, 1);
    let network = site.network().host(0).clone();
    let host = &site[0];
    fs::write(host.path("/srv/boot.raw"), boot_disk()).unwrap();
    run(
        host,
        "ip link add br9 type bridge; ip link set br9 up
        ip link add lan0 master br9 type veth peer name lan1; ip link add virbr9 type bridge",
    );
    network.run_inside(|| {
        let mut browser = Browser::start();
        browser.sign_in_with_link(&host.cli(&["ui", "--json"]).assert_exit(0).json());
        browser.wait_for_text("#step-hosts", "VMs are not set up on pve-1");
        inspect_in_all_modes(&browser, "/", "summary");
        for (path, name) in
            [("/guests/new", "no-host"), ("/guests", "guests"), ("/storage", "storage")]
        {
            browser.open_page(path);
            browser.wait_for_text("#not-set-up", "peerage setup");
            browser.inspect_page(&format!("first-day-{name}"));
        }

        run(
            host,
            "peerage helper allow guests storage network vms backups --yes; virsh capabilities",
        );
        add_first_storage(&browser);
        refuse_bridge_on_uplink(&browser, host);
        allow_bridge(&browser, host);
        create_and_back_up(&browser, host);
    });
}

fn add_first_storage(browser: &Browser) {
    browser.open_page("/");
    browser.wait_for_text_within(LATER, "#step-storage", "no active storage");
    browser.click("#step-storage .btn");
    browser.wait_for_text("#first-storage", "");
    browser.inspect_page("first-day-first-storage");
    browser.click("#first-storage");
    browser.click_text("Review");
    browser.click("[name=_do][value=save]");
    browser.wait_for_text_within(LATER, "#storage", "Active on 1 of 1");
}

fn refuse_bridge_on_uplink(browser: &Browser, host: &Host) {
    let uplink = run(host, "ip -o -4 address show scope global | head -1 | cut -d' ' -f2");
    browser.open_page(&format!("/add/network?type=bridge&id=vmbr0&bridge_ports={uplink}"));
    browser.click_text("Review");
    browser.wait_for_text(".err", "run peerage setup there");
    browser.inspect_page("first-day-uplink");

    // The form cannot know that a port will never exist.
    browser.open_page("/add/network?type=bridge&id=vmbr1&bridge_ports=missing0");
    browser.click_text("Review");
    browser.click("[name=_do][value=try]");
    browser.wait_for_text_within(LATER, ".pending", "It has failed on pve-1");
    browser.inspect_page("first-day-failed-trial");
    assert_eq!(browser.count_elements(".pending .primary"), 1);
    browser.click(".pending .primary[name=roll_back]");
}

fn allow_bridge(browser: &Browser, host: &Host) {
    let command = "peerage setup --bridge br9";
    browser.open_page("/guests/new");
    browser.wait_for_text("#allow-br9", command);
    browser.inspect_page("first-day-bridge");
    browser.open_page("/");
    browser.wait_for_text_within(LATER, "#step-network", command);
    browser.inspect_page("first-day-halfway");
    run(host, &format!("{command} --yes"));
    browser.wait_for_text_within(LATER, "#step-network[data-state=done]", "");
}

fn create_and_back_up(browser: &Browser, host: &Host) {
    run(host, "peerage image add local /srv/boot.raw; ip link add br8 type bridge");
    inspect_in_all_modes(browser, "/guests/new", "create");
    browser.wait_for_text("#draft", "br8: not allowed yet");
    assert_eq!(browser.count_elements("#allow-virbr9"), 0);

    browser.open_page("/");
    browser.set_display_mode(DisplayMode::NoScript);
    browser.click("#step-vm #create-vm");
    browser.fill_field("Name", "my web");
    browser.choose_option("Image", "local/boot.raw");
    browser.fill_field("Password", "a-secret-word");
    browser.fill_field("Memory", "9999999");
    browser.fill_field("Cores", "999");
    browser.fill_field("Disk size", "0.0625");
    browser.click_text("Review");
    browser.wait_for_text("#about-name", "");
    assert_eq!(browser.count_elements(".err[id]"), 3);
    browser.save_screenshot("first-day-errors");
    browser.fill_field("Name", "web");
    browser.fill_field("Memory", "64");
    browser.fill_field("Cores", "1");
    browser.click_text("Review");
    browser.wait_for_text_within(LATER, "#plan", "(net0) br9");
    browser.set_display_mode(DisplayMode::Plain);
    browser.click_text("Create");
    browser.wait_for_text_within(LATER, "h1", "web Running");
    assert_eq!(hardware(host, "web")["cloud_init"]["has_password"], true);

    browser.open_page("/");
    browser.click_text("Back up web");
    browser.click("#back-up .primary");
    browser.wait_for_text_within(LATER, "#job .task-status", "OK");
    browser.open_page("/?checklist");
    browser.wait_for_text_within(LATER, "#checklist", "5 of 6 done");
}

fn inspect_in_all_modes(browser: &Browser, path: &str, name: &str) {
    for mode in [DisplayMode::Phone, DisplayMode::Chinese, DisplayMode::Dark, DisplayMode::Plain] {
        browser.set_display_mode(mode);
        browser.open_page(path);
        browser.inspect_page(&format!("first-day-{name}-{}", mode.as_str()));
    }
}
