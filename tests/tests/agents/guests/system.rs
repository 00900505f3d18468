//! The guest pages of the web UI, in a browser connected to a node other than the guests' own.

use peerage_tests::Browser;
use peerage_tests::programs::browser::DisplayMode;
use peerage_tests::programs::dockerd::Dockerd;
use peerage_tests::wait::{LATER, until};
use serde_json::json;

use super::fleet_with_containers;

/// Saves a screenshot of the page and checks its accessibility.
fn screenshot_and_check_accessibility(browser: &Browser, name: &str) {
    browser.save_screenshot(name);
    assert_eq!(browser.accessibility_violations(), [""; 0], "{name}");
}

fn check_list_paging_and_filter(browser: &Browser) {
    browser.open_page("/guests");
    browser.wait_for_text("[role=status]", "122");
    assert_eq!(browser.count_elements("main tbody tr"), 100);
    browser.click("a[rel=next]");
    browser.wait_for_text(".foot", "101 to 122 of 122");
    browser.fill_input("main input[name=q]", "name:db,web state:running\n");
    browser.wait_for_text("[role=status]", "2 of 122");
    assert!(browser.current_path().starts_with("/guests?q=name"), "{}", browser.current_path());
}

fn check_live_updates_across_dockerd_restart(browser: &Browser, dockerd: &Dockerd) {
    browser.open_page("/guests?q=name:db,web");
    dockerd.stop();
    // The next resource sample adds the number of running containers.
    browser.wait_for_text("#troubles", "docker on pve-2 (absent");
    browser.wait_for_text("main tbody", "db Unknown");
    screenshot_and_check_accessibility(browser, "guests");
    dockerd.set_container_state("db", "paused");
    dockerd.start();
    browser.wait_for_text("main tbody", "db Paused");
    assert_eq!(browser.count_elements("#troubles"), 0);
    dockerd.set_container_state("db", "running");
    browser.wait_for_text("main tbody", "db Running");
}

fn check_bulk_stop_with_preview(browser: &Browser, dockerd: &Dockerd) {
    browser.click("[data-all=guest]");
    browser.wait_for_text("[data-count=guest]", "2");
    browser.click("button[value=stop]");
    browser.wait_for_text("h1", "Shutdown 2 guests");
    screenshot_and_check_accessibility(browser, "guests-preview");
    assert_eq!(dockerd.requested_actions(), [""; 0]);
    browser.click("button[value=stop]");
    browser.wait_for_text("#outcomes", "pve-2/docker:web done");
    assert_eq!(dockerd.requested_actions().len(), 2);
}

fn check_start_and_tag(browser: &Browser) {
    browser.click("#outcomes tbody tr:last-child a");
    browser.wait_for_text("h1", "web Stopped");
    browser.click("#start");
    browser.wait_for_text("h1", "web Running");
    browser.wait_for_text("#latest", "requested to start it");
    let points = || {
        browser.run_script("return document.querySelector('#load polyline')?.points.length ?? 0")
    };
    until("its load is a chart", LATER, points, |points| points.as_u64() > Some(0));
    browser.click("#edit-tags");
    browser.fill_input("#tags", "prod edge\n");
    until(
        "the tags are kept",
        LATER,
        || browser.count_elements("[name=was][value='edge prod']"),
        |count| *count == 1,
    );
    for look in [DisplayMode::Chinese, DisplayMode::Phone, DisplayMode::Plain] {
        let path = browser.current_path();
        browser.set_display_mode(look);
        browser.open_page(&path);
        screenshot_and_check_accessibility(browser, "guest");
    }
}

fn check_drain_and_resume(browser: &Browser, dockerd: &Dockerd) {
    browser.open_page("/guests?q=state:running");
    browser.wait_for_text("[role=status]", "1 of 122");
    browser.open_page("/nodes/pve-2");
    browser.wait_for_text("#branches", "job-000");
    browser.click("#drain");
    browser.wait_for_text("#plan", "web docker");
    screenshot_and_check_accessibility(browser, "drain");
    browser.fill_input("#reason", "new disks\n");
    browser.wait_for_text("#maintenance", "In maintenance: pve-2. No guest runs on it.");
    screenshot_and_check_accessibility(browser, "node-in-maintenance");
    browser.click("#resume");
    browser.click("#plan button");
    until(
        "the banner goes",
        LATER,
        || (browser.count_elements("#guests"), browser.count_elements("#maintenance")),
        |it| *it == (1, 0),
    );
    assert_eq!(dockerd.requested_actions()[4..], ["stop web", "start web"]);
}

fn check_restart_asks_first(browser: &Browser, dockerd: &Dockerd) {
    let before = dockerd.requested_actions().len();
    browser.click("#power summary");
    browser.click("#restart");
    browser.wait_for_text("dialog:popover-open", "web on pve-2 is unavailable");
    assert_eq!(browser.run_script("return document.activeElement.textContent"), "Cancel");
    screenshot_and_check_accessibility(browser, "guest-confirm");
    assert_eq!(dockerd.requested_actions().len(), before);
    browser.click("dialog:popover-open .primary");
    until("it is restarted", LATER, || dockerd.requested_actions().len(), |now| *now > before);
    browser.wait_for_text("#latest", "requested to restart it");
}

fn check_guests_of_dead_node_are_unknown(browser: &Browser) {
    browser.open_page("/");
    browser.wait_for_text_within(LATER, "#guest-counts", "122 guests, 122 unknown");
    screenshot_and_check_accessibility(browser, "summary-offline");
}

mod long {
    use super::*;

    #[test]
    fn web_ui_tracks_and_controls_guests() {
        let many: Vec<String> = (0..120).map(|number| format!("job-{number:03}")).collect();
        let (mut fleet, dockerd) = fleet_with_containers(
            &[&["db", "web"][..], &many.iter().map(String::as_str).collect::<Vec<_>>()].concat(),
        );
        let browser = Browser::start_signed_in(&fleet[0]);
        dockerd.create_container("web", json!({"pid": std::process::id().to_string()}));
        check_list_paging_and_filter(&browser);
        check_live_updates_across_dockerd_restart(&browser, &dockerd);
        check_bulk_stop_with_preview(&browser, &dockerd);
        check_start_and_tag(&browser);
        check_restart_asks_first(&browser, &dockerd);
        many.iter().for_each(|name| dockerd.set_container_state(name, "exited"));
        check_drain_and_resume(&browser, &dockerd);
        fleet[1].kill();
        check_guests_of_dead_node_are_unknown(&browser);
        browser.assert_no_errors();
    }
}
