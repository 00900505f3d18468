//! Who may see and acknowledge the problems of a VM.

use peerage_tests::clients::https::request_with_token;
use peerage_tests::wait::{LATER, until};
use serde_json::json;

use super::{create_vm, fleet_with_hosts, run};

#[test]
fn problem_needs_guest_audit_and_its_acknowledgement_guest_power() {
    let (fleet, hosts) = fleet_with_hosts(2);
    let id = create_vm(&fleet[0], "pve-2", "ledger", &json!({}));
    hosts[1].state().vms.get_mut(&id).unwrap()["crashed"] = json!(true);
    // The mock sends no events, and a job causes a new listing.
    create_vm(&fleet[0], "pve-2", "web", &json!({}));
    let health = || fleet[0].client().get("vm-health").unwrap();
    until("the crash is reported", LATER, health, |all| all["problems"][0]["kind"] == "crashed");

    run(&fleet, "user add ada");
    run(&fleet, "grant add --to user:ada --role Auditor --path /");
    let token = run(&fleet, "token add ci --user ada --scope Operator@/").stdout;
    let request = |line: &str, body: &str| request_with_token(&fleet[1], token.trim(), line, body);
    assert!(request("GET /api/v1/vm-health", "").1.contains("ledger"));
    let (status, body) = request(&format!("POST /api/v1/vms/pve-2/{id}/acknowledge"), "{}");
    assert!(status == 403 && body.contains("guest.power"), "{body}");

    let path = format!("/nodes/pve-2/guests/libvirt/{id}");
    run(&fleet, &format!("grant add --to user:ada --role Auditor --path {path} --deny"));
    for route in ["vm-health", "doctor", "members"] {
        let (status, body) = request(&format!("GET /api/v1/{route}"), "");
        assert!(status == 200 && !body.contains("ledger"), "{body}");
    }

    run(&fleet, "guest ack pve-2/ledger");
    until("the problem ends", LATER, health, |all| all["problems"] == json!([]));
}
