//! Migrations that are delegated to `qm` and `pct`.

use peerage_tests::ProcessOutput;

use super::*;

/// terraform-provider-proxmox 2417: for an HA guest, `qm migrate` returns before the guest moves.
#[test]
fn migration_is_delegated_and_ends_when_the_guest_has_arrived() {
    let Some(network) = private_host() else { return };
    let pve = EtcPve::new("one");
    let run = tempfile::tempdir().unwrap();
    fs::write(run.path().join("qm"), MOCK).unwrap();
    fs::set_permissions(run.path().join("qm"), fs::Permissions::from_mode(0o755)).unwrap();
    let nodes = json!({"a": {"online": 1}, "pve-2": {"online": 1}, "pve-3": {"online": 0}});
    pve.write(
        ".members",
        &json!({"nodename": "a", "cluster": {"name": "lab"}, "nodelist": nodes}).to_string(),
    );
    pve.set_guests(&[(100, "qemu", "running", "")]);
    let others = ["pve-2", "pve-3", "pve-4"].map(Agent::new);
    let fleet = Fleet::create_from_agents([pve.agent("pve-1")].into_iter().chain(others).collect());
    wait_for_guest(&fleet[0], "g100", Value::is_object);
    let host = HelperHost { network, folder: run.path().into(), mount_point: "/run".into() };
    let allowlist = format!("[guests]\npower = ['pve']\n[guests.at]\npve = {:?}\n", pve.0.path());
    let mut helper = HelperProcess::start_on_host(Some(host), &fleet[0], &allowlist);
    helper.restart_with_path("/run:/usr/bin:/bin");
    let migrate =
        |arguments: &str| run_cli_line(&fleet[1], &format!("guest migrate pve-1/g100 {arguments}"));

    migrate("pve-2").assert_exit(4).assert_stderr_contains(&["helper allow migration"]);
    helper.set_allowlist(&(allowlist + "[migration]\n"));
    migrate("pve-3").assert_exit(4).assert_stderr_contains(&["sees pve-3 as offline"]);
    migrate("pve-4")
        .assert_exit(4)
        .assert_stderr_contains(&["not in the guest's Proxmox VE cluster"]);
    run_cli_line(&fleet[1], "node drain pve-2 --yes").assert_exit(0);
    fleet.wait_converged();
    migrate("pve-2 --detach").assert_exit(4).assert_stderr_contains(&["peerage node resume pve-2"]);
    run_cli_line(&fleet[1], "node resume pve-2").assert_exit(0);
    fleet.wait_converged();
    let task = migrate("--storage local-lvm --bwlimit 1M --detach").assert_exit(0).stdout;
    let commands = || fs::read_to_string(run.path().join("commands")).unwrap_or_default();
    until("qm is called", LATER, commands, |commands| {
        commands
            == "qm migrate 100 pve-2 --online 1 --with-local-disks 1 --targetstorage local-lvm --bwlimit 1024\n"
    });
    let status =
        || fleet[1].client().get(&format!("tasks/{}", task.trim())).unwrap()["status"].clone();
    assert_eq!(status(), "running");
    pve.write(
        ".vmlist",
        &json!({"ids": {"100": {"node": "pve-2", "type": "qemu", "version": 2}}}).to_string(),
    );
    until("the task ends", LATER, status, |status| status == "ok");
    // The target has no Proxmox VE in this test.
    let output = run_cli_line(&fleet[1], &format!("task show {}", task.trim())).stdout;
    assert!(output.contains("warning: pve-2 does not list g100"), "{output}");
}

/// A mock of `qm migrate` that moves the guest if `/run/vmlist` exists, and then logs as
/// `AbstractMigrate.pm` does. It fails with `/run/error`, and waits while `/run/hold` exists.
const MIGRATION_MOCK: &str = r#"#!/bin/sh
echo "${0##*/} $*" >/run/commands
echo "2026-09-22 14:29:17 starting migration of VM $2 to node '$3'"
while [ -e /run/hold ]; do sleep 0.1; done
[ ! -e /run/vmlist ] || cp /run/vmlist "$(cat /run/etc-pve)/.vmlist"
[ -e /run/error ] || exit 0
echo "2026-09-22 14:29:18 ERROR: $(cat /run/error)"
seq 5 | sed 's/.*/2026-09-22 14:29:19 cleaning up/'
echo "migration aborted" >&2
exit 255
"#;

/// A mock of `pvesh get /nodes/NODE/capabilities/qemu/migration`, which Proxmox VE 8 lacks.
const CAPABILITIES_MOCK: &str = r#"#!/bin/sh
node=${2#/nodes/}
cat "/run/capabilities-${node%/capabilities/qemu/migration}"
"#;

/// The node pve-1 with the running VM 100 and mocks of Proxmox VE, and the node pve-2.
struct MigrationLab {
    _helper: HelperProcess,
    fleet: Fleet,
    pve: EtcPve,
    run: TempDir,
}

impl MigrationLab {
    fn start() -> Option<Self> {
        let network = private_host()?;
        let pve = EtcPve::new("one");
        let run = tempfile::tempdir().unwrap();
        for (program, script) in [("qm", MIGRATION_MOCK), ("pvesh", CAPABILITIES_MOCK)] {
            let path = run.path().join(program);
            fs::write(&path, script).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        fs::write(run.path().join("etc-pve"), pve.0.path().to_str().unwrap()).unwrap();
        let nodes = json!({"a": {"online": 1}, "pve-2": {"online": 1}});
        pve.write(".members", &json!({"nodename": "a", "nodelist": nodes}).to_string());
        pve.set_guests(&[(100, "qemu", "running", "")]);

        let fleet = Fleet::create_from_agents(vec![pve.agent("pve-1"), Agent::new("pve-2")]);
        wait_for_guest(&fleet[0], "g100", Value::is_object);
        let host = HelperHost { network, folder: run.path().into(), mount_point: "/run".into() };
        let allowlist = format!(
            "[migration]\n[guests]\npower = ['pve']\n[guests.at]\npve = {:?}\n",
            pve.0.path()
        );
        let mut helper = HelperProcess::start_on_host(Some(host), &fleet[0], &allowlist);
        helper.restart_with_path("/run:/usr/bin:/bin");
        Some(Self { _helper: helper, fleet, pve, run })
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.run.path().join(file), text).unwrap();
    }

    fn migrate(&self, options: &str) -> ProcessOutput {
        run_cli_line(&self.fleet[0], format!("guest migrate pve-1/g100 pve-2 {options}").trim())
    }

    fn last_command(&self) -> String {
        fs::read_to_string(self.run.path().join("commands")).unwrap_or_default()
    }
}

/// proxcenter-ui 995: the cause is only in the log.
#[test]
fn failed_migration_shows_its_log_its_cause_and_where_the_guest_is() {
    let Some(lab) = MigrationLab::start() else { return };
    lab.write("error", "storage 'fast' is not available on node 'pve-2'");
    lab.write("hold", "");
    let task = lab.migrate("--detach").assert_exit(0).stdout;
    let show = || run_cli_line(&lab.fleet[0], &format!("task show {}", task.trim())).stdout;
    until("the running task has the log", LATER, show, |shown| {
        shown.contains("starting migration of VM 100")
    });
    fs::remove_file(lab.run.path().join("hold")).unwrap();
    until("the task has the cause", LATER, show, |shown| {
        shown.contains("still on a, because Proxmox VE could not move it: storage 'fast' is")
    });

    lab.write("error", "tunnel replied 'ERR: resume failed' to command 'resume 100'");
    let moved = json!({"ids": {"100": {"node": "pve-2", "type": "qemu", "version": 2}}});
    lab.write("vmlist", &moved.to_string());
    lab.migrate("").assert_exit(1).assert_stderr_contains(&[
        "the guest has moved to pve-2, but check its state",
        "reports: tunnel replied",
    ]);
}

/// ProxLB 326: Proxmox VE 8 refuses the option for conntrack.
#[test]
fn migration_gets_only_the_options_that_take_effect() {
    let Some(lab) = MigrationLab::start() else { return };
    // Each migration fails, so that the guest stays.
    lab.write("error", "no route to host");
    let plain = "qm migrate 100 pve-2 --online 1 --with-local-disks 1";
    let supported = r#"{"has-dbus-vmstate":true}"#;
    lab.write("capabilities-pve-2", supported);
    lab.migrate("").assert_exit(1);
    assert_eq!(lab.last_command().trim(), plain);

    lab.write("capabilities-a", supported);
    for (of_target, option) in [
        (r#"{"has-dbus-vmstate":false}"#, ""),
        (r#"{"has-dbus-vmstate":1}"#, " --with-conntrack-state 1"),
        (supported, " --with-conntrack-state 1"),
    ] {
        lab.write("capabilities-pve-2", of_target);
        lab.migrate("").assert_exit(1);
        assert_eq!(lab.last_command().trim(), format!("{plain}{option}"), "{of_target}");
    }

    lab.pve.write("ha/resources.cfg", "vm: 100\n\tstate started\n");
    lab.migrate("--storage fast")
        .assert_exit(4)
        .assert_stderr_contains(&["ha-manager set vm:100 --state ignored"]);
    lab.migrate("--bwlimit 1M").assert_stderr_contains(&["ignores this bandwidth limit"]);
    assert_eq!(lab.last_command().trim(), format!("{plain} --bwlimit 1024"));

    lab.pve.write("ha/resources.cfg", "vm: 100\n\tstate ignored\n");
    lab.migrate("--storage fast").assert_exit(1);
    assert!(lab.last_command().contains("--targetstorage fast"));
}
