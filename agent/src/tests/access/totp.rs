//! Tests of TOTP: once enabled, a code is required, and each code is valid once across all nodes.

use std::time::{SystemTime, UNIX_EPOCH};

use peerage_access_proto::TotpKey;
use peerage_cli::Terminal;
use serde_json::json;

use crate::tests::agent::Agent;

const PASSWORD: &str = "violet tram under cheese";
const KIND: &str = "content-type: application/x-www-form-urlencoded";
const FORM: &str = "name=ada&password=violet+tram+under+cheese";

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970").as_millis() as u64
}

/// Adds the user `ada` and enables TOTP for her. Returns her TOTP key and recovery codes.
async fn enable_totp(agent: &Agent) -> (TotpKey, Vec<String>) {
    let add = "user add ada --password-stdin";
    agent.run_cli_with_input(add, &format!("{PASSWORD}\n"), Terminal::default()).await;
    let new = agent.run_cli_ok("user totp ada --json").await.json();
    assert!(new["in_force"] == false && new["recovery"] == json!([]), "{new}");
    let text = new["key"].as_str().expect("there is a key").to_owned();
    let key = TotpKey::read(&text).expect("it is a key");
    agent.sign_in(FORM).await.expect("nothing is in force yet");

    let typed = format!("{text}\n12\n");
    let wrong =
        agent.run_cli_with_input("user totp ada --stdin", &typed, Terminal::default()).await;
    assert!(wrong.err.contains("enter the one that the app shows now"), "{wrong:?}");
    let typed = format!("{text}\n{}\n", key.code_at(now_ms()));
    let set = agent.run_cli_with_input("user totp ada --stdin", &typed, Terminal::default()).await;
    let recovery: Vec<String> = set.out.lines().map(str::to_owned).collect();
    assert_eq!(recovery.len(), 10, "{set:?}");
    (key, recovery)
}

/// Returns the TOTP code of the next time step, which the agent already accepts. The current code
/// cannot be used, because enrolment consumed it.
fn next_code(key: &TotpKey) -> String {
    key.code_at(now_ms() + 30_000)
}

/// Returns the body of the sign-in form, with a TOTP or recovery code.
fn sign_in_form_with_code(code: &str) -> String {
    format!("{FORM}&code={}", code.replace(' ', "+"))
}

#[tokio::test]
async fn totp_code_is_required_and_single_use_cluster_wide() {
    let (first, second) = Agent::start_pair().await;
    let (key, recovery) = enable_totp(&first).await;
    second.wait_for_access_sync(&first).await;
    for agent in [&first, &second] {
        for wrong in [
            FORM.to_owned(),
            sign_in_form_with_code("000000"),
            sign_in_form_with_code(&recovery[0][1..]),
        ] {
            let refused = agent.sign_in(&wrong).await.expect_err("it takes a right code");
            assert!(
                refused.status == 401 && refused.body.contains("or the TOTP code"),
                "{refused:?}"
            );
        }
    }
    let code = next_code(&key);
    let code = format!("{} {}", &code[..3], &code[3..]);
    second.sign_in(&sign_in_form_with_code(&code)).await.expect("the code is right");
    for agent in [&first, &second] {
        agent.sign_in(&sign_in_form_with_code(&code)).await.expect_err("the code was used");
    }
    first
        .sign_in(&sign_in_form_with_code(&recovery[3].to_uppercase()))
        .await
        .expect("a recovery code is as good");
    second.sign_in(&sign_in_form_with_code(&recovery[3])).await.expect_err("once");
    let ada = second.run_cli_ok("user show ada --json").await.json();
    assert_eq!(ada["codes"], 9);
    let events = first.run_cli_ok("events --json").await.out;
    assert!(events.contains("a recovery code (9 are left)"), "{events}");

    // An administrator on a host can always disable TOTP.
    first.run_cli_ok("user totp ada --off").await;
    first.sign_in(FORM).await.expect("the password is enough again");
}

#[tokio::test]
async fn reset_needs_the_privilege_on_that_user_and_ends_their_sessions() {
    let agent = Agent::start_with_cluster().await;
    let (_, recovery) = enable_totp(&agent).await;
    let ada = agent.sign_in(&sign_in_form_with_code(&recovery[0])).await.unwrap();
    let add = "user add bob --password-stdin";
    agent.run_cli_with_input(add, &format!("{PASSWORD}\n"), Terminal::default()).await;
    agent.run_cli_ok("grant add --to user:bob --role Auditor --path /").await;
    let bob = agent.sign_in(&FORM.replace("ada", "bob")).await.unwrap();
    let reset = async |who: &str| agent.post_form("/permissions/reset-totp", who, "id=ada").await;

    // An auditor sees it, and a session alone does not remove its own second factor.
    let page = agent.get_page("/users/ada", &bob).await.body;
    assert!(page.contains("TOTP is enabled") && !page.contains("reset-totp"), "{page}");
    assert_eq!([reset(&bob).await.status, reset(&ada).await.status], [403, 403]);
    assert!(agent.run_cli_ok("user list").await.out.contains(" on "));

    agent.run_cli_ok("role add Helpdesk access.keys").await;
    agent.run_cli_ok("grant add --to user:bob --role Helpdesk --path /access/users/ada").await;
    assert_eq!(reset(&bob).await.status, 303);
    assert!(agent.get_page("/account", &ada).await.head.contains("location: /sign-in"));
    agent.sign_in(FORM).await.expect("the password is enough");
}

/// Submits the same code to two nodes at once. They must not both accept it, so each has to check
/// with the other that the code is unused.
#[tokio::test]
async fn concurrent_use_of_one_code_succeeds_at_most_once() {
    let (first, second) = Agent::start_pair().await;
    let (key, recovery) = enable_totp(&first).await;
    second.wait_for_access_sync(&first).await;
    let code = next_code(&key);
    for code in recovery.iter().take(6).chain([&code]) {
        let form = sign_in_form_with_code(code);
        let (here, there) = tokio::join!(first.sign_in(&form), second.sign_in(&form));
        assert!(here.is_err() || there.is_err(), "{code} was taken twice");
    }
}

#[tokio::test]
async fn code_guessing_is_rate_limited() {
    let (first, second) = Agent::start_pair().await;
    let (key, recovery) = enable_totp(&first).await;
    second.wait_for_access_sync(&first).await;
    let mut refused = 0;
    for n in 0..8 {
        let answer = first.sign_in(&sign_in_form_with_code(&format!("{n}{n}{n}{n}{n}{n}"))).await;
        refused += usize::from(answer.is_err_and(|answer| answer.status == 429));
    }
    assert!(refused >= 2, "{refused}");
    let right = first.sign_in(&sign_in_form_with_code(&next_code(&key))).await;
    assert_eq!(right.expect_err("it waits, too").status, 429);
    let signed_in = second.sign_in(&sign_in_form_with_code(&recovery[0])).await;
    signed_in.expect("whoever has one gets in elsewhere");
}

#[tokio::test]
async fn user_enrols_totp_on_the_account_page() {
    let (first, _second) = Agent::start_pair().await;
    let add = "user add ada --password-stdin";
    first.run_cli_with_input(add, &format!("{PASSWORD}\n"), Terminal::default()).await;
    let cookie = first.sign_in(FORM).await.expect("the password is right");
    let page = first.request_with_auth("GET /account/codes", &cookie, "").await;
    let key = page.body.split("name=\"key\" value=\"").nth(1).expect("it has a key");
    let key = TotpKey::read(key.split('"').next().unwrap_or_default()).expect("it is a key");
    let send = async |password: &str, code: &str| {
        let password = password.replace(' ', "+");
        let form = format!("key={}&url=x&code={code}&current={password}", key.text());
        first.request_https("POST /account/codes", &[KIND, &cookie], &form).await
    };
    let code = key.code_at(now_ms());
    let wrong = send("wrong", &code).await;
    assert!(wrong.body.contains("current password is wrong"), "{wrong:?}");
    assert!(wrong.body.contains(&key.text()), "the app has this key already: {wrong:?}");
    assert!(send(PASSWORD, "1").await.body.contains("The TOTP code is wrong"));
    let set = send(PASSWORD, &code).await;
    assert!(set.status == 200 && set.body.contains("id=\"recovery\""), "{set:?}");
    first.sign_in(FORM).await.expect_err("a code is needed now");
    let gone = first.request_with_auth("GET /account", &cookie, "").await;
    assert_eq!(gone.status, 303, "all sessions end: {gone:?}");

    let recovery =
        set.body.split("id=\"recovery\">").nth(1).and_then(|rest| rest.split('<').next());
    let recovery: Vec<&str> = recovery.expect("there are codes").split('\n').collect();
    let cookie = first
        .sign_in(&sign_in_form_with_code(recovery[0]))
        .await
        .expect("a recovery code is as good");
    let off = first.request_https("POST /account/codes", &[KIND, &cookie], "current=wrong").await;
    assert!(off.status != 303, "{off:?}");
    let password = format!("current={}", PASSWORD.replace(' ', "+"));
    let off = first.request_https("POST /account/codes", &[KIND, &cookie], &password).await;
    assert!(off.status != 303, "an open session and the password are not enough: {off:?}");
    let form = format!("{password}&code={}", recovery[1]);
    let off = first.request_https("POST /account/codes", &[KIND, &cookie], &form).await;
    assert_eq!(off.status, 303, "{off:?}");
    first.sign_in(FORM).await.expect("the password is enough again");
}

#[tokio::test]
#[ignore = "slow: `tests/run --system` runs it"]
async fn totp_key_is_restored_from_an_encrypted_backup() {
    let old = Agent::start_with_cluster().await;
    let new = Agent::start().await;
    let (key, _) = enable_totp(&old).await;
    let file = old.folder().join("lab.age");
    for (agent, command) in [(&old, "backup"), (&new, "restore")] {
        let line = format!("{command} {} --passphrase-stdin", file.display());
        let output = agent.run_cli_with_input(&line, "lilac\n", Terminal::default()).await;
        assert_eq!(output.exit, peerage_api::Exit::Done, "{output:?}");
    }

    new.sign_in(FORM).await.expect_err("a code is still required");
    new.sign_in(&sign_in_form_with_code(&next_code(&key))).await.expect("the app still works");
}
