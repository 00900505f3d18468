//! The privileges on nodes, storages, networks and VMs.

use peerage_tests::Fleet;
use peerage_tests::https::request_with_token;
use serde_json::{Value, json};

use super::{create_vm, fleet_with_hosts, run};

/// A token of the user ada.
struct TokenClient<'f>(&'f Fleet, String);

impl<'f> TokenClient<'f> {
    fn new(fleet: &'f Fleet, name: &str, scope: &str) -> Self {
        let token = run(fleet, &format!("token add {name} --user ada --scope {scope}")).stdout;
        Self(fleet, token.trim().to_owned())
    }

    /// Sends a dry run, and checks its status and that the response has this text.
    #[track_caller]
    fn expect(&self, line: &str, mut body: Value, status: u16, text: &str) {
        body["dry_run"] = json!(true);
        let response = request_with_token(
            &self.0[0],
            &self.1,
            &line.replace(' ', " /api/v1/"),
            &body.to_string(),
        );
        assert!(response.0 == status && response.1.contains(text), "{body}: {}", response.1);
    }
}

fn grant(fleet: &Fleet, role: &str, path: &str) {
    run(fleet, &format!("grant add --to user:ada --role {role} --path {path}"));
}

#[test]
fn each_storage_and_network_needs_its_privilege() {
    let (fleet, hosts) = fleet_with_hosts(2);
    hosts[0].state().free_gib = 9;
    let id =
        create_vm(&fleet[0], "pve-2", "db", &json!({"nets": [{"network": "br1"}], "onboot": true}));
    run(&fleet, "user add ada");
    run(&fleet, "role add builder guest.audit guest.create guest.modify guest.clone");
    grant(&fleet, "builder", "/nodes/pve-2");
    let ada = TokenClient::new(&fleet, "ci", "VmAdministrator@/");
    ada.expect("POST vms", json!({"name": "web"}), 409, "no active storage");
    grant(&fleet, "VmAdministrator", "/settings/storage/nas1");
    ada.expect("POST vms", json!({"name": "web"}), 200, "no network card, because pve-2");
    ada.expect("POST vms", json!({"name": "web", "node": "pve-1"}), 403, "guest.create");

    let (storage, network) =
        ("settings.use on /settings/storage/roomy", "settings.use on /settings/network/br1");
    for (options, missing) in [
        (json!({"disks": [{}, {"storage": "roomy"}]}), storage),
        (json!({"image": "roomy/a.raw"}), storage),
        (json!({"iso": "roomy/a.iso"}), storage),
        (json!({"nets": [{"network": "br1"}]}), network),
        (json!({"start": true}), "guest.power"),
        (json!({"onboot": true}), "guest.power"),
    ] {
        for route in ["POST vms", "POST nodes/pve-2/vms"] {
            ada.expect(route, json!({"name": "web", "options": options}), 403, missing);
        }
    }
    let (change, clone) = (&format!("PATCH vms/pve-2/{id}"), &format!("POST vms/pve-2/{id}/clone"));
    for (changes, missing) in [
        (json!({"add_disks": [{"storage": "roomy"}]}), storage),
        (json!({"grow_disks": [{"disk": "disk0", "size": 9}]}), storage),
        (json!({"iso": "roomy/a.iso"}), storage),
        (json!({"add_nets": [{"network": "br1"}]}), network),
        (json!({"set_nets": [{"net": "net0", "to": {"network": "br1", "tag": 7}}]}), network),
        (json!({"onboot": false}), "guest.power"),
        (json!({"template": true}), "guest.power"),
    ] {
        ada.expect(change, json!({"changes": changes}), 403, missing);
    }
    ada.expect(change, json!({"changes": {"add_disks": [{}]}}), 200, "nas1 was chosen");
    for missing in [storage, network] {
        ada.expect(clone, json!({"name": "web"}), 403, missing);
        grant(&fleet, "VmAdministrator", missing.rsplit(' ').next().unwrap());
    }
    ada.expect(clone, json!({"name": "web"}), 200, "web");

    grant(&fleet, "Auditor", "/settings/storage/roomy --deny");
    ada.expect(clone, json!({"name": "web"}), 403, "settings.audit");
    grant(&fleet, "Auditor", &format!("/nodes/pve-2/guests/libvirt/{id} --deny"));
    ada.expect(&format!("POST vms/pve-2/{id}/remove"), json!({"name": "db"}), 403, "guest.audit");
    ada.expect("POST vms", json!({"name": "db"}), 409, "belongs to another VM");
    grant(&fleet, "GuestOperator", "/nodes/pve-2/guests --deny");
    ada.expect("POST vms", json!({"name": "web"}), 403, "guest.create");
}

#[test]
fn earlier_roles_and_scopes_do_not_manage_vms() {
    let (fleet, _hosts) = fleet_with_hosts(1);
    run(&fleet, "user add ada");
    grant(&fleet, "Operator", "/");
    let for_vms = TokenClient::new(&fleet, "vms", "VmAdministrator@/");
    for_vms.expect("POST vms", json!({"name": "web"}), 403, "the role VmAdministrator includes it");
    grant(&fleet, "Administrator", "/");
    for_vms.expect("POST vms", json!({"name": "web"}), 200, "web");
    for (name, scope) in [("all", "all"), ("admin", "Administrator@/")] {
        TokenClient::new(&fleet, name, scope).expect(
            "POST vms",
            json!({"name": "web"}),
            403,
            "--scope VmAdministrator@",
        );
    }
    fleet[0].run_cli(&["role", "add", "vmadministrator", "guest.audit"]).assert_exit(4);
    fleet[0]
        .client()
        .delete("access/roles/VmAdministrator")
        .unwrap_err()
        .assert_contains(&["built in"]);
}

#[test]
fn token_for_vms_follows_their_jobs_but_sees_nothing_of_access() {
    let (fleet, _hosts) = fleet_with_hosts(2);
    run(&fleet, "user add ada");
    run(&fleet, "group add ops");
    grant(&fleet, "Administrator", "/");
    let TokenClient(_, token) = TokenClient::new(&fleet, "ci", "VmAdministrator@/");
    let get =
        |path: &str| request_with_token(&fleet[0], &token, &format!("GET /api/v1/{path}"), "");
    let started = fleet[0].client().post("vms", &json!({"node": "pve-2", "name": "web"})).unwrap();
    assert_eq!(get(&format!("tasks/{}/follow", started["task"].as_str().unwrap())).0, 200);
    assert!(
        get("tasks?node=pve-2").1.contains("guest.create") && !get("tasks").1.contains("user.add")
    );
    for list in ["users", "groups", "grants", "tokens", "sessions"] {
        let (status, response) = get(&format!("access/{list}"));
        assert!(status == 403 || !response.contains('{'), "{response}");
    }
}
