//! Pages show names instead of IDs, and links instead of command lines.

use std::collections::{BTreeSet, VecDeque};

use peerage_tests::clients::https::WebSession;
use peerage_tests::wait::{LATER, until};
use serde_json::json;

use super::first_day::{between, sign_in_with_role};
use super::{create_vm, fleet_with_hosts, run, wait_for_end};

/// Links that lead to manuals, logs or files, or that open a session.
const NOT_FOLLOWED: [&str; 9] =
    ["/logs", "/audit", "/sign-in", "/guide", "/api", "/assets", ".crt", "/console", "/shell"];

/// The commands that run as root on a host, or while there is no cluster.
const HOST_COMMANDS: [&str; 5] = ["helper ", "setup", "device add", "restore FILE", "cert import"];

/// The commands that only a browser without JavaScript shows.
const UPLOAD_COMMANDS: [&str; 2] = ["image add", "archive add"];

/// Returns the words that a reader sees of some HTML.
fn visible_text(html: &str) -> String {
    let pieces = html.split('<').map(|piece| piece.split_once('>').map_or(piece, |(_, text)| text));
    String::from_iter(pieces)
}

/// Returns the IDs and the command lines on a page.
fn find_jargon(page: &str) -> Vec<String> {
    let mut main = between(page, "<main", "</main>").to_owned();
    if main.contains(r#"id="ids""#) {
        main = main.replace(between(page, r#"id="ids""#, "</details>"), "");
    }
    let text = visible_text(&main.replace('<', " <"));
    let ids = text.split(|c: char| !c.is_ascii_hexdigit() && c != '-').filter(|id| id.len() >= 32);
    let flags = text.split(' ').filter(|word| word.starts_with("--"));
    let mut found = Vec::from_iter(ids.map(str::to_owned));
    if !main.contains(">peerage setup") {
        found.extend(flags.map(str::to_owned));
    }
    for code in main.split("<code").skip(1) {
        let code = between(code, ">", "<");
        if let Some(command) = code.strip_prefix("peerage ")
            && !HOST_COMMANDS.iter().chain(&UPLOAD_COMMANDS).any(|start| command.starts_with(start))
        {
            found.push(code.to_owned());
        }
    }
    found
}

#[test]
fn no_page_shows_an_id_or_a_command_line() {
    let (fleet, hosts) = fleet_with_hosts(1);
    hosts[0].state().images = vec!["nas1/a.iso"];
    let id = create_vm(&fleet[0], "pve-1", "web", &json!({"iso": "nas1/a.iso"}));
    let root = WebSession::as_root(&fleet[0]);
    let get = |url: &str| root.get(&fleet[0], url);
    let id_of = |line: &str| run(&fleet, line).json()["id"].as_str().unwrap().to_owned();
    until("it is listed", LATER, || get("/guests"), |page| page.contains(&id));

    // Pages send IDs. The log must have the names, also of what is removed.
    let ada = id_of("user add ada --json");
    let bob = id_of("user add bob --json");
    let pool = id_of("pool add dev --json");
    let path = format!("/nodes/pve-1/guests/libvirt/{id}");
    let grant = id_of("grant add --to user:bob --role Auditor --path /settings --json");
    for (form, fields) in [
        ("grant", format!("from=user:{ada}&to=user:{ada}&role=VmUser&path={path}")),
        ("pool-guest", format!("from=pool:{pool}&id=pve-1/libvirt/{id}")),
        ("end", format!("id={grant}")),
        ("remove-user", format!("id={bob}")),
    ] {
        let (status, page) = root.post(&fleet[0], &format!("/permissions/{form}"), &fields);
        assert_eq!(status, 303, "{form}: {page}");
    }
    let removal = fleet[0].client().delete("images/nas1/a.iso").unwrap();
    wait_for_end(&fleet[0], &removal, "failed");
    let refusal = get(&format!("/tasks?open={}", removal["task"].as_str().unwrap()));
    let output = between(&refusal, "task-output", "</div>");
    assert!(
        output.contains("is used by pve-1/web:") && output.contains("/guide/images"),
        "{output}"
    );
    let tasks = visible_text(between(&refusal, r#"id="tasks""#, "</table>"));
    for task in ["User: removebob", "removeuser:bob Auditor /settings", "Pool: add guestdev"] {
        assert!(tasks.contains(task), "no {task} in {tasks}");
    }

    // Follow every link, and each page's tabs.
    let mut seen = BTreeSet::from(["/".to_owned()]);
    let mut queue = VecDeque::from(["/".to_owned()]);
    let mut found = Vec::new();
    while let Some(url) = queue.pop_front() {
        let page = get(&url);
        if !page.contains("<main") {
            continue;
        }
        // The doctor's findings depend on the host, and some need root there.
        if !url.starts_with("/doctor") {
            found.extend(find_jargon(&page).into_iter().map(|word| format!("{url}: {word}")));
        }
        for link in page.split(r#" href="/"#).skip(1) {
            let link = format!("/{}", link.split(['"', '#']).next().unwrap().replace("&amp;", "&"));
            let key = if link.contains("?tab=") { &link } else { link.split('?').next().unwrap() };
            let is_followed = !NOT_FOLLOWED.iter().any(|part| link.contains(part));
            if is_followed && seen.insert(key.to_owned()) {
                queue.push_back(link);
            }
        }
    }
    assert!(seen.contains("/doctor") && seen.contains("/storage/nas1/summary"), "{seen:#?}");
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn advice_names_the_inputs_and_links_to_the_forms() {
    let (fleet, hosts) = fleet_with_hosts(1);
    let web = create_vm(&fleet[0], "pve-1", "web", &json!({}));
    let db = create_vm(&fleet[0], "pve-1", "db", &json!({}));
    let root = WebSession::as_root(&fleet[0]);
    let get = |url: &str| root.get(&fleet[0], url);
    until("it is listed", LATER, || get("/guests"), |page| page.contains(&db));

    let protection = format!("{db}/hardware/protection");
    let about_files: &str = format!("nas1/{db}/disk0 /mnt/{db} .peerage/{db}.use").leak();
    let about_power: &str = format!("sent pve-1/libvirt:{db}: root requested it").leak();
    for (message, shown, link) in [
        (about_power, "pve-1/libvirt:db: root", ""),
        ("the VM's UUID is in use: add --new-uuid", "use “New UUID”.", ""),
        ("web has no failover: add --failover true", "use “Failover” (On).", ""),
        ("qemu-img has never heard of --name", "heard of --name", ""),
        (
            "db is protected: first run `peerage guest set db --protection false`",
            "first use the Protection page of db (Off).",
            protection.as_str(),
        ),
        (
            "stop it, and run `peerage guest set web --move-disk disk0=nas1`",
            "use the Move page of web (disk0=nas1).",
            "/hardware/move-disk?device=disk0",
        ),
        ("run `peerage node remove pve-9`", "Use the Remove page of pve-9", "/remove?node=pve-9"),
        // A name in capitals is no placeholder for this page's guest.
        ("run `peerage guest remove NAS`", "Use the Remove page of NAS", ""),
        // A link alone would not say what to do.
        (
            "delete it with `peerage guest replicate web --discard NODE`",
            "peerage guest replicate web --discard NODE (the Replication page of web)",
            "/replication",
        ),
        ("end it with `peerage grant remove 1234abcd`", "remove 1234abcd (the", "/permissions"),
        (about_files, about_files, ""),
        // No page does these.
        ("run `peerage guest recover` as root on pve-2", "Run peerage guest recover as root", ""),
        ("remove it with `peerage guest remove --keep-disks`", "guest remove --keep-disks", ""),
    ] {
        hosts[0].state().libvirt_error = Some(message);
        let page = get(&format!("/guests/pve-1/libvirt/{web}/hardware/memory"));
        let alert = between(&page, r#"<div class="notice bad" role="alert">"#, "</div>");
        assert!(visible_text(alert).contains(shown) && alert.contains(link), "{message}: {alert}");
        assert_eq!(alert.contains("href"), !link.is_empty(), "{message}: {alert}");
    }
}

#[test]
fn failover_form_lists_all_that_is_missing() {
    let (fleet, _hosts) = fleet_with_hosts(1);
    run(&fleet, "storage add share type=dir path=/mnt/share content=images shared=true");
    let root = WebSession::as_root(&fleet[0]);
    let checklist_of = |name: &str, options| {
        let id = create_vm(&fleet[0], "pve-1", name, &options);
        let url = format!("/guests/pve-1/libvirt/{id}/hardware/failover");
        let get = || root.get(&fleet[0], &url);
        let page = until("it is listed", LATER, get, |page| page.contains("failover-checklist"));
        between(&page, "failover-checklist", "</section>").to_owned()
    };
    let states = |list: &str| {
        Vec::from_iter(list.split("<small>").skip(1).map(|rest| between(rest, "", "<").to_owned()))
    };

    let local = json!({"disks": [{"storage": "nas1"}], "devices": [{"name": "gpu"}]});
    let list = checklist_of("local", local);
    assert_eq!(states(&list), ["Missing"; 4], "{list}");
    for remedy in ["peerage helper allow failover", "/replication", "/hardware/remove-device?"] {
        assert!(list.contains(remedy), "no {remedy} in {list}");
    }

    // Only the nodes are not ready.
    let list = checklist_of("shared", json!({"disks": [{"storage": "share"}]}));
    assert_eq!(states(&list), ["Missing", "Ready", "Ready", "Ready", "Missing"], "{list}");
}

#[test]
fn doctor_calls_the_cluster_well_only_to_those_who_see_all_of_it() {
    let (fleet, _hosts) = fleet_with_hosts(1);
    let ada = sign_in_with_role(&fleet, "ada", "Auditor", "/nodes/pve-1");
    let bob = sign_in_with_role(&fleet, "bob", "Auditor", "/");
    for (session, sees_all) in [(ada, false), (bob, true)] {
        let page = session.get(&fleet[0], "/doctor");
        let passed = between(&page, r#"id="passed""#, "</section>");
        assert_eq!(passed.contains("All members are online"), sees_all, "{passed}");
    }
}
