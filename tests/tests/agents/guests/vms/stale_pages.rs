//! Pages and forms while the cluster changes under them.

use peerage_tests::Fleet;
use peerage_tests::clients::https::WebSession;
use peerage_tests::wait::{LATER, until};
use serde_json::{Value, json};

use super::first_day::between;
use super::{create_vm, fleet_with_hosts, run};
use crate::guests::wait_for_guest;

const SAVED: u16 = 303;
const CLASH: u16 = 412;

/// A form with the values that a browser would submit.
struct OpenForm {
    action: String,
    fields: Vec<(String, String)>,
}

impl OpenForm {
    /// Parses the first form of a page whose start tag contains `marker`.
    #[track_caller]
    fn parse(page: &str, marker: &str) -> Self {
        let mut forms = page.split("<form").skip(1);
        let form = forms.find(|form| form.split('>').next().unwrap().contains(marker));
        let form = form.unwrap_or_else(|| panic!("no form {marker} in {page}"));
        let form = form.split("</form>").next().unwrap();

        let mut fields = Vec::new();
        let mut list = String::new();
        for element in form.split('<') {
            let (tag, text) = element.split_once('>').unwrap_or_default();
            let name = attribute(tag, "name");
            match tag.split(' ').next().unwrap() {
                "input" if attribute(tag, "type") == "checkbox" && !tag.contains(" checked") => {}
                "input" => fields.push((name, attribute(tag, "value"))),
                "textarea" => fields.push((name, text.replace('\n', "\r\n"))),
                "select" => list = name,
                "option"
                    if tag.contains(" selected") || fields.iter().all(|field| field.0 != list) =>
                {
                    fields.retain(|field| field.0 != list);
                    let has_value = tag.contains(" value=");
                    fields.push((
                        list.clone(),
                        if has_value { attribute(tag, "value") } else { text.to_owned() },
                    ));
                }
                _ => {}
            }
        }
        Self { action: attribute(form, "action"), fields }
    }

    fn set(mut self, name: &str, value: &str) -> Self {
        self.fields.retain(|field| field.0 != name);
        self.tick(name, value)
    }

    fn tick(mut self, name: &str, value: &str) -> Self {
        self.fields.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Submits it, and returns the next page.
    #[track_caller]
    fn save(&self, fleet: &Fleet, session: &WebSession, expected: u16) -> String {
        let pairs = self.fields.iter().map(|(name, value)| {
            format!(
                "{name}={}",
                String::from_iter(value.bytes().map(|byte| format!("%{byte:02x}")))
            )
        });
        let (status, page) =
            session.post(&fleet[0], &self.action, &Vec::from_iter(pairs).join("&"));
        assert_eq!(status, expected, "{} {:?}: {page}", self.action, self.fields);
        page
    }
}

fn attribute(tag: &str, name: &str) -> String {
    let (_, rest) = tag.split_once(&format!(" {name}=\"")).unwrap_or_default();
    rest.split('"').next().unwrap().replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&")
}

#[test]
fn hardware_form_keeps_a_concurrent_change_or_shows_the_clash() {
    let (fleet, hosts) = fleet_with_hosts(1);
    let id = create_vm(&fleet[0], "pve-1", "db", &json!({}));
    let root = WebSession::as_root(&fleet[0]);
    let open = |form: &str| {
        let page = root.get(&fleet[0], &format!("/guests/pve-1/libvirt/{id}/hardware/{form}"));
        OpenForm::parse(&page, r#"id="edit""#)
    };
    let change_elsewhere =
        |field: &str, value: Value| hosts[0].state().vms.get_mut(&id).unwrap()[field] = value;
    let last_change = || {
        let workers = hosts[0].state().workers.clone();
        let mut changes = workers.iter().map(|worker| worker["request"]["change"][1].clone());
        changes.rfind(Value::is_object).unwrap_or_default()
    };

    let form = open("startup").set("up", "30");
    change_elsewhere("startup", json!({"order": 2}));
    change_elsewhere("onboot", json!(true));
    form.save(&fleet, &root, SAVED);
    let sent = until("it is sent", LATER, last_change, |change| change["startup"]["up"] == 30);
    assert_eq!(json!([sent["startup"]["order"], sent["onboot"]]), json!([2, true]));

    let form = open("notes").set("notes", "mine");
    change_elsewhere("notes", json!("<theirs>"));
    let page = form.save(&fleet, &root, CLASH);
    assert!(between(&page, r#"id="help-notes""#, "</div>").contains("&lt;theirs&gt;"), "{page}");
    assert!(last_change()["notes"].is_null());
    OpenForm::parse(&page, r#"id="edit""#).save(&fleet, &root, SAVED);
    until("it is replaced", LATER, last_change, |change| change["notes"] == "mine");

    // A list that is left blank sends nothing.
    let form = open("firmware");
    change_elsewhere("tpm", json!(true));
    form.save(&fleet, &root, SAVED);
    assert_eq!(last_change()["notes"], "mine");
}

#[test]
fn forms_of_jobs_and_permissions_keep_a_concurrent_change_or_show_the_clash() {
    let (fleet, _hosts) = fleet_with_hosts(2);
    let id = create_vm(&fleet[0], "pve-1", "db", &json!({}));
    for line in [
        "storage add vault type=dir path=/mnt/vault content=backup",
        "guest backup-job add night --storage vault --target tag:none --schedule 02:00",
        "guest replication-job add copy --to pve-2 --target tag:none",
        "role add ops guest.audit guest.power",
        "user add ada",
        "group add staff",
        "pool add dev",
    ] {
        run(&fleet, line);
    }
    let root = WebSession::as_root(&fleet[0]);
    let open = |url: &str, marker: &str| OpenForm::parse(&root.get(&fleet[0], url), marker);
    let get = |route: &str| fleet[0].client().get(route).unwrap();

    let form = open("/backup/job?job=night", r#"id="backup-job""#).set("comment", "mine");
    run(&fleet, "guest backup-job set night --schedule 04:00 --target tag:other");
    form.save(&fleet, &root, SAVED);
    let job = &run(&fleet, "guest backup-job list --json").json()[0];
    assert_eq!([&job["comment"], &job["target"]], ["mine", "tag:other"]);
    assert!(job["schedule"].as_str().unwrap().starts_with("04:00"), "{job}");
    form.set("time", "03:00").save(&fleet, &root, CLASH);

    let form = open("/replication/job?job=copy", r#"id="replication-job""#).set("exclude", "tag:x");
    run(&fleet, "guest replication-job set copy --every 5m");
    form.save(&fleet, &root, SAVED);
    let job = &get("replication-jobs")[0];
    assert_eq!(json!([job["exclude"], job["every_s"]]), json!(["tag:x", 300]));
    form.set("every", "2m").save(&fleet, &root, CLASH);

    let form = open("/roles/ops", "set-role").tick("rights", "guest.logs");
    open("/roles/ops", "set-role").set("rights", "guest.audit").save(&fleet, &root, SAVED);
    form.save(&fleet, &root, SAVED);
    let roles = get("access/roles");
    let role = roles.as_array().unwrap().iter().find(|role| role["name"] == "ops").unwrap();
    assert_eq!(role["rights"], json!(["guest.audit", "guest.logs"]));

    for (url, action) in [
        ("/roles/ops", "set-role"),
        ("/users/ada", "set-user"),
        ("/groups/staff", "set-group"),
        ("/pools/dev", "set-pool"),
    ] {
        let form = open(url, action).set("comment", "mine");
        open(url, action).set("comment", "theirs").save(&fleet, &root, SAVED);
        let page = form.save(&fleet, &root, CLASH);
        assert!(page.contains("changed this to “theirs”"), "{url}: {page}");
        OpenForm::parse(&page, action).save(&fleet, &root, SAVED);
        assert!(root.get(&fleet[0], url).contains(r#"name="was-comment" value="mine""#), "{url}");
    }

    let form = open("/pools/dev", "pool-quota").set("cores", "4");
    open("/pools/dev", "pool-quota").set("cores", "8").save(&fleet, &root, SAVED);
    form.save(&fleet, &root, CLASH);
    for url in [&format!("/guests/pve-1/libvirt/{id}/replication"), "/backup-schedule"] {
        assert!(root.get(&fleet[0], url).contains(r#"name="was-"#), "{url}");
        assert_eq!(root.post(&fleet[0], url, "was-every=5h&every=2h").0, CLASH, "{url}");
    }
    assert!(root.get(&fleet[0], "/backup/job").contains("a container is paused"));
    let links = "was=192.0.2.1&links=192.0.2.2&what=set";
    assert_eq!(root.post(&fleet[0], "/links", links).0, CLASH);
}

#[test]
fn pages_follow_a_full_storage_lost_backups_and_a_dead_node() {
    let (mut fleet, hosts) = fleet_with_hosts(2);
    let id = create_vm(&fleet[0], "pve-2", "db", &json!({"start": true, "nets": []}));
    wait_for_guest(&fleet[0], "db", |guest| guest["state"] == "running");
    create_vm(&fleet[0], "pve-1", "template", &json!({}));
    run(&fleet, "storage add vault type=dir path=/mnt/vault content=backup");
    run(&fleet, "guest backup-job add night --storage vault --target name:db --schedule 2-29");
    run(&fleet, "guest backup-job run night");
    let root = WebSession::as_root(&fleet[0]);
    let get = |url: &str| root.get(&fleet[0], url);

    let backups = || between(&get("/backup"), r#"id="vm-backups""#, "</section>").to_owned();
    until("there is a backup", LATER, backups, |table| table.contains("vault (pve-2)"));
    hosts[1].state().backups.clear();
    until("it is gone", LATER, backups, |table| {
        table.contains("s warn") && !table.contains("vault (")
    });

    hosts[1].state().is_full = true;
    let storage = || between(&get("/storage"), r#"data-key="storage/nas1""#, "</tr>").to_owned();
    let row = until("it is full", LATER, storage, |row| row.contains("Full on pve-2"));
    assert!(
        row.contains("Active on 1 of 2") && row.contains("s fail") && !row.contains("s pass"),
        "{row}"
    );
    let listed = || fleet[0].client().get("storage").unwrap()[0]["nodes"][1].clone();
    until("the API agrees", LATER, listed, |on| on["state"] == "full" && on["used"] == 100);
    let polled = || fleet[0].client().get("storage?cached=true").unwrap()[0]["nodes"][1].clone();
    until("a cached listing has the last probe", LATER, polled, |on| on["state"] == "full");
    hosts[1].state().is_full = false;

    let page = until(
        "it has a plan",
        LATER,
        || get("/nodes/pve-2/drain"),
        |page| page.contains("guests-migrate"),
    );
    let migration = between(&page, r#"id="guests-migrate""#, "</table>");
    assert!(migration.contains(" checked") && migration.contains("is migrated"), "{migration}");
    let shutdown = between(&page, r#"id="guests-power""#, "</table>");
    assert!(shutdown.contains("<b>db</b>"), "{shutdown}");
    assert!(!shutdown.contains(" checked") && !shutdown.contains("migrated"), "{shutdown}");

    let guest = format!("/guests/pve-2/libvirt/{id}");
    fleet[1].stop();
    let get = |url: &str| root.get(&fleet[0], url);
    let page = until("the node is down", LATER, || get(&guest), |page| page.contains("node-down"));
    assert!(!page.contains("No events since"), "{page}");
    let header = between(&page, r#"id="guest-head""#, "</header>");
    assert!(header.contains("pve-2 is offline") && header.contains("recover-vm"), "{header}");
    assert_eq!(header.matches("<button").count(), header.matches(" disabled ").count(), "{header}");
    assert!(!header.contains("/migrate") && !header.contains("/remove"), "{header}");
    let drain = get("/nodes/pve-2/drain");
    let options = between(&drain, r#"class="treatments""#, "</fieldset>");
    assert!(options.contains(" required") && !options.contains(" checked"), "{options}");
    let menu = get(&format!("{guest}/menu"));
    assert!(menu.contains("recover-vm") && !menu.contains("/clone"), "{menu}");

    let (_, preview) = root.post(&fleet[0], "/guests/power", "action=start&all=true&q=");
    let skipped = between(&preview, r#"id="skipped""#, "</table>");
    assert!(skipped.contains("It is a template") && skipped.contains("is offline"), "{preview}");
    let selected = fleet[0].run_cli(&["guest", "start", "node:pve-1", "--dry-run"]);
    assert!(!selected.stdout.contains("template"), "{}", selected.stdout);
}

#[cfg(feature = "system")]
mod browser {
    use peerage_tests::Browser;

    use super::*;

    #[test]
    fn open_pages_keep_edits_and_say_what_will_happen() {
        let (mut fleet, _hosts) = fleet_with_hosts(2);
        let id = create_vm(&fleet[0], "pve-2", "db", &json!({"start": true, "nets": []}));
        wait_for_guest(&fleet[0], "db", |guest| guest["state"] == "running");
        run(&fleet, "user add ada");
        let browser = Browser::start_signed_in(&fleet[0]);

        // A live update must not hide the clash from a form that is being edited.
        browser.open_page("/users/ada");
        browser.click("[data-key=set-user] summary");
        browser.fill_input("#set-user-comment", "mine");
        run(&fleet, "user set ada --comment theirs");
        browser.wait_for_text_within(LATER, "main .facts", "theirs");
        browser.click("[data-key=set-user] .primary");
        browser.wait_for_text_within(LATER, "#about-set-user-comment", "changed this to “theirs”");
        browser.click("[data-key=set-user] .primary");
        browser.wait_for_text_within(LATER, "main .facts", "mine");
        // The refused form has left an error in the console.
        browser.console_errors();

        browser.open_page("/nodes/pve-2/drain");
        browser.wait_for_text("#plan", "is migrated");
        browser.save_screenshot("drain-migrate");
        browser.click("#guests-power input");
        let plan = browser.wait_for_text("#plan", "db libvirt");
        assert!(!plan.contains("is migrated"), "{plan}");

        browser.open_page(&format!("/guests/pve-2/libvirt/{id}"));
        browser.wait_for_text("#power", "Power");
        fleet[1].stop();
        browser.wait_for_text_within(LATER, "#node-down", "pve-2 is offline");
        browser.wait_for_text("#recover-vm", "Recover");
        browser.save_screenshot("guest-of-dead-node");
        assert_eq!(browser.count_elements("#guest-head button:enabled, #guest-head summary"), 0);
    }
}
