//! The pages of a container in Chromium, through another node.

use peerage_tests::programs::browser::Browser;
use peerage_tests::wait::LATER;
use serde_json::json;

use super::super::site::{Engine, container_site, instance};
use crate::long::rollouts::in_browser;
use crate::system::hosts::vms::long::pages::inspect;
use crate::system::hosts::vms::site::{hardware, run};

#[test]
fn container_is_created_changed_and_cloned_by_clicking() {
    let Some(site) = container_site(Engine::Lxd, 2) else { return };
    let host = &site[0];
    run(host, r#"sed -i 's,^directories = .*,directories = ["/home"],' /etc/peerage/helper.toml"#);

    in_browser(&site[1], |browser| {
        browser.open_page("/guests");
        browser.click("#create-container");
        browser.wait_for_text("h1", "Create Container");
        browser.open_page("/guests/new-container?node=pve-1");
        inspect(browser, "create-container");
        browser.fill_field("Name", "two words");
        browser.click("#draft .foot .primary");
        browser.wait_for_field_error("Name", "letters");
        browser.fill_field("Name", "dns");
        browser.click("#draft .foot .primary");
        browser.wait_for_text("#plan", "local/tiny.tar.gz");
        inspect(browser, "review-container");
        browser.click("#plan .primary");
        browser.wait_for_text_within(LATER, "#guest-head h1", "Running");
        inspect(browser, "container");

        let page = format!("/guests/pve-1/incus/{}", instance(host, "dns").replace("ct-", ""));
        browser.open_page(&format!("{page}/hardware"));
        change_hardware(browser);
        browser.open_page("/backup/job");
        assert_eq!(browser.count_elements("input[name^='vm.']"), 1);
        browser.open_page(&format!("{page}/backups"));
        browser.wait_for_text("main", "A running container is paused while it is copied");
        for tab in ["snapshots", "backups", "migrate", "clone"] {
            browser.open_page(&format!("{page}/{tab}"));
            inspect(browser, &format!("container-{tab}"));
        }
        browser.fill_field("Name", "copy");
        browser.click("#draft .foot .primary");
        browser.wait_for_text("#plan", "copy");
        browser.click("#plan .primary");
        browser.wait_for_text_within(LATER, "#guest-head h1", "copy");
    });

    let copy = hardware(host, "copy");
    assert_eq!(json!([copy["cores"], copy["container"]["mounts"][0]["path"]]), json!([2, "/data"]));
}

fn change_hardware(browser: &Browser) {
    let save = |shown: &str| {
        browser.click("#edit .primary");
        browser.wait_for_text_within(LATER, "main:has(#hardware):has(#job .pass)", shown);
    };
    browser.click("[aria-label='Edit Processors']");
    browser.fill_field("Cores", "2");
    save("2 cores");

    browser.click("a[href$='/add-mount']");
    browser.fill_field("Host directory", "/etc");
    browser.fill_field("Path in the container", "/data");
    browser.click("#edit .primary");
    browser.wait_for_field_error("Host directory", "does not allow");
    inspect(browser, "container-mount");
    browser.fill_field("Host directory", "/home");
    save("Host directory (/data)");

    browser.click("[aria-label='Edit Login and addresses']");
    browser.fill_field("Host name", "other");
    save("other");
    inspect(browser, "container-hardware");
}
