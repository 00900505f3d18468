//! End-to-end tests of the web UI in a real browser.

use std::time::{Duration, Instant};

use peerage_tests::acme::Site;
use peerage_tests::browser::{Look, pictures};
use peerage_tests::patience::{LATER, SOON, until};
use peerage_tests::{Agent, Browser, Fleet};
use serde_json::json;

/// Names and paths of a member's web UI pages. The first six are checked in every display mode,
/// even in a short run.
const PAGES: [(&str, &str); 36] = [
    ("summary", "/"),
    ("nodes", "/nodes"),
    ("node", "/nodes/pve-2"),
    ("document", "/settings/storages/nas1"),
    ("conflicts", "/conflicts"),
    ("permissions", "/permissions?user=ada&right=settings.modify&path=/settings/storages"),
    ("settings", "/settings"),
    ("history", "/history/storages/nas1"),
    ("effects", "/effects/storages/nas1"),
    ("import", "/import"),
    ("earlier", "/earlier"),
    ("checks", "/checks"),
    ("reachability", "/reachability"),
    ("events", "/events"),
    ("find", "/find?q=nas"),
    ("join-information", "/join-information"),
    ("account", "/account"),
    ("rename", "/nodes/pve-2/rename"),
    ("remove", "/remove?node=pve-2"),
    ("leave", "/leave"),
    ("remove-document", "/remove-document/storages/nas1"),
    ("user", "/users/ada"),
    ("group", "/groups/ops"),
    ("role", "/roles/Operator"),
    ("end-grant", "/permissions/end/default:root"),
    ("certs", "/certs"),
    ("cert", "/certs/db"),
    ("add-cert", "/edit-cert"),
    ("revoke-cert", "/certs/db/revoke"),
    ("acme-accounts", "/acme/accounts"),
    ("acme-plugins", "/acme/plugins"),
    ("add-plugin", "/acme/edit-plugin?type=rfc2136"),
    ("ca", "/ca"),
    ("guide", "/guide"),
    ("guide-topic", "/guide/first-steps"),
    ("for-programs", "/api"),
];

/// An XSS payload, used for names and values that a user or peer controls.
const HOSTILE: &str = "<script>document.title='owned'</script>\"'><img src=x onerror=alert(1)>";

const PASSWORD: &str = "violet tram under cheese";

#[test]
fn two_fresh_hosts_become_one_data_center_by_clicking() {
    let (first, second) = (Agent::start("pve-1"), Agent::start("pve-2"));
    let mut browser = Browser::before(&first);
    browser.picture("start-plain");
    browser.type_into("#name", "Harbour Lab");
    browser.click("form[action='/create'] button");
    browser.shows("h1", "Harbour Lab");
    browser.click(".head .btn.primary");
    browser.click("form[action='/join-information'] button");
    let token = browser.shows("#string", "peerage1-");
    browser.picture("join-information-made-plain");
    browser.is_content();

    browser.sign_in(&second);
    browser.shows("h1", "pve-2 is standalone");
    // Pasting the token submits it for inspection.
    browser.run(&format!(
        "const field = document.getElementById('token'); field.value = '{token}';
         field.dispatchEvent(new ClipboardEvent('paste', {{bubbles: true}}));"
    ));
    browser.shows("h1", "Join Harbour Lab");
    browser.shows(".checks", "The seed reaches this node");
    assert_eq!(browser.count(".checks .pass"), 6, "{:?}", browser.text(".checks"));
    browser.picture("join-plain");
    browser.fill("#name", "pve-9");
    browser.click("button[name='join']");
    browser.shows("h1", "Harbour Lab");
    browser.shows(".tree", "pve-9");
    browser.shows_within(LATER, ".count", "2 alive");
    browser.is_content();
    until("the first node knows the second", SOON, || first.state_of("pve-9"), |s| s == "alive");
}

#[test]
fn a_host_that_would_not_be_let_in_learns_why_before_it_joins() {
    let (first, second) = (Agent::start("pve-1"), Agent::start("pve-1"));
    first.create("Harbour Lab");
    let token = first.invite(json!({}));
    let browser = Browser::before(&second);
    browser.type_into("#token", &token);
    browser.click("form[action='/join'] button");
    let failing = browser.shows(".checks .failing", "The name is available");
    assert!(failing.contains("is taken by"), "{failing}");
    browser.fill("#name", "pve-2");
    browser.click(".foot .btn:not(.primary)");
    browser.shows(".checks", "The seed reaches this node");
    until("all checks pass", SOON, || browser.count(".checks .pass"), |count| *count == 6);
    assert_eq!(first.members().len(), 1, "nobody has joined");
    browser.picture("join-checked-plain");
}

/// Starts a cluster with content for every page.
fn furnished() -> Fleet {
    let fleet = Fleet::found(3);
    fleet[0].set("storages/nas1", json!({"server": "192.0.2.90", "options": {"vers": 4}}));
    fleet[1].set("storages/nas1", json!({"server": "192.0.2.91"}));
    fleet[0].set("dns", json!({"servers": ["192.0.2.1", "192.0.2.2"], "note": HOSTILE}));
    for words in [
        "group add ops",
        "user add ada --comment reader",
        "grant add --to user:ada --role Auditor --path / --until 30d --reason review",
        "token create ci --user ada",
        "invite --uses any",
    ] {
        fleet[0].cli(&words.split(' ').collect::<Vec<_>>()).exits(0);
    }
    fleet[0].cli(&["user", "set", "ada", "--comment", HOSTILE]).exits(0);
    let hostile = ["--role", "Auditor", "--path", "/settings", "--reason", HOSTILE];
    fleet[0].cli(&[&["grant", "add", "--to", "user:ada"][..], &hostile].concat()).exits(0);
    fleet.converged();
    fleet
}

#[test]
fn every_page_is_whole_in_every_look_and_hinders_nobody() {
    let fleet = furnished();
    for words in [
        "ca init",
        "cert add db db.internal --ca internal shape=shared folder=/etc/ssl/db --no-wait",
        "acme plugin add http standalone",
    ] {
        fleet[0].cli(&words.split(' ').collect::<Vec<_>>()).exits(0);
    }
    let browser = Browser::before(&fleet[0]);
    let is_full = std::env::var_os("PEERAGE_FULL").is_some();
    let mut faults = Vec::new();
    for look in Look::ALL {
        browser.look(look);
        let pages = if is_full || look == Look::Plain { &PAGES[..] } else { &PAGES[..6] };
        for (name, path) in pages {
            browser.open(path);
            browser.picture(&format!("{name}-{}", look.word()));
            let found = faults_of(&browser, look).into_iter();
            faults.extend(found.map(|fault| format!("{name}, {}: {fault}", look.word())));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
    assert!(pictures().join("summary-dark.png").exists());
}

/// Returns the XSS, layout and accessibility problems of the current page in the given display
/// mode.
fn faults_of(browser: &Browser, look: Look) -> Vec<String> {
    let mut faults = Vec::new();
    if browser.run("return document.title") == "owned" {
        faults.push("a name was taken for a script".to_owned());
    }
    let widths = browser
        .run("const root = document.documentElement; return root.scrollWidth - root.clientWidth");
    if widths.as_i64() > Some(0) {
        faults.push(format!("it scrolls sideways by {widths} pixels"));
    }
    // The remaining checks need JavaScript.
    if look != Look::NoScript {
        faults.extend(Some(small_targets(browser)).filter(|targets| !targets.is_empty()));
        faults.extend(browser.barriers());
    }
    faults
}

/// Returns the click targets smaller than 24 pixels (WCAG 2.2, success criterion 2.5.8), except
/// inline links.
fn small_targets(browser: &Browser) -> String {
    let found = browser.run(
        "return [...document.querySelectorAll('button, summary, select, input:not([type=hidden])')]
            .filter((target) => target.checkVisibility() && !target.closest('label'))
            .filter((target) => target.type !== 'checkbox' && target.type !== 'radio')
            .filter((target) => {
                const { width, height } = target.getBoundingClientRect();
                return width > 1 && (width < 24 || height < 24);
            })
            .map((target) => target.outerHTML.slice(0, 120)).join('; ')",
    );
    found.as_str().unwrap_or_default().to_owned()
}

#[test]
fn a_change_elsewhere_shows_at_once_and_disturbs_nobody_who_types() {
    let fleet = furnished();
    let browser = Browser::before(&fleet[0]);
    browser.open("/settings/storages/nas1");
    browser.type_into("[id='field-server']", "-half");
    let nodes = || browser.run("return document.querySelectorAll('*').length").as_u64();
    let before = nodes();
    let mut slowest = Duration::ZERO;
    for round in 0..10 {
        let value = format!("round-{round}");
        let begun = Instant::now();
        fleet[1].set("storages/nas1", json!({ "share": value }));
        let shown = || {
            let script = "return document.getElementById('field-share')?.value ?? ''";
            browser.run(script).as_str().unwrap_or_default().to_owned()
        };
        until("the change shows", SOON, shown, |shown| *shown == value);
        slowest = slowest.max(begun.elapsed());
    }
    eprintln!("the slowest of ten changes took {slowest:?} to another node's open page");
    let typed = browser.run("return document.activeElement.value");
    assert_eq!(typed, "192.0.2.91-half", "what is half typed stays, and has the focus");
    let more = nodes().unwrap_or_default().saturating_sub(before.unwrap_or_default());
    assert!(more < 80, "the page has grown by {more} elements");

    // A field that was typed in and then restored follows remote changes. A field with pending
    // input shows a warning.
    browser.fill("[id='field-share']", "round-9");
    fleet[1].set("storages/nas1", json!({"server": "192.0.2.55", "share": "theirs"}));
    browser.shows(".overtaken", "This field was changed");
    let value = || browser.run("return document.getElementById('field-share').value");
    until("the untouched field follows", SOON, value, |value| value == "theirs");
    browser.click(".foot .btn.primary");
    let diff = browser.shows(".diff", "192.0.2.91-half");
    assert!(diff.contains("192.0.2.55") && diff.contains("This field was changed"), "{diff}");
    assert!(!diff.contains("share"), "{diff}");
    browser.is_content();
}

#[test]
fn a_change_is_shown_before_it_is_made_and_can_be_undone_after() {
    let fleet = furnished();
    let browser = Browser::before(&fleet[0]);
    browser.open("/settings/storages/nas1");
    browser.fill("[id='field-server']", "192.0.2.7");
    browser.click(".foot .btn.primary");
    let diff = browser.shows(".diff", "192.0.2.7");
    assert!(diff.contains("192.0.2.91") && !diff.contains("options"), "{diff}");
    assert_eq!(fleet[0].fields("storages/nas1")["server"], "192.0.2.91", "nothing is written yet");
    // A concurrent change to another field must not be lost.
    fleet[1].set("storages/nas1", json!({"share": "media"}));
    until("it is here", SOON, || fleet[0].fields("storages/nas1"), |f| f["share"] == "media");
    browser.click("button[name='seen']");
    browser.shows(".receipt", "is saved");
    assert_eq!(fleet[0].fields("storages/nas1")["server"], "192.0.2.7");
    browser.picture("saved-plain");
    browser.click(".receipt button");
    browser.shows(".receipt", "is undone");
    let server = || fleet[2].fields("storages/nas1")["server"].clone();
    until("it is undone", SOON, server, |server| server == "192.0.2.91");

    // Repeat without JavaScript.
    browser.look(Look::NoScript);
    browser.open("/settings/storages/nas1");
    browser.fill("[id='field-server']", "192.0.2.8");
    browser.click(".foot .btn.primary");
    browser.shows(".diff", "192.0.2.8");
    browser.click("button[name='seen']");
    browser.shows(".receipt", "is saved");
    until("it is saved", SOON, server, |server| server == "192.0.2.8");
    browser.click(".receipt button");
    browser.shows(".receipt", "is undone");
}

#[test]
fn a_node_that_is_gone_is_said_to_be_so_and_is_followed_again_when_it_is_back() {
    let mut fleet = Fleet::found(2);
    // A test agent keeps the same ports from its second start on.
    fleet[0].stop();
    fleet[0].restart();
    // A user's session survives an agent restart, unlike a session from a sign-in link.
    let mut browser = Browser::start();
    fleet[0].cli_with(&["user", "add", "ada", "--password-stdin"], PASSWORD).exits(0);
    fleet[0]
        .cli(&["grant", "add", "--to", "user:ada", "--role", "Auditor", "--path", "/"])
        .exits(0);
    browser.sign_in_as(&fleet[0], "ada", PASSWORD);
    browser.shows("#live", "live");
    fleet[0].pause();
    browser.shows_within(LATER, ".banner", "pve-1 is not responding");
    browser.shows(".banner", "Continue on pve-2");
    browser.picture("lost-plain");
    fleet[0].resume();
    browser.shows_within(LATER, "#live", "live");
    fleet[0].kill();
    browser.shows_within(LATER, ".banner", "pve-1 is not responding");
    fleet[0].restart();
    fleet[1].set("dns", json!({"servers": 3}));
    browser.shows_within(LATER, "#live", "live");
    // Discard the expected console errors about broken connections.
    drop(browser.complaints());
    browser.shows_within(LATER, ".ev", "dns: servers");
}

#[test]
fn pairs_without_a_connection_are_measured_by_a_click_on_the_map() {
    let fleet = Fleet::sparse(10);
    let browser = Browser::before(&fleet[0]);
    browser.open("/reachability");
    browser.shows("main", "not measured");
    let button = "a[href*='measure=true']";
    browser.click(button);
    until("every pair is measured", LATER, || browser.count(button), |left| *left == 0);
    assert!(browser.count("main td") >= 90, "the map is still there");
    browser.is_content();
}

#[test]
fn who_may_only_look_finds_no_buttons_and_loses_the_page_with_the_right() {
    let fleet = furnished();
    fleet[0].cli_with(&["user", "passwd", "ada", "--password-stdin"], PASSWORD).exits(0);
    let mut browser = Browser::start();
    browser.sign_in_as(&fleet[0], "ada", PASSWORD);
    for path in ["/nodes", "/nodes/pve-2", "/settings/storages/nas1", "/conflicts"] {
        browser.open(path);
        let buttons = "main form[method=post] button";
        assert_eq!(browser.count(buttons), 0, "{path}: {:?}", browser.text(buttons));
    }
    let refused = browser.run(
        "return fetch('/api/v1/settings/dns', {method: 'PATCH', body: '{\"set\": {\"x\": 1}}'})
            .then((answer) => answer.status)",
    );
    assert_eq!(refused, 403);
    drop(browser.complaints());
    // Disable the user while the page is open.
    browser.open("/settings");
    browser.shows("main", "storages/nas1");
    fleet[1].cli(&["user", "disable", "ada"]).exits(0);
    browser.shows_within(LATER, ".banner", "You are no longer signed in");
    browser.sign_in(&fleet[0]);
}

#[test]
fn an_administrator_sees_the_pages_as_another_user_and_changes_nothing_so() {
    let fleet = furnished();
    let browser = Browser::before(&fleet[0]);
    browser.open("/permissions?user=ada&right=settings.modify&path=/settings/storages");
    browser.shows(".notice", "No.");
    browser.click("form[action='/eyes'] button");
    browser.shows(".banner", "as ada, in read-only mode");
    browser.open("/settings/storages/nas1");
    assert_eq!(browser.count("main form.panel button"), 0);
    browser.picture("as-ada-plain");
    browser.click(".banner button");
    // Navigating before the response arrives would cancel the form submission.
    until("the banner is gone", SOON, || browser.count(".banner"), |banners| *banners == 0);
    browser.open("/settings/storages/nas1");
    assert!(browser.count("main form.panel button") > 0);
}

#[test]
fn everything_is_reached_by_the_keyboard_alone() {
    let fleet = Fleet::found(2);
    let browser = Browser::before(&fleet[0]);
    let focused = || {
        let script = "const at = document.activeElement; return at.textContent.trim() || at.name";
        browser.run(script).as_str().unwrap_or_default().to_owned()
    };
    browser.type_into("body", "\u{e004}");
    assert_eq!(focused(), "Skip to the content");
    browser.type_into("body", "/");
    assert_eq!(focused(), "q", "a slash leads to Find");
    browser.type_into(".find input", "pve-2\u{e007}");
    browser.shows("h1", "pve-2");
    browser.click(".tree li li a");
    browser.type_into(".tree [aria-current]", "\u{e015}");
    assert_eq!(focused(), "pve-2", "an arrow leads on in the tree");
    // Every focused element has a visible focus indicator.
    let hidden = browser.run(
        "return [...document.querySelectorAll('a, button, input, summary')]
            .filter((stop) => stop.checkVisibility())
            .filter((stop) => { stop.focus(); return getComputedStyle(stop).outlineStyle === 'none'
                && getComputedStyle(stop.parentElement).outlineStyle === 'none'; })
            .map((stop) => stop.outerHTML.slice(0, 100)).join('; ')",
    );
    assert_eq!(hidden, "");
}

#[test]
fn two_edits_that_contradict_each_other_are_settled_by_clicking() {
    let mut fleet = Fleet::found(2);
    fleet[0].set("storages/nas1", json!({"server": "192.0.2.90", "share": "media"}));
    fleet.converged();
    // Each node writes while the other is stopped.
    fleet[1].stop();
    fleet[0].set("storages/nas1", json!({"server": "192.0.2.91"}));
    fleet[0].stop();
    fleet[1].restart();
    fleet[1].set("storages/nas1", json!({"server": "192.0.2.92"}));
    fleet[0].restart();
    let browser = Browser::before(&fleet[0]);
    browser.shows_within(LATER, ".tabs .n", "1");
    browser.open("/settings/storages/nas1");
    browser.shows(".field .conflict", "in conflict");
    browser.open("/conflicts");
    browser.shows(".sides", "192.0.2.91");
    browser.shows(".sides", "192.0.2.92");
    browser.picture("conflict-plain");
    browser.click(".foot .btn.primary");
    browser.shows("[role=alert]", "Nothing is chosen");
    assert_eq!(browser.count(".sides"), 1, "nothing is chosen for anybody");
    // Typing another value selects it.
    browser.fill(".neither .mono", "192.0.2.93");
    browser.click(".foot .btn.primary");
    browser.shows("main", "There are no conflicts");
    let server = || fleet[1].fields("storages/nas1")["server"].clone();
    until("the new value is everywhere", SOON, server, |server| server == "192.0.2.93");
}

#[test]
fn who_may_change_one_document_alone_lands_where_it_is() {
    let agent = Agent::start("pve-1");
    agent.create("Harbour Lab");
    agent.set("storages/nas1", json!({"server": "192.0.2.90"}));
    agent.cli_with(&["user", "add", "ada", "--password-stdin"], PASSWORD).exits(0);
    let grant = "grant add --to user:ada --role SettingsEditor --path /settings/storages";
    agent.cli(&grant.split(' ').collect::<Vec<_>>()).exits(0);
    let mut browser = Browser::start();
    browser.sign_in_as(&agent, "ada", PASSWORD);
    browser.shows(".rows", "storages/nas1");
    assert_eq!(browser.text(".tabs").as_deref(), Some("Settings Conflicts Permissions"));
    browser.click(".rows a");
    browser.fill("[id='field-server']", "192.0.2.7");
    browser.click(".foot .btn.primary");
    browser.click("button[name='seen']");
    browser.shows(".receipt", "is saved");
    assert_eq!(agent.fields("storages/nas1")["server"], "192.0.2.7");
}

#[test]
fn a_browser_that_trusts_one_root_opens_all_nodes_also_during_a_rotation() {
    let fleet = Fleet::found(3);
    let newest_root_after = |args: &[&str]| {
        let ca = fleet[0].cli(&[&["ca", "--json"], args].concat()).exits(0).json();
        let pages = || fleet[0].cli(&["cert", "show", "pages", "--json"]).exits(0).json();
        until("all nodes serve it", LATER, pages, |pages| pages["state"] == "valid");
        let pem = ca["pem"].as_str().unwrap();
        pem[pem.rfind("-----BEGIN").unwrap()..].to_owned()
    };
    // Each check uses a new browser, without cached connections or certificate decisions.
    let expect = |roots: &[&str], warning: Option<&str>| {
        let mut browser = Browser::trusting(roots);
        for agent in fleet.iter() {
            assert_eq!(browser.warning_at(agent).as_deref(), warning, "{}", agent.name());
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
fn a_ca_is_made_used_and_rotated_by_clicking() {
    let fleet = Fleet::found(2);
    let browser = Browser::before(&fleet[0]);
    browser.open("/ca");
    browser.type_into("#permit", "lab.example.org");
    browser.click(".foot .btn.primary");
    browser.shows(".kv", "lab.example.org");
    browser.open("/edit-cert?type=internal");
    browser.type_into("#name", "db");
    browser.type_into("#field-names", "{node}.lab.example.org");
    browser.click(".foot .btn.primary");
    browser.shows(".plan", "2 of 2");
    fleet[0].cli(&["cert", "show", "db"]).exits(3);
    browser.click("button[value='seen']");
    browser.shows("#served", "2 of 2 nodes");
    browser.click("a[href='/edit-cert?name=db']");
    browser.fill("#field-names", "db.lab.example.org");
    browser.click(".foot .btn.primary");
    browser.click("button[value='seen']");
    browser.shows(".kv", "db.lab.example.org");

    browser.open("/ca");
    browser.click("button[value='rotate']");
    browser.shows(".notice", "not finished");
    let ca = || fleet[0].cli(&["ca", "show", "--json"]).exits(0).json();
    until("no node is behind", LATER, ca, |ca| ca["behind"] == json!([]));
    browser.click("a[href='/ca/finish']");
    browser.click("button.danger");
    browser.shows("button[value='rotate']", "");
}

#[test]
fn an_account_is_registered_and_a_certificate_ordered_and_revoked_by_clicking() {
    let Some(site) = Site::of(2) else { return };
    let (agent, directory, roots) = (&site.fleet[0], site.directory(), &site.pebble.certificate);
    site.lab.host(0).within(|| {
        let browser = Browser::before(agent);
        browser.open("/acme/accounts");
        browser.type_into("#name", "by-page");
        browser.type_into("#directory", &directory);
        browser.click("#register summary");
        browser.type_into("#ca", roots);
        browser.click("#register .btn.primary");
        browser.click("#terms input");
        browser.click("#register .btn.primary");
        browser.shows_within(LATER, "[data-key='by-page']", "Agreed by");
        browser.picture("acme-registered-plain");
        agent.set("acme/accounts/by-page", json!({"limits": "letsencrypt"}));

        browser.open("/acme/plugins");
        browser.type_into("[name='domain']", "shop.example.test\u{e007}");
        browser.shows_within(LATER, ".notice", "usual can validate shop.example.test");

        browser.open("/edit-cert");
        browser.type_into("#name", "shop");
        browser.type_into("#field-names", "shop.example.test");
        browser.click("#field-shape [value='shared']");
        browser.click(".foot .btn.primary");
        browser.shows("main", "New certificates per domain example.test");
        browser.picture("cert-plan-plain");
        browser.click("button[value='seen']");
        browser.shows_within(LATER, "#served", "2 of 2 nodes");
        browser.shows("#findings", "pve-2");
        browser.picture("cert-ordered-plain");

        let revoked = browser.shows("#serial", "");
        browser.click("a[href$='/revoke']");
        browser.click("button.danger");
        let is_new = |serial: &Option<String>| serial.as_ref().is_some_and(|new| *new != revoked);
        until("another one replaces it", LATER, || browser.text("#serial"), is_new);
        browser.is_content();
    });
}
