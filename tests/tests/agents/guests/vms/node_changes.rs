//! What the operations on a node say about its VMs, and to whom.

use peerage_tests::clients::https::request_with_token;
use peerage_tests::wait::{LATER, until};
use serde_json::json;

use super::{create_vm, fleet_with_hosts, run};

#[test]
fn jobs_follow_a_rename_and_a_removal_names_the_visible_vms() {
    let (fleet, _hosts) = fleet_with_hosts(2);
    let db = create_vm(&fleet[0], "pve-2", "db", &json!({}));
    create_vm(&fleet[0], "pve-2", "web", &json!({}));
    run(&fleet, "storage add vault type=dir path=/mnt/vault content=backup");
    for job in
        ["named --target node:pve-2", "others --exclude node:pve-2", "pattern --target node:pve-*"]
    {
        run(&fleet, &format!("guest backup-job add {job} --storage vault --schedule 2-29"));
    }
    until(
        "the VMs are listed",
        LATER,
        || run(&fleet, "guest list").stdout,
        |list| list.contains("web"),
    );

    let renamed = run(&fleet, "node rename pve-2 other --json").json();
    assert_eq!(
        renamed["vm_warnings"],
        json!(["the backup job pattern no longer selects these VMs: db, web"])
    );

    run(&fleet, "user add ada");
    run(&fleet, "grant add --user ada --role Administrator /");
    run(
        &fleet,
        &format!("grant add --user ada --role Auditor /nodes/other/guests/libvirt/{db} --deny"),
    );
    let token = run(&fleet, "token add ada ci --scope all").stdout;
    let (status, body) =
        request_with_token(&fleet[0], token.trim(), "DELETE /api/v1/members/other", "");
    assert_eq!(status, 200, "{body}");
    assert!(body.contains("named stops backing up these VMs: web\""), "{body}");
    fleet[0].run_cli(&["grant", "list"]).assert_stderr_contains(&["names a former member"]);
}

#[test]
fn repeated_storage_move_names_a_node_that_is_down() {
    let (mut fleet, _hosts) = fleet_with_hosts(2);
    create_vm(&fleet[0], "pve-2", "web", &json!({}));
    run(&fleet, "storage add vault type=dir path=/mnt/vault content=images");
    let guests = || run(&fleet, "guest list").stdout;
    until("the VM is listed", LATER, guests, |list| list.contains("web"));

    fleet[1].stop();
    let repeated = fleet[0].run_cli(&["storage", "set", "vault", "path=/mnt/vault"]);
    repeated.assert_exit(0).assert_stderr_contains(&["the VMs of pve-2 were not checked"]);
}

#[test]
fn storage_keeps_its_path_if_another_field_is_wrong() {
    let (fleet, _hosts) = fleet_with_hosts(1);
    run(&fleet, "storage add vault type=dir path=/mnt/vault content=images");
    let refused = fleet[0].run_cli(&["storage", "set", "vault", "path=/mnt/new", "content=films"]);
    refused.assert_stderr_contains(&["films"]);
    assert!(run(&fleet, "settings get storage/vault").stdout.contains("/mnt/vault"));
}

#[test]
fn storage_move_refuses_a_relative_path() {
    let (fleet, _hosts) = fleet_with_hosts(1);
    let refused = fleet[0].run_cli(&["storage", "set", "nas1", "path=mnt/x"]);
    refused.assert_stderr_contains(&["an absolute path"]);
    assert!(run(&fleet, "settings get storage/nas1").stdout.contains("/mnt/nas1"));
}
