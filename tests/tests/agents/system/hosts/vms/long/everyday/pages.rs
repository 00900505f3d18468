//! The everyday work on a running VM in Chromium, through another node.

use peerage_tests::hosts::Host;
use peerage_tests::programs::browser::Browser;
use peerage_tests::wait::LATER;
use serde_json::json;

use crate::long::rollouts::in_browser;
use crate::system::hosts::vms::backup_site::{TWO_DISKS, backup_site};
use crate::system::hosts::vms::long::pages::inspect;
use crate::system::hosts::vms::migration_site::copies;
use crate::system::hosts::vms::site::{hardware, run, wait_for};

#[test]
fn running_vm_is_changed_cloned_and_given_a_backed_up_disk_by_clicking() {
    let Some(site) = backup_site(2) else { return };
    let host = &site[0];
    run(host, &format!("peerage guest create pve-1/a {TWO_DISKS} --start"));
    run(host, "peerage guest backup a --storage san");
    let page = format!("/guests/pve-1/libvirt/{uuid}", uuid = run(host, "virsh domuuid a"));
    let qemu = run(host, "cat /run/libvirt/qemu/a.pid");

    in_browser(&site[1], |browser| {
        browser.open_page(&format!("{page}/hardware"));
        change_options(browser);
        change_hardware(browser);
        browser.open_page(&page);
        restore_disk(browser);
        browser.open_page(&page);
        clone(browser);
        assert_eq!(run(host, "cat /run/libvirt/qemu/a.pid"), qemu);
        browser.open_page(&format!("{page}/hardware"));
        reset_and_restart(browser, host);

        // This tab does not list the backups again and again, but its header follows the VM.
        browser.open_page(&format!("{page}/backups"));
        browser.wait_for_text("#guest-head h1", "Running");
        run(host, "peerage guest kill shop");
        browser.wait_for_text_within(LATER, "#guest-head h1", "Stopped");
        assert_eq!(browser.current_path(), format!("{page}/backups"));
        browser.click("#guest-head #start");
        browser.wait_for_text_within(LATER, "main:has(#back-up) #guest-head h1", "Running");
    });

    let vm = hardware(host, "shop");
    assert_eq!(vm["notes"], "<b>Ask first</b>");
    assert_eq!(vm["startup"], json!({"order": 2, "up": 30}));
    assert_eq!(json!([vm["disks"][1]["storage"], vm["pending"]]), json!(["san", []]));
    assert_eq!(
        json!([vm["disks"][3]["size"], vm["nets"][1]["name"]]),
        json!([vm["disks"][1]["size"], "net1"])
    );
    assert_eq!(copies(&site, "copy"), ["pve-2 shut off"]);
}

fn save(browser: &Browser, shown: &str) {
    browser.click("#edit .primary");
    browser.wait_for_text_within(LATER, "main:has(#hardware):has(#job .pass)", shown);
}

fn reject(browser: &Browser, label: &str, text: &str, error: &str) {
    browser.fill_field(label, text);
    browser.click("#edit .primary");
    browser.wait_for_field_error(label, error);
}

fn change_options(browser: &Browser) {
    browser.click("[aria-label='Edit Name']");
    reject(browser, "Name", "two words", "letters");
    browser.fill_field("Name", "shop");
    save(browser, "shop");

    browser.click("[aria-label='Edit Notes']");
    browser.fill_field("Notes", "<b>Ask first</b>");
    save(browser, "<b>Ask first</b>");

    browser.click("[aria-label='Edit Start and shutdown order']");
    reject(browser, "Order", "first", "whole number");
    browser.fill_field("Order", "2");
    browser.fill_field("Delay until the next guest (s)", "30");
    inspect(browser, "start-order");
    save(browser, "Order 2");
}

fn change_hardware(browser: &Browser) {
    browser.click("[aria-label='Move Hard disk (disk1)']");
    inspect(browser, "move-disk");
    browser.choose_option("Storage", "san");
    save(browser, "san");

    browser.click_text("Add hard disk");
    browser.fill_input("#edit [name=size]", "2");
    browser.click("#edit [name=size_unit] option:first-child");
    save(browser, "disk2");
    browser.click_text("Add network device");
    save(browser, "net1");
    assert_eq!(browser.count_elements("#pending"), 0);

    browser.click("[aria-label='Edit Memory']");
    browser.wait_for_text("#edit:has([name=memory][value='64']) option:checked", "MiB");
    browser.click_text("Cancel");

    browser.click("[aria-label='Edit Processors']");
    browser.fill_field("Cores", "2");
    save(browser, "Pending");
    inspect(browser, "pending");
    browser.click_text("Revert");
    browser.wait_for_text("#edit del", "2");
    inspect(browser, "revert");
    browser.click("#edit .primary");
    browser.wait_for_text_within(LATER, "main:has(#hardware):not(:has(#pending))", "disk2");
}

fn restore_disk(browser: &Browser) {
    browser.click_text("Backups");
    browser.click_text("Restore");
    browser.wait_for_text("main:has(#restore) #guest-head", "shop");
    inspect(browser, "restore");
    browser.click_text("Restore one disk");
    browser.wait_for_text("#restore-disk", "UUIDs");
    browser.choose_option("Hard disk", "disk1 (4 MiB)");
    inspect(browser, "restore-disk");
    browser.click("#restore-disk .primary");
    browser.wait_for_text_within(LATER, "#job", "was added to the VM");
}

fn clone(browser: &Browser) {
    browser.click_text("More");
    browser.click_text("Clone");
    browser.fill_field("Name", "copy");
    browser.choose_option("Node", "pve-2");
    inspect(browser, "live-clone");
    browser.click_text("Review");
    browser.wait_for_text_within(LATER, "main", "then moves to pve-2");
    browser.click_text("Create");
    browser.wait_for_text_within(LATER, "h1", "copy");
    browser.wait_for_text("#guest-head", "pve-2");
}

fn reset_and_restart(browser: &Browser, host: &Host) {
    browser.click("#power summary");
    browser.click("#reset");
    browser.wait_for_text("#confirm-reset", "loses what it has not saved");
    browser.click("#confirm-reset .danger");
    browser.wait_for_text_within(LATER, "#job", "was reset");

    run(host, "peerage guest set shop --cores 2");
    browser.open_page(&browser.current_path());
    browser.click("#pending #page-restart");
    browser.click("#page-confirm-restart .primary");
    // This guest has no ACPI, so the test ends it in its place.
    browser.wait_for_text_within(LATER, "#job", "it is shut down and started again");
    run(host, "virsh qemu-monitor-command a --hmp quit || true");
    wait_for(host, "virsh vcpucount a --live --active", "2");
    browser.wait_for_text_within(LATER, "#job", "has applied its pending changes");
}
