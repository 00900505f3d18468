//! Sets up a cluster by clicking only, with one wrong entry in each form.

use peerage_tests::acme::{AcmeSite, Knot, SiteOptions};
use peerage_tests::programs::browser::DisplayMode;
use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Browser, Fleet};
use serde_json::json;

use super::PASSWORD;
use super::accessibility::page_problems;

fn open_section(browser: &Browser, name: &str) {
    browser.click(&format!("//nav[@class='sections']//a[text()={name:?}]"));
    browser.wait_for_text("h1", name);
}

/// Clicks Review, and then the button that saves.
fn review_and_click(browser: &Browser, shown: &str, button: &str) {
    browser.click_text("Review");
    browser.wait_for_text("form .diff", shown);
    browser.click(&format!("//form//button[text()={button:?}]"));
}

fn check_page(browser: &Browser, name: &str) {
    browser.save_screenshot(&format!("{name}-plain"));
    assert_eq!(page_problems(browser, DisplayMode::Plain), [""; 0], "{name}");
}

fn add_nfs_storage(browser: &Browser) {
    open_section(browser, "Storage");
    browser.click_text("Add");
    check_page(browser, "storage-add-menu");
    browser.click_text("NFS");
    browser.fill_field("ID", "nas1");
    browser.fill_field("Server", "192.0.2.9");
    browser.fill_field("Export", "export/vm");
    for text in ["ISO images", "Selected nodes"] {
        browser.click_text(text);
    }
    browser.click(".picker [value='pve-2']");
    browser.click_text("Review");
    browser.wait_for_field_error("Export", "absolute path");
    check_page(browser, "storage-add-nfs-error");
    browser.fill_field("Export", "/export/vm");
    review_and_click(browser, "/mnt/nas1", "Add");
    browser.wait_for_text(".receipt", "is saved");
    // No helper runs here, and the list says so.
    browser.wait_for_text_within(LATER, ".per-node", "pve-2 Failed");
}

fn add_vxlan_network(browser: &Browser) {
    let confirm = || {
        browser.wait_for_text("form.pending", "unless you confirm");
        browser.click_text("Confirm");
        browser.wait_for_text(".receipt", "is saved");
    };
    open_section(browser, "Network");
    browser.click_text("Add");
    browser.click_text("VXLAN Zone");
    browser.fill_field("ID", "overlay");
    review_and_click(browser, "overlay", "Apply");
    confirm();
    browser.click_text("Add VNet");
    browser.fill_field("ID", "lan");
    browser.click_text("Review");
    browser.wait_for_field_error("Tag", "Tag is missing");
    browser.fill_field("Tag", "100");
    review_and_click(browser, "100", "Apply");
    confirm();
    browser.click_text("Add Subnet");
    browser.fill_field("ID", "lan4");
    browser.fill_field("Subnet", "10.9.0.0/24");
    browser.fill_field("Gateway", "10.9.0.1");
    browser.click_text("Advanced");
    for (start, end) in [("10.9.0.10", "10.9.0.19"), ("10.9.0.30", "10.9.0.39")] {
        browser.fill_field("Start address", start);
        browser.fill_field("End address", end);
        browser.click_text("Add a row");
    }
    review_and_click(browser, "10.9.0.39", "Apply");
    confirm();

    browser.click("[aria-label='Edit network/lan']");
    browser.fill_field("Tag", "200");
    review_and_click(browser, "200", "Apply");
    browser.wait_for_text("form.pending", "200");
    check_page(browser, "network-pending");
    browser.click_text("Roll back");
    browser.wait_for_text("[data-key='network/lan']", "Tag 100");

    browser.click("[aria-label='Remove network/overlay']");
    browser.wait_for_text(".notice", "network/lan refers to network/overlay");
    browser.click_text("Cancel");
    browser.wait_for_text("h1", "Network");
}

fn add_user_with_permission(browser: &Browser) {
    open_section(browser, "Permissions");
    browser.click("#tab-users");
    browser.click_text("Add a user");
    browser.fill_field("Name", "ada");
    browser.fill_field("Password", "short");
    browser.fill_field("Repeat the password", "short");
    browser.click_text("Add");
    browser.wait_for_field_error("Password", "15");
    browser.fill_field("Password", PASSWORD);
    browser.fill_field("Repeat the password", PASSWORD);
    browser.click_text("Add");
    browser.wait_for_text("#users tbody", "ada");
    check_page(browser, "permissions-users");
    browser.click("#tab-permissions");
    browser.click_text("Add a permission");
    browser.choose_option("User or group", "User: ada");
    browser.choose_option("Role", "Auditor");
    browser.fill_field("Path", "/nodes/pve-7");
    browser.click_text("Add");
    browser.wait_for_field_error("Path", "pve-7");
    browser.click("//*[@id='path-picker']//option[text()='/nodes/pve-2']");
    check_page(browser, "permissions-add");
    browser.click_text("Add");
    browser.wait_for_text("main", "user:ada");
}

fn add_mail_target(browser: &Browser) {
    open_section(browser, "Notifications");
    browser.click_text("Add");
    browser.click_text("SMTP");
    browser.fill_field("ID", "ops");
    browser.fill_field("Server", "127.0.0.1");
    browser.fill_field("Recipients", "a.example.org");
    browser.click_text("Review");
    browser.wait_for_field_error("Recipients", "is not valid");
    browser.fill_field("Recipients", "a@example.org");
    browser.click_text("Add a row");
    until("a row is added", SOON, || browser.count_elements("[name=mailto]"), |rows| *rows == 2);
    browser.fill_field("Recipients", "b@example.org");
    // It stays disabled, so that nothing is sent to a port of the machine that runs the test.
    browser.click_text("Advanced");
    browser.click_text("Disabled");
    review_and_click(browser, "a@example.org, b@example.org", "Add");
    browser.wait_for_text("[data-key='notify/ops']", "Disabled");
}

fn add_acme_account(browser: &Browser, site: &AcmeSite) {
    browser.click_text("ACME Accounts");
    browser.click("[href='/acme/add-account']");
    browser.fill_field("Name", "by-page");
    browser.choose_option("Directory", "Custom");
    browser.fill_field("Directory URL", "ca.example.test");
    browser.click_text("Register an account");
    browser.wait_for_field_error("Directory URL", "https://");
    browser.fill_field("Directory URL", &site.directory_url());
    browser.click_text("Advanced");
    browser.type_into("#ca", &site.pebble.certificate);
    browser.click_text("Register an account");
    browser.click("#terms input");
    browser.click_text("Register an account");
    browser.wait_for_text_within(LATER, "[data-key='by-page']", "valid");
}

fn add_dns_plugin(browser: &Browser, site: &AcmeSite) {
    browser.click_text("Challenge Plugins");
    browser.wait_for_text("main", "usual");
    browser.click_text("Add");
    browser.click_text("DNS Update (RFC 2136)");
    let server = site.ca_address().to_string();
    for (label, text) in [
        ("ID", "knot"),
        ("Server", &server),
        ("Key name", Knot::KEY_NAME),
        ("TSIG key", "not base64!"),
    ] {
        browser.fill_field(label, text);
    }
    browser.click_text("Advanced");
    browser.fill_field("Resolvers", &format!("{server}:53"));
    browser.fill_field("Authoritative name servers", &format!("{server}:53"));
    browser.click_text("Review");
    browser.wait_for_field_error("TSIG key", "base64");
    browser.fill_field("TSIG key", Knot::KEY);
    review_and_click(browser, "••••••", "Add");
    browser.click("[data-key='knot'] [popovertarget]");
    browser.type_into("#domain-knot", "shop.example.test\u{e007}");
    browser.wait_for_text_within(LATER, ".notice", "knot can validate shop.example.test");
}

fn add_and_revoke_certificate(browser: &Browser) {
    browser.click(".sub [href='/certs']");
    browser.wait_for_text(".sub [aria-current]", "Certificates");
    browser.click_text("Add");
    browser.click_text("ACME");
    browser.fill_field("ID", "shop");
    browser.choose_option("ACME account", "by-page");
    browser.choose_option("Challenge plugin", "knot");
    browser.choose_option("Certificates", "One for all nodes");
    browser.fill_field("Domains", "shop..example.test");
    browser.click_text("Review");
    browser.wait_for_field_error("Domains", "is not valid");
    browser.fill_field("Domains", "shop.example.test");
    browser.click_text("Review");
    browser.wait_for_text("main", "New certificates per domain example.test");
    browser.save_screenshot("cert-plan-plain");
    browser.click_text("Save and order");
    browser.wait_for_text_within(LATER, "#served", "2 of 2 nodes");
    browser.save_screenshot("cert-ordered-plain");

    let revoked = browser.wait_for_text("#serial", "");
    browser.click("a[href$='/revoke']");
    browser.click("button.danger");
    let is_new = |serial: &Option<String>| serial.as_ref().is_some_and(|new| *new != revoked);
    until("another one replaces it", LATER, || browser.element_text("#serial"), is_new);
}

mod long {
    use super::*;

    #[test]
    fn acme_account_dns_plugin_and_certificate_are_added() {
        let options = SiteOptions { has_knot: true, ..SiteOptions::default() };
        let Some(site) = AcmeSite::with_options(2, options) else { return };
        site.lab.host(0).run_inside(|| {
            let browser = Browser::start_signed_in(&site.fleet[0]);
            open_section(&browser, "Certificates (ACME)");
            add_acme_account(&browser, &site);
            site.fleet[0].set_fields("acme/accounts/by-page", json!({"limits": "letsencrypt"}));
            add_dns_plugin(&browser, &site);
            add_and_revoke_certificate(&browser);
            browser.assert_no_errors();
        });
    }

    #[test]
    fn storage_network_user_and_mail_target_are_added() {
        let fleet = Fleet::create(2);
        let browser = Browser::start_signed_in(&fleet[0]);
        add_nfs_storage(&browser);
        add_vxlan_network(&browser);
        add_user_with_permission(&browser);
        browser.assert_no_errors();
        browser.set_display_mode(DisplayMode::NoScript);
        add_mail_target(&browser);

        fleet.wait_converged();
        let nfs = json!({"type": "nfs", "server": "192.0.2.9", "export": "/export/vm", "path": "/mnt/nas1", "content": ["images", "iso"], "nodes": ["pve-2"]});
        assert_eq!(json!(fleet[1].document_fields("storage/nas1")), nfs);
        assert_eq!(
            json!(fleet[1].document_fields("network/lan")),
            json!({"type": "vnet", "zone": "overlay", "tag": 100})
        );
        let ranges = json!([{"start": "10.9.0.10", "end": "10.9.0.19"}, {"start": "10.9.0.30", "end": "10.9.0.39"}]);
        assert_eq!(fleet[1].document_fields("network/lan4")["dhcp-range"], ranges);
        assert_eq!(
            fleet[1].document_fields("notify/ops")["mailto"],
            json!(["a@example.org", "b@example.org"])
        );
        let grants = fleet[1].client().get("access/grants").unwrap().to_string();
        assert!(grants.contains("user:ada") && grants.contains("/nodes/pve-2"), "{grants}");
    }

    #[test]
    fn rollout_is_planned_followed_and_continued() {
        let cluster = crate::rollouts::Cluster::of(Fleet::create(3));
        let browser = Browser::start_signed_in(&cluster.fleet[0]);
        cluster.set("fail-pve-2", true);
        // The Updates page would wait for this machine's own package manager.
        browser.open_page("/updates/new");
        browser.fill_field("Nodes", "pve-9");
        browser.click_text("Review");
        browser.wait_for_text("#main", "no node pve-9");
        check_page(&browser, "new-rollout");
        browser.fill_field("Nodes", "");
        browser.click_text("Review");
        browser.wait_for_text("#plan", "pve-3");
        browser.click_text("Start the rollout");
        browser.wait_for_text_within(LATER, "#rollout", "<b>broken</b>");
        check_page(&browser, "rollout-failed");
        browser.click_text("Skip this node");
        browser.wait_for_text_within(LATER, "#rollout-state", "Done");
        assert_eq!(cluster.log(), "pve-1 pve-2 pve-3");

        // The refused form has left an error in the console.
        browser.console_errors();
        browser.open_page("/nodes/pve-2");
        browser.click("#reboot");
        browser.wait_for_text("#main", "command reboot is not allowed on pve-2");
        cluster.helpers[1].set_allowlist("[updates]\nshutdown = ['true']");
        browser.open_page("/nodes/pve-2/power/shutdown");
        check_page(&browser, "node-shutdown");
        browser.click("#plan button");
        browser.wait_for_text_within(LATER, "#rollout", "still online after its shutdown command");
    }

    #[test]
    fn cluster_is_created_and_the_issuing_page_follows_joins() {
        let [first, second, third] = ["pve-1", "pve-2", "pve-3"].map(Agent::start);
        let mut browser = Browser::start_signed_in(&first);
        browser.save_screenshot("start-plain");
        browser.fill_field("Name", " ");
        browser.click_text("Create");
        browser.wait_for_field_error("Name", "name");
        browser.fill_field("Name", "Harbour Lab");
        browser.click_text("Create");

        browser.wait_for_text("h1", "Add an Administrator");
        for (password, error) in [("short", Some("15")), (PASSWORD, None)] {
            browser.fill_field("Password", password);
            browser.fill_field("Repeat the password", password);
            browser.click_text("Add");
            error.inspect(|error| browser.wait_for_field_error("Password", error));
        }
        browser.wait_for_text("h1", "Cluster");
        browser.click("button[popovertarget].primary");
        browser.fill_field("Number of nodes", "two");
        browser.click_text("Create Join Information");
        browser.wait_for_field_error("Number of nodes", "at least 1");
        browser.fill_field("Number of nodes", "1");
        browser.click_text("Create Join Information");
        let token = browser.wait_for_text("#string", "peerage1-");
        check_page(&browser, "join-information-made");
        third.run_cli(&["join", &token]).assert_exit(0);
        let progress = browser.wait_for_text("#progress", "pve-3 has joined");
        assert!(progress.contains("used up"), "{progress}");
        browser.click_text("New Join Information");
        browser.click_text("Create Join Information");
        browser.wait_for_text("#progress", "Waiting for a node");
        let (used_up, token) = (token, browser.wait_for_text("#string", "peerage1-"));

        browser.sign_in(&second);
        let paste = |text: &str| {
            browser.click("#token");
            browser.run_script("document.activeElement.select()");
            browser.send_devtools_command("Input.insertText", json!({ "text": text }));
        };
        paste(&token[..60]);
        browser.wait_for_text(".err", "Join Information");
        paste(&used_up);
        assert!(
            browser
                .wait_for_text(".checks .failing", "used up")
                .contains("Cluster > Join Information")
        );
        browser.click("form header a");
        paste(&token);
        browser.wait_for_text(".checks", "The seed reaches this node");
        assert_eq!(
            browser.count_elements(".checks .pass"),
            6,
            "{:?}",
            browser.element_text(".checks")
        );
        browser.save_screenshot("join-plain");
        browser.fill_input("#name", "pve-9");
        browser.click("button[name='join']");
        browser.wait_for_text_within(LATER, ".tile", "3 of 3 online");
        browser.sign_in_with_password(&second, "admin", PASSWORD);
        browser.wait_for_text(".tree", "pve-9");
        browser.assert_no_errors();
    }
}
