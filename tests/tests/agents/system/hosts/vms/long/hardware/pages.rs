//! The hardware options in Chromium, each with one wrong entry first.

use peerage_tests::programs::browser::Browser;
use peerage_tests::wait::LATER;
use serde_json::json;

use super::settled_details;
use crate::system::hosts::vms::long::pages::inspect;
use crate::system::hosts::vms::site::{run, vm_site};

#[test]
fn hardware_is_set_and_upgraded_by_clicking() {
    let Some(mut site) = vm_site(1) else { return };
    let network = site.network().host(0).clone();
    let host = &site[0];
    run(
        host,
        "peerage image add nas1 /srv/cd.iso
        peerage guest create a --disk nas1:8M --memory 64M --net backend --hardware-revision 1",
    );
    let id = run(host, "virsh domuuid a");

    network.run_inside(|| {
        let mut browser = Browser::start();
        browser.sign_in_with_link(&host.cli(&["ui", "--json"]).assert_exit(0).json());
        browser.open_page(&format!("/guests/pve-1/libvirt/{id}/hardware"));
        change_devices(&browser);
        change_rare_settings(&browser);
    });

    let vm = settled_details(host, "a");
    assert_eq!(vm["hardware_revision"], 2);
    assert_eq!(json!([vm["disks"][0]["bus"], vm["disks"][0]["ssd"]]), json!(["scsi", true]));
    assert_eq!(vm["cds"][1]["iso"], "nas1/cd.iso");
    assert_eq!(vm["nets"][0]["model"], "e1000");
    assert_eq!(json!([vm["hardware"]["smbios"], vm["hardware"]["numa"]]), json!(["none", true]));
}

fn save(browser: &Browser, shown: &str) {
    browser.click("#edit .primary");
    browser.wait_for_text_within(LATER, "main:has(#hardware):has(#job .pass)", shown);
}

fn change_devices(browser: &Browser) {
    browser.click("[aria-label='Edit Hard disk (disk0)']");
    browser.choose_option("SSD emulation", "Yes");
    browser.click("#edit .primary");
    browser.wait_for_field_error("SSD emulation", "bus=scsi");
    inspect(browser, "set-disk");
    browser.choose_option("Disk bus", "SCSI");
    save(browser, "SSD emulation Yes");

    browser.click_text("Add CD drive");
    browser.choose_option("CD drive", "nas1/cd.iso");
    save(browser, "cdrom1");

    browser.click("[aria-label='Edit Network device (net0)']");
    browser.choose_option("Card model", "Intel E1000");
    save(browser, "Intel E1000");

    browser.click("[aria-label='Edit Processors']");
    browser.fill_field("Sockets", "2");
    browser.click("#edit .primary");
    browser.wait_for_field_error("Sockets", "multiple of the sockets");
    browser.fill_field("Cores", "2");
    browser.click("#edit summary");
    browser.choose_option("NUMA", "Yes");
    inspect(browser, "processors");
    save(browser, "Sockets 2");
}

fn change_rare_settings(browser: &Browser) {
    let edit = |label: &str| {
        browser.click("#more-hardware summary");
        browser.click(&format!("[aria-label='{label}']"));
    };
    edit("Upgrade Hardware revision");
    browser.wait_for_text("#edit", "I/O threads");
    save(browser, "More hardware");

    edit("Edit SMBIOS");
    browser.fill_field("SMBIOS", "serail=1");
    browser.click("#edit .primary");
    browser.wait_for_field_error("SMBIOS", "serial");
    browser.fill_field("SMBIOS", "serial=<b>1</b>");
    save(browser, "More hardware");
    browser.click("#more-hardware summary");
    browser.wait_for_text("#more-hardware", "serial=<b>1</b>");
    inspect(browser, "more-hardware");

    browser.click("[aria-label='Edit SMBIOS']");
    browser.fill_field("SMBIOS", "");
    save(browser, "More hardware");
}
