//! Guests on real engines, with the agent and the helper in their systemd sandboxes.

use std::fs;
use std::thread;
use std::time::Duration;

use peerage_tests::hosts::{ENGINES, Host, Kit, RealEngine, Site};
use peerage_tests::patience::{LATER, until};
use peerage_tests::soak::lasting;
use serde_json::{Value, json};

const DOCKER: RealEngine = ENGINES[0];
const PODMAN: RealEngine = ENGINES[1];
const LIBVIRT: RealEngine = ENGINES[3];

/// Returns the status of an engine on `pve-1`, as seen by `host`.
fn engine(host: &Host, word: &str) -> Value {
    let tree = host.client().get("tree?target=node:pve-1").unwrap_or_default();
    tree[0]["engines"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|it| it["engine"] == word)
        .cloned()
        .unwrap_or_default()
}

#[track_caller]
fn is(host: &Host, word: &str, health: &str) -> Value {
    until(
        &format!("{word} is {health}"),
        LATER,
        || engine(host, word),
        |engine| engine["health"] == health,
    )
}

fn runs(guest: &Value) -> bool {
    guest["state"] == "running" && guest["age_s"].is_null()
}

#[test]
fn the_guests_of_each_engine_are_seen_and_steered_from_another_node() {
    let Some(kit) = Kit::with_engines() else { return };
    let site = Site::founded(&kit, 2);
    let (host, other) = (&site[0], &site[1]);
    host.allow_engines();
    for engine @ RealEngine { word, guest, .. } in ENGINES {
        host.at_engine(engine.make);
        let shown =
            other.shows(word, guest, |guest| runs(guest) && guest["cpu_percent"].is_number());
        let told = format!(
            "{} {}",
            shown["id"].as_str().unwrap(),
            shown["engine_state"].as_str().unwrap()
        );
        assert_eq!(told.to_lowercase(), host.at_engine(engine.told).to_lowercase(), "{shown}");
        assert!(shown["since"].is_string() && shown["memory_bytes"].as_u64() > Some(0), "{shown}");

        // A VM without an operating system ignores shutdown requests.
        let actions: &[_] = match word {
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
            if word != "libvirt" && ["restart", "stop"].contains(action) {
                host.awaits_signals(engine);
            }
            let done = other
                .cli(&["guest", action, &format!("pve-1/{word}:{guest}"), "--json"])
                .exits(0)
                .json();
            assert_eq!((&done["state"], &done["changed"]), (&json!(state), &json!(true)), "{done}");
            assert!(!done["message"].as_str().unwrap().contains("killed"), "{done}");
        }
        host.at_engine(&format!("kill -9 $({})", engine.pid));
        other
            .shows(word, guest, |guest| guest["state"] == "stopped" || guest["state"] == "crashed");
    }
    other
        .cli(&["guest", "start", "pve-1/one"])
        .exits(2)
        .says(&["pve-1/docker:one", "pve-1/lxc:one"]);
    other.cli(&["guest", "start", "pve-1/docker:one"]).exits(0);
    let address = host.shell("docker inspect -f '{{.NetworkSettings.IPAddress}}' one");
    for (what, engine) in [(address.as_str(), "docker"), ("52:54:00:00:00:07", "libvirt")] {
        assert_eq!(
            other.cli(&["who-has", what, "--json"]).exits(0).json()[0]["guest"]["engine"],
            engine
        );
    }
    a_qemu_that_is_a_member_hangs_under_its_host(host, other);
}

/// The QEMU process gets the UUID from which a guest OS would derive the other member's machine ID.
fn a_qemu_that_is_a_member_hangs_under_its_host(host: &Host, other: &Host) {
    let uuid = other.shell("systemd-id128 machine-id --uuid");
    host.shell(&format!(
        "qemu-system-x86_64 -name outer -uuid {uuid} -m 16 -S -display none -daemonize"
    ));
    other.shows("qemu", "outer", |guest| guest["member"] == "pve-2");
    let tree = other.cli(&["tree"]).exits(0).stdout;
    assert!(tree.lines().last().unwrap().starts_with("      └─ pve-2"), "{tree}");
    other.cli(&["guest", "kill", "pve-1/outer"]).exits(4).says(&["only shown"]);
}

#[test]
fn engines_that_refuse_hang_or_stop_are_told_and_heal_alone() {
    let Some(kit) = Kit::with_engines() else { return };
    let site = Site::founded(&kit, 1);
    let host = &site[0];
    [DOCKER, PODMAN, LIBVIRT].iter().for_each(|engine| drop(host.at_engine(engine.make)));
    without_rights_libvirt_is_listed_and_docker_names_the_remedy(host);
    host.allow_engines();
    host.shows("docker", "one", runs);
    daemons_that_hang_delay_no_other_engine(host);
    a_dockerd_that_was_stopped_stays_stopped(host);
    a_vm_that_ignores_the_stop_is_not_killed(host);
    a_container_of_a_unit_is_stopped_through_it(host);
}

fn without_rights_libvirt_is_listed_and_docker_names_the_remedy(host: &Host) {
    host.shows("libvirt", "one", runs);
    let docker =
        until("it is counted", LATER, || engine(host, "docker"), |docker| docker["running"] == 1);
    assert_eq!(docker["health"], "denied");
    host.cli(&["guests"])
        .exits(0)
        .says(&["`list = [\"docker\"]` in [guests] of /etc/peerage/hands.toml"]);
    host.cli(&["guest", "pause", "pve-1/libvirt:one"]).exits(4).says(&["`power = [\"libvirt\"]`"]);
}

fn daemons_that_hang_delay_no_other_engine(host: &Host) {
    host.shell("pkill -STOP qemu-system; pkill -STOP -x dockerd");
    is(host, "docker", "hung");
    assert!(runs(&host.guest("libvirt", "one")), "a QEMU that hangs hides nothing");
    host.shell("pkill -STOP -x libvirtd");
    is(host, "libvirt", "hung");
    host.shell("podman pause one");
    host.shows("podman", "one", |guest| guest["state"] == "paused");
    host.shows("docker", "one", |guest| {
        guest["state"] == "running" && guest["age_s"].as_f64() >= Some(5.0)
    });
    host.shell("podman unpause one; pkill -CONT -x 'dockerd|libvirtd|qemu-system.*'");
    host.shows("docker", "one", runs);
    host.shows("libvirt", "one", runs);
}

fn a_dockerd_that_was_stopped_stays_stopped(host: &Host) {
    host.shell(
        "docker run -d --stop-timeout 2 --name slow box sleep 999; systemctl stop docker.service",
    );
    let absent = is(host, "docker", "absent");
    assert_eq!(absent["message"], "docker.service does not run");
    host.shows("docker", "one", |guest| {
        guest["state"] == "unknown" && guest["age_s"].as_f64() >= Some(5.0)
    });
    assert_eq!(
        host.run(&["systemctl", "is-active", "docker.service", "docker.socket"]).stdout,
        "inactive\nactive\n"
    );
    host.shell("systemctl start docker.service");
    host.shows("docker", "one", |guest| guest["state"] == "stopped" && guest["age_s"].is_null());
}

fn a_vm_that_ignores_the_stop_is_not_killed(host: &Host) {
    let stop = |guest| host.cli(&["guest", "stop", guest, "--timeout", "2s"]);
    stop("pve-1/libvirt:one").exits(1).says(&[
        "still running",
        "nothing has killed it",
        "peerage guest kill",
    ]);
    assert_eq!(host.shell("virsh domstate one"), "running");
    host.cli(&["guest", "kill", "pve-1/libvirt:one"]).exits(0);
    assert_eq!(host.shell("virsh domstate one"), "shut off");

    host.cli(&["guest", "start", "pve-1/slow"]).exits(0);
    host.cli(&["guest", "restart", "pve-1/slow"]).exits(0).says(&["so docker killed it"]);
    stop("pve-1/slow").exits(0).says(&["so docker killed it"]);
}

fn a_container_of_a_unit_is_stopped_through_it(host: &Host) {
    // The unit ends its container as those of Quadlet do. After `podman stop`, systemd kills the
    // process that removes the container, and Podman may show it as "removing" for ever.
    let unit = "[Service]\nEnvironment=PODMAN_SYSTEMD_UNIT=%n\nRestart=always\nType=notify\nNotifyAccess=all\n\
                ExecStart=/usr/bin/podman run -d --rm --replace --sdnotify=conmon --cgroups=no-conmon --name app box /sbin/init\n\
                KillMode=mixed\nSuccessExitStatus=137\nExecStop=/usr/bin/podman rm --force --ignore app\n\
                ExecStopPost=-/usr/bin/podman rm --force --ignore app\n";
    fs::write(host.path("/etc/systemd/system/app.service"), unit).unwrap();
    host.shell("systemctl daemon-reload; systemctl start app");
    host.shell("podman run -d --name liar --label PODMAN_SYSTEMD_UNIT=dbus.service box /sbin/init");
    host.shows("podman", "liar", runs);
    assert_eq!(host.shows("podman", "app", runs)["managed_by"]["name"], "app.service");
    let states = || host.run(&["systemctl", "is-active", "app", "dbus"]).stdout;

    host.cli(&["guest", "stop", "pve-1/app", "pve-1/liar"]).exits(0);
    assert_eq!(states(), "inactive\nactive\n");

    host.shell("systemctl restart peerage");
    host.shows("podman", "app", |guest| guest["state"] == "stopped");
    host.cli(&["guest", "start", "pve-1/app"]).exits(0);
    assert_eq!(states(), "active\nactive\n");
}

/// With `PEERAGE_TESTS_SOAK=600`, observes for ten minutes.
#[test]
fn idle_engines_end_and_are_not_started_again() {
    let Some(kit) = Kit::with_engines() else { return };
    let site = Site::founded(&kit, 1);
    let host = &site[0];
    host.shell(
        "echo 'LIBVIRTD_ARGS=\"--timeout 3\"' >/etc/default/libvirtd; systemctl restart libvirtd",
    );
    host.allow_engines();
    host.at_engine(PODMAN.make);
    host.shows("podman", "one", runs);
    let daemons = "libvirtd.service podman.service lxd.service";
    let states = || host.run(&["sh", "-c", &format!("systemctl is-active {daemons}")]).stdout;
    until("all have ended", LATER, states, |states| states == "inactive\n".repeat(3).as_str());
    let starts =
        || host.shell(&format!("systemctl show -p InactiveExitTimestampMonotonic {daemons}"));
    let before = starts();

    // Sleep, because the test asserts that nothing happens.
    thread::sleep(lasting(Duration::from_secs(12), Duration::from_secs(600)));

    assert!(runs(&host.guest("podman", "one")) && engine(host, "libvirt")["health"] == "ok");
    assert_eq!(starts(), before);
    host.at_engine(LIBVIRT.make);
    host.shows("libvirt", "one", runs);
}
