//! An administrator gets from a finding to its page, and helps a user who has lost their phone.

use std::time::UNIX_EPOCH;

use peerage_access_proto::TotpKey;
use peerage_tests::{Browser, Fleet};
use serde_json::json;

use super::PASSWORD;

#[test]
fn doctor_summaries_and_a_reset_of_totp_work_by_clicking() {
    let fleet = Fleet::create(2);
    let run = |line: &str| fleet[0].run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0);
    let storage = json!({"type": "dir", "path": "/mnt/nas1", "content": ["images"]});
    fleet[0].set_fields("storage/nas1", storage);
    fleet[0]
        .run_cli_with_stdin(&["user", "add", "ada", "--password-stdin"], PASSWORD)
        .assert_exit(0);
    let pool = run("pool add dev --json").json();
    run("grant add --to user:ada --role VmAdministrator --path /pools/dev");
    let key = TotpKey::new(rand::random());
    let code = key.code_at(UNIX_EPOCH.elapsed().unwrap().as_millis() as u64);
    let typed = format!("{}\n{code}\n", key.text());
    fleet[0].run_cli_with_stdin(&["user", "totp", "ada", "--stdin"], &typed).assert_exit(0);
    fleet.wait_converged();
    let browser = Browser::start_signed_in(&fleet[0]);

    browser.click(".tree .storage a");
    browser.wait_for_text("#summary", "/mnt/nas1");
    browser.wait_for_text("#nodes", "pve-2");

    // Neither node has a helper, and the cluster has no backup.
    browser.click(".sections a[href='/doctor']");
    let problems = browser.wait_for_text("#problems", "No backup of the cluster is recorded");
    assert_eq!(browser.count_elements("#problems [data-check=helper]"), 2, "{problems}");
    browser.wait_for_text("#passed", "All members are online");
    browser.click("[data-check=backup] a");
    browser.wait_for_text("#schedule", "");

    browser.open_page("/permissions?tab=users");
    browser.wait_for_text("#users", "TOTP");
    browser.click("#users .lead-c a");
    browser.wait_for_text("#second-factor", "Recovery codes left: 10");
    browser.click("#second-factor a");
    browser.wait_for_text("h1", "Reset the second factor of ada");
    browser.click("button.danger");
    browser.wait_for_text("#second-factor", "TOTP is not enabled");
    browser.open_page("/tasks?action=user.remove-totp");
    browser.wait_for_text("#tasks tbody", "ada");

    browser.switch_user("ada", PASSWORD);
    browser.wait_for_text("h1", "dev");
    assert_eq!(browser.current_path(), format!("/pools/{}", pool["id"].as_str().unwrap()));
    browser.assert_no_errors();
}
