//! Shells and commands in the containers of real engines, and on their host, from another node.

use peerage_tests::ProcessOutput;
use peerage_tests::clients::terminal::TerminalSession;
use peerage_tests::hosts::{ENGINES, Host, HostKit, Site};
use peerage_tests::wait::{LATER, until};

#[test]
fn every_engine_runs_commands() {
    use_consoles(|_, _, _| {});
}

/// Runs commands in a container of each engine. Calls `check_more` with its host, the other host
/// and the container's name.
fn use_consoles(check_more: fn(&Host, &Host, &str)) {
    let Some(kit) = HostKit::with_engines() else { return };
    let site = Site::with_cluster(&kit, 2);
    let (host, other) = (&site[0], &site[1]);
    host.cli(&["helper", "allow", "guests,consoles", "--yes"]).assert_exit(0);
    let guests = Vec::from_iter(ENGINES.iter().filter(|it| it.name != "libvirt").map(|engine| {
        host.run_engine_command(engine.create);
        running_guest(other, engine.name, engine.guest)
    }));
    for guest in &guests {
        let output = exec(other, guest, "true");
        if guest.contains("lxc") || guest.contains("incus") {
            output.assert_exit(255).assert_stderr_contains(&["it is privileged"]);
        } else {
            output.assert_exit(0);
        }
    }
    containers_that_reach_the_host_are_refused(host, other);

    host.cli(&["helper", "allow", "shell", "--yes"]).assert_exit(0);
    for guest in &guests {
        eprintln!("--- {guest}");
        command_passes_its_streams(other, guest);
        check_more(host, other, guest);
    }
    node_shell_is_outside_the_sandbox(host, other);
    console_ends_with_its_permission_or_its_container(host, other);
}

fn exec(other: &Host, guest: &str, script: &str) -> ProcessOutput {
    other.cli(&["guest", "exec", guest, "--", "sh", "-c", script])
}

/// Waits until a guest is listed as running, and returns its full name.
fn running_guest(other: &Host, engine: &str, name: &str) -> String {
    other.wait_for_guest(engine, name, |it| it["state"] == "running");
    format!("pve-1/{engine}:{name}")
}

fn containers_that_reach_the_host_are_refused(host: &Host, other: &Host) {
    for (engine, unmask) in [
        ("docker", "--security-opt systempaths=unconfined"),
        ("podman", "--security-opt unmask=ALL"),
    ] {
        host.shell(&format!("{engine} volume create -o type=none -o o=bind -o device=/etc etc"));
        for (name, options, reason) in [
            ("socket", "-v /run/docker.sock:/docker.sock", "mounted at /docker.sock"),
            ("volume", "-v etc:/mnt", "mounted at /mnt"),
            ("net", "--network host", "net namespace"),
            ("joined", "--network container:net", "net namespace"),
            ("device", "--device /dev/zero:/dev/extra", "devices"),
            ("caps", "--cap-add SYS_ADMIN", "SYS_ADMIN"),
            ("ipc", "--ipc host", "ipc namespace"),
            ("rule", "--device-cgroup-rule 'b *:* rwm'", "devices"),
            ("unmasked", unmask, "--security-opt"),
            ("plain", "-v data:/mnt --tmpfs /tmp", ""),
        ] {
            host.shell(&format!("{engine} run -d --name {name} {options} box /sbin/init"));
            let output = exec(other, &running_guest(other, engine, name), "true");
            assert!(
                output.stderr.contains(reason) && (output.code == 0) == reason.is_empty(),
                "{engine} {name}: {output:?}"
            );
        }
        host.shell(&format!("{engine} run -d --pid container:plain -v /etc:/host box sleep 999"));
        exec(other, &format!("pve-1/{engine}:plain"), "true")
            .assert_exit(255)
            .assert_stderr_contains(&["mounted at /host"]);
    }
    host.shell("cp -a /srv/box /var/lib/machines/bound; mkdir -p /run/systemd/nspawn; \
        printf '[Files]\\nBindReadOnly=/etc:/tmp/etc\\n' >/run/systemd/nspawn/bound.nspawn; machinectl start bound");
    exec(other, &running_guest(other, "machined", "bound"), "true")
        .assert_exit(255)
        .assert_stderr_contains(&["mounted at /tmp/etc"]);
}

fn command_passes_its_streams(other: &Host, guest: &str) {
    let script = "busybox cat - /etc/os-release; echo err >&2; exit 7";
    let output = other
        .run_with_stdin(&["peerage", "guest", "exec", guest, "sh", "-c", script], "in\n")
        .assert_exit(7);
    assert_eq!((&*output.stdout, &*output.stderr), ("in\nID=box\n", "err\n"));
    exec(other, guest, "kill -9 $$").assert_exit(137);
    // LXD 5.0 reports no exit code while a background process has the output open.
    if !guest.contains("incus") {
        assert_eq!(exec(other, guest, "sleep 600 & echo hi").assert_exit(0).stdout, "hi\n");
    }
    other.shell(&format!("head -c 2000000 /dev/urandom >/run/data; peerage guest exec {guest} -- busybox cat </run/data | cmp - /run/data"));
    let add_tools =
        "for tool in cat chmod mktemp mv rm wc; do busybox ln -sf busybox /bin/$tool; done";
    exec(other, guest, add_tools).assert_exit(0);
    other.shell(&format!("peerage guest copy /bin/true {guest}:/tmp && peerage guest copy {guest}:/tmp/true /run/copy && cmp /bin/true /run/copy"));
    let missing = other.cli(&["guest", "exec", guest, "no-such-program"]);
    assert!(
        [126, 127, 255].contains(&missing.code) && missing.stdout.len() + missing.stderr.len() > 0,
        "{missing:?}"
    );
}

fn shell_is_interactive_and_ends_with_its_client(host: &Host, other: &Host, guest: &str) {
    let attach = || TerminalSession::attach(other.command(&["peerage", "guest", "console", guest]));
    let mut session = attach();
    session
        .expect("# ")
        .type_text("sh -c 'while sleep 0.1; do busybox stty size; done'\r")
        .expect("41 132");
    session.resize(90, 30).expect("30 90").type_text("\x03").expect("# ");
    // Ctrl-P recalls the line, unless the engine holds it back (podman 4208).
    session.type_text("\x10").expect("while sleep").type_text("\x15exit 3\r").expect_exit(3);

    let wait_for_sleepers = |count: &str| {
        until(
            "so many commands run",
            LATER,
            || host.shell("pgrep -cfx '(/bin/)?sleep 777' || true"),
            |it| it == count,
        );
    };
    let mut session = attach();
    session.expect("# ").type_text("/bin/sleep 777\r");
    wait_for_sleepers("1");
    session.type_text("\x1d").expect_exit(0);
    wait_for_sleepers("0");

    // Incus can signal only the command itself.
    let script = if guest.contains("incus") {
        "trap '' HUP; exec /bin/sleep 777"
    } else {
        "(trap '' HUP; /bin/sleep 777); :"
    };
    let mut session = TerminalSession::spawn(
        other.command(&["peerage", "guest", "exec", guest, "sh", "-c", script]),
    );
    wait_for_sleepers("1");
    session.type_text("\x03");
    wait_for_sleepers("0");
}

fn node_shell_is_outside_the_sandbox(host: &Host, other: &Host) {
    let mut session =
        TerminalSession::attach(other.command(&["peerage", "node", "shell", "pve-1"]));
    session.expect("root@pve-1").type_text("touch /usr/x ~/x && systemctl restart peerage-hands && ip link add x0 type bridge && echo $((6 * 7))done\r");
    session.expect("42done").type_text("exit\r").expect_exit(0);
    host.shell("test -e /usr/x -a -e /root/x");
}

fn console_ends_with_its_permission_or_its_container(host: &Host, other: &Host) {
    let attach =
        |guest| TerminalSession::attach(other.command(&["peerage", "guest", "console", guest]));
    let (mut privileged, mut isolated) =
        (attach("pve-1/docker:socket"), attach("pve-1/docker:one"));
    host.cli(&["helper", "deny", "shell"]).assert_exit(0);
    privileged.expect("helper allow shell").expect_exit(4);
    isolated.type_text("echo $((6 * 7))done\r").expect("42done");
    other.cli(&["guest", "kill", "pve-1/docker:one"]).assert_exit(0);
    isolated.expect_exit(137);
    other
        .cli(&["guest", "console", "pve-1/docker:one"])
        .assert_exit(4)
        .assert_stderr_contains(&["peerage guest start"]);
    until(
        "no console's process is left",
        LATER,
        || host.shell("pgrep -af '[@]console' || true"),
        String::is_empty,
    );
}

#[cfg(feature = "system")]
mod long {
    use super::*;

    #[test]
    fn every_engine_runs_interactive_shells() {
        use_consoles(shell_is_interactive_and_ends_with_its_client);
    }
}
