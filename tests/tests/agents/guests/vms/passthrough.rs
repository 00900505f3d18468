//! The privilege to give host devices to VMs, and who sees which devices.

use peerage_tests::clients::https::{WebSession, request_with_token};
use serde_json::json;

use super::permissions::{TokenClient, grant};
use super::{create_vm, fleet_with_hosts, run};

#[test]
fn host_devices_need_their_own_privilege_on_the_node() {
    let (fleet, hosts) = fleet_with_hosts(2);
    let id = create_vm(&fleet[0], "pve-2", "db", &json!({}));
    let vm_path = format!("/nodes/pve-2/guests/libvirt/{id}");
    run(&fleet, "user add ada");
    run(&fleet, "role add devices guest.passthrough");
    grant(&fleet, "VmAdministrator", "/");
    let ada = TokenClient::new(&fleet, "ci", "VmAdministrator@/ --scope devices@/");
    let change = &format!("PATCH vms/pve-2/{id}");
    let addition = json!({"changes": {"add_devices": [{"name": "gpu"}]}});
    let creation =
        json!({"node": "pve-2", "name": "web", "options": {"devices": [{"name": "gpu"}]}});
    // Returns whether the context of a dry run lets its worker give devices to the VM.
    let may_pass = |line: &str, body, kind: &str| {
        ada.expect(line, body, 200, "");
        let state = hosts[1].state();
        let worker = state.workers.iter().rfind(|worker| !worker["request"][kind].is_null());
        worker.unwrap()["context"]["may_pass_devices"] == true
    };
    let clones =
        || may_pass(&format!("POST vms/pve-2/{id}/clone"), json!({"name": "web"}), "clone");
    let migrate = &format!("POST guests/pve-2/libvirt/{id}/migrate");
    let migrates = || may_pass(migrate, json!({"target": "pve-1"}), "send");
    let is_offered = || {
        let (status, body) =
            request_with_token(&fleet[0], &ada.1, "GET /api/v1/hosts/pve-2/vm-host", "");
        assert_eq!(status, 200, "{body}");
        body.contains("gpu")
    };

    grant(&fleet, "devices", &vm_path);
    assert!(!is_offered());
    ada.expect(change, addition.clone(), 403, "guest.passthrough");
    ada.expect("POST vms", creation.clone(), 403, "guest.passthrough");
    ada.expect(change, json!({"changes": {"remove_devices": ["gpu"]}}), 200, "db");
    assert!(!clones());

    grant(&fleet, "devices", "/nodes/pve-2");
    assert!(is_offered());
    assert!(
        may_pass(change, addition.clone(), "change") && may_pass("POST vms", creation, "create")
    );
    assert!(clones() && !migrates());
    grant(&fleet, "devices", "/nodes/pve-1");
    assert!(migrates());

    grant(&fleet, "devices", &format!("{vm_path} --deny"));
    ada.expect(change, addition, 403, "guest.passthrough");
    assert!(!clones());
}

#[test]
fn listing_of_devices_shows_only_what_the_caller_may_see() {
    let (fleet, _hosts) = fleet_with_hosts(1);
    let id = create_vm(&fleet[0], "pve-1", "secret", &json!({}));
    run(&fleet, "user add ada");
    run(&fleet, "role add devices guest.passthrough");
    run(&fleet, "role add guests guest.audit");
    grant(&fleet, "guests", "/nodes/pve-1");
    let TokenClient(_, token) = TokenClient::new(&fleet, "ci", "Auditor@/ --scope devices@/");
    // Returns the status, and which of the name, the hardware and the VM the response has.
    let list = || {
        let (status, body) =
            request_with_token(&fleet[0], &token, "GET /api/v1/hosts/pve-1/devices", "");
        (status, ["gpu", "Keyboard", "secret"].map(|text| body.contains(text)))
    };

    assert_eq!(list(), (403, [false; 3]));
    grant(&fleet, "devices", "/nodes/pve-1");
    assert_eq!(list(), (200, [true, false, true]));
    grant(&fleet, "Auditor", "/nodes/pve-1");
    grant(&fleet, "guests", &format!("/nodes/pve-1/guests/libvirt/{id} --deny"));
    assert_eq!(list(), (200, [true, true, false]));
    let listing = run(&fleet, "device list").stdout;
    assert!(listing.contains("secret (attached)") && listing.contains("Keyboard"), "{listing}");
}

#[test]
fn pages_list_devices_and_change_those_of_a_vm() {
    let (fleet, hosts) = fleet_with_hosts(1);
    let id = create_vm(&fleet[0], "pve-1", "db", &json!({"devices": [{"name": "hba"}]}));
    let root = WebSession::as_root(&fleet[0]);
    let hardware = format!("/guests/pve-1/libvirt/{id}/hardware");
    for (url, text) in [
        ("/nodes/pve-1/devices", "Keyboard"),
        (&hardware, "remove-device?device=device-hba"),
        (&format!("{hardware}/add-device"), r#"<option value="gpu">"#),
    ] {
        let page = root.get(&fleet[0], url);
        assert!(page.contains(text), "{page}");
    }

    for (form, entries, key, expected) in [
        (
            "add-device",
            "device=gpu&pcie=&x_vga=true",
            "add_devices",
            json!({"name": "gpu", "x_vga": true}),
        ),
        (
            "set-device?device=device-hba",
            "rombar=false",
            "add_devices",
            json!({"name": "hba", "rombar": false}),
        ),
        ("remove-device?device=device-hba", "", "remove_devices", json!("hba")),
    ] {
        assert_eq!(root.post(&fleet[0], &format!("{hardware}/{form}"), entries).0, 303);
        let state = hosts[0].state();
        let mut changes = state.workers.iter().map(|worker| &worker["request"]["change"][1]);
        assert!(changes.any(|change| change[key][0] == expected), "{form}");
    }
}

#[test]
fn create_form_gives_the_vm_a_device() {
    let (fleet, hosts) = fleet_with_hosts(1);
    let root = WebSession::as_root(&fleet[0]);
    let post = |entries: &str| {
        root.post(&fleet[0], "/guests/new", &format!("node=pve-1&name=web&image=:none&{entries}"))
    };
    assert!(root.get(&fleet[0], "/guests/new?node=pve-1").contains(r#"<option value="gpu">"#));

    // The choice for another node must not vanish silently, and neither must an option.
    let (_, form) = post("device=hba&_do=reload");
    assert!(form.contains(r#"<option value="hba" selected>"#), "{form}");
    let (_, form) = post("x_vga=true");
    assert!(form.contains(r#"name="device" autofocus aria-invalid"#), "{form}");

    let (_, review) = post("device=gpu&x_vga=true");
    assert!(review.contains("Host device (gpu)"), "{review}");
    let state = hosts[0].state();
    let mut requests = state.workers.iter().map(|worker| &worker["request"]["create"][1]);
    assert!(requests.any(|options| options["devices"] == json!([{"name": "gpu", "x_vga": true}])));
}
