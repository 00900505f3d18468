//! The Hardware page, and `guest hardware`.

use peerage_tests::clients::https::WebSession;
use serde_json::json;

use super::{create_vm, fleet_with_hosts, run};

#[test]
fn form_asks_before_it_deletes_the_keys_of_a_tpm() {
    let (fleet, hosts) = fleet_with_hosts(1);
    let id = create_vm(&fleet[0], "pve-1", "db", &json!({"os": "windows"}));
    let root = WebSession::as_root(&fleet[0]);
    let url = format!("/guests/pve-1/libvirt/{id}/hardware/firmware");

    let (_, form) = root.post(&fleet[0], &url, "tpm=none");
    assert!(form.contains("TPM with its keys") && form.contains("accept_loss"), "{form}");
    let mut changes = hosts[0].state().workers.clone();
    changes.retain(|worker| !worker["request"]["change"].is_null());
    assert!(matches!(&changes[..], [only] if only["context"]["is_dry_run"] == true));

    assert_eq!(root.post(&fleet[0], &url, "tpm=none&accept_loss=true").0, 303);
}

#[test]
fn hardware_of_a_vm_that_is_named_alone_shows_its_node() {
    let (fleet, _hosts) = fleet_with_hosts(1);
    create_vm(&fleet[0], "pve-1", "db", &json!({}));
    let table = run(&fleet, "guest hardware db").stdout;
    assert!(table.contains("pve-1/db"), "{table}");
}
