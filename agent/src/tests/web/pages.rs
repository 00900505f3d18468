//! Tests of the web UI that submit plain HTML forms, without JavaScript.

use crate::tests::Reply;
use crate::tests::agent::Agent;

pub(super) const FORM: &str = "content-type: application/x-www-form-urlencoded";

impl Agent {
    /// Submits a form.
    pub(crate) async fn post_form(&self, path: &str, auth_header: &str, form: &str) -> Reply {
        self.request_https(&format!("POST {path}"), &[FORM, auth_header], form).await
    }

    pub(crate) async fn get_page(&self, path: &str, auth_header: &str) -> Reply {
        self.request_https(&format!("GET {path}"), &[auth_header], "").await
    }
}

/// Returns the text between two markers.
pub(super) fn text_between<'a>(text: &'a str, before: &str, after: &str) -> &'a str {
    let rest = text.split_once(before).unwrap_or_else(|| panic!("{before:?} is not in {text}")).1;
    rest.split_once(after).unwrap().0
}

#[tokio::test]
async fn two_fresh_nodes_form_a_cluster_in_the_web_ui() {
    let first = Agent::start().await;
    let second = Agent::start().await;
    let here = first.sign_in_as_root().await;
    let there = second.sign_in_as_root().await;
    assert!(first.get_page("/", &here).await.body.contains("is standalone"));
    let nameless = first.post_form("/create", &here, "name=+").await;
    assert!(nameless.status == 400 && nameless.body.contains("role=\"alert\""), "{nameless:?}");
    assert_eq!(first.post_form("/create", &here, "name=Home+%3Cb%3ELab").await.status, 303);
    let summary = first.get_page("/", &here).await.body;
    assert!(summary.contains("<li>Home &lt;b&gt;Lab</li>"), "{summary}");
    let back = first.get_page("/create", &here).await;
    assert!(back.status == 303 && back.head.contains("location: /"), "{back:?}");

    // The form keeps its input after an error.
    let wrong = first.post_form("/join-information", &here, "uses=abc&names=db-*&apart=true").await;
    let kept = ["value=\"db-*\"", "value=\"abc\"", "name=\"apart\" value=\"true\" checked"];
    assert!(wrong.status == 400 && kept.iter().all(|k| wrong.body.contains(k)), "{wrong:?}");
    let made = first.post_form("/join-information", &here, "ttl=1h&uses=1").await;
    let token = text_between(&made.body, "id=\"string\">", "<").to_owned();
    assert!(made.body.contains("<svg class=\"qr\""), "{made:?}");
    let wrong = second.post_form("/join", &there, "token=peerage1-nonsense").await;
    assert!(wrong.status == 400 && wrong.body.contains("role=\"alert\""), "{wrong:?}");

    // The token is wrapped, as a terminal would show it.
    let (start, end) = token.split_at(40);
    let checked = second.post_form("/join", &there, &format!("token={start}%0A++{end}")).await;
    assert!(
        checked.status == 200 && checked.body.contains("Join Home &lt;b&gt;Lab"),
        "{checked:?}"
    );
    let token = text_between(&checked.body, "name=\"token\" value=\"", "\"");
    let named = format!("token={token}&join=true&replace=true&name=-");
    let refused = second.post_form("/join", &there, &named).await;
    let kept = ["name=\"name\" value=\"-\"", "name=\"replace\" value=\"true\" checked"];
    assert!(kept.iter().all(|kept| refused.body.contains(kept)), "{refused:?}");
    let joined =
        second.post_form("/join", &there, &format!("token={token}&join=true&name=pve-9")).await;
    assert_eq!(joined.status, 303, "{joined:?}");
    first.wait_for_members(2, "alive").await;
    for (agent, auth_header) in [(&first, &here), (&second, &there)] {
        let summary = agent.get_page("/", auth_header).await.body;
        assert!(summary.contains("2 nodes") && summary.contains("pve-9"), "{summary}");
    }

    // The first invitation is used up. After a second one is created and revoked, the page lists no
    // active invitations.
    let made = first.post_form("/join-information", &here, "uses=any&names=pve-*").await;
    let id = text_between(&made.body, "name=\"id\" value=\"", "\"").to_owned();
    let revoked = first.post_form("/join-information/revoke", &here, &format!("id={id}")).await;
    assert_eq!(revoked.status, 303);
    assert!(first.get_page("/join-information", &here).await.body.contains("There are none"));
}

#[tokio::test]
async fn backup_downloads_and_start_page_explains_restore() {
    let agent = Agent::start().await;
    let here = agent.sign_in_as_root().await;
    assert!(agent.get_page("/", &here).await.body.contains("<code>peerage restore FILE</code>"));
    agent.run_cli_ok("create lab").await;
    let settings = agent.get_page("/backup-schedule", &here).await.body;
    assert!(
        settings.contains("action=\"/backup\"") && settings.contains("id=\"schedule\""),
        "{settings}"
    );

    assert_eq!(agent.post_form("/backup", &here, "").await.status, 400);
    let saved = agent.post_form("/backup", &here, "no_secrets=true").await;

    assert!(saved.head.contains("attachment; filename=\"pve-1.peerage\""), "{}", saved.head);
    assert!(saved.status == 200 && saved.body.starts_with("peerage-store"));
    let events = agent.run_cli_ok("events").await.out;
    assert!(events.contains("made a backup of lab"), "{events}");

    let weak = agent.post_form("/backup", &here, "passphrase=violet&repeated=violet").await;
    assert!(weak.status == 400 && weak.body.contains("easy to guess"), "{weak:?}");
    assert!(weak.body.contains("id=\"download-passphrase\""), "the form is shown again");
    let strong = "violet+tram+under+cheese";
    let saved =
        agent.post_form("/backup", &here, &format!("passphrase={strong}&repeated={strong}")).await;
    assert!(saved.head.contains("filename=\"pve-1.peerage.age\""), "{}", saved.head);
    assert!(saved.body.starts_with("age-encryption.org/v1\n-> scrypt "));
    let mistyped = agent.post_form("/backup", &here, "passphrase=violet&repeated=").await;
    assert!(mistyped.status == 400 && !mistyped.body.contains("violet"), "{mistyped:?}");
}

#[tokio::test]
async fn lockout_prone_changes_can_be_made_as_a_trial() {
    let agent = Agent::start_with_cluster().await;
    let here = agent.sign_in_as_root().await;
    let node =
        agent.run_cli_ok("status --json").await.json()["node"]["name"].as_str().unwrap().to_owned();
    let page = agent.get_page(&format!("/nodes/{node}"), &here).await.body;
    assert!(page.contains("href=\"/links\""), "{page}");
    let wrong = agent.post_form("/links", &here, "links=10.0.0.300&what=try").await;
    assert!(wrong.status == 400 && wrong.body.contains("10.0.0.300</textarea>"), "{wrong:?}");
    assert_eq!(
        agent.post_form("/links", &here, "links=127.0.0.3%0D%0A&what=try").await.status,
        303
    );
    let tried = agent.get_page("/links", &here).await.body;
    assert!(tried.contains("value=\"keep\"") && tried.contains("127.0.0.3:"), "{tried}");
    assert_eq!(agent.post_form("/links", &here, "what=keep").await.status, 303);
    let kept = agent.get_page("/links", &here).await.body;
    assert!(!kept.contains("value=\"keep\"") && kept.contains("127.0.0.3:"), "{kept}");

    agent.run_cli_ok("user add ada").await;
    let granted =
        agent.run_cli_ok("grant add --to user:ada --role Auditor --path / --json").await.json();
    let id = granted["id"].as_str().unwrap();
    let asked = agent.get_page(&format!("/permissions/end/{id}"), &here).await.body;
    assert!(asked.contains("name=\"try\""), "{asked}");
    let form = format!("id={id}&try=true");
    assert_eq!(agent.post_form("/permissions/end", &here, &form).await.status, 303);
    let grants = agent.run_cli_ok("grant list").await.out;
    assert!(grants.contains("Auditor (suspended until "), "{grants}");
}

#[tokio::test]
async fn auditor_cannot_invite_and_anonymous_is_sent_to_sign_in() {
    let agent = Agent::start_with_cluster().await;
    agent.run_cli_ok("user add ada").await;
    agent.run_cli_ok("grant add --to user:ada --role Auditor --path /").await;
    let ada = agent.create_bearer_header("t", "ada", "read").await;
    assert_eq!(agent.get_page("/", &ada).await.status, 200);
    let refused = agent.post_form("/join-information", &ada, "uses=1").await;
    assert!(refused.status == 403 && refused.body.contains("member.invite"), "{refused:?}");
    let anonymous = agent.request_https("GET /join-information", &[], "").await;
    assert!(anonymous.head.contains("location: /sign-in?to=/join-information"), "{anonymous:?}");
}

#[tokio::test]
async fn language_follows_the_browser_until_chosen() {
    let agent = Agent::start().await;
    let page = async |headers: &[&str]| agent.request_https("GET /sign-in", headers, "").await.body;
    let chinese = page(&["accept-language: zh-TW,en;q=0.5"]).await;
    assert!(chinese.contains("<html lang=\"zh-Hant\"") && chinese.contains("登入"), "{chinese}");
    let chosen = agent
        .request_https("POST /preferences", &[FORM], "language=en&theme=dark&to=/sign-in")
        .await;
    assert!(chosen.status == 303 && chosen.head.contains("language=en; Path=/"), "{chosen:?}");
    let kept = page(&["accept-language: zh-TW", "cookie: language=en; theme=dark"]).await;
    assert!(kept.contains("<html lang=\"en\" data-theme=\"dark\""), "{kept}");
}

#[tokio::test]
async fn sign_in_link_session_survives_leaving_the_cluster() {
    let agent = Agent::start_with_cluster().await;
    let auth_header = agent.sign_in_as_root().await;
    let status = agent.run_cli_ok("status --json").await.json();
    let name = status["node"]["name"].as_str().unwrap();
    let left = agent.post_form("/leave", &auth_header, &format!("typed={name}&force=true")).await;
    assert!(left.status == 200 && left.body.contains(&format!("{name} has left")), "{left:?}");
    let set = left.head.lines().find_map(|line| line.strip_prefix("set-cookie: ")).unwrap();
    let stays = format!("cookie: {}", set.split(';').next().unwrap());
    assert!(agent.get_page("/", &stays).await.body.contains("is standalone"));
    let again = agent.post_form("/leave", &stays, &format!("typed={name}")).await;
    assert!(again.status == 303 && again.head.contains("location: /"), "{again:?}");

    // The session cookie from before the node left is no longer valid. The sign-in page offers no
    // password field, because a standalone node has no users.
    let former = agent.get_page("/sign-in", &auth_header).await.body;
    assert!(former.contains("You were signed out") && !former.contains("notice bad"), "{former}");
    assert!(former.contains("name=\"link\"") && !former.contains("name=\"password\""), "{former}");
}

#[tokio::test]
async fn settings_are_imported_rolled_back_and_verified() {
    let agent = Agent::start_with_cluster().await;
    let here = agent.sign_in_as_root().await;
    let port = async || agent.run_cli_ok("settings get app/web port").await.out;
    agent.run_cli_ok("settings set app/web port=80").await;
    let then = agent.node.now().wall_ms;
    while agent.node.now().wall_ms == then {
        tokio::task::yield_now().await;
    }
    let wrong = agent.post_form("/import", &here, "text=time:+{zoen:+UTC}").await;
    assert!(wrong.status == 400 && wrong.body.contains("did you mean zone?"), "{wrong:?}");

    let back = format!("at={}", peerage_api::Since::At(then));
    for (page, form, from, to) in
        [("/import", "text=app/web:+{port:+81}", 80, 81), ("/earlier", &back, 81, 80)]
    {
        let shown = agent.post_form(page, &here, form).await.body;
        assert!(
            shown.contains(&format!("{from}</del>")) && shown.contains(&format!("{to}</ins>")),
            "{shown}"
        );
        assert_eq!(port().await, format!("{from}\n"), "a preview writes nothing");
        agent.post_form(page, &here, &format!("{form}&seen=true")).await;
        assert_eq!(port().await, format!("{to}\n"));
    }
    let checked = agent.post_form("/checks", &here, "").await.body;
    assert!(checked.contains("have valid signatures"), "{checked}");
}

#[tokio::test]
async fn secrets_are_shown_only_on_request() {
    let agent = Agent::start_with_cluster().await;
    let here = agent.sign_in_as_root().await;
    agent.run_cli_ok("settings set app/db key=hunter2 --secret").await;
    let page = agent.get_page("/settings/app/db", &here).await.body;
    assert!(page.contains("/reveal/app/db") && !page.contains("hunter2"), "{page}");
    assert!(agent.post_form("/reveal/app/db", &here, "").await.body.contains("hunter2"));
    assert!(agent.run_cli_ok("events").await.out.contains("the secrets of app/db were shown"));
}
