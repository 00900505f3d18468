//! Pools: their permissions, who may move guests, their backup jobs and their pages. Also the roles
//! for users of VMs and storages, and the messages for such users.

use peerage_tests::Fleet;
use peerage_tests::clients::https::{WebSession, request_with_token};
use peerage_tests::wait::{LATER, until};
use serde_json::{Value, json};

use super::first_day::sign_in_with_role;
use super::mock::BACKUP_NAME;
use super::permissions::{TokenClient, grant};
use super::{create_vm, fleet_with_hosts, run, wait_for_end};

impl TokenClient<'_> {
    /// Sends a request, checks its status and that the response has this text, and returns its JSON.
    #[track_caller]
    fn send(&self, line: &str, body: &Value, status: u16, text: &str) -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let line = line.replace(' ', " /api/v1/");
        let (actual, response) = request_with_token(&self.0[0], &self.1, &line, &body);
        assert!(actual == status && response.contains(text), "{line} {body}: {actual} {response}");
        self.0.wait_converged();
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    /// Starts a job, follows it as its user until it ends with this status, and returns its task.
    #[track_caller]
    fn run_job(&self, line: &str, body: &Value, status: &str) -> Value {
        let started = self.send(line, body, 200, "task");
        let follow = format!("GET tasks/{}/follow?line=999", started["task"].as_str().unwrap());
        let task = || self.send(&follow, &Value::Null, 200, "");
        let task = until("the task ends", LATER, task, |task| task["status"] != "running");
        assert_eq!(task["status"], status, "{task}");
        task
    }
}

#[track_caller]
fn refusal(fleet: &Fleet, line: &str) -> String {
    let output = fleet[0].run_cli(&Vec::from_iter(line.split(' ')));
    assert!(!output.stderr.is_empty() && output.stdout.is_empty(), "{line}: {}", output.stdout);
    output.stderr
}

/// Waits until a pool has the guests with these names.
#[track_caller]
fn wait_for_members(fleet: &Fleet, pool: &str, expected: &[&str]) {
    let names = || {
        let pool = fleet[0].client().get(&format!("pools/{pool}")).unwrap();
        Value::from_iter(
            pool["guests"].as_array().unwrap().iter().map(|guest| guest["name"].clone()),
        )
    };
    until("the pool has its guests", LATER, names, |names| *names == json!(expected));
}

#[track_caller]
fn can(fleet: &Fleet, privilege: &str, path: &str) -> bool {
    let question = format!("access/users/ada/can?right={privilege}&path={path}");
    fleet[0].client().get(&question).unwrap()["allowed"] == true
}

#[test]
fn team_with_rights_on_a_pool_creates_clones_restores_and_removes_its_vms() {
    let (fleet, hosts) = fleet_with_hosts(2);
    hosts[1].state().free_gib = 9;
    create_vm(&fleet[0], "pve-2", "foreign", &json!({}));
    for line in [
        "storage add vault type=dir path=/mnt/vault content=backup",
        "user add ada",
        "pool add dev",
        "pool add prod",
    ] {
        run(&fleet, line);
    }
    grant(&fleet, "VmAdministrator", "/pools/dev");
    let ada = TokenClient::new(&fleet, "ci", "VmAdministrator@/pools --scope ResourceUser@/");
    let on_nas = json!({"name": "web", "options": {"disks": [{"storage": "nas1"}]}});
    ada.expect("POST vms", on_nas, 403, "--role ResourceUser --path /settings/storage/nas1");
    for path in ["storage/nas1", "storage/vault", "network/br0"] {
        grant(&fleet, "ResourceUser", &format!("/settings/{path}"));
    }
    ada.expect("POST vms", json!({"name": "web", "pool": "prod"}), 403, "/pools/prod");
    ada.expect("POST vms", json!({"name": "web", "pool": ""}), 403, "guest.create on /nodes");
    ada.expect("POST vms", json!({"name": "web", "pool": "deb"}), 404, "there is no pool");

    let web = ada.run_job("POST vms", &json!({"name": "web", "options": {"start": true}}), "ok");
    let web = web["job"]["result"]["id"].as_str().unwrap();
    grant(&fleet, "VmAdministrator", "/pools/prod");
    ada.expect("POST vms", json!({"name": "db"}), 400, "choose one of dev, prod");
    let clone =
        ada.run_job(&format!("POST vms/pve-2/{web}/clone"), &json!({"name": "cloned"}), "ok");
    ada.run_job(&format!("POST vms/pve-2/{web}/backup"), &json!({}), "ok");
    let restore = format!("POST vm-backups/pve-2/vault/{web}/{BACKUP_NAME}/restore");
    ada.run_job(&restore, &json!({"options": {"name": "copy"}}), "ok");
    wait_for_members(&fleet, "dev", &["cloned", "copy", "web"]);
    assert!(!ada.send("GET guests", &Value::Null, 200, "cloned").to_string().contains("foreign"));

    let cloned = clone["job"]["result"]["id"].as_str().unwrap();
    ada.run_job(&format!("POST vms/pve-2/{cloned}/remove"), &json!({"name": "cloned"}), "ok");
    wait_for_members(&fleet, "dev", &["copy", "web"]);

    for line in ["pool set dev --name lab", "node rename pve-2 pve-9"] {
        run(&fleet, line);
    }
    assert!(can(&fleet, "guest.modify", "/nodes/pve-9/guests/libvirt/web"));
    grant(&fleet, "GuestOperator", "/nodes/pve-9 --deny");
    ada.expect("POST vms", json!({"name": "db", "node": "pve-9", "pool": "lab"}), 403, "forbidden");
}

#[test]
fn move_needs_the_privilege_to_make_the_same_change_with_grants() {
    let (fleet, _hosts) = fleet_with_hosts(1);
    let id = create_vm(&fleet[0], "pve-1", "web", &json!({}));
    for line in [
        "user add ada",
        "user add bob",
        "pool add plain",
        "pool add mine",
        "pool add hidden",
        "role add sorter guest.audit pool.modify",
        "role add granter access.modify",
        "grant add --user bob --role VmUser /pools/hidden --deny",
    ] {
        run(&fleet, line);
    }
    grant(&fleet, "Administrator", "/pools/mine");
    let ada = TokenClient::new(&fleet, "ci", "sorter@/ --scope granter@/");
    let web = json!({"node": "pve-1", "engine": "libvirt", "key": id, "allow_move": true});
    let add = |pool: &str, status, text: &str| {
        ada.send(&format!("POST pools/{pool}/guests"), &web, status, text);
    };
    let take_out = |pool: &str, status, text: &str| {
        let line = format!("DELETE pools/{pool}/guests/pve-1/libvirt/{id}");
        ada.send(&line, &Value::Null, status, text);
    };

    // Owning a pool is no way to take a guest.
    add("mine", 403, "guest.audit");
    ada.send("POST pools", &json!({"name": "more"}), 403, "pool.modify on /pools");
    grant(&fleet, "sorter", "/");
    add("mine", 403, "access.modify");
    add("hidden", 403, "access.modify");
    add("plain", 200, r#""changed":true"#);
    add("plain", 200, r#""changed":false"#);
    assert!(refusal(&fleet, "pool add-guest hidden web").contains("--move"));
    take_out("plain", 200, "");

    // Managing the guest's permissions does not lift the deny rule of its pool.
    grant(&fleet, "granter", "/nodes/pve-1");
    add("hidden", 200, "");
    take_out("hidden", 403, "lifts this deny rule");
    add("mine", 403, "lifts this deny rule");
    ada.send("DELETE pools/hidden", &Value::Null, 403, "access.modify");
    grant(&fleet, "granter", "/pools/hidden");
    ada.send("DELETE pools/hidden", &Value::Null, 409, "a deny rule depends on it");
    add("mine", 200, "");

    // A pool's administrator cannot lift a deny rule on all pools.
    run(&fleet, "grant add --user bob --role VmUser /pools --deny");
    take_out("mine", 403, "lifts this deny rule");
    ada.send("DELETE pools/mine", &Value::Null, 409, "a deny rule depends on it");
}

#[test]
fn backup_job_follows_its_pool_and_keeps_it_from_being_removed() {
    let (fleet, hosts) = fleet_with_hosts(2);
    for (node, name) in [("pve-1", "web"), ("pve-2", "db"), ("pve-2", "test")] {
        create_vm(&fleet[0], node, name, &json!({}));
    }
    run(&fleet, "storage add vault type=dir path=/mnt/vault content=backup");
    let add_job = "guest backup-job add nightly --storage vault --schedule 2-29 --pool dev";
    assert!(refusal(&fleet, add_job).contains("there is no pool"));
    for line in
        ["pool add dev", "pool add-guest dev name:web,db", add_job, "pool set dev --name lab"]
    {
        run(&fleet, line);
    }
    assert_eq!(fleet[1].client().get("backup-jobs").unwrap()[0]["target"], "pool:lab");
    let list = run(&fleet, "guest list --pool lab").stdout;
    assert!(list.contains("POOL") && list.contains("db") && !list.contains("test"), "{list}");
    assert!(refusal(&fleet, "guest list pool:dev").contains("there is no pool"));

    run(&fleet, "guest backup-job run nightly");
    let backed_up = || {
        let backups = hosts.iter().flat_map(|host| host.state().backups.clone());
        Value::from_iter(backups.map(|backup| backup["name"].clone()))
    };
    until("the pool is backed up", LATER, backed_up, |names| *names == json!(["web", "db"]));

    run(&fleet, "pool remove-guest lab db").assert_stderr_contains(&["nightly", "db"]);
    assert!(refusal(&fleet, "pool remove lab").contains("the backup job nightly names the pool"));
    for line in ["guest backup-job remove nightly", "pool remove lab", "pool add lab"] {
        run(&fleet, line);
    }
    wait_for_members(&fleet, "lab", &[]);
}

#[test]
fn migrated_vm_stays_in_its_pool() {
    let (fleet, hosts) = fleet_with_hosts(2);
    let id = create_vm(&fleet[0], "pve-1", "db", &json!({}));
    for line in ["user add ada", "pool add dev", "pool add-guest dev db"] {
        run(&fleet, line);
    }
    grant(&fleet, "VmUser", "/pools/dev");

    let migrate = format!("guests/pve-1/libvirt/{id}/migrate");
    let started = fleet[0].client().post(&migrate, &json!({})).unwrap();
    let vm = hosts[0].state().vms.remove(&id).unwrap();
    hosts[1].state().vms.insert(id.clone(), vm);
    wait_for_end(&fleet[0], &started, "ok");
    // The mock sends no events, so only these make the nodes list their VMs again.
    create_vm(&fleet[0], "pve-2", "new", &json!({}));
    create_vm(&fleet[0], "pve-1", "stays", &json!({}));

    let hosts = || {
        let pool = fleet[0].client().get("pools/dev").unwrap();
        Value::from_iter(
            pool["guests"].as_array().unwrap().iter().map(|guest| guest["node"].clone()),
        )
    };
    until("the pool lists it once, on its new node", LATER, hosts, |it| *it == json!(["pve-2"]));
    assert!(can(&fleet, "guest.console", &format!("/nodes/pve-2/guests/libvirt/{id}")));
}

#[test]
fn recovered_vm_stays_in_its_pool() {
    let (mut fleet, hosts) = fleet_with_hosts(2);
    let id = create_vm(&fleet[0], "pve-2", "db", &json!({"nets": []}));
    for line in ["user add ada", "pool add dev", "pool add-guest dev db"] {
        run(&fleet, line);
    }
    grant(&fleet, "VmUser", "/pools/dev");
    let context = hosts[1].state().workers.last().unwrap()["context"].clone();
    hosts[0].state().records = vec![json!({
        "id": id, "name": "db", "storage": "nas1", "generation": 1, "node": context["node"],
        "node_id": context["node_id"], "cluster": context["cluster"],
        "has_adopted_disks": false, "warnings": [],
    })];

    fleet[1].stop();
    let recover = ["guest", "recover", "pve-2/db", "pve-1", "--owner-is-off", "--force"];
    let is_recovered = |_: &String| hosts[0].state().vms.contains_key(&id);
    until("the VM is recovered", LATER, || fleet[0].run_cli(&recover).stderr, is_recovered);
    assert!(can(&fleet, "guest.console", &format!("/nodes/pve-1/guests/libvirt/{id}")));
    wait_for_members(&fleet, "dev", &["db"]);
}

#[test]
fn user_of_a_storage_inserts_cds_and_sees_no_other_vm() {
    let (fleet, hosts) = fleet_with_hosts(1);
    hosts[0].state().images = vec!["nas1/a.iso"];
    let own = create_vm(&fleet[0], "pve-1", "own", &json!({}));
    let other = create_vm(&fleet[0], "pve-1", "other", &json!({"iso": "nas1/a.iso"}));
    run(&fleet, "user add ada");
    let granted = run(&fleet, "grant add --user ada --role VmUser /nodes/pve-1/guests/own --json");
    assert!(granted.stdout.contains(&format!("/guests/libvirt/{own}")), "{}", granted.stdout);
    assert!(can(&fleet, "guest.console", "/nodes/pve-1/guests/libvirt/own"));
    assert!(!can(&fleet, "guest.modify", "/nodes/pve-1/guests/libvirt/own"));

    grant(&fleet, "VmAdministrator", "/nodes/pve-1/guests/libvirt/own");
    grant(&fleet, "ResourceUser", "/settings/storage/nas1");
    let scopes =
        "VmAdministrator@/nodes/pve-1/guests/libvirt/own --scope VmAdministrator@/settings";
    let ada = TokenClient::new(&fleet, "ci", scopes);
    let insert = json!({"changes": {"iso": "nas1/a.iso"}});
    ada.expect(&format!("PATCH vms/pve-1/{own}"), insert, 200, "own");
    ada.send("DELETE images/nas1/a.iso", &Value::Null, 403, "settings.images");

    grant(&fleet, "VmAdministrator", "/settings/storage/nas1");
    let task = ada.run_job("DELETE images/nas1/a.iso", &Value::Null, "failed").to_string();
    assert!(task.contains("is used by (hidden)") && !task.contains(&other), "{task}");
    assert!(refusal(&fleet, "image remove nas1/a.iso --yes").contains(&format!("pve-1/{other}")));
}

#[test]
fn pages_manage_a_pool_and_name_what_its_users_lack() {
    let (fleet, _hosts) = fleet_with_hosts(1);
    let id = create_vm(&fleet[0], "pve-1", "web", &json!({}));
    create_vm(&fleet[0], "pve-1", "foreign", &json!({}));
    run(&fleet, "storage add vault type=dir path=/mnt/vault content=backup");
    let root = WebSession::as_root(&fleet[0]);
    let submit = |form: &str, fields: &str| {
        let (status, page) = root.post(&fleet[0], &format!("/permissions/{form}"), fields);
        assert_eq!(status, 303, "{page}");
    };
    submit("pool", "from=pools&name=dev&comment=%3Cb%3Eours");
    let (_, page) = root.post(&fleet[0], "/permissions/pool", "from=pools&name=DEV");
    assert!(page.contains("already exists") && page.contains(r#"value="DEV""#), "{page}");
    let guest = format!("pve-1/libvirt/{id}");
    submit("pool-guest", &format!("from=pool:dev&id={guest}"));
    wait_for_members(&fleet, "dev", &["web"]);
    assert!(root.get(&fleet[0], "/pools").contains("&lt;b&gt;ours"));

    let ada = sign_in_with_role(&fleet, "ada", "VmAdministrator", "/pools/dev");
    let page = ada.get(&fleet[0], "/pools/dev");
    assert!(page.contains("/guests/new?pool=dev") && page.contains(">web<"), "{page}");
    assert!(!page.contains("foreign") && !page.contains("remove-pool"), "{page}");
    assert!(ada.get(&fleet[0], &format!("/guests/{guest}")).contains(r#"id="guest-pool""#));
    assert!(ada.get(&fleet[0], "/guests?q=pool:dev").contains("1 of 1"));
    assert!(ada.get(&fleet[0], "/guests/new?pool=dev").contains(r#"<option value="dev" selected"#));
    assert!(root.get(&fleet[0], &format!("/guests/{guest}/permissions")).contains("user:ada"));

    for url in [&format!("/guests/{guest}/backups"), "/backup/vms"] {
        let page = ada.get(&fleet[0], url);
        assert!(page.contains("ResourceUser") && !page.contains("No backups were found"), "{page}");
    }
    assert!(ada.get(&fleet[0], "/backup/vms").contains(r#"<option value="pve-1" selected"#));
    let page = ada.get(&fleet[0], &format!("/guests/{guest}/hardware/cdrom"));
    assert!(page.contains("settings.use") && !page.contains("no suitable image"), "{page}");

    submit("remove-pool", "from=pool:dev");
    assert!(!can(&fleet, "guest.audit", &format!("/nodes/pve-1/guests/libvirt/{id}")));
}
