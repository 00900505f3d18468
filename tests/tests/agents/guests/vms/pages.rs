//! The everyday pages of VMs, without a browser: the header, the Summary, backup jobs and bulk jobs.

use peerage_tests::clients::https::WebSession;
use peerage_tests::wait::{LATER, until};
use serde_json::json;

use super::first_day::{between, sign_in_with_role};
use super::{create_vm, fleet_with_hosts, run};

#[test]
fn every_tab_has_the_header_and_the_summary_has_the_guests_own_memory() {
    let (fleet, _hosts) = fleet_with_hosts(2);
    let web = create_vm(&fleet[0], "pve-2", "web", &json!({"start": true}));
    let db = create_vm(&fleet[0], "pve-2", "db", &json!({}));
    let root = WebSession::as_root(&fleet[0]);
    let get = |url: &str| root.get(&fleet[0], url);
    let page = format!("/guests/pve-2/libvirt/{web}");

    let used = "85 of 512\u{a0}MiB";
    let summary = until("it is measured", LATER, || get(&page), |page| page.contains(used));
    assert_eq!(summary.matches("<figure").count(), 4, "{summary}");
    assert!(between(&summary, r#"id="ids""#, "</details>").contains(&web));
    until("the list has it too", LATER, || get("/guests"), |page| page.contains(used));

    for tab in [
        "console?kind=serial",
        "hardware",
        "snapshots",
        "backups",
        "replication",
        "logs",
        "tasks",
        "permissions",
    ] {
        let shown = get(&format!("{page}/{tab}"));
        let header = between(&shown, r#"id="guest-head""#, "</form></dialog></div></header>");
        assert!(header.contains("Running") && header.contains(r#"id="kill""#), "{tab}: {header}");
        assert_eq!(shown.matches("<h1").count(), 1, "{tab}");
        let name = tab.split('?').next().unwrap();
        assert!(shown.contains(&format!(r#"{db}/{name}" data-menu"#)), "the tree keeps {tab}");
    }
    let console = get(&format!("/guests/pve-2/libvirt/{db}/console?kind=serial"));
    assert!(between(&console, r#"id="console-off""#, "</button>").ends_with("Start"), "{console}");

    let memory = get(&format!("{page}/hardware/memory"));
    assert!(memory.contains(r#"<select name="memory_unit""#), "{memory}");
    let grants = get(&format!("{page}/permissions"));
    let rows = between(&grants, "<tbody>", "</tbody>");
    assert!(rows.contains("Inherited") && !rows.contains("Remove"), "{rows}");

    // Statistics and the buttons need the same privileges as the rest of a guest.
    let path = format!("/nodes/pve-2/guests/libvirt/{db}");
    let ada = sign_in_with_role(&fleet, "ada", "Auditor", &path);
    let statistics = ada.get(&fleet[0], "/api/v1/vm-statistics");
    assert!(statistics.contains(&db) && !statistics.contains(&web), "{statistics}");
    let menu = ada.get(&fleet[0], &format!("/guests/pve-2/libvirt/{db}/menu"));
    assert!(menu.contains("<b>db</b>") && !menu.contains("<button"), "{menu}");

    let metrics = |session: &WebSession| session.get(&fleet[1], "/metrics");
    let sample = format!(r#"peerage_vm_memory_used_bytes{{vm="web"}} {}"#, 85 << 20);
    let local_root = WebSession::as_root(&fleet[1]);
    until("it is a metric", LATER, || metrics(&local_root), |text| text.contains(&sample));
    run(&fleet, "role add scraper dc.audit");
    let scraper = sign_in_with_role(&fleet, "prometheus", "scraper", "/");
    let text = metrics(&scraper);
    assert!(text.contains("peerage_guests") && !text.contains("peerage_vm_"), "{text}");
}

#[test]
fn backup_job_is_chosen_from_lists_and_a_selection_is_backed_up() {
    let (fleet, hosts) = fleet_with_hosts(1);
    run(&fleet, "storage add vault type=dir path=/mnt/vault content=backup");
    let ids = ["a", "b", "c"].map(|name| create_vm(&fleet[0], "pve-1", name, &json!({})));
    let root = WebSession::as_root(&fleet[0]);
    let get = |url: &str| root.get(&fleet[0], url);
    let post = |url: &str, form: &str| root.post(&fleet[0], url, form);

    let form =
        "name=night&storage=vault&repeat=weekdays&time=21:30&zone=UTC&keep-daily=7&selection=vms";
    let (status, page) = post("/backup/job", form);
    assert!(status == 400 && page.contains("Select at least one guest."), "{page}");
    // The job is disabled, so that it cannot add backups of its own.
    assert_eq!(post("/backup/job", &format!("{form}&vm.{}=true&disabled=true", ids[1])).0, 303);
    let job = &run(&fleet, "guest backup-job list --json").json()[0];
    assert_eq!(
        json!([job["schedule"], job["target"], job["retention"]]),
        json!(["mon..fri 21:30 UTC", format!("id:{}", ids[1]), "keep-daily=7"])
    );
    let page = get("/backup/job?job=night");
    assert!(page.contains(&format!(r#"vm.{}" value="true" checked"#, ids[1])), "{page}");
    assert!(page.contains(r#"value="weekdays" selected"#), "{page}");
    assert!(!get("/backup").contains(r#"id="schedule""#));

    let node = fleet[0].client().get("guests").unwrap()[0]["node_id"].as_str().unwrap().to_owned();
    let selection = format!("guest={node}/libvirt/{}&guest={node}/libvirt/{}", ids[0], ids[2]);
    let (_, preview) = post("/guests/bulk", &format!("action=backup&{selection}"));
    assert!(preview.contains("Back up 2 guests") && hosts[0].state().backups.is_empty());
    let (status, page) =
        post("/guests/bulk", &format!("action=snapshot&{selection}&operation=x&name=a+b"));
    assert!(status == 400 && page.contains("not a valid snapshot name"), "{page}");

    let operation = between(&preview, r#"name="operation" value=""#, "\"");
    let results = format!("/guests/bulk/{operation}");
    for _sent_twice in 0..2 {
        let form = format!("action=backup&{selection}&storage=vault&operation={operation}");
        assert_eq!(post("/guests/bulk", &form).0, 303);
        let have_ended = |page: &String| {
            between(page, r#"id="outcomes""#, "</table>").matches(">OK<").count() == 2
        };
        until("both are backed up", LATER, || get(&results), have_ended);
    }
    let backups = hosts[0].state().backups.clone();
    assert_eq!(Vec::from_iter(backups.iter().map(|backup| &backup["name"])), ["a", "c"]);
    let other = sign_in_with_role(&fleet, "ada", "Administrator", "/");
    assert!(!other.get(&fleet[0], &results).contains(r#"id="outcomes""#));
    assert!(
        between(&get("/storage/vault/content"), r#"id="backups""#, "</table>").contains(">c</b>")
    );

    // A VM's page follows only its own tasks.
    let started =
        fleet[0].client().post(&format!("vms/pve-1/{}/backup", ids[1]), &json!({})).unwrap();
    let task = started["task"].as_str().unwrap();
    let tab = format!("/guests/pve-1/libvirt/{}/backups?task={task}", ids[1]);
    until(
        "its page shows the end",
        LATER,
        || get(&tab),
        |page| between(page, r#"id="job""#, "</section>").contains(">OK<"),
    );
    let elsewhere = format!("/guests/pve-1/libvirt/{}/backups?task={task}", ids[0]);
    assert!(!get(&elsewhere).contains(r#"id="job""#));

    let missing = get("/guests/pve-1/libvirt/gone");
    assert!(
        missing.contains("The Guests page</a>") && !missing.contains("peerage guest"),
        "{missing}"
    );
}
