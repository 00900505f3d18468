//! Guests on real engines, with the agent and the helper in their systemd sandboxes.

use std::fs;
use std::thread;
use std::time::Duration;

use peerage_tests::hosts::{ENGINES, Host, HostKit, RealEngine, Site};
use peerage_tests::soak::soak_duration;
use peerage_tests::wait::{LATER, until};
use serde_json::{Value, json};

const DOCKER: RealEngine = ENGINES[0];
const PODMAN: RealEngine = ENGINES[1];
const LIBVIRT: RealEngine = ENGINES[3];

/// Returns the status of an engine on `pve-1`, as seen by `host`.
fn engine_status(host: &Host, engine_name: &str) -> Value {
    let tree = host.client().get("tree?target=node:pve-1").unwrap_or_default();
    tree[0]["engines"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|it| it["engine"] == engine_name)
        .cloned()
        .unwrap_or_default()
}

#[track_caller]
fn wait_for_health(host: &Host, engine_name: &str, health: &str) -> Value {
    until(
        &format!("{engine_name} is {health}"),
        LATER,
        || engine_status(host, engine_name),
        |engine| engine["health"] == health,
    )
}

fn is_running(guest: &Value) -> bool {
    guest["state"] == "running" && guest["age_s"].is_null()
}

#[test]
fn guests_are_listed_and_controlled_from_another_node() {
    let Some(kit) = HostKit::with_engines() else { return };
    let site = Site::with_cluster(&kit, 2);
    let (host, other) = (&site[0], &site[1]);
    host.allow_guest_control();
    for engine @ RealEngine { name: engine_name, guest, .. } in ENGINES {
        host.run_engine_command(engine.create);
        let shown = other.wait_for_guest(engine_name, guest, |guest| {
            is_running(guest) && guest["cpu_percent"].is_number()
        });
        let reported = format!(
            "{} {}",
            shown["id"].as_str().unwrap(),
            shown["engine_state"].as_str().unwrap()
        );
        assert_eq!(
            reported.to_lowercase(),
            host.run_engine_command(engine.id_and_state).to_lowercase(),
            "{shown}"
        );
        assert!(shown["since"].is_string() && shown["memory_bytes"].as_u64() > Some(0), "{shown}");

        // Do not test stop or restart with libvirt, because the test VM has no operating system and
        // ignores shutdown requests.
        let actions: &[_] = match engine_name {
            "libvirt" => &[("pause", "paused"), ("resume", "running"), ("kill", "stopped")],
            "machined" => &[("restart", "running"), ("stop", "stopped")],
            _ => &[
                ("pause", "paused"),
                ("resume", "running"),
                ("restart", "running"),
                ("stop", "stopped"),
            ],
        };
        for (action, state) in actions.iter().chain(&[("start", "running")]) {
            if engine_name != "libvirt" && ["restart", "stop"].contains(action) {
                host.wait_for_signal_handlers(engine);
            }
            let done = other
                .cli(&["guest", action, &format!("pve-1/{engine_name}:{guest}"), "--json"])
                .assert_exit(0)
                .json();
            assert_eq!((&done["state"], &done["changed"]), (&json!(state), &json!(true)), "{done}");
            assert!(!done["message"].as_str().unwrap().contains("killed"), "{done}");
        }
        host.run_engine_command(&format!("kill -9 $({})", engine.pid));
        other.wait_for_guest(engine_name, guest, |guest| {
            guest["state"] == "stopped" || guest["state"] == "crashed"
        });
    }
    other
        .cli(&["guest", "start", "pve-1/one"])
        .assert_exit(2)
        .assert_stderr_contains(&["pve-1/docker:one", "pve-1/lxc:one"]);
    other.cli(&["guest", "start", "pve-1/docker:one"]).assert_exit(0);
    let address = host.shell("docker inspect -f '{{.NetworkSettings.IPAddress}}' one");
    for (what, engine) in [(address.as_str(), "docker"), ("52:54:00:00:00:07", "libvirt")] {
        assert_eq!(
            other.cli(&["who-has", what, "--json"]).assert_exit(0).json()[0]["guest"]["engine"],
            engine
        );
    }
    member_vm_is_nested_under_its_host(host, other);
    logs_are_read_from_each_engine(host, other);
}

/// Checks that the helper reads logs only once root allows that, although it may already start guests.
fn logs_are_read_from_each_engine(host: &Host, other: &Host) {
    let logs = |guest: &str| other.cli(&["guest", "logs", &format!("pve-1/{guest}")]);
    logs("docker:one").assert_exit(1).assert_stderr_contains(&["`peerage helper allow logs`"]);
    host.cli(&["helper", "allow", "logs", "--yes"]).assert_exit(0);
    for RealEngine { name, guest, .. } in ENGINES {
        let output = logs(&format!("{name}:{guest}"));
        let expected = match name {
            "libvirt" => "starting up",
            "machined" => "Started",
            "lxc" => "lxc.console.logfile",
            _ => "",
        };
        assert!(
            (output.code == 0 || name == "lxc")
                && format!("{}{}", output.stdout, output.stderr).contains(expected),
            "{name}: {}{}",
            output.stdout,
            output.stderr
        );
    }
    for engine in ["docker", "podman"] {
        let image = host.shell(&format!(
            "{engine} images --format '{{{{.Repository}}}}:{{{{.Tag}}}}' | head -n 1"
        ));
        host.run_engine_command(&format!("{engine} run --name talk --network none {image} /bin/sh -c 'echo out; sleep 1; echo err >&2'"));
        other.wait_for_guest(engine, "talk", Value::is_object);
        let texts = logs(&format!("{engine}:talk")).assert_exit(0).stdout;
        assert_eq!(
            Vec::from_iter(texts.lines().filter_map(|it| it.rsplit(' ').next())),
            ["out", "err"]
        );
    }
    let journal = other.cli(&["logs", "pve-1", "--tail", "1000"]).assert_exit(0).stdout;
    assert!(journal.contains("Started peerage"), "{journal}");
}

/// Checks that a member running in a VM is shown under that VM in the tree. To simulate this, QEMU
/// is started with the other member's machine ID as its UUID.
fn member_vm_is_nested_under_its_host(host: &Host, other: &Host) {
    let uuid = other.shell("systemd-id128 machine-id --uuid");
    host.shell(&format!(
        "qemu-system-x86_64 -name outer -uuid {uuid} -m 16 -S -display none -daemonize"
    ));
    other.wait_for_guest("qemu", "outer", |guest| guest["member"] == "pve-2");
    let tree = other.cli(&["tree"]).assert_exit(0).stdout;
    assert!(tree.lines().last().unwrap().starts_with("      └─ pve-2"), "{tree}");
    other
        .cli(&["guest", "kill", "pve-1/outer"])
        .assert_exit(4)
        .assert_stderr_contains(&["only display it"]);
}

fn unprivileged_agent_lists_libvirt_but_not_docker(host: &Host) {
    host.wait_for_guest("libvirt", "one", is_running);
    let docker = until(
        "it is counted",
        LATER,
        || engine_status(host, "docker"),
        |docker| docker["running"] == 1,
    );
    assert_eq!(docker["health"], "denied");
    host.cli(&["guest", "list"])
        .assert_exit(0)
        .assert_stderr_contains(&["`list = [\"docker\"]` in [guests] of /etc/peerage/helper.toml"]);
    host.cli(&["guest", "pause", "pve-1/libvirt:one"])
        .assert_exit(4)
        .assert_stderr_contains(&["`power = [\"libvirt\"]`"]);
}

fn hung_daemons_do_not_delay_other_engines(host: &Host) {
    host.shell("pkill -STOP qemu-system; pkill -STOP -x dockerd");
    wait_for_health(host, "docker", "hung");
    assert!(is_running(&host.find_guest("libvirt", "one")), "a QEMU that hangs hides nothing");
    host.shell("pkill -STOP -x libvirtd");
    wait_for_health(host, "libvirt", "hung");
    host.shell("podman pause one");
    host.wait_for_guest("podman", "one", |guest| guest["state"] == "paused");
    host.wait_for_guest("docker", "one", |guest| {
        guest["state"] == "running" && guest["age_s"].as_f64() >= Some(5.0)
    });
    host.shell("podman unpause one; pkill -CONT -x 'dockerd|libvirtd|qemu-system.*'");
    host.wait_for_guest("docker", "one", is_running);
    host.wait_for_guest("libvirt", "one", is_running);
}

fn stopped_dockerd_is_not_reactivated(host: &Host) {
    host.shell(
        "docker run -d --stop-timeout 2 --name slow box sleep 999; systemctl stop docker.service",
    );
    let absent = wait_for_health(host, "docker", "absent");
    assert_eq!(absent["message"], "docker.service is not running");
    host.wait_for_guest("docker", "one", |guest| {
        guest["state"] == "unknown" && guest["age_s"].as_f64() >= Some(5.0)
    });
    assert_eq!(
        host.run(&["systemctl", "is-active", "docker.service", "docker.socket"]).stdout,
        "inactive\nactive\n"
    );
    host.shell("systemctl start docker.service");
    host.wait_for_guest("docker", "one", |guest| {
        guest["state"] == "stopped" && guest["age_s"].is_null()
    });
}

fn a_vm_that_ignores_the_stop_is_not_killed(host: &Host) {
    let stop = |guest| host.cli(&["guest", "stop", guest, "--timeout", "2s"]);
    stop("pve-1/libvirt:one").assert_exit(1).assert_stderr_contains(&[
        "still running",
        "it was not forced",
        "peerage guest kill",
    ]);
    assert_eq!(host.shell("virsh domstate one"), "running");
    host.cli(&["guest", "kill", "pve-1/libvirt:one"]).assert_exit(0);
    assert_eq!(host.shell("virsh domstate one"), "shut off");

    host.cli(&["guest", "start", "pve-1/slow"]).assert_exit(0);
    host.cli(&["guest", "restart", "pve-1/slow"])
        .assert_exit(0)
        .assert_stderr_contains(&["so docker killed it"]);
    stop("pve-1/slow").assert_exit(0).assert_stderr_contains(&["so docker killed it"]);
}

fn unit_managed_container_is_stopped_via_unit(host: &Host) {
    // The unit removes its container itself on stop, as units generated by Podman's Quadlet do.
    // With a plain `podman stop`, systemd would kill the cleanup process, and the container could
    // stay in the state "removing" forever.
    let unit = "[Service]\nEnvironment=PODMAN_SYSTEMD_UNIT=%n\nRestart=always\nType=notify\nNotifyAccess=all\n\
                ExecStart=/usr/bin/podman run -d --rm --replace --sdnotify=conmon --cgroups=no-conmon --name app box /sbin/init\n\
                KillMode=mixed\nSuccessExitStatus=137\nExecStop=/usr/bin/podman rm --force --ignore app\n\
                ExecStopPost=-/usr/bin/podman rm --force --ignore app\n";
    fs::write(host.path("/etc/systemd/system/app.service"), unit).unwrap();
    host.shell("systemctl daemon-reload; systemctl start app");
    host.shell("podman run -d --name liar --label PODMAN_SYSTEMD_UNIT=dbus.service box /sbin/init");
    host.wait_for_guest("podman", "liar", is_running);
    assert_eq!(
        host.wait_for_guest("podman", "app", is_running)["managed_by"]["name"],
        "app.service"
    );
    let states = || host.run(&["systemctl", "is-active", "app", "dbus"]).stdout;

    host.cli(&["guest", "stop", "pve-1/app", "pve-1/liar"]).assert_exit(0);
    assert_eq!(states(), "inactive\nactive\n");

    host.shell("systemctl restart peerage");
    host.wait_for_guest("podman", "app", |guest| guest["state"] == "stopped");
    host.cli(&["guest", "start", "pve-1/app"]).assert_exit(0);
    assert_eq!(states(), "active\nactive\n");
}

mod long {
    use super::*;

    /// The command runs in a transient unit, whose arguments systemd expands.
    #[test]
    fn description_of_a_snapshot_reaches_qm_unchanged() {
        let Some(kit) = HostKit::detect() else { return };
        let site = Site::with_cluster(&kit, 1);
        let host = &site[0];
        host.shell(
            r#"mkdir -p /etc/pve/nodes/a/qemu-server && cd /etc/pve && ln -s nodes/a local && : >.rrd &&
            echo 'name: db' >local/qemu-server/100.conf &&
            echo '{"ids": {"100": {"node": "a", "type": "qemu"}}}' >.vmlist &&
            printf '#!/bin/sh\nprintf "%%s|" "$@" >/srv/arguments\n' >/usr/sbin/qm && chmod +x /usr/sbin/qm &&
            printf "[snapshots]\n[guests]\npower = ['pve']\n" >>/etc/peerage/helper.toml &&
            systemctl restart peerage"#,
        );
        host.wait_for_guest("pve", "db", Value::is_object);

        let option = "--description=5$ $$ $PATH ${PATH} %n 100%";
        host.cli(&["guest", "snapshot", "add", "pve-1/db", "one", option]).assert_exit(0);

        assert_eq!(host.shell("cat /srv/arguments"), format!("snapshot|100|one|{option}|"));
    }

    #[test]
    fn engine_failures_are_reported_and_recover() {
        let Some(kit) = HostKit::with_engines() else { return };
        let site = Site::with_cluster(&kit, 1);
        let host = &site[0];
        [DOCKER, PODMAN, LIBVIRT]
            .iter()
            .for_each(|engine| drop(host.run_engine_command(engine.create)));
        unprivileged_agent_lists_libvirt_but_not_docker(host);
        host.allow_guest_control();
        host.wait_for_guest("docker", "one", is_running);
        hung_daemons_do_not_delay_other_engines(host);
        stopped_dockerd_is_not_reactivated(host);
        a_vm_that_ignores_the_stop_is_not_killed(host);
        unit_managed_container_is_stopped_via_unit(host);
    }

    /// Monitoring guests must not keep socket-activated engine daemons running, or start them again.
    /// With `PEERAGE_TESTS_SOAK=600`, the test observes this for ten minutes.
    #[test]
    fn idle_engines_exit_and_are_not_reactivated() {
        let Some(kit) = HostKit::with_engines() else { return };
        let site = Site::with_cluster(&kit, 1);
        let host = &site[0];
        host.shell(
            "echo 'LIBVIRTD_ARGS=\"--timeout 3\"' >/etc/default/libvirtd; systemctl restart libvirtd",
        );
        host.allow_guest_control();
        host.run_engine_command(PODMAN.create);
        host.wait_for_guest("podman", "one", is_running);
        let daemons = "libvirtd.service podman.service lxd.service";
        let states = || host.run(&["sh", "-c", &format!("systemctl is-active {daemons}")]).stdout;
        until("all have ended", LATER, states, |states| states == "inactive\n".repeat(3).as_str());
        let starts =
            || host.shell(&format!("systemctl show -p InactiveExitTimestampMonotonic {daemons}"));
        let before = starts();

        // Sleep, because the test asserts that nothing happens.
        thread::sleep(soak_duration(Duration::from_secs(12), Duration::from_secs(600)));

        assert!(
            is_running(&host.find_guest("podman", "one"))
                && engine_status(host, "libvirt")["health"] == "ok"
        );
        assert_eq!(starts(), before);
        host.run_engine_command(LIBVIRT.create);
        host.wait_for_guest("libvirt", "one", is_running);
    }
}
