//! Tests that the forms of the web UI lose no input, repeat no action, and warn in time.

use super::pages::FORM;
use crate::tests::agent::Agent;

const PASSWORD: &str = "violet+tram+under+cheese";

#[tokio::test]
async fn form_that_is_sent_after_the_session_has_ended_can_be_sent_again() {
    let agent = Agent::start_with_cluster().await;
    let form = "name=ops&comment=%22%3E%3Cb%3E%E5%82%99+x&from=all";
    let send = async |headers: &[&str]| {
        agent.request_https("POST /permissions/group", headers, form).await
    };

    let kept = send(&[FORM, "sec-fetch-mode: navigate"]).await;
    assert_eq!(kept.status, 401, "{kept:?}");
    assert!(kept.body.contains(r#"action="/permissions/group""#), "{kept:?}");
    assert!(kept.body.contains(r#"name="comment" value="&quot;&gt;&lt;b&gt;備 x""#), "{kept:?}");
    assert_eq!(agent.run_cli_ok("group list --json").await.out.trim(), "[]");
    assert_eq!(send(&[FORM]).await.status, 303, "a script is redirected, as before");
    let foreign = send(&[FORM, "sec-fetch-mode: navigate", "sec-fetch-site: cross-site"]).await;
    assert!(foreign.status == 403 && !foreign.body.contains("ops"), "{foreign:?}");
}

#[tokio::test]
async fn reloading_join_information_creates_no_second_invitation() {
    let agent = Agent::start_with_cluster().await;
    let who = agent.sign_in_as_root().await;
    let page = agent.get_page("/join-information", &who).await.body;
    let once = page.split(r#"name="once" value=""#).nth(1).unwrap().split('"').next().unwrap();
    let form = format!("ttl=1h&uses=1&once={once}");

    assert!(agent.post_form("/join-information", &who, &form).await.body.contains("peerage1-"));
    let again = agent.post_form("/join-information", &who, &form).await;

    assert!(again.status == 303 && again.head.contains("?created="), "{again:?}");
    assert_eq!(agent.run_cli_ok("invite list --json").await.json().as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn refused_entries_and_the_totp_page_are_not_tasks() {
    let agent = Agent::start_with_cluster().await;
    let root = agent.sign_in_as_root().await;
    let add = async |form: &str| agent.post_form("/permissions/user", &root, form).await;
    let mistyped = add(&format!("name=ada&password={PASSWORD}&repeated=other")).await;
    assert!(
        mistyped.status == 400 && mistyped.body.contains("about-user-repeated"),
        "{mistyped:?}"
    );
    assert_eq!(add("name=ada&password=short&repeated=short").await.status, 400);
    let added = add(&format!("name=ada&password={PASSWORD}&repeated={PASSWORD}")).await;
    assert!(added.head.contains("location: /permissions?tab=users"), "{added:?}");
    let ada = agent.sign_in(&format!("name=ada&password={PASSWORD}")).await.unwrap();
    assert!(agent.get_page("/account/codes", &ada).await.body.contains(r#"name="key""#));
    let change = format!("current={PASSWORD}&password={PASSWORD}+2&repeated={PASSWORD}+3");
    assert!(agent.post_form("/account", &ada, &change).await.body.contains("passwords differ"));

    let tasks = agent.run_cli_ok("task list --action user").await.out;
    assert_eq!(tasks.lines().count(), 2, "a heading and one task: {tasks}");

    agent.run_cli("user remove nobody").await;
    agent.run_cli_ok("group add ops").await;
    let bar = agent.get_page("/task-bar", &root).await.body;
    let (counts, latest) = bar.split_once("Latest:").unwrap();
    assert!(
        counts.contains("1 of the last ") && latest.starts_with(r#" <span class="s pass">OK"#),
        "{bar}"
    );
}

#[tokio::test]
async fn review_names_the_nodes_that_will_refuse_a_change() {
    let (agent, _second) = Agent::start_pair().await;
    let who = agent.sign_in_as_root().await;
    let form = "_type=dir&_new=true&_id=local&path=/mnt/data&content=iso";
    let review = agent.post_form("/edit/storage", &who, form).await.body;
    assert!(review.contains("This will not take effect on pve-1, pve-2."), "{review}");
    assert!(review.contains("<code>peerage helper allow storage</code>"), "{review}");
    let disabled =
        agent.post_form("/edit/storage", &who, &format!("{form}&disable=true")).await.body;
    assert!(disabled.contains("/mnt/data") && !disabled.contains("will not take"), "{disabled}");
    agent.run_cli_ok("network add campus type=simple nodes=pve-2").await;
    let vnet =
        agent.post_form("/edit/network", &who, "_type=vnet&_new=true&_id=lan&zone=campus").await;
    assert!(vnet.body.contains("This will not take effect on pve-2."), "{vnet:?}");
}

#[tokio::test]
async fn notifications_show_thresholds_and_propose_a_quiet_matcher() {
    let agent = Agent::start_with_cluster().await;
    let who = agent.sign_in_as_root().await;
    agent.run_cli_ok(r#"settings set options alert-cpu={"above":70}"#).await;
    let page = agent.get_page("/notifications", &who).await.body;
    for text in ["Above 90% for 5", "below 85%", "Above 70% for 5", "No alert"] {
        assert!(page.contains(text), "{text}: {page}");
    }
    assert!(
        agent.get_page("/options", &who).await.body.contains("CPU alert"),
        "where a save leads"
    );
    let form = agent.get_page("/add/notify?type=matcher&target=ops", &who).await.body;
    let is_checked = |name: &str| form.contains(&format!(r#"value="{name}" checked"#));
    assert_eq!(["info", "notice", "warning", "error"].map(is_checked), [false, false, true, true]);
}

#[tokio::test]
async fn equal_problems_share_a_row_of_health() {
    let (agent, _second) = Agent::start_pair().await;
    let who = agent.sign_in_as_root().await;
    agent.run_cli_ok("storage add local type=dir path=/mnt/data").await;
    let grouped = async {
        while !agent.get_page("/", &who).await.body.contains(r#"<b class="say">pve-1, pve-2</b>"#) {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(crate::tests::DEADLINE, grouped).await.expect("one row names both nodes");
}
