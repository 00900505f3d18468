//! Tests of the forms that the web UI generates from the schema.

use peerage_settings::SECTIONS;
use serde_json::json;

use super::pages::{FORM, text_between};
use crate::tests::agent::Agent;

const CHINESE: &str = "accept-language: zh-TW";

async fn fields_of(agent: &Agent, path: &str) -> serde_json::Value {
    agent.request(&format!("GET /api/v1/settings/{path}"), "").await.json()["fields"].clone()
}

#[tokio::test]
async fn every_type_has_a_form_without_raw_keys() {
    let agent = Agent::start_with_cluster().await;
    let who = agent.sign_in_as_root().await;
    for section in SECTIONS {
        for type_name in
            section.types.iter().map(|one| one.name).chain(section.types.is_empty().then_some(""))
        {
            let url = match section.id {
                Some(_) => format!("/add/{}?type={type_name}", section.name),
                None => format!("/settings/{}", section.name),
            };
            let page = agent.get_page(&url, &who).await;
            assert!(page.status == 200 && page.body.contains("id=\"draft\""), "{url}: {page:?}");
            assert!(!page.body.contains('`') && !page.body.contains("{&quot;"), "{url}: {page:?}");
            for rule in section.form_fields(Some(type_name)) {
                assert!(!page.body.contains(&format!("\">{}<", rule.name)), "{url}: {}", rule.name);
            }
        }
    }
}

#[tokio::test]
async fn errors_stand_at_their_fields_before_the_review() {
    let agent = Agent::start_with_cluster().await;
    let who = agent.sign_in_as_root().await;
    agent.run_cli_ok("settings set storage/taken type=dir path=/srv").await;
    let nfs = "_type=nfs&_new=true&server=nas&export=/vm";
    for (section, form, field, message) in [
        ("storage", format!("{nfs}&_id=no+good"), "id", "Enter"),
        ("storage", format!("{nfs}&_id=taken"), "id", "already exists"),
        ("storage", format!("{nfs}&_id=nas&_scope.nodes=some"), "nodes", "at least one node"),
        ("storage", format!("{nfs}&_id=nas&_scope.nodes=some&nodes=pve-7"), "nodes", "pve-7"),
        (
            "storage",
            format!("{nfs}&_id=nas&prune-backups.keep-last=x"),
            "prune-backups",
            "Last: Enter",
        ),
        (
            "storage",
            format!("{nfs}&_id=nas&content-dirs.key=&content-dirs.value=a"),
            "content-dirs",
            "a name",
        ),
        (
            "templates",
            "_type=&_new=true&_id=motd&file=/etc/motd&text=x&mode=0644&secrets=app".to_owned(),
            "mode",
            "all users",
        ),
        ("trust", "_type=&_new=true&_id=lab".to_owned(), "certificates", "Enter"),
    ] {
        let page = agent.post_form(&format!("/edit/{section}"), &who, &form).await;
        let about = page
            .body
            .split_once(&format!("<div id=\"about-{field}\"><p class=\"err\">"))
            .map(|parts| parts.1);
        let error = about.and_then(|about| about.split("</p>").next());
        assert!(
            page.status == 400 && error.is_some_and(|text| text.contains(message)),
            "{form}: {error:?} {page:?}"
        );
        assert_eq!(page.body.matches("class=\"err\"").count(), 1, "{form}");
        assert_eq!(
            page.body.contains("class=\"advanced\" open"),
            field.contains('-') || field == "mode",
            "{form}"
        );
    }
    let page = agent
        .request_https(
            "POST /edit/storage",
            &[&who, CHINESE, FORM],
            "_type=nfs&_new=true&_id=nas&server=nas&export=vm",
        )
        .await;
    assert!(page.body.contains("的絕對路徑，例如"), "{page:?}");
    assert_eq!(agent.request_status("GET /api/v1/settings/storage/nas").await, 404);
}

#[tokio::test]
async fn edit_writes_only_changed_fields_and_shows_concurrent_ones_first() {
    let agent = Agent::start_with_cluster().await;
    let who = agent.sign_in_as_root().await;
    agent
        .run_cli_ok("settings set metrics/db type=graphite server=new.invalid port=2 disable=true")
        .await;
    // The form was opened while the server was `old.invalid` and the port 1.
    let form = "_type=graphite&_id=db&_was.server=%22old.invalid%22&server=old.invalid&_was.port=1&_do=save";
    assert_eq!(
        agent
            .post_form("/edit/metrics", &who, &format!("{form}&port=1&comment=%3Cb%3E"))
            .await
            .status,
        303
    );
    let fields = json!({"type": "graphite", "server": "new.invalid", "port": 2, "disable": true, "comment": "<b>"});
    assert_eq!(fields_of(&agent, "metrics/db").await, fields);

    let review = agent.post_form("/edit/metrics", &who, &format!("{form}&port=3")).await.body;
    assert!(
        review.contains("<del>2</del><ins>3</ins>")
            && review.contains("name=\"_was.port\" value=\"2\""),
        "{review}"
    );
    assert_eq!(fields_of(&agent, "metrics/db").await, fields);
}

#[tokio::test]
async fn lists_show_status_and_neither_secrets_nor_pem() {
    let (agent, _other) = Agent::start_pair().await;
    let who = agent.sign_in_as_root().await;
    for line in [
        "ca init",
        "settings set notify/ops type=smtp server=mail.invalid mailto=a@example.org password=hunter2",
        "settings set network/card type=eth",
        "settings set network/lab type=simple disable=true",
    ] {
        agent.run_cli_ok(line).await;
    }
    let all = agent.get_page("/settings", &who).await.body;
    assert!(
        all.contains("1 PEM block")
            && !["-----BEGIN", "`", "hunter2"].iter().any(|text| all.contains(text)),
        "{all}"
    );
    let targets = agent.get_page("/notifications", &who).await.body;
    assert!(targets.contains("/add/notify?type=matcher&amp;target=ops"), "{targets}");
    let status = agent.request("GET /api/v1/section-status/network", "").await.json();
    let states =
        [0, 1].map(|at| (status[at]["path"].clone(), status[at]["nodes"][0]["state"].clone()));
    assert_eq!(
        json!(states),
        json!([["network/card", "stored_only"], ["network/lab", "disabled"]])
    );
    assert_eq!(agent.request_status("GET /api/v1/section-status/nonsense").await, 404);
}

/// The message about an expiry of zero names no field.
#[tokio::test]
async fn error_stands_at_its_field_whatever_its_words() {
    let agent = Agent::start_with_cluster().await;
    let who = agent.sign_in_as_root().await;
    let form = "to=user:ada&role=Auditor&path=/&until=0s";
    let page = agent.post_form("/permissions/grant", &who, form).await.body;
    assert!(page.contains("id=\"about-grant-until\""), "{page}");
}

#[tokio::test]
async fn rejected_user_form_is_refilled_except_for_the_password() {
    let agent = Agent::start_with_cluster().await;
    let who = agent.sign_in_as_root().await;
    let page = agent
        .post_form("/permissions/user", &who, "name=ada+%3Cb%3E&password=violet+tram+hunter2")
        .await
        .body;
    assert_eq!(page.matches("<details open").count(), 1, "{page}");
    assert!(
        page.contains("id=\"about-user-name\"")
            && page.contains("value=\"ada &lt;b&gt;\"")
            && !page.contains("hunter2"),
        "{page}"
    );
}

#[tokio::test]
async fn conflicts_are_marked_at_their_values_and_counted_by_field() {
    let (agent, other) = Agent::start_pair().await;
    let who = agent.sign_in_as_root().await;
    agent.run_cli_ok("settings set options max_workers=3 email_from=a@example.org").await;
    agent.run_cli_ok("settings set metrics/db type=graphite server=a.invalid disable=true").await;
    agent.inject_conflict(&other, "options", "max_workers", json!(5)).await;
    agent.inject_conflict(&other, "options", "email_from", json!("b@example.org")).await;
    agent.inject_conflict(&other, "metrics/db", "server", json!("b.invalid")).await;

    for (url, key) in
        [("/options", "max_workers"), ("/options", "email_from"), ("/metric-servers", "metrics/db")]
    {
        let page = agent.get_page(url, &who).await.body;
        let row = text_between(&page, &format!("data-key=\"{key}\""), "</tr>");
        assert!(row.contains("in conflict"), "{url}: {row}");
    }
    assert_eq!(agent.request("GET /api/v1/status", "").await.json()["settings"]["conflicts"], 3);
    let all = agent.get_page("/settings", &who).await.body;
    assert!(all.contains("Conflicts<span class=\"n rift\">3<"), "{all}");
}
