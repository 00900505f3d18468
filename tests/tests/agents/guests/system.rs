//! The guest pages of the web UI, in a browser connected to a node other than the guests' own.

use peerage_tests::Browser;
use peerage_tests::browser::Look;
use peerage_tests::dockerd::Dockerd;
use peerage_tests::patience::{LATER, until};
use serde_json::json;

use super::pair;

#[test]
fn the_pages_follow_the_guests_and_steer_them() {
    let many: Vec<String> = (0..120).map(|number| format!("job-{number:03}")).collect();
    let (fleet, dockerd) =
        pair(&[&["db", "web"][..], &many.iter().map(String::as_str).collect::<Vec<_>>()].concat());
    let browser = Browser::before(&fleet[0]);
    dockerd.make("web", json!({"pid": std::process::id().to_string()}));
    the_list_is_paged_and_filtered_by_its_url(&browser);
    an_open_page_follows_a_dockerd_that_stops_and_starts(&browser, &dockerd);
    several_guests_are_stopped_after_a_preview(&browser, &dockerd);
    one_guest_is_started_and_tagged(&browser);
    many.iter().for_each(|name| dockerd.set(name, "exited"));
    a_node_is_drained_and_resumed(&browser, &dockerd);
    browser.is_content();
}

/// Saves a screenshot of the page and checks its accessibility.
fn looks_right(browser: &Browser, name: &str) {
    browser.picture(name);
    assert_eq!(browser.barriers(), [""; 0], "{name}");
}

fn the_list_is_paged_and_filtered_by_its_url(browser: &Browser) {
    browser.open("/guests");
    browser.shows("[role=status]", "122");
    assert_eq!(browser.count("main tbody tr"), 100);
    browser.click("a[rel=next]");
    browser.shows(".foot", "101 to 122 of 122");
    browser.fill("main input[name=q]", "name:db,web state:running\n");
    browser.shows("[role=status]", "2 of 122");
    assert!(browser.path().starts_with("/guests?q=name"), "{}", browser.path());
}

fn an_open_page_follows_a_dockerd_that_stops_and_starts(browser: &Browser, dockerd: &Dockerd) {
    browser.open("/guests?q=name:db,web");
    dockerd.stop();
    browser.shows("#troubles", "docker on pve-2 (absent)");
    browser.shows("main tbody", "db unknown");
    looks_right(browser, "guests");
    dockerd.set("db", "paused");
    dockerd.start();
    browser.shows("main tbody", "db paused");
    assert_eq!(browser.count("#troubles"), 0);
    dockerd.set("db", "running");
    browser.shows("main tbody", "db running");
}

fn several_guests_are_stopped_after_a_preview(browser: &Browser, dockerd: &Dockerd) {
    browser.click("[data-all=guest]");
    browser.shows("[data-count=guest]", "2");
    browser.click("button[value=stop]");
    browser.shows("h1", "Shutdown 2 guests");
    looks_right(browser, "guests-preview");
    assert_eq!(dockerd.actions(), [""; 0]);
    browser.click("button[value=stop]");
    browser.shows("#outcomes", "pve-2/docker:web done");
    assert_eq!(dockerd.actions().len(), 2);
}

fn one_guest_is_started_and_tagged(browser: &Browser) {
    browser.click("#outcomes tbody tr:last-child a");
    browser.shows("h1", "web stopped");
    browser.click("#start");
    browser.shows("h1", "web running");
    browser.shows("#latest", "asks to start it");
    let points =
        || browser.run("return document.querySelector('#load polyline')?.points.length ?? 0");
    until("its load is a chart", LATER, points, |points| points.as_u64() > Some(0));
    browser.fill("#tags", "prod edge\n");
    until(
        "the tags are kept",
        LATER,
        || browser.count("[name=was][value='edge prod']"),
        |count| *count == 1,
    );
    for look in [Look::Chinese, Look::Phone, Look::Plain] {
        let path = browser.path();
        browser.look(look);
        browser.open(&path);
        looks_right(browser, "guest");
    }
}

fn a_node_is_drained_and_resumed(browser: &Browser, dockerd: &Dockerd) {
    browser.open("/guests?q=state:running");
    browser.shows("[role=status]", "1 of 122");
    browser.open("/nodes/pve-2");
    browser.shows("#branches", "job-000");
    browser.click("#drain");
    browser.shows("#plan", "web docker");
    looks_right(browser, "drain");
    browser.fill("#reason", "new disks\n");
    browser.shows("#maintenance", "In maintenance: pve-2. Its guests are stopped.");
    looks_right(browser, "node-in-maintenance");
    browser.click("#resume");
    browser.click("#plan button");
    until(
        "the banner goes",
        LATER,
        || (browser.count("#guests"), browser.count("#maintenance")),
        |it| *it == (1, 0),
    );
    assert_eq!(dockerd.actions()[3..], ["stop web", "start web"]);
}
