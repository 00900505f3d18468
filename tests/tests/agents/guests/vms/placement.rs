//! Defaults, the choice of a node, and names.

use peerage_tests::clients::https::WebSession;
use peerage_tests::wait::{LATER, until};
use serde_json::{Value, json};

use super::{add_storage, create_vm, fleet_with_hosts, run};
use crate::guests::list_guests;

#[test]
fn defaults_and_errors_name_only_what_is_active_on_the_node() {
    let (fleet, hosts) = fleet_with_hosts(2);
    fleet[0].set_fields(
        "network/lan",
        json!({"type": "bridge", "iface": "backend", "nodes": ["pve-2"]}),
    );
    add_storage(&fleet, "broken", json!({}));
    add_storage(&fleet, "far", json!({"nodes": ["pve-1"]}));
    hosts[1].state().images = vec!["nas1/a.raw"];
    let client = fleet[0].client();
    let plan = |options: Value| {
        client.post(
            "vms",
            &json!({"node": "pve-2", "name": "web", "options": options, "dry_run": true}),
        )
    };
    let mac_prefix = || hosts[1].state().workers.last().unwrap()["context"]["mac_prefix"].clone();

    let default = plan(json!({})).unwrap();
    assert_eq!(default["plan"]["disks"][0]["storage"], "roomy");
    assert_eq!(default["plan"]["nets"][0]["network"], "br0");
    assert!(default["task"].is_null() && default["notes"][1].is_string(), "{default}");
    assert_eq!(mac_prefix(), "BC:24:11");
    run(&fleet, "settings set options mac_prefix=02:AA");
    let from_image = plan(json!({"image": "nas1/a.raw", "nets": []})).unwrap();
    assert_eq!(from_image["plan"]["disks"][0]["storage"], "nas1");
    assert_eq!((&from_image["plan"]["nets"], mac_prefix()), (&json!([]), json!("02:AA")));

    for (id, cause) in
        [("broken", "its server is down"), ("far", "not enabled on pve-2"), ("nas", "there is no")]
    {
        plan(json!({"disks": [{"storage": id}]}))
            .unwrap_err()
            .assert_contains(&[cause, ": roomy, nas1"]);
    }
    for (name, cause) in [
        ("lan", "not active on pve-2"),
        ("backend", "lan is not active"),
        ("br2", "has no network"),
    ] {
        plan(json!({"nets": [{"network": name}]}))
            .unwrap_err()
            .assert_contains(&[cause, ": br0, br1"]);
    }
    let offer = client.get("hosts/pve-2/vm-host").unwrap();
    assert_eq!(
        [&offer["storages"], &offer["networks"]],
        [&json!(["roomy", "nas1"]), &json!(["br0", "br1"])]
    );
    assert_eq!(client.get("tasks?action=guest").unwrap()["tasks"], json!([]));
}

#[test]
fn node_with_the_most_free_memory_that_can_run_the_vm_is_chosen() {
    let (fleet, hosts) = fleet_with_hosts(3);
    add_storage(&fleet, "far", json!({"nodes": ["pve-1"]}));
    hosts.iter().zip([1, 2, 3]).for_each(|(host, free)| host.state().free_gib = free);
    hosts[..2].iter().for_each(|host| host.state().images = vec!["nas1/a.raw"]);
    let place = |options: Value| {
        fleet[0].client().post("vms", &json!({"name": "web", "options": options, "dry_run": true}))
    };

    let chosen =
        place(json!({"image": "nas1/a.raw", "cloud_init": {"password": "violet-tram"}})).unwrap();
    assert!(chosen["notes"][0].as_str().unwrap().starts_with("pve-3 was chosen"), "{chosen}");
    assert!(chosen["notes"].to_string().contains("pve-3 first copies nas1/a.raw"), "{chosen}");
    let got_password =
        hosts.iter().map(|host| json!(host.state().workers).to_string().contains("violet-tram"));
    assert_eq!(Vec::from_iter(got_password), [false, false, true]);
    assert_eq!(place(json!({})).unwrap()["node"], "pve-3");
    assert_eq!(place(json!({"disks": [{"storage": "far"}]})).unwrap()["node"], "pve-1");
    assert_eq!(place(json!({"image": "nas1/b.raw"})).unwrap_err().code(), "not_found");
    run(&fleet, "node drain pve-3 --yes");
    assert_eq!(place(json!({})).unwrap()["node"], "pve-2");
    place(json!({"cores": 99}))
        .unwrap_err()
        .assert_contains(&["pve-2: the host has less cores", "pve-3 is in maintenance"]);
    place(json!({"nets": [{"network": "br2"}]}))
        .unwrap_err()
        .assert_contains(&["this VM: pve-2 has no network", "; pve-1 has no network"]);
}

#[test]
fn catalog_image_is_reused_or_planned_for_the_storage_of_the_disk() {
    let (fleet, hosts) = fleet_with_hosts(2);
    let plan = |options: Value| {
        fleet[0].client().post(
            "vms",
            &json!({"node": "pve-2", "name": "web", "options": options, "dry_run": true}),
        )
    };
    let notes = |options: Value| plan(options).unwrap()["notes"].to_string();

    assert!(notes(json!({"image": "debian-13"})).contains("as roomy/debian-13.qcow2"));
    assert!(notes(json!({"image": "nas1/debian-13"})).contains("as nas1/debian-13.qcow2"));
    let beside_disk = notes(json!({"image": "debian-13", "disks": [{"storage": "nas1"}]}));
    assert!(beside_disk.contains("as nas1/debian-13.qcow2"));
    hosts[0].state().images = vec!["nas1/debian-13.qcow2"];
    let copied = notes(json!({"image": "debian-13"}));
    assert!(copied.contains("pve-2 first copies nas1/debian-13.qcow2"), "{copied}");
    assert!(!copied.contains("downloads"), "{copied}");
    hosts[1].state().images = vec!["nas1/debian-13.qcow2"];
    assert!(notes(json!({"image": "debian-13"})).contains("already has nas1/debian-13.qcow2"));

    plan(json!({"image": "rocky-10"})).unwrap_err().assert_contains(&["x86-64-v3", "--cpu"]);
    assert!(notes(json!({"image": "rocky-10", "cpu": "Westmere"})).contains("will not boot"));
    plan(json!({"iso": "debian-13"})).unwrap_err().assert_contains(&["needs an ISO"]);
}

#[test]
fn create_form_offers_the_catalog_and_the_images_of_other_nodes() {
    let (fleet, hosts) = fleet_with_hosts(2);
    let root = WebSession::as_root(&fleet[0]);
    let form = || root.get(&fleet[0], "/guests/new?node=pve-2");
    until("Debian is preselected", LATER, form, |page| {
        page.contains("selected>Debian 13 (download)<")
    });

    let (status, review) =
        root.post(&fleet[0], "/guests/new", "node=pve-2&name=web&image=debian-13");
    assert!(status == 200 && review.contains("pve-2 first downloads"), "{review}");

    hosts[0].state().images = vec!["nas1/a.raw"];
    until("the image of pve-1 is offered", LATER, form, |page| page.contains(">nas1/a.raw<"));
}

#[test]
fn name_is_refused_while_its_node_answers_and_otherwise_both_vms_live() {
    let (mut fleet, _hosts) = fleet_with_hosts(2);
    let first = create_vm(&fleet[0], "pve-2", "web", &json!({}));
    let again = fleet[0].client().post("vms", &json!({"node": "pve-1", "name": "WEB"}));
    again.unwrap_err().assert_contains(&["pve-2 already has a VM named WEB"]);
    let without_node = fleet[0].client().request("POST", "vms", Some(&json!({"name": "web"})));
    assert_eq!(without_node.unwrap().body["field"], "name");
    fleet[1].stop();
    let second = create_vm(&fleet[0], "pve-1", "web", &json!({}));
    fleet[1].restart();
    fleet.wait_all_alive();
    until("both are listed", LATER, || list_guests(&fleet[0], "state:stopped"), |it| it.len() == 2);
    // A node that has just restarted can take a moment for its first listing.
    for (name, id) in [("pve-2/web", first), ("pve-1/web", second)] {
        let show = || fleet[0].run_cli(&["guest", "show", name, "--json"]).stdout;
        until("it is shown", LATER, show, |json| json.contains(&id));
    }
}

#[test]
fn new_vm_gets_the_user_of_its_catalog_image_and_unused_mac_addresses() {
    let (fleet, hosts) = fleet_with_hosts(1);
    hosts[0].state().images = vec!["nas1/debian-13.qcow2", "nas1/debian-13-ours.qcow2"];
    let create = |name: &str, options: Value| {
        create_vm(&fleet[0], "pve-1", name, &options);
        let state = hosts[0].state();
        state.workers.iter().rfind(|worker| worker["request"]["create"].is_array()).unwrap().clone()
    };
    let user = |worker: &Value| worker["request"]["create"][1]["cloud_init"]["user"].clone();

    let default = create("a", json!({"image": "nas1/debian-13.qcow2"}));
    assert_eq!(user(&default), "debian");
    assert_eq!(default["context"]["unused_macs"].as_array().unwrap().len(), 8);
    let named =
        create("b", json!({"image": "nas1/debian-13.qcow2", "cloud_init": {"user": "ada"}}));
    assert_eq!(user(&named), "ada");
    assert_eq!(user(&create("c", json!({"image": "nas1/debian-13-ours.qcow2"}))), Value::Null);
}
