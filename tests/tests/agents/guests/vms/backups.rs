//! The scheduler of backup jobs, and the privileges for snapshots and backups.

use peerage_tests::clients::https::request_with_token;
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};

use super::mock::{BACKUP_NAME, MockHost, WorkerMode};
use super::{create_vm, fleet_with_hosts, run};

/// The state after a good run. The storage `vault` is a directory on the VM's own host.
const DONE: &str = "unprotected";

fn fleet_with_vault() -> (Fleet, Vec<MockHost>) {
    let (fleet, hosts) = fleet_with_hosts(2);
    run(&fleet, "storage add vault type=dir path=/mnt/vault content=backup");
    (fleet, hosts)
}

#[track_caller]
fn wait_for_states(fleet: &Fleet, expected: Value) {
    let states = || {
        let coverage = fleet[0].client().get("vm-backups/coverage").unwrap();
        Value::from_iter(
            coverage["vms"]
                .as_array()
                .unwrap()
                .iter()
                .map(|it| (it["name"].as_str().unwrap(), it["state"].clone())),
        )
    };
    until("the states", LATER, states, |it| *it == expected);
}

#[test]
fn each_node_backs_up_its_vms_once_and_makes_up_for_missed_runs() {
    let (mut fleet, hosts) = fleet_with_vault();
    for (node, name) in [("pve-1", "web"), ("pve-2", "db"), ("pve-2", "test")] {
        create_vm(&fleet[0], node, name, &json!({}));
    }
    let counts = || [0, 1].map(|it| hosts[it].state().backups.len());
    run(&fleet, "guest backup-job add nightly --storage vault --exclude name:test --schedule 2-29");
    wait_for_states(&fleet, json!({"web": "scheduled", "db": "scheduled", "test": "uncovered"}));
    fleet[1].stop();
    for _ in 0..2 {
        fleet[0].run_cli(&["guest", "backup-job", "run", "nightly"]).assert_exit(0);
        wait_for_states(&fleet, json!({"web": DONE, "db": "due", "test": "uncovered"}));
    }
    fleet[1].restart();
    let all_ok = json!({"web": DONE, "db": DONE, "test": "uncovered"});
    wait_for_states(&fleet, all_ok.clone());
    assert_eq!(counts(), [2, 1]);

    hosts[1].state().mode = WorkerMode::Die;
    run(&fleet, "guest backup-job run nightly");
    wait_for_states(&fleet, json!({"web": DONE, "db": "failed", "test": "uncovered"}));
    let has_warning = || {
        fleet[0]
            .client()
            .get("members")
            .unwrap()
            .to_string()
            .contains("the backup of a VM has failed")
    };
    until("the warning", LATER, has_warning, |it| *it);
    hosts[1].state().mode = WorkerMode::Succeed;
    run(&fleet, "guest backup-job run nightly");
    wait_for_states(&fleet, all_ok.clone());
    until("the warning ends", LATER, has_warning, |it| !it);

    // Whoever may edit a storage must not get the disks of every VM.
    let before = counts();
    for line in [
        "role add editor settings.modify settings.audit",
        "user add eve",
        "grant add --to user:eve --role editor --path /",
    ] {
        run(&fleet, line);
    }
    let token = run(&fleet, "token create eve --user eve --scope editor@/").stdout;
    fleet[1].stop();
    let run_alone = |line: &str| fleet[0].run_cli(&Vec::from_iter(line.split(' '))).assert_exit(0);
    run_alone("guest backup-job set nightly --schedule minutely --target name:db");
    let body = json!({"set": {"content-dirs": {"backup": "mine"}}}).to_string();
    let (status, response) =
        request_with_token(&fleet[0], token.trim(), "PATCH /api/v1/settings/storage/vault", &body);
    assert_eq!(status, 200, "{response}");
    run_alone("storage set vault comment=unrelated");
    fleet[1].restart();
    wait_for_states(&fleet, json!({"web": "uncovered", "db": "failed", "test": "uncovered"}));
    assert_eq!(counts(), before);
    run(&fleet, "guest backup-job set nightly");
    until("the backup", LATER, counts, |it| it[1] > before[1]);
}

#[test]
fn backups_need_their_privilege_on_the_vm_and_jobs_on_everything() {
    let (fleet, hosts) = fleet_with_vault();
    let [own, other] = ["own", "other"]
        .map(|name| create_vm(&fleet[0], "pve-2", name, &json!({"nets": [{"network": "br1"}]})));
    for line in [
        "guest backup pve-2/own",
        "guest backup pve-2/other",
        "user add ada",
        "role add keeper guest.audit guest.backup guest.snapshot",
    ] {
        run(&fleet, line);
    }
    let token = run(&fleet, "token add ci --user ada --scope VmAdministrator@/").stdout;
    let call = |line: &str, body: &Value| {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        request_with_token(&fleet[0], token.trim(), &line.replace(' ', " /api/v1/"), &body)
    };
    let expect = |line: &str, body: &Value, status: u16, text: &str| {
        let response = call(line, body);
        assert!(response.0 == status && response.1.contains(text), "{line}: {}", response.1);
    };
    let grant = |role: &str, path: &str| {
        run(&fleet, &format!("grant add --to user:ada --role {role} --path {path}"))
    };
    let on =
        |vm: &str, action: &str| format!("POST vm-backups/pve-2/vault/{vm}/{BACKUP_NAME}/{action}");
    let (back_up, vault, nothing) =
        (format!("POST vms/pve-2/{own}/backup"), json!({"storage": "vault"}), json!({}));
    let job = json!({"job": "nightly", "options": vault});

    grant("keeper", &format!("/nodes/pve-2/guests/libvirt/{own}"));
    expect(
        &format!("POST guests/pve-2/libvirt/{own}/snapshots/one/rollback"),
        &nothing,
        403,
        "guest.power",
    );
    run(&fleet, "role add starter guest.power");
    grant("starter", &format!("/nodes/pve-2/guests/libvirt/{own}"));
    let rollback = format!("POST guests/pve-2/libvirt/{own}/snapshots/on-a-vlan/rollback");
    expect(&rollback, &nothing, 403, "/settings/network/br1");
    expect(&back_up, &vault, 403, "settings.use");
    grant("VmAdministrator", "/settings/storage/vault");
    expect(&back_up, &vault, 200, "task");
    let listed =
        || [&own, &other].map(|it| call("GET vm-backups?node=pve-2", &Value::Null).1.contains(it));
    assert_eq!(listed(), [true, false]);
    assert!(!call("GET vm-backups/coverage", &Value::Null).1.contains(&other));
    expect(&on(&other, "verify"), &nothing, 404, "no backup");
    expect(&on(&own, "remove"), &nothing, 403, "guest.modify");
    expect(&on(&own, "restore"), &json!({"options": {"in_place": true}}), 403, "guest.modify");
    let restore = json!({"options": {"name": "copy"}, "dry_run": true});
    for missing in ["/nodes/pve-2", "/settings/storage/roomy", "/settings/network/br1"] {
        // No hint advises a role on the node, which would add its other guests.
        let text = if missing == "/nodes/pve-2" { "guest.create on /nodes/" } else { missing };
        expect(&on(&own, "restore"), &restore, 403, text);
        grant("VmAdministrator", missing);
    }
    expect(&on(&own, "restore"), &restore, 200, "copy");
    hosts[1].state().backups[1]["node_id"] = json!("pve-2");
    assert_eq!(listed(), [true, false], "no rule names a node of another cluster");

    expect("POST backup-jobs", &job, 403, "guest.backup");
    grant("VmAdministrator", "/");
    assert_eq!(listed(), [true, true]);
    expect("POST backup-jobs", &job, 200, "nightly");
    grant("keeper", &format!("/nodes/pve-2/guests/libvirt/{other} --deny"));
    expect("PATCH backup-jobs/nightly", &nothing, 403, "deny rule");
    expect("POST backup-jobs/nightly/run", &nothing, 403, "deny rule");
    expect("DELETE backup-jobs/nightly", &Value::Null, 403, "deny rule");
    for command in ["set", "remove"] {
        let words = [
            "settings",
            command,
            "@vm-backup/job/nightly",
            if command == "set" { "job=1" } else { "--yes" },
        ];
        fleet[0].run_cli(&words).assert_exit(4).assert_stderr_contains(&["reserved"]);
    }
}

#[test]
fn backups_on_other_nodes_are_listed_once_and_need_the_same_privileges() {
    let (mut fleet, hosts) = fleet_with_vault();
    let vm = create_vm(&fleet[0], "pve-1", "web", &json!({}));
    run(&fleet, "guest backup pve-1/web");
    let list = |fleet: &Fleet| {
        fleet[0].run_cli(&["guest", "backup", "list", "--json"]).assert_exit(0).json()
    };
    let backups = hosts[0].state().backups.clone();
    hosts[1].state().backups = backups;
    let listed = list(&fleet);
    assert_eq!(listed["backups"].as_array().unwrap().len(), 1);
    assert!(listed["backups"][0]["stored_on"].is_null());

    hosts[0].state().backups.clear();
    assert_eq!(list(&fleet)["backups"][0]["stored_on"], "pve-2");
    assert_eq!(fleet[0].client().get("vm-backups").unwrap()["backups"], json!([]));

    // The backup was made on pve-2, where this user has no privileges yet.
    let members = fleet[0].client().get("members").unwrap();
    let holder = members.as_array().unwrap().iter().find(|member| member["name"] == "pve-2");
    hosts[1].state().backups[0]["node_id"] = holder.unwrap()["id"].clone();
    run(&fleet, "user add ada");
    let token = run(&fleet, "token add ci --user ada --scope VmAdministrator@/").stdout;
    let restore = format!("POST /api/v1/vm-backups/pve-1/vault/{vm}/{BACKUP_NAME}/restore");
    let body = json!({"stored_on": "pve-2", "options": {"in_place": true}, "dry_run": true});
    for (path, expected) in
        [("/nodes/pve-1", 403), ("/settings/storage/vault", 404), ("/nodes/pve-2", 200)]
    {
        run(&fleet, &format!("grant add --to user:ada --role VmAdministrator --path {path}"));
        let call = |line: &str, body: &str| request_with_token(&fleet[0], token.trim(), line, body);
        let (status, response) = call(&restore, &body.to_string());
        assert_eq!(status, expected, "{response}");
        let (_, response) = call("GET /api/v1/vm-backups?all_nodes=true", "");
        assert_eq!(response.contains(&vm), expected == 200, "{response}");
    }

    fleet[1].stop();
    let problems = list(&fleet)["problems"].to_string();
    assert!(problems.contains("vault of pve-2 are unknown"), "{problems}");
}

#[test]
fn run_waits_for_the_end_of_maintenance_and_for_a_start_at_boot() {
    let (fleet, hosts) = fleet_with_vault();
    for (node, name) in [("pve-1", "web"), ("pve-1", "boot"), ("pve-2", "db")] {
        create_vm(&fleet[0], node, name, &json!({"onboot": name == "boot"}));
    }
    run(&fleet, "guest backup-job add nightly --storage vault --schedule 2-29");
    run(&fleet, "node drain pve-2 --yes");
    for _ in 0..2 {
        run(&fleet, "guest backup-job run nightly");
        wait_for_states(&fleet, json!({"web": DONE, "boot": "due", "db": "due"}));
    }
    run(&fleet, "node resume pve-2");
    wait_for_states(&fleet, json!({"web": DONE, "boot": "due", "db": DONE}));
    assert_eq!([0, 1].map(|it| hosts[it].state().backups.len()), [2, 1]);
}

/// Waits until the problem of the only VM contains `text`, where `null` stands for none.
#[track_caller]
fn wait_for_problem(fleet: &Fleet, text: &str) {
    let problem =
        || fleet[0].client().get("vm-backups/coverage").unwrap()["vms"][0]["problem"].to_string();
    until(text, LATER, problem, |problem| problem.contains(text));
}

#[track_caller]
fn wait_for_notice(fleet: &Fleet, text: &str, is_raised: bool) {
    let members = || fleet[0].client().get("members").unwrap().to_string();
    until(text, LATER, members, |members| members.contains(text) == is_raised);
}

#[test]
fn dropped_vm_and_job_that_cannot_run_are_reported_before_the_next_run() {
    let (fleet, _hosts) = fleet_with_vault();
    let assert_diagnosed = |text: &str| {
        let findings = fleet[0].run_cli(&["doctor", "--json"]).stdout;
        assert!(findings.contains(text), "{findings}");
    };
    create_vm(&fleet[0], "pve-2", "db", &json!({}));
    run(&fleet, "guest tag pve-2/db --add prod");
    run(&fleet, "storage add near type=dir path=/mnt/near content=backup nodes=pve-1");
    run(
        &fleet,
        "guest backup-job add nightly --storage near --on pve-1 --target tag:prod --schedule 2-29",
    );
    run(&fleet, "storage set near nodes=pve-2");
    wait_for_notice(&fleet, "a backup job cannot run", true);
    wait_for_problem(&fleet, "none of its nodes has its storage");
    assert_diagnosed("pve-2/db: the backup job nightly cannot run");
    run(&fleet, "guest backup-job set nightly --storage vault --on pve-2 --exclude tag:scratch");
    wait_for_notice(&fleet, "a backup job cannot run", false);
    wait_for_problem(&fleet, "null");

    run(&fleet, "guest tag pve-2/db --remove prod");
    wait_for_notice(&fleet, "dropped out", true);
    assert_diagnosed("pve-2/db: the backup job nightly no longer selects");

    // Each of these ends the warning.
    for (remedy, undo) in [
        ("guest tag pve-2/db --add scratch", Some("guest tag pve-2/db --remove scratch")),
        ("guest backup-job set nightly", None),
        (
            "guest backup-job add rest --storage vault --schedule 2-29",
            Some("guest backup-job remove rest --yes"),
        ),
    ] {
        run(&fleet, "guest tag pve-2/db --add prod");
        wait_for_problem(&fleet, "null");
        run(&fleet, "guest backup-job run nightly");
        wait_for_states(&fleet, json!({"db": DONE}));
        run(&fleet, "guest tag pve-2/db --remove prod");
        wait_for_problem(&fleet, "no longer selects");
        run(&fleet, remedy);
        wait_for_problem(&fleet, "null");
        if let Some(undo) = undo {
            run(&fleet, undo);
        }
    }
    wait_for_notice(&fleet, "dropped out", false);
}

/// A trial restore must not write to the storage of the real cluster.
#[test]
fn restored_cluster_has_the_jobs_disabled() {
    let ((fleet, _hosts), fresh) = (fleet_with_vault(), Agent::start("pve-9"));
    run(&fleet, "guest backup-job add nightly --storage vault --target tag:prod --schedule 2-29");
    let dir = tempfile::tempdir().unwrap();
    let file = format!("{}/cluster.backup", dir.path().display());
    let passphrase = "correct horse battery staple";
    fleet[0]
        .run_cli_with_stdin(&["backup", &file, "--passphrase-stdin"], passphrase)
        .assert_exit(0);
    let restored =
        fresh.run_cli_with_stdin(&["restore", &file, "--passphrase-stdin", "--json"], passphrase);
    let left_out = restored.assert_exit(0).json()["left_out"].to_string();
    assert!(left_out.contains("the backup job nightly is disabled"), "{left_out}");
    let jobs =
        fresh.run_cli(&["guest", "backup-job", "list", "--json"]).assert_exit(0).json().to_string();
    assert!(jobs.contains(r#""enabled":false"#) && jobs.contains("tag:prod"), "{jobs}");
}

fn fleet_with_backup() -> (Fleet, Vec<MockHost>) {
    let (fleet, hosts) = fleet_with_vault();
    create_vm(&fleet[0], "pve-2", "db", &json!({}));
    run(&fleet, "guest tag pve-2/db --add prod");
    run(&fleet, "guest backup-job add nightly --storage vault --target tag:prod --schedule 2-29");
    run(&fleet, "guest backup-job run nightly");
    wait_for_states(&fleet, json!({"db": DONE}));
    (fleet, hosts)
}

#[test]
fn storage_move_names_the_node_whose_backups_were_not_copied() {
    let (fleet, hosts) = fleet_with_backup();
    let copied = run(&fleet, "storage set vault path=/mnt/copied").stderr;
    assert!(!copied.contains("on that node"), "{copied}");

    hosts[1].state().backups.clear();
    run(&fleet, "storage set vault path=/mnt/empty")
        .assert_stderr_contains(&["on pve-2 are missing from /mnt/empty"]);
    let coverage = || fleet[0].client().get("vm-backups/coverage").unwrap();
    until("the status follows", LATER, coverage, |all| all["vms"][0]["last"].is_null());
}

#[test]
fn storage_move_keeps_the_warning_about_a_dropped_vm() {
    let (fleet, _hosts) = fleet_with_backup();
    run(&fleet, "guest tag pve-2/db --remove prod");
    wait_for_problem(&fleet, "no longer selects");

    run(&fleet, "storage set vault path=/mnt/new");
    wait_for_problem(&fleet, "no longer selects");
    run(&fleet, "guest backup-job run nightly");
}

#[test]
fn job_follows_an_administrators_changes_of_its_storage() {
    let (fleet, _hosts) = fleet_with_backup();
    for line in [
        "storage set vault nodes=pve-1,pve-2",
        "settings try storage/vault shared=true --for 1h",
        "storage remove vault --yes",
        "storage add vault type=dir path=/mnt/other content=backup",
    ] {
        run(&fleet, line);
        let jobs = run(&fleet, "guest backup-job list --json").stdout;
        assert!(!jobs.contains("was changed"), "{line}: {jobs}");
    }
}

#[test]
fn status_rechecks_the_files_on_another_node() {
    let (fleet, hosts) = fleet_with_backup();
    let status = || {
        let status = fleet[0].run_cli(&["guest", "backup", "status", "--json"]);
        status.assert_exit(0).json()["vms"][0].clone()
    };
    assert_eq!(status()["last"]["node"], "pve-2");
    assert_eq!(status()["last"]["protection"], "same_host");

    let backups = std::mem::take(&mut hosts[1].state().backups);
    assert_eq!(status()["state"], "missing");
    wait_for_states(&fleet, json!({"db": "missing"}));
    hosts[1].state().backups = backups;
    assert_eq!(status()["state"], DONE);
}
