//! Tests that the browser's history and the end of a session lose no input.

use peerage_tests::programs::browser::DisplayMode;
use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{Agent, Browser};
use serde_json::json;

use super::accessibility::page_problems;

fn signed_in() -> (Agent, Browser) {
    let agent = Agent::start("pve-1");
    agent.create_cluster("north");
    let browser = Browser::start_signed_in(&agent);
    (agent, browser)
}

mod long {
    use super::*;

    #[test]
    fn back_from_review_does_not_revert_a_concurrent_change() {
        let (agent, browser) = signed_in();
        agent.set_fields("options", json!({"email_from": "old@example.org"}));
        browser.open_page("/settings/options");
        browser.fill_input("[name=max_workers]", "3");
        browser.click_text("Review");
        browser.wait_for_text("form .diff", "3");
        agent.set_fields("options", json!({"email_from": "new@example.org"}));
        browser.run_script("history.back()");
        browser.click_text("Review");
        browser.click("//form//button[text()='Save']");
        let fields = until(
            "it is saved",
            SOON,
            || agent.document_fields("options"),
            |fields| fields["max_workers"] == 3,
        );
        assert_eq!(fields["email_from"], "new@example.org");
    }

    #[test]
    fn log_follows_its_end_and_review_warns_of_the_helper() {
        let (agent, browser) = signed_in();
        browser.open_page("/nodes/pve-1/logs");
        browser.wait_for_text("#log li:first-child", "started");
        let second = Agent::start("pve-2");
        second.join(&agent.create_join_token(json!({}))).unwrap();
        browser.wait_for_text_within(LATER, "#log", "pve-2 is online");
        browser.fill_input("#log [name=q]", "IS ONLINE\n");
        until("one line is left", SOON, || browser.count_elements("#log li"), |count| *count == 1);

        browser.open_page("/add/storage?type=dir&id=local&path=/mnt/data");
        browser.click_text("Review");
        browser.wait_for_text(".refusal", "peerage helper allow storage");
        browser.save_screenshot("review-refusal-plain");
        assert_eq!(page_problems(&browser, DisplayMode::Plain), [""; 0]);
    }

    #[test]
    fn input_survives_back_from_review_and_the_end_of_the_session() {
        let (agent, mut browser) = signed_in();
        browser.open_page("/add/notify?type=smtp");
        browser.fill_field("ID", "ops");
        browser.fill_field("Server", "127.0.0.1");
        browser.fill_field("Recipients", "a.example.org");
        browser.click_text("Review");
        browser.wait_for_field_error("Recipients", "is not valid");
        browser.fill_field("Recipients", "a@example.org");
        browser.click_text("Add a row");
        until(
            "a row is added",
            SOON,
            || browser.count_elements("[name=mailto]"),
            |rows| *rows == 2,
        );
        browser.fill_field("Recipients", "b@example.org");
        browser.click_text("Advanced");
        browser.click_text("Disabled");
        browser.run_script("document.querySelector('[name=password]').value = 'hunter2'");
        browser.click_text("Review");
        browser.wait_for_text("form .diff", "b@example.org");

        browser.run_script("history.back()");
        browser.wait_for_text("#draft", "Recipients");
        let kept = "return [document.querySelector('[name=password]').value, history.state]";
        assert_eq!(browser.run_script(kept), json!(["hunter2", null]));
        browser.click_text("Review");
        browser.wait_for_text("form .diff", "a@example.org, b@example.org");

        browser.send_devtools_command("Network.clearBrowserCookies", json!({}));
        browser.click("//form//button[text()='Add']");
        browser.wait_for_text("#unsent", "Nothing was saved");
        let errors = browser.console_errors();
        assert!(matches!(&errors[..], [only] if only.contains("a status of 401")), "{errors:?}");
        browser.save_screenshot("session-ended-plain");
        // As in another tab, the sign-in leaves this page as it is.
        let link = agent.run_cli(&["ui", "--json"]).assert_exit(0).json()["url"].clone();
        browser.run_script(&format!(
            "fetch('/sign-in', {{method: 'POST', body: new URLSearchParams({{link: {link}}})}})\
             .then(() => document.querySelector('#unsent').requestSubmit())"
        ));
        browser.wait_for_text("[data-key='notify/ops']", "Disabled");
        assert_eq!(
            agent.document_fields("notify/ops")["mailto"],
            json!(["a@example.org", "b@example.org"])
        );

        browser.open_page("/join-information");
        browser.click("main form .primary");
        browser.wait_for_text("#string", "peerage1-");
        browser.run_script("location.reload()");
        browser.wait_for_text("#created", "shown only once");
        assert_eq!(agent.client().get("invites").unwrap().as_array().unwrap().len(), 1);

        let link = agent.run_cli(&["ui", "--json"]).assert_exit(0).json();
        browser.open_page(&format!(
            "/sign-in#{}",
            link["url"].as_str().unwrap().rsplit('#').next().unwrap()
        ));
        until(
            "only the link is offered",
            SOON,
            || browser.count_elements("#password"),
            |count| *count == 0,
        );
        assert_eq!(browser.count_elements("main .primary"), 1);
        browser.sign_in(&agent);
    }
}
