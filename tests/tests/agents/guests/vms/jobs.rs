//! Jobs, their recovery, and what ends with a VM.

use std::process::Command;
use std::thread;

use peerage_tests::Fleet;
use peerage_tests::wait::{LATER, SOON, until};
use serde_json::json;

use super::mock::WorkerMode;
use super::{create_vm, fleet_with_hosts, run, wait_for_end};
use crate::guests::{guest_names, list_guests};

#[test]
fn finished_job_is_listed_on_another_node_and_records_no_secret() {
    let (fleet, hosts) = fleet_with_hosts(2);
    let (agent, client) = (&fleet[0], fleet[0].client());
    assert!(list_guests(agent, "").is_empty() && hosts[1].state().workers.is_empty());
    let secrets = json!({"password": "violet-tram", "user_data": "#cloud-config violet-tram"});
    let id = create_vm(agent, "pve-2", "web", &json!({"cloud_init": secrets}));
    assert_eq!(list_guests(agent, "")[0]["key"], id);
    let vm = format!("vms/pve-2/{id}");
    assert_eq!(client.get(&vm).unwrap()["name"], "web");

    wait_for_end(agent, &client.patch(&vm, &json!({"changes": {"onboot": true}})).unwrap(), "ok");
    assert!(list_guests(agent, "")[0]["managed_by"].is_object());
    wait_for_end(agent, &fleet[1].client().post("vms/adopt", &json!({"uuid": id})).unwrap(), "ok");
    for (action, name, listed) in [("clone", "db", &["db", "web"][..]), ("remove", "web", &["db"])]
    {
        wait_for_end(
            agent,
            &client.post(&format!("{vm}/{action}"), &json!({"name": name})).unwrap(),
            "ok",
        );
        assert_eq!(guest_names(&list_guests(agent, "")), listed);
    }
    let tasks = client.get(&format!("tasks?subject=guest/libvirt/{id}")).unwrap();
    let actions = Vec::from_iter(tasks["tasks"].as_array().unwrap().iter().map(|it| &it["action"]));
    assert_eq!(actions, ["guest.remove", "guest.adopt", "guest.set", "guest.create"]);
    for agent in fleet.iter() {
        let found =
            Command::new("grep").args(["-r", "violet-tram"]).arg(agent.data()).output().unwrap();
        assert!(!found.status.success() && !agent.log_tail().contains("violet-tram"), "{found:?}");
    }
}

#[test]
fn job_has_progress_and_its_cancellation_reaches_the_worker() {
    let (fleet, hosts) = fleet_with_hosts(2);
    hosts[1].state().mode = WorkerMode::AwaitCancellation;
    let client = fleet[0].client();
    let started = client.post("vms", &json!({"node": "pve-2", "name": "web"})).unwrap();
    let task = format!("tasks/{}", started["task"].as_str().unwrap());
    let running = until(
        "it has output",
        SOON,
        || client.get(&task).unwrap(),
        |it| it["output"] == "copying disk0",
    );
    assert_eq!(running["job"]["progress"]["total"], 4);
    client.post(&format!("{task}/cancel"), &json!({})).unwrap();
    let ended = wait_for_end(&fleet[0], &started, "interrupted");
    assert_eq!(ended["job"]["error"]["message"], "it was undone");
}

/// Returns whether a VM has a grant, and whether it has a tag.
fn identity_of(fleet: &Fleet, id: &str) -> [bool; 2] {
    let client = fleet[0].client();
    let tagged =
        client.patch(&format!("guests/pve-1/libvirt/{id}/tags"), &json!({"remove": ["other"]}));
    [
        client.get("access/grants").unwrap().to_string().contains(id),
        tagged.unwrap()["tags"] != json!([]),
    ]
}

#[test]
fn permissions_and_tags_end_with_the_vm_also_after_a_crash() {
    let (mut fleet, hosts) = fleet_with_hosts(1);
    run(&fleet, "user add ada");
    let [web, db] = ["web", "db"].map(|name| {
        let id = create_vm(&fleet[0], "pve-1", name, &json!({}));
        run(&fleet, &format!("grant add --to user:ada --role GuestOperator --path /nodes/pve-1/guests/libvirt/{id}"));
        fleet[0].client().patch(&format!("guests/pve-1/libvirt/{id}/tags"), &json!({"add": ["prod"]})).unwrap();
        id
    });
    let client = fleet[0].client();
    let remove =
        |id, name| client.post(&format!("vms/pve-1/{id}/remove"), &json!({"name": name})).unwrap();
    wait_for_end(&fleet[0], &remove(&web, "web"), "ok");
    assert_eq!([&web, &db].map(|id| identity_of(&fleet, id)), [[false; 2], [true; 2]]);

    hosts[0].state().mode = WorkerMode::Die;
    hosts[0].state().problems = vec!["nas1 is not mounted"];
    wait_for_end(&fleet[0], &remove(&db, "db"), "failed");
    until("they have ended", SOON, || identity_of(&fleet, &db), |it| *it == [false; 2]);

    fleet[0].kill();
    fleet[0].restart();
    let has_notice = || fleet[0].status().to_string().contains("cannot be finished or undone");
    until("the lasting problem is reported", LATER, has_notice, |it| *it);
    let task = client.get("tasks?action=guest.recover").unwrap()["tasks"][0]["id"].clone();
    assert_eq!(
        wait_for_end(&fleet[0], &json!({"task": task}), "failed")["output"],
        "nas1 is not mounted"
    );
    hosts[0].state().problems.clear();
    until("the notice has ended", LATER, has_notice, |it| !it);
}

#[test]
fn hung_reads_time_out_and_take_few_workers() {
    let (fleet, hosts) = fleet_with_hosts(1);
    hosts[0].state().mode = WorkerMode::Hang;
    let client = fleet[0].client();
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                client
                    .get("hosts/pve-1/vm-host")
                    .unwrap_err()
                    .assert_contains(&["has not answered"]);
            });
        }
    });
    assert_eq!(hosts[0].state().workers.len(), 4);
}
