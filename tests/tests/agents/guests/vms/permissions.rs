//! The privileges on nodes, storages, networks and VMs.

use peerage_tests::Fleet;
use peerage_tests::clients::https::request_with_token;
use peerage_tests::wait::{LATER, until};
use serde_json::{Value, json};

use super::{create_vm, fleet_with_hosts, run, wait_for_end};

/// A token of the user ada.
pub(super) struct TokenClient<'f>(pub(super) &'f Fleet, pub(super) String);

impl<'f> TokenClient<'f> {
    pub(super) fn new(fleet: &'f Fleet, name: &str, scope: &str) -> Self {
        let token = run(fleet, &format!("token add {name} --user ada --scope {scope}")).stdout;
        Self(fleet, token.trim().to_owned())
    }

    /// Sends a dry run, and checks its status and that the response has this text.
    #[track_caller]
    pub(super) fn expect(&self, line: &str, mut body: Value, status: u16, text: &str) {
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

pub(super) fn grant(fleet: &Fleet, role: &str, path: &str) {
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
        (json!({"cloud_init": {"password": "x"}}), "guest.console"),
        (json!({"cloud_init": {"user_data": "#!/bin/sh"}}), "guest.console"),
        (json!({"clear_cloud_init": ["ssh_keys"]}), "guest.console"),
    ] {
        ada.expect(change, json!({"changes": changes}), 403, missing);
    }
    ada.expect(change, json!({"changes": {"cloud_init": {"hostname": "www"}}}), 200, "db");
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

#[test]
fn migration_needs_its_privilege_on_both_nodes() {
    let (fleet, _hosts) = fleet_with_hosts(3);
    let id = create_vm(&fleet[0], "pve-1", "db", &json!({}));
    run(&fleet, "user add ada");
    grant(&fleet, "Operator", "/nodes");
    let (ada, migrate) = (
        TokenClient::new(&fleet, "ci", "VmAdministrator@/"),
        &format!("POST guests/pve-1/libvirt/{id}/migrate"),
    );
    ada.expect(migrate, json!({"target": "pve-2"}), 403, "requires guest.migrate");
    grant(&fleet, "VmAdministrator", &format!("/nodes/pve-1/guests/libvirt/{id}"));
    ada.expect(migrate, json!({"target": "pve-2"}), 403, "--path /nodes/pve-2`");
    ada.expect(migrate, json!({}), 200, r#""candidates":[]"#);
    grant(&fleet, "VmAdministrator", "/nodes/pve-3");
    ada.expect(migrate, json!({}), 200, r#""target":"pve-3""#);
    ada.expect(
        migrate,
        json!({"storage": "roomy"}),
        403,
        "settings.use on /settings/storage/roomy",
    );

    run(&fleet, "settings set options bwlimit=migration=1024");
    ada.expect(migrate, json!({}), 200, "at up to 1 MiB/s");
    ada.expect(migrate, json!({"bwlimit": 512}), 200, "at up to 512.0 KiB/s");
    for bwlimit in [0, 1025] {
        ada.expect(migrate, json!({"bwlimit": bwlimit}), 403, "can exceed `bwlimit`");
    }
    grant(&fleet, "Auditor", "/nodes/pve-3/guests --deny");
    ada.expect(migrate, json!({"target": "pve-3"}), 403, "guest.audit");
}

#[test]
fn grants_deny_rules_and_tags_follow_a_migrated_vm() {
    let (fleet, hosts) = fleet_with_hosts(2);
    let [db, secret] = ["db", "secret"].map(|name| create_vm(&fleet[0], "pve-1", name, &json!({})));
    run(&fleet, "user add ada");
    run(&fleet, "guest tag pve-1/db --add prod");
    grant(&fleet, "Auditor", &format!("/nodes/pve-1/guests/libvirt/{db}"));
    grant(&fleet, "Auditor", &format!("/nodes/pve-1/guests/libvirt/{secret} --deny"));
    run(&fleet, "user add bob");
    run(&fleet, "grant add --to user:bob --role Auditor --path /nodes/pve-1");
    let bob = run(&fleet, "token add bobs --user bob").stdout;
    let ada = TokenClient::new(&fleet, "ci", "read").1;
    let get = |token: &str, path: &str| {
        let (_, reply) =
            request_with_token(&fleet[0], token.trim(), &format!("GET /api/v1/{path}"), "");
        reply.split_once("\r\n\r\n").unwrap().1.parse::<Value>().unwrap()
    };
    let seen_by = |token: &str| {
        let guests = get(token, "guests");
        Value::from_iter(
            guests.as_array().unwrap().iter().map(|it| json!([it["node"], it["name"], it["tags"]])),
        )
    };

    for id in [&db, &secret] {
        let started =
            fleet[0].client().post(&format!("guests/pve-1/libvirt/{id}/migrate"), &json!({}));
        let vm = hosts[0].state().vms.remove(id).unwrap();
        hosts[1].state().vms.insert(id.clone(), vm);
        wait_for_end(&fleet[0], &started.unwrap(), "ok");
    }
    // The mock sends no events, so only these make the nodes list their VMs again.
    create_vm(&fleet[0], "pve-2", "new", &json!({}));
    create_vm(&fleet[0], "pve-1", "stays", &json!({}));

    until(
        "ada sees it there",
        LATER,
        || seen_by(&ada),
        |it| *it == json!([["pve-2", "db", ["prod"]]]),
    );
    assert_eq!(get(&ada, &format!("guests/pve-1/libvirt/{db}"))["node"], "pve-2");
    // A grant on the former node as a whole does not follow.
    until(
        "bob sees what has stayed",
        LATER,
        || seen_by(&bob),
        |it| *it == json!([["pve-1", "stays", []]]),
    );
    assert_eq!(get(&bob, &format!("guests/pve-1/libvirt/{db}"))["name"], Value::Null);
    grant(&fleet, "Auditor", "/nodes/pve-2");
    assert_eq!(seen_by(&ada), json!([["pve-2", "db", ["prod"]], ["pve-2", "new", []]]));
}
