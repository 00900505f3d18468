//! End-to-end tests of the web UI in a real browser.

mod accessibility;
mod input;
mod language;
mod setup;

use std::time::{Duration, Instant};

use peerage_tests::programs::browser::DisplayMode;
use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Browser, Fleet};
use serde_json::json;

/// An XSS payload, used for names and values that a user or peer controls.
const HOSTILE: &str = "<script>document.title='owned'</script>\"'><img src=x onerror=alert(1)>";

const PASSWORD: &str = "violet tram under cheese";

/// Starts a cluster with content for every page.
fn populated_cluster() -> Fleet {
    let fleet = Fleet::create(3);
    fleet[0].set_fields("storages/nas1", json!({"server": "192.0.2.90", "options": {"vers": 4}}));
    fleet[1].set_fields("storages/nas1", json!({"server": "192.0.2.91"}));
    fleet[0].set_fields("dns", json!({"servers": ["192.0.2.1", "192.0.2.2"], "note": HOSTILE}));
    for words in [
        "group add ops",
        "user add ada --comment reader",
        "grant add --to user:ada --role Auditor --path / --expires 30d --comment review",
        "token create ci --user ada",
        "invite --uses any",
    ] {
        fleet[0].run_cli(&words.split(' ').collect::<Vec<_>>()).assert_exit(0);
    }
    fleet[0].run_cli(&["user", "set", "ada", "--comment", HOSTILE]).assert_exit(0);
    let hostile = ["--role", "Auditor", "--path", "/settings", "--comment", HOSTILE];
    fleet[0]
        .run_cli(&[&["grant", "add", "--to", "user:ada"][..], &hostile].concat())
        .assert_exit(0);
    fleet.wait_converged();
    fleet
}

#[test]
fn ui_is_keyboard_navigable_and_shows_local_times() {
    let fleet = Fleet::create(2);
    let browser = Browser::start_signed_in(&fleet[0]);
    let focused = || {
        let script = "const at = document.activeElement; return at.textContent.trim() || at.name";
        browser.run_script(script).as_str().unwrap_or_default().to_owned()
    };
    browser.type_into("body", "\u{e004}");
    assert_eq!(focused(), "Skip to the content");
    browser.type_into("body", "/");
    assert_eq!(focused(), "q", "a slash leads to Find");
    browser.type_into(".find input", "pve-2\u{e007}");
    browser.wait_for_text("h1", "pve-2");
    browser.click(".tree li li a");
    browser.type_into(".tree [aria-current]", "\u{e015}");
    assert_eq!(focused(), "pve-2", "an arrow leads on in the tree");
    // Every focused element has a visible focus indicator.
    let hidden = browser.run_script(
        "return [...document.querySelectorAll('a, button, input, summary')]
            .filter((stop) => stop.checkVisibility())
            .filter((stop) => { stop.focus(); return getComputedStyle(stop).outlineStyle === 'none'
                && getComputedStyle(stop.parentElement).outlineStyle === 'none'; })
            .map((stop) => stop.outerHTML.slice(0, 100)).join('; ')",
    );
    assert_eq!(hidden, "");

    let zone = json!({"timezoneId": "Asia/Kathmandu"});
    browser.send_devtools_command("Emulation.setTimezoneOverride", zone);
    browser.open_page("/events");
    let time = browser.run_script(
        "const it = document.querySelector('.ev time'); return [it.dateTime, it.textContent]",
    );
    let minute = (time[0].as_str().unwrap()[14..16].parse::<u32>().unwrap() + 45) % 60;
    assert!(time[1].as_str().unwrap().contains(&format!(":{minute:02}:")), "at UTC+5:45: {time}");
}

#[test]
fn browser_trusts_a_node_with_the_root_of_the_cluster_ca() {
    let fleet = Fleet::create(1);
    let ca = fleet[0].run_cli(&["ca", "init", "--json"]).assert_exit(0).json();
    let pages = || fleet[0].run_cli(&["cert", "show", "pages", "--json"]).assert_exit(0).json();
    until("the node serves it", LATER, pages, |pages| pages["state"] == "valid");

    let mut browser = Browser::with_roots(&[ca["pem"].as_str().unwrap()]);
    assert_eq!(browser.sign_in_page_error(&fleet[0]), None);
    browser.sign_in(&fleet[0]);
}

mod long {
    use super::*;

    #[test]
    fn ui_measures_latency_of_unconnected_nodes_on_click() {
        let fleet = Fleet::create_sparsely_connected(14);
        let browser = Browser::start_signed_in(&fleet[0]);
        browser.open_page("/reachability");
        browser.wait_for_text("main", "not measured");
        let button = "a[href*='measure=true']";
        browser.click(button);
        until(
            "every pair is measured",
            LATER,
            || browser.count_elements(button),
            |left| *left == 0,
        );
        assert!(browser.count_elements("main td") >= 14 * 13, "the map is still there");
        browser.assert_no_errors();
    }

    #[test]
    fn browser_trusts_all_nodes_during_ca_rotation() {
        let fleet = Fleet::create(3);
        let newest_root_after = |args: &[&str]| {
            let ca = fleet[0].run_cli(&[&["ca", "--json"], args].concat()).assert_exit(0).json();
            let pages =
                || fleet[0].run_cli(&["cert", "show", "pages", "--json"]).assert_exit(0).json();
            until("all nodes serve it", LATER, pages, |pages| pages["state"] == "valid");
            let pem = ca["pem"].as_str().unwrap();
            pem[pem.rfind("-----BEGIN").unwrap()..].to_owned()
        };
        // Each check uses a new browser, without cached connections or certificate decisions.
        let expect = |roots: &[&str], warning: Option<&str>| {
            let mut browser = Browser::with_roots(roots);
            for agent in fleet.iter() {
                assert_eq!(
                    browser.sign_in_page_error(agent).as_deref(),
                    warning,
                    "{}",
                    agent.name()
                );
                if warning.is_none() {
                    browser.sign_in(agent);
                }
            }
        };
        let refusal = Some("net::ERR_CERT_AUTHORITY_INVALID");

        let old = newest_root_after(&["init"]);
        expect(&[], refusal);
        expect(&[&old], None);
        let new = newest_root_after(&["rotate"]);
        expect(&[&old], None);
        expect(&[&new], None);
        newest_root_after(&["rotate", "--finish"]);
        expect(&[&old], refusal);
        expect(&[&new], None);
    }

    #[test]
    fn impersonation_is_read_only() {
        let fleet = populated_cluster();
        let browser = Browser::start_signed_in(&fleet[0]);
        browser.open_page("/permissions?user=ada&right=settings.modify&path=/settings/storages");
        browser.wait_for_text(".notice", "No.");
        browser.click("form[action='/impersonate'] button");
        browser.wait_for_text(".banner", "as ada, in read-only mode");
        browser.open_page("/settings/storages/nas1");
        assert_eq!(browser.count_elements("main form.panel button"), 0);
        browser.save_screenshot("as-ada-plain");
        browser.click(".banner button");
        // Wait for the form submission to complete, because navigating away earlier would cancel it.
        until(
            "the banner is gone",
            SOON,
            || browser.count_elements(".banner"),
            |banners| *banners == 0,
        );
        browser.open_page("/settings/storages/nas1");
        assert!(browser.count_elements("main form.panel button") > 0);
    }

    #[test]
    fn node_page_has_live_values_and_graphs_for_each_range() {
        let fleet = Fleet::create(2);
        let browser = Browser::start_signed_in(&fleet[0]);
        browser.open_page("/nodes/pve-2");
        browser.wait_for_text("#usage", "Root disk");
        let refreshes = "return performance.getEntriesByType('resource').filter((it) => it.initiatorType === 'fetch').length";
        // Without live values, a page is refreshed every ten seconds.
        until(
            "five refreshes",
            LATER,
            || browser.run_script(refreshes).as_u64(),
            |count| *count >= Some(5),
        );
        until(
            "a line",
            LATER,
            || browser.count_elements(".chart path.first[d^='M']"),
            |count| *count >= 2,
        );
        browser.click_text("Week");
        browser.wait_for_text("#history .ranges [aria-current]", "Week");
        browser.run_script("document.querySelector('.chart > svg').dispatchEvent(new PointerEvent('pointermove', {bubbles: true, clientX: 0}))");
        browser.wait_for_text(".chart [data-values]", "–");
        browser.click_text("Disks");
        browser.wait_for_text("#file-systems", "Mount point");
        browser.assert_no_errors();
    }

    #[test]
    fn read_only_user_has_no_buttons_and_is_signed_out() {
        let fleet = populated_cluster();
        fleet[0]
            .run_cli_with_stdin(&["user", "passwd", "ada", "--password-stdin"], PASSWORD)
            .assert_exit(0);
        let mut browser = Browser::start();
        browser.sign_in_with_password(&fleet[0], "ada", PASSWORD);
        for path in ["/nodes", "/nodes/pve-2", "/settings/storages/nas1", "/conflicts"] {
            browser.open_page(path);
            let buttons = "main form[method=post] button";
            assert_eq!(
                browser.count_elements(buttons),
                0,
                "{path}: {:?}",
                browser.element_text(buttons)
            );
        }
        let refused = browser.run_script(
            "return fetch('/api/v1/settings/dns', {method: 'PATCH', body: '{\"set\": {\"x\": 1}}'})
                .then((answer) => answer.status)",
        );
        assert_eq!(refused, 403);
        drop(browser.console_errors());
        // Disable the user while the page is open.
        browser.open_page("/settings");
        browser.wait_for_text("main", "storages/nas1");
        fleet[1].run_cli(&["user", "disable", "ada"]).assert_exit(0);
        browser.wait_for_text_within(LATER, ".banner", "You are no longer signed in");
        browser.sign_in(&fleet[0]);
    }

    #[test]
    fn restricted_editor_starts_on_the_documents_they_can_edit() {
        let agent = Agent::start("pve-1");
        agent.create_cluster("Harbour Lab");
        agent.set_fields("storages/nas1", json!({"server": "192.0.2.90"}));
        agent
            .run_cli_with_stdin(&["user", "add", "ada", "--password-stdin"], PASSWORD)
            .assert_exit(0);
        let grant = "grant add --to user:ada --role SettingsEditor --path /settings/storages";
        agent.run_cli(&grant.split(' ').collect::<Vec<_>>()).assert_exit(0);
        let mut browser = Browser::start();
        browser.sign_in_with_password(&agent, "ada", PASSWORD);
        browser.wait_for_text(".rows", "storages/nas1");
        assert_eq!(
            browser.element_text(".sections ul:last-child").as_deref(),
            Some("All Settings")
        );
        assert_eq!(browser.count_elements(".sections a"), 2, "the other one is Permissions");
        browser.click(".rows tbody a");
        browser.fill_input("[id='field-server']", "192.0.2.7");
        browser.click(".foot .btn.primary");
        browser.click("button[name='seen']");
        browser.wait_for_text(".receipt", "is saved");
        assert_eq!(agent.document_fields("storages/nas1")["server"], "192.0.2.7");
    }

    #[test]
    fn task_bar_leads_to_the_output_of_another_nodes_task() {
        let fleet = Fleet::create(2);
        let browser = Browser::start_signed_in(&fleet[0]);
        fleet[1].set_fields("app/shop", json!({"port": 80}));
        browser.open_page("/cluster");
        browser.wait_for_text("#task-summary", "app/shop");
        browser.click(".act summary");
        browser.click("#task-rows a");
        browser.wait_for_text(".task-output", "port");
        browser.click("select[name=status] option[value=failed]");
        browser.click(".task-filters button");
        browser.wait_for_text("#tasks", "No tasks match");
        browser.assert_no_errors();
    }

    #[test]
    fn ui_creates_uses_and_rotates_ca() {
        let fleet = Fleet::create(2);
        let browser = Browser::start_signed_in(&fleet[0]);
        browser.open_page("/ca");
        browser.type_into("#permit", "lab.example.org");
        browser.click(".foot .btn.primary");
        browser.wait_for_text(".kv", "lab.example.org");
        browser.open_page("/edit-cert?type=internal");
        browser.fill_field("ID", "db");
        browser.fill_field("Domains", "{node}.lab.example.org");
        browser.click(".foot .btn.primary");
        browser.wait_for_text(".plan", "2 of 2");
        fleet[0].run_cli(&["cert", "show", "db"]).assert_exit(3);
        browser.click("button[value='save']");
        browser.wait_for_text("#served", "2 of 2 nodes");
        browser.click("a[href='/edit-cert?name=db']");
        browser.fill_field("Domains", "db.lab.example.org");
        browser.click(".foot .btn.primary");
        browser.click("button[value='save']");
        browser.wait_for_text(".kv", "db.lab.example.org");

        browser.open_page("/ca");
        browser.click("button[value='rotate']");
        browser.wait_for_text(".notice", "not finished");
        let ca = || fleet[0].run_cli(&["ca", "show", "--json"]).assert_exit(0).json();
        until("no node is behind", LATER, ca, |ca| ca["behind"] == json!([]));
        browser.click("a[href='/ca/finish']");
        browser.click("button.danger");
        browser.wait_for_text("button[value='rotate']", "");
    }

    #[test]
    fn ui_reports_lost_node_and_reconnects() {
        let mut fleet = Fleet::create(2);
        // Restart the agent once up front. A test agent keeps its ports only from its second start on,
        // and the browser needs a stable URL.
        fleet[0].stop();
        fleet[0].restart();
        // Sign in with a password, because such a session survives an agent restart. A session from a
        // sign-in link does not.
        let mut browser = Browser::start();
        fleet[0]
            .run_cli_with_stdin(&["user", "add", "ada", "--password-stdin"], PASSWORD)
            .assert_exit(0);
        fleet[0]
            .run_cli(&["grant", "add", "--to", "user:ada", "--role", "Auditor", "--path", "/"])
            .assert_exit(0);
        browser.sign_in_with_password(&fleet[0], "ada", PASSWORD);
        browser.wait_for_text("#live", "live");
        fleet[0].pause();
        browser.wait_for_text_within(LATER, ".banner", "pve-1 is not responding");
        browser.wait_for_text(".banner", "Continue on pve-2");
        browser.save_screenshot("lost-plain");
        fleet[0].resume();
        browser.wait_for_text_within(LATER, "#live", "live");
        fleet[0].kill();
        browser.wait_for_text_within(LATER, ".banner", "pve-1 is not responding");
        fleet[0].restart();
        fleet[1].set_fields("dns", json!({"servers": 3}));
        browser.wait_for_text_within(LATER, "#live", "live");
        // Discard the expected console errors about broken connections.
        drop(browser.console_errors());
        browser.wait_for_text_within(LATER, ".ev", "dns: servers");
    }

    #[test]
    fn ui_resolves_conflict() {
        let mut fleet = Fleet::create(2);
        fleet[0].set_fields("storages/nas1", json!({"server": "192.0.2.90", "share": "media"}));
        fleet.wait_converged();
        // Each node writes while the other is stopped.
        fleet[1].stop();
        fleet[0].set_fields("storages/nas1", json!({"server": "192.0.2.91"}));
        fleet[0].stop();
        fleet[1].restart();
        fleet[1].set_fields("storages/nas1", json!({"server": "192.0.2.92"}));
        fleet[0].restart();
        let browser = Browser::start_signed_in(&fleet[0]);
        browser.wait_for_text_within(LATER, ".sections .n", "1");
        browser.open_page("/settings/storages/nas1");
        browser.wait_for_text(".field .conflict", "in conflict");
        browser.open_page("/conflicts");
        browser.wait_for_text(".sides", "192.0.2.91");
        browser.wait_for_text(".sides", "192.0.2.92");
        browser.save_screenshot("conflict-plain");
        browser.click(".foot .btn.primary");
        browser.wait_for_text("[role=alert]", "Select one of the values");
        assert_eq!(browser.count_elements(".sides"), 1, "nothing is chosen for anybody");
        // Typing into the field for a third value also selects that option.
        browser.fill_input(".neither .mono", "192.0.2.93");
        browser.click(".foot .btn.primary");
        browser.wait_for_text("main", "There are no conflicts");
        let server = || fleet[1].document_fields("storages/nas1")["server"].clone();
        until("the new value is everywhere", SOON, server, |server| server == "192.0.2.93");
    }

    #[test]
    fn ui_shows_failed_join_checks_before_joining() {
        let first = Agent::start("pve-1");
        let second = Agent::start("pve-1");
        first.create_cluster("Harbour Lab");
        let token = first.create_join_token(json!({}));
        let browser = Browser::start_signed_in(&second);
        browser.type_into("#token", &token);
        browser.click("form[action='/join'] button");
        let failing = browser.wait_for_text(".checks .failing", "The name is available");
        assert!(failing.contains("is taken by"), "{failing}");
        browser.fill_input("#name", "pve-2");
        browser.click(".foot .btn:not(.primary)");
        browser.wait_for_text(".checks", "The seed reaches this node");
        until(
            "all checks pass",
            SOON,
            || browser.count_elements(".checks .pass"),
            |count| *count == 6,
        );
        assert_eq!(first.members().len(), 1, "nobody has joined");
        browser.save_screenshot("join-checked-plain");
    }

    #[test]
    fn ui_previews_and_undoes_a_change() {
        let fleet = populated_cluster();
        let browser = Browser::start_signed_in(&fleet[0]);
        browser.open_page("/settings/storages/nas1");
        browser.fill_input("[id='field-server']", "192.0.2.7");
        browser.click(".foot .btn.primary");
        let diff = browser.wait_for_text(".diff", "192.0.2.7");
        assert!(diff.contains("192.0.2.91") && !diff.contains("options"), "{diff}");
        assert_eq!(
            fleet[0].document_fields("storages/nas1")["server"],
            "192.0.2.91",
            "nothing is written yet"
        );
        // A concurrent change to another field must not be lost.
        fleet[1].set_fields("storages/nas1", json!({"share": "media"}));
        until(
            "it is here",
            SOON,
            || fleet[0].document_fields("storages/nas1"),
            |f| f["share"] == "media",
        );
        browser.click("button[name='seen']");
        browser.wait_for_text(".receipt", "is saved");
        assert_eq!(fleet[0].document_fields("storages/nas1")["server"], "192.0.2.7");
        browser.save_screenshot("saved-plain");
        browser.click(".receipt button");
        browser.wait_for_text(".receipt", "is undone");
        let server = || fleet[2].document_fields("storages/nas1")["server"].clone();
        until("it is undone", SOON, server, |server| server == "192.0.2.91");

        // Repeat without JavaScript.
        browser.set_display_mode(DisplayMode::NoScript);
        browser.open_page("/settings/storages/nas1");
        browser.fill_input("[id='field-server']", "192.0.2.8");
        browser.click(".foot .btn.primary");
        browser.wait_for_text(".diff", "192.0.2.8");
        browser.click("button[name='seen']");
        browser.wait_for_text(".receipt", "is saved");
        until("it is saved", SOON, server, |server| server == "192.0.2.8");
        browser.click(".receipt button");
        browser.wait_for_text(".receipt", "is undone");
    }

    #[test]
    fn live_updates_preserve_pending_input() {
        let fleet = populated_cluster();
        let browser = Browser::start_signed_in(&fleet[0]);
        browser.open_page("/settings/storages/nas1");
        browser.type_into("[id='field-server']", "-half");
        let nodes = || browser.run_script("return document.querySelectorAll('*').length").as_u64();
        let before = nodes();
        let mut slowest = Duration::ZERO;
        for round in 0..10 {
            let value = format!("round-{round}");
            let begun = Instant::now();
            fleet[1].set_fields("storages/nas1", json!({ "share": value }));
            let shown = || {
                let script = "return document.getElementById('field-share')?.value ?? ''";
                browser.run_script(script).as_str().unwrap_or_default().to_owned()
            };
            until("the change shows", SOON, shown, |shown| *shown == value);
            slowest = slowest.max(begun.elapsed());
        }
        eprintln!("the slowest of ten changes took {slowest:?} to another node's open page");
        let typed = browser.run_script("return document.activeElement.value");
        assert_eq!(typed, "192.0.2.91-half", "what is half typed stays, and has the focus");
        let more = nodes().unwrap_or_default().saturating_sub(before.unwrap_or_default());
        assert!(more < 80, "the page has grown by {more} elements");

        // Change two fields from another node. The one whose input equals the stored value must take
        // the new value. The one with unsaved input must show a warning instead.
        browser.fill_input("[id='field-share']", "round-9");
        fleet[1].set_fields("storages/nas1", json!({"server": "192.0.2.55", "share": "theirs"}));
        browser.wait_for_text(".overtaken", "This field was changed");
        let value = || browser.run_script("return document.getElementById('field-share').value");
        until("the untouched field follows", SOON, value, |value| value == "theirs");
        browser.click(".foot .btn.primary");
        let diff = browser.wait_for_text(".diff", "192.0.2.91-half");
        assert!(diff.contains("192.0.2.55") && diff.contains("This field was changed"), "{diff}");
        assert!(!diff.contains("share"), "{diff}");
        browser.assert_no_errors();
    }
}
