//! Affinity rules in the choice of nodes, and balancing.

use peerage_tests::Fleet;
use peerage_tests::clients::https::{WebSession, request_with_token};
use peerage_tests::wait::{LATER, until};
use serde_json::{Value, json};

use super::permissions::{TokenClient, grant};
use super::{create_vm, fleet_with_hosts, run};

/// Runs a command that must fail, and returns its errors.
#[track_caller]
fn refusal(fleet: &Fleet, line: &str) -> String {
    let output = fleet[0].run_cli(&Vec::from_iter(line.split(' ')));
    assert_ne!(output.code, 0, "{line}: {}{}", output.stdout, output.stderr);
    output.stderr
}

/// Waits until each running node sees the first rule in this state, with so many guests.
#[track_caller]
fn wait_for_rule(fleet: &Fleet, nodes: usize, state: &str, members: usize) -> Value {
    let mut rules = Value::Null;
    for index in 0..nodes {
        let list = || fleet[index].client().get("affinity-rules").unwrap();
        rules = until("the rule has its state", LATER, list, |rules| {
            rules[0]["state"] == state && rules[0]["members"].as_array().unwrap().len() == members
        });
    }
    rules[0].clone()
}

fn create_running(fleet: &Fleet, node: &str, name: &str) -> String {
    let id = create_vm(&fleet[0], node, name, &json!({"nets": [], "start": true}));
    let list = || fleet[0].client().get("guests").unwrap().to_string();
    until("the VM is listed", LATER, list, |guests| guests.contains(&id));
    id
}

#[test]
fn migrations_drains_and_balancing_obey_a_rule_and_a_broken_one_is_reported() {
    let (fleet, _hosts) = fleet_with_hosts(3);
    let id = create_running(&fleet, "pve-1", "a");
    create_running(&fleet, "pve-1", "b");
    run(&fleet, "guest tag pve-1/a pve-1/b --add db");
    run(&fleet, "affinity add db --apart tag:db");
    wait_for_rule(&fleet, 3, "broken", 2);

    // The second guest of a drain sees the target of the first.
    let drain = || run(&fleet, "node drain pve-1 --migrate --dry-run --json").stdout;
    let plan = drain();
    assert!(plan.contains("migrated to pve-2") && plan.contains("migrated to pve-3"), "{plan}");
    let balance = || fleet[0].client().get("balance?tolerance=100").unwrap();
    let plan = until("a migration fixes the rule", LATER, balance, |plan| {
        plan["migrations"].as_array().unwrap().len() == 1
    });
    assert_eq!(plan["migrations"][0]["guest"]["breaks"], "db", "{plan}");
    let printed = run(&fleet, "guest balance --tolerance 100");
    assert!(printed.stdout.contains("rule db"), "{}", printed.stdout);
    printed.assert_stderr_contains(&["--apply"]);

    // With a third guest on pve-2, only pve-3 is left.
    create_running(&fleet, "pve-2", "c");
    run(&fleet, "guest tag pve-2/c --add db");
    wait_for_rule(&fleet, 3, "broken", 3);
    let route = format!("guests/pve-1/libvirt/{id}/migrate");
    let migrate = |mut body: Value| {
        body["dry_run"] = json!(true);
        fleet[0].client().post(&route, &body).unwrap()
    };
    assert_eq!(migrate(json!({}))["target"], "pve-3");
    let warned = migrate(json!({"target": "pve-2"}));
    assert_eq!(warned["target"], "pve-2");
    assert!(warned.to_string().contains("breaks the affinity rule db"), "{warned}");
    assert_eq!(drain().matches("it is migrated to").count(), 2);

    run(&fleet, "affinity set db --required");
    let error = refusal(&fleet, "guest migrate pve-1/a pve-2");
    assert!(error.contains("rule db keeps the guest off pve-2"), "{error}");
    assert!(error.contains("--ignore-affinity"), "{error}");
    assert_eq!(migrate(json!({"target": "pve-2", "ignore_affinity": true}))["target"], "pve-2");
    let plan = drain();
    assert!(plan.contains("migrated to pve-3") && plan.contains("rule db keeps"), "{plan}");

    let status = || fleet[0].client().get("status").unwrap().to_string();
    until("the notice", LATER, status, |text| text.contains("breaks an affinity rule"));

    // Guests that belong together leave together, and a balanced cluster needs no migration.
    run(&fleet, "affinity set db --together a b");
    assert_eq!(wait_for_rule(&fleet, 1, "ok", 2)["guests"], "a b");
    let plan = drain();
    let counts = ["migrated to pve-2", "migrated to pve-3"].map(|text| plan.matches(text).count());
    assert!(counts.contains(&2), "{plan}");
    assert!(migrate(json!({}))["target"].is_null());
    assert_eq!(balance()["migrations"], json!([]));

    // A stopped guest stays, and so must its partner.
    create_vm(&fleet[0], "pve-1", "off", &json!({"nets": []}));
    run(&fleet, "affinity set db --together a off");
    let plan = drain();
    assert!(plan.contains("rule db keeps"), "{plan}");
}

#[test]
fn new_and_recovered_guests_obey_rules_that_users_can_neither_join_nor_read() {
    let (mut fleet, hosts) = fleet_with_hosts(2);
    hosts[1].state().free_gib = 9;
    run(&fleet, "pool add erp");
    run(&fleet, "affinity add erp --guests pool:erp --nodes pve-1");
    run(&fleet, "pool set erp --name sales");
    assert_eq!(wait_for_rule(&fleet, 1, "unused", 0)["guests"], "pool:sales");
    assert!(refusal(&fleet, "pool remove sales --yes").contains("affinity rule erp"));
    let create = |node: Value| {
        let request = json!({"name": "new", "node": node, "pool": "sales", "dry_run": true});
        fleet[0].client().post("vms", &request)
    };
    assert_eq!(create(Value::Null).unwrap()["node"], "pve-1");
    let warned = create(json!("pve-2")).unwrap()["plan"]["warnings"].to_string();
    assert!(warned.contains("breaks the affinity rule erp"), "{warned}");
    run(&fleet, "affinity set erp --required");
    create(json!("pve-2")).unwrap_err().assert_contains(&["--required false"]);
    run(&fleet, "affinity remove erp");

    for (line, text) in [
        ("affinity add x --apart tag:db name:db-* --required", "any user could"),
        ("affinity add x --apart tag:d*", "wildcards"),
        ("affinity add x --apart state:running", "with the keys"),
        ("affinity add x --apart nobody", "nobody is not a guest"),
        ("affinity add x --guests tag:db", "names their nodes"),
        ("affinity add x/y --apart tag:db", "letters"),
        ("affinity set x --required", "no affinity rule x"),
    ] {
        let error = refusal(&fleet, line);
        assert!(error.contains(text), "{line}: {error}");
    }

    let own = create_running(&fleet, "pve-1", "secret");
    let id = create_running(&fleet, "pve-2", "mail");
    run(&fleet, "affinity add db --apart tag:db --required");
    run(&fleet, "guest tag pve-2/mail --add db");
    wait_for_rule(&fleet, 2, "ok", 1);
    let tagged = json!({"name": "new", "tags": ["db"], "dry_run": true});
    assert_eq!(fleet[0].client().post("vms", &tagged).unwrap()["node"], "pve-1");
    run(&fleet, "guest tag pve-1/secret --add db");
    wait_for_rule(&fleet, 2, "ok", 2);
    run(&fleet, "user add ada");
    run(&fleet, "role add mover guest.audit guest.migrate node.modify");
    grant(&fleet, "mover", "/nodes/pve-2");
    run(&fleet, "grant add --to user:ada --role mover --path /nodes/pve-1 --no-propagate");
    let ada = TokenClient::new(&fleet, "ci", "mover@/");
    let route = format!("POST guests/pve-2/libvirt/{id}/migrate");
    ada.expect(&route, json!({"target": "pve-1"}), 200, "the affinity rule db keeps the guest off");
    ada.expect(&route, json!({"ignore_affinity": true}), 403, "dc.modify");
    let request =
        |line: &str, body: Value| request_with_token(&fleet[0], &ada.1, line, &body.to_string());
    let line = format!("POST /api/v1/guests/pve-2/libvirt/{id}/migrate");
    let (_, checks) = request(&line, json!({"dry_run": true}));
    assert!(!checks.contains("secret") && !checks.contains(&own), "{checks}");
    let line = format!("PATCH /api/v1/guests/pve-2/libvirt/{id}/tags");
    let (status, error) = request(&line, json!({"remove": ["db"]}));
    assert!(status == 403 && error.contains("affinity rule"), "{error}");

    let context = hosts[1].state().workers.last().unwrap()["context"].clone();
    hosts[0].state().records = vec![json!({
        "id": id, "name": "mail", "storage": "nas1", "generation": 1, "node": context["node"],
        "node_id": context["node_id"], "cluster": context["cluster"],
        "has_adopted_disks": false, "warnings": [],
    })];
    fleet[1].stop();
    wait_for_rule(&fleet, 1, "unknown", 2);
    let route = format!("hosts/pve-1/recoverable-vms/{id}/recover");
    let body = json!({"owner": "pve-2", "owner_is_off": true, "dry_run": true});
    let recover = || format!("{:?}", fleet[0].client().post(&route, &body));
    until("the rule refuses", LATER, recover, |text| text.contains("rule db keeps the guest off"));
    fleet[0].run_cli(&["affinity", "set", "db", "--required", "false"]).assert_exit(0);
    assert!(recover().contains("breaks the affinity rule db"), "{}", recover());
}

#[test]
fn form_adds_changes_and_removes_a_rule_and_keeps_a_concurrent_change() {
    let (fleet, _hosts) = fleet_with_hosts(1);
    let root = WebSession::as_root(&fleet[0]);
    let post = |form: &str| root.post(&fleet[0], "/affinity/rule", form);
    let (status, page) = post("rule=db&kind=apart&guests=state:running");
    assert!(status == 400 && page.contains("with the keys"), "{page}");
    assert_eq!(post("rule=db&kind=nodes&guests=tag:db&node.pve-1=true").0, 303);
    let page = root.get(&fleet[0], "/affinity");
    assert!(page.contains("tag:db") && page.contains("No guests"), "{page}");
    let form = root.get(&fleet[0], "/affinity/rule?edit=db");
    assert!(form.contains(r#"name="was-node.pve-1" value="true""#), "{form}");

    run(&fleet, "affinity set db --required");
    let before =
        "edit=db&was-edit=db&was-kind=nodes&was-guests=tag:db&was-node.pve-1=true&was-required=";
    assert_eq!(post(&format!("{before}&kind=apart&guests=tag:db&node.pve-1=true")).0, 303);
    let rule = wait_for_rule(&fleet, 1, "unused", 0);
    assert_eq!(json!([rule["kind"], rule["required"], rule["nodes"]]), json!(["apart", true, []]));
    assert_eq!(post("edit=db&was-guests=tag:old&guests=tag:mine").0, 412);
    assert_eq!(post("edit=db&do=remove").0, 303);
    assert_eq!(fleet[0].client().get("affinity-rules").unwrap(), json!([]));
}
