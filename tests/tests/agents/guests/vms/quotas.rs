//! The quotas of pools. Each VM of the mock has one core, and one byte of memory and of disk.

use peerage_tests::clients::https::WebSession;
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

use super::first_day::sign_in_with_role;
use super::mock::BACKUP_NAME;
use super::{create_vm, fleet_with_hosts, run, wait_for_end};
use crate::guests::wait_for_guest;

/// Waits until each of the agents counts this many cores in the pool `dev`.
#[track_caller]
fn wait_for_cores<'a>(agents: impl IntoIterator<Item = &'a Agent>, cores: u64) {
    for agent in agents {
        let usage = || agent.client().get("pools/dev").unwrap()["usage"].clone();
        until("the cores count", LATER, usage, |usage| usage["allocated"]["cores"] == cores);
    }
}

/// Sends a request through the first node.
fn send(fleet: &Fleet, line: &str, body: &Value) -> Result<Value, String> {
    let client = fleet[0].client();
    let response = match line.split_once(' ').unwrap() {
        ("PATCH", path) => client.patch(path, body),
        (_, path) => client.post(path, body),
    };
    response.map_err(|failure| format!("{failure:?}"))
}

#[track_caller]
fn refuse(fleet: &Fleet, line: &str, body: &Value, text: &str) {
    let response = send(fleet, line, body);
    assert!(response.as_ref().is_err_and(|error| error.contains(text)), "{line}: {response:?}");
}

#[track_caller]
fn finish(fleet: &Fleet, line: &str, body: &Value) -> Value {
    let task = wait_for_end(&fleet[0], &send(fleet, line, body).unwrap(), "ok");
    fleet.wait_converged();
    task["job"]["result"].clone()
}

#[test]
fn each_way_to_grow_a_full_pool_is_refused_and_shrinking_is_not() {
    let (mut fleet, hosts) = fleet_with_hosts(2);
    let web = create_vm(&fleet[0], "pve-2", "web", &json!({}));
    let other = create_vm(&fleet[0], "pve-2", "other", &json!({}));
    wait_for_guest(&fleet[0], "other", Value::is_object);
    let plan_next = |next: Value| hosts[1].state().vms.get_mut(&web).unwrap()["next"] = next;
    for line in [
        "storage add vault type=dir path=/mnt/vault content=backup",
        "pool add dev",
        "pool add-guest dev web",
    ] {
        run(&fleet, line);
    }
    // The guest was in the pool before that had a quota.
    wait_for_cores([&fleet[0], &fleet[1]], 1);
    run(&fleet, "pool set dev --max-cores 1");
    assert!(run(&fleet, "pool list").stdout.contains("1 of 1"));
    finish(&fleet, &format!("POST vms/pve-2/{web}/backup"), &json!({}));

    let change = format!("PATCH vms/pve-2/{web}");
    let restore = format!("POST vm-backups/pve-2/vault/{web}/{BACKUP_NAME}/restore");
    let some_change = json!({"changes": {"cores": 2}});
    let move_in = json!({"node": "pve-2", "engine": "libvirt", "key": other});
    plan_next(json!({"cores": 2}));
    for (line, body) in [
        ("POST vms", json!({"name": "db", "pool": "dev"})),
        ("POST vms", json!({"name": "db", "pool": "dev", "node": "pve-1", "dry_run": true})),
        (&format!("POST vms/pve-2/{web}/clone"), json!({"name": "db", "pool": "dev"})),
        (&restore, json!({"options": {"name": "db"}})),
        (&change, some_change.clone()),
        (&format!("POST guests/pve-2/libvirt/{web}/snapshots/big/rollback"), json!({})),
        ("POST pools/dev/guests", move_in.clone()),
    ] {
        refuse(&fleet, line, &body, "the pool dev has 0 of its 1 cores left, and this needs 1");
    }
    run(&fleet, "pool set dev --max-cores 3");
    finish(&fleet, &change, &some_change);
    send(&fleet, "POST pools/dev/guests", &move_in).unwrap();
    wait_for_cores([&fleet[0], &fleet[1]], 3);

    // A running VM frees its cores only when the change applies.
    run(&fleet, "pool set dev --max-cores 1");
    assert!(run(&fleet, "pool show dev").stdout.contains("3 of 1 (over)"));
    plan_next(json!({"cores": 1, "pending": [{"item": "cores", "current": "2", "next": "1"}]}));
    finish(&fleet, &change, &some_change);
    wait_for_cores([&fleet[0]], 3);
    plan_next(json!({"pending": []}));
    finish(&fleet, &change, &some_change);
    wait_for_cores([&fleet[0]], 2);
    finish(&fleet, &format!("POST vms/pve-2/{other}/remove"), &json!({"name": "other"}));
    wait_for_cores([&fleet[0]], 1);

    // A VM on a host that does not allow VMs is only listed, and does not count.
    let listed = create_vm(&fleet[0], "pve-1", "listed", &json!({}));
    hosts[0].state().capabilities = Some(Vec::new());
    let move_in = json!({"node": "pve-1", "engine": "libvirt", "key": listed});
    send(&fleet, "POST pools/dev/guests", &move_in).unwrap();
    assert_eq!(fleet[0].client().get("pools/dev").unwrap()["usage"]["uncounted"], 1);
    hosts[0].state().capabilities = None;

    // The guests of a dead node still count.
    send(&fleet, "PATCH pools/dev", &json!({"quota": {"cores": 0, "disk": 1}})).unwrap();
    fleet.kill_agents(&[1]);
    let create = json!({"name": "db", "pool": "dev", "node": "pve-1"});
    refuse(&fleet, "POST vms", &create, "of disk space left");
}

#[test]
fn only_administrators_of_all_pools_raise_the_quota() {
    let (fleet, _hosts) = fleet_with_hosts(2);
    run(&fleet, "pool add dev --max-cores 1");
    finish(&fleet, "POST vms", &json!({"name": "vm1", "pool": "dev", "node": "pve-2"}));
    wait_for_guest(&fleet[0], "vm*", Value::is_object);
    wait_for_cores([&fleet[0], &fleet[1]], 1);

    let ada = sign_in_with_role(&fleet, "ada", "Administrator", "/pools/dev");
    let page = ada.get(&fleet[0], "/pools/dev");
    assert!(page.contains("1 of 1") && !page.contains("/pool-quota"), "{page}");
    let guest = fleet[0].client().get("pools/dev").unwrap()["guests"][0].clone();
    let guest =
        format!("{}/libvirt/{}", guest["node"].as_str().unwrap(), guest["key"].as_str().unwrap());
    for (form, fields) in
        [("pool-quota", "cores=9"), ("remove-pool", ""), ("unpool-guest", &format!("id={guest}"))]
    {
        let url = format!("/permissions/{form}");
        let (status, page) = ada.post(&fleet[0], &url, &format!("from=pool:dev&{fields}"));
        assert!(status == 403 && page.contains("lift a quota"), "{form}: {status} {page}");
    }

    run(&fleet, "pool add free");
    run(&fleet, "grant add --to user:ada --role Administrator --path /pools/free");
    let (_, page) =
        ada.post(&fleet[0], "/permissions/pool-guest", &format!("from=pool:free&id={guest}"));
    assert!(page.contains("lift a quota"), "{page}");

    let root = WebSession::as_root(&fleet[0]);
    let save = |fields: &str| {
        root.post(&fleet[0], "/permissions/pool-quota", &format!("from=pool:dev&{fields}"))
    };
    assert!(save("memory=lots").1.contains("is not a size"));
    // The field that was not edited keeps the value that someone else has set meanwhile.
    assert_eq!(save("cores=5&was-cores=5&memory=2G").0, 303);
    let quota = || fleet[0].client().get("pools/dev").unwrap()["quota"].clone();
    assert_eq!(quota(), json!({"cores": 1, "memory": 2_u64 << 30, "disk": null}));
    assert_eq!(save("cores=&was-cores=1").0, 303);
    assert_eq!(quota()["cores"], Value::Null);
}

#[cfg(feature = "system")]
mod long {
    use std::thread;

    use super::*;

    /// A claim waits only a few seconds for the other nodes, so this needs an idle host.
    #[test]
    fn one_of_concurrent_requests_gets_the_last_core() {
        let (fleet, _hosts) = fleet_with_hosts(2);
        run(&fleet, "pool add dev --max-cores 1");
        let responses = thread::scope(|scope| {
            let requests = [0, 1, 2, 3].map(|number| {
                let client = fleet[number % 2].client();
                let node = format!("pve-{}", number % 2 + 1);
                let body = json!({"name": format!("vm{number}"), "pool": "dev", "node": node});
                scope.spawn(move || client.post("vms", &body).map_err(|why| format!("{why:?}")))
            });
            requests.map(|request| request.join().unwrap())
        });
        let accepted = Vec::from_iter(responses.iter().flatten());
        assert_eq!(accepted.len(), 1, "{responses:?}");
        wait_for_end(&fleet[0], accepted[0], "ok");
        wait_for_cores([&fleet[0], &fleet[1]], 1);
    }
}
