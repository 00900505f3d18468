//! The state of storages and networks, as far as it needs no root.

use std::fs;

use peerage_tests::helper::HelperProcess;
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

#[track_caller]
fn wait_for_states(agent: &Agent, id: &str, expected: &[&str]) -> Value {
    let nodes = || {
        let rows = agent.run_cli(&["storage", "list", "--json"]).assert_exit(0).json();
        let row = rows.as_array().unwrap().iter().find(|row| row["id"] == id).cloned();
        row.unwrap_or_default()["nodes"].clone()
    };
    until(id, LATER, nodes, |nodes| {
        nodes.as_array().into_iter().flatten().map(|node| &node["state"]).eq(expected)
    })
}

#[test]
fn storage_list_shows_usage_or_the_remedy_for_each_node() {
    let mut fleet = Fleet::create(3);
    let folder = fleet[0].temp_file_path("mnt");
    fs::create_dir(&folder).unwrap();
    let allowlist = format!("[storage]\nfolders = [{folder:?}]\n[[folder]]\npath = {folder:?}\n");
    let _helpers = [(0, &*allowlist), (1, "")]
        .map(|(n, text)| HelperProcess::start_for_agent(&fleet[n], text));
    // Before anything is written, each node says whether its helper would refuse it.
    let refusals = |query: &str| {
        let ask = || fleet[0].client().get(&format!("allowlist/{query}")).unwrap();
        let verdicts = until("all nodes answer", LATER, ask, |it| it[2].is_object());
        [0, 1, 2].map(|at| verdicts[at]["refusal"].as_str().unwrap_or_default().to_owned())
    };
    let [allowed, denied, absent] =
        refusals(&format!("storage/a?storage_type=dir&place={}/a", folder.display()));
    assert_eq!(allowed, "");
    assert!(
        denied.contains("allow storage") && absent.contains("does not run"),
        "{denied}; {absent}"
    );
    let [elsewhere, ..] = refusals("storage/a?storage_type=dir&place=/srv/a");
    let allowed_place = format!("only directly in {}:", folder.display());
    assert!(
        elsewhere.contains("storage in /srv") && elsewhere.contains(&allowed_place),
        "{elsewhere}"
    );
    assert!(refusals("storage/a?storage_type=lvm")[0].contains("does not allow lvm"));
    assert!(refusals("templates/a?place=/etc/a.conf")[0].contains("writing /etc/a.conf"));
    let template = format!("templates/a?place={}/a.conf", folder.display());
    assert_eq!(refusals(&template)[0], "");
    assert!(refusals(&format!("{template}&secrets=true"))[0].contains("secrets are not allowed"));
    assert!(refusals("hooks/a?commands=reload")[0].contains("the command reload"));

    fleet[0].set_fields("storage/local", json!({"type": "dir", "path": folder.join("local")}));
    fleet[0].set_fields("storage/vg", json!({"type": "lvm", "vgname": "vg0", "nodes": ["pve-1"]}));

    let nodes = wait_for_states(&fleet[2], "local", &["active", "failed", "failed"]);
    assert!(nodes[0]["used"].as_u64().unwrap() <= nodes[0]["total"].as_u64().unwrap());
    assert_eq!((&nodes[0]["node"], &nodes[0]["reason"]), (&json!("pve-1"), &Value::Null));
    for node in [1, 2] {
        assert!(
            nodes[node]["reason"].to_string().contains("`peerage helper allow storage`"),
            "{nodes}"
        );
    }
    let notices = || fleet[1].status()["notices"].to_string();
    until("it is a health warning", LATER, notices, |notices| notices.contains("storage/local"));
    // A table from before the upgrade allows no new type.
    let nodes = wait_for_states(&fleet[1], "vg", &["failed"]);
    assert!(nodes[0]["reason"].to_string().contains("does not allow lvm"), "{nodes}");

    fleet.kill_agents(&[2]);
    wait_for_states(&fleet[0], "local", &["active", "failed", "unknown"]);
    fleet[0].set_fields("storage/local", json!({"disable": true}));
    wait_for_states(&fleet[0], "local", &["disabled"; 3]);
}

#[test]
fn network_that_a_node_does_not_allow_is_a_health_warning() {
    let agent = Agent::start("pve-1");
    agent.create_cluster("north");
    let _helper = HelperProcess::start_for_agent(&agent, "");
    agent.set_fields("network/office", json!({"type": "vxlan"}));
    agent.set_fields("network/lan", json!({"type": "vnet", "zone": "office", "tag": 7}));

    let reason = || agent.reason_not_applied("network/lan").to_string();
    until("it says so", LATER, reason, |it| it.contains("`peerage helper allow network`"));
    let notices = || agent.status()["notices"].to_string();
    until("it is a warning", LATER, notices, |notices| notices.contains("network/lan"));
    let refused =
        agent.run_cli(&["settings", "set", "network/dmz", "type=vnet", "zone=office", "tag=7"]);
    assert!(refused.code != 0 && refused.stderr.contains("network/lan also uses the VXLAN tag 7"));

    agent.set_fields("network/office", json!({"disable": true}));
    until("the warning ends", LATER, notices, |notices| notices == "[]");
}

#[test]
fn allowed_folder_may_be_a_link_and_only_usable_space_counts() {
    let fleet = Fleet::create(1);
    let (real, link) = (fleet[0].temp_file_path("real"), fleet[0].temp_file_path("mnt"));
    fs::create_dir(&real).unwrap();
    std::os::unix::fs::symlink("real", &link).unwrap();
    let _helper =
        HelperProcess::start_for_agent(&fleet[0], &format!("[storage]\nfolders = [{link:?}]\n"));
    fleet[0].set_fields("storage/iso", json!({"type": "dir", "path": link.join("iso")}));
    let total = wait_for_states(&fleet[0], "iso", &["active"])[0]["total"].as_u64().unwrap();
    assert!(real.join("iso").is_dir());
    let it = rustix::fs::statvfs(&real).unwrap();
    let usable = (it.f_blocks - it.f_bfree + it.f_bavail) * it.f_frsize;
    assert!(total.abs_diff(usable) <= usable / 100, "{total} is not {usable}");
}
