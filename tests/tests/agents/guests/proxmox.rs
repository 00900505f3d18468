//! Proxmox VE guests. The files follow pve-cluster's `pmxcfs`, and the mock commands follow
//! qemu-server and pve-container.

use std::fs;
use std::os::unix::fs::symlink;

use peerage_tests::clients::https::request_with_token;
use peerage_tests::programs::dockerd::engines_config;
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{list_guests, run_cli_line, wait_for_guest};

/// The directory `/etc/pve` of one host.
struct EtcPve(TempDir);

impl EtcPve {
    fn new(cluster: &str) -> Self {
        let pve = Self(tempfile::tempdir().unwrap());
        pve.write(".members", &json!({"nodename": "a", "cluster": {"name": "lab"}}).to_string());
        pve.write("pve-root-ca.pem", cluster);
        pve.set_guests(&[]);
        symlink("nodes/a", pve.0.path().join("local")).unwrap();
        pve
    }

    fn write(&self, file: &str, text: &str) {
        let (path, new) = (self.0.path().join(file), self.0.path().join("new"));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&new, text).unwrap();
        fs::rename(new, path).unwrap();
    }

    /// Sets this host's guests: id, type, status in `.rrd`, and configuration.
    fn set_guests(&self, guests: &[(u32, &str, &str, &str)]) {
        let (mut ids, mut rrd) = (json!({}), String::new());
        for (id, kind, status, config) in guests {
            let folder = if *kind == "lxc" { "lxc" } else { "qemu-server" };
            self.write(&format!("nodes/a/{folder}/{id}.conf"), &format!("name: g{id}\n{config}\n"));
            let version =
                config.bytes().fold(1_u32, |hash, it| hash.wrapping_mul(31) ^ u32::from(it));
            ids[id.to_string()] = json!({"node": "a", "type": kind, "version": version});
            rrd += &format!(
                "pve-vm-9.0/{id}:9:g{id}:{status}:0:{}\n",
                peerage_tests::acme::now_ms() / 1000
            );
        }
        self.write(".rrd", &rrd);
        self.write(".vmlist", &json!({"ids": ids}).to_string());
    }

    fn agent(&self, name: &str) -> Agent {
        Agent::new(name).with_config(&engines_config(&[("pve", self.0.path().into())]))
    }
}

#[test]
fn pve_engine_lists_only_the_guests_of_this_host() {
    let pve = tempfile::tempdir().unwrap();
    let write = |file: &str, text: &str| {
        let path = pve.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    };
    let entry = |node, kind| json!({"node": node, "type": kind, "version": 1});
    let ids = json!({"100": entry("a", "qemu"), "101": entry("a", "lxc"), "102": entry("b", "qemu"), "900": entry("a", "qemu")});
    write(".vmlist", &json!({"version": 9, "ids": ids}).to_string());
    write(
        ".rrd",
        "pve2-node/a:9:x\npve2.3-vm/100:77:mail:running:0:1\npve-vm-9.0/101:0:dns:stopped:0:1\n",
    );
    write(
        "nodes/a/qemu-server/100.conf",
        "name: mail\nnet0: virtio=BC:24:11:00:00:01,bridge=vmbr0\ntags: prod;mx\n[old]\nname: x\n",
    );
    write("nodes/a/qemu-server/900.conf", "name: golden\ntemplate: 1\n");
    write("nodes/a/lxc/101.conf", "hostname: dns\nonboot: 1\n");
    write("ha/resources.cfg", "vm: 100\n\tstate started\n");
    symlink("nodes/a", pve.path().join("local")).unwrap();
    let mut agent = Agent::new("pve-1").with_config(&engines_config(&[("pve", pve.path().into())]));
    agent.restart();

    wait_for_guest(&agent, "mail", Value::is_object);

    let summary = |it: &Value| {
        json!([
            it["key"],
            it["kind"],
            it["state"],
            it["macs"],
            it["tags"],
            it["managed_by"]["kind"]
        ])
    };
    assert_eq!(
        list_guests(&agent, "").iter().map(summary).collect::<Value>(),
        json!([
            ["101", "container", "stopped", [], [], "autostart"],
            ["100", "vm", "running", ["bc:24:11:00:00:01"], ["mx", "prod"], "ha"],
        ])
    );
    write(".rrd", "pve2.3-vm/100:77:mail:paused:0:1\n");
    wait_for_guest(&agent, "mail", |mail| mail["state"] == "paused");
}

#[test]
fn vm_halted_by_an_error_keeps_a_drain_incomplete() {
    let pve = EtcPve::new("one");
    pve.set_guests(&[(100, "qemu", "io-error", "")]);
    let fleet = Fleet::create_from_agents(vec![pve.agent("pve-1")]);
    wait_for_guest(&fleet[0], "g100", |vm| vm["engine_state"] == "io-error");

    let drained = run_cli_line(&fleet[0], "node drain pve-1 --yes");

    assert_ne!(drained.code, 0, "{drained:?}");
    drained.assert_stderr_contains(&["g100 is halted (io-error)", "(incomplete)"]);
}

#[test]
fn effects_of_actions_match_what_proxmox_does() {
    let pve = EtcPve::new("one");
    pve.write("ha/resources.cfg", "vm: 100\n\tstate started\n\nvm: 102\n\tstate ignored\n");
    pve.set_guests(&[
        (100, "qemu", "running", ""),
        (101, "lxc", "running", ""),
        (102, "qemu", "running", ""),
    ]);
    let fleet = Fleet::create_from_agents(vec![pve.agent("pve-1")]);
    wait_for_guest(&fleet[0], "g102", |vm| vm["managed_by"].is_null() && vm["state"] == "running");
    let stop_effect = |name| {
        let shown =
            run_cli_line(&fleet[0], &format!("guest show pve-1/{name} --json")).assert_exit(0);
        shown.json()["effects"]["stop"].to_string()
    };

    assert!(stop_effect("g100").contains("kills it if it still runs"), "{}", stop_effect("g100"));
    assert!(stop_effect("g102").contains("does not force it"));
    run_cli_line(&fleet[0], "guest pause pve-1/g101")
        .assert_stderr_contains(&["cannot pause a container"]);
}

#[test]
fn tags_and_permissions_follow_a_migration_within_one_proxmox_cluster() {
    let [from, to, foreign] = ["one", "one", "other"].map(EtcPve::new);
    from.set_guests(&[(100, "qemu", "running", "")]);
    to.set_guests(&[(200, "qemu", "running", "")]);
    foreign.set_guests(&[(100, "qemu", "running", "")]);
    let fleet = Fleet::create_from_agents(vec![
        from.agent("pve-1"),
        to.agent("pve-2"),
        foreign.agent("pve-3"),
    ]);
    until("all are listed", LATER, || list_guests(&fleet[0], "").len(), |count| *count == 3);
    let admin = |line: &str| run_cli_line(&fleet[0], line).assert_exit(0).stdout;
    admin("guest tag pve-1/g100 --add prod");
    admin("user add ada");
    admin("grant add --to user:ada --role GuestOperator --path /nodes/pve-1/guests/pve/100");
    // Guest 200 has never been on pve-1, so this grant gives nothing.
    admin("grant add --to user:ada --role GuestOperator --path /nodes/pve-1/guests/pve/200");
    let token = admin("token create own --user ada --scope all");
    let seen_by_ada = || {
        let (_, reply) = request_with_token(&fleet[0], token.trim(), "GET /api/v1/guests", "");
        let guests: Vec<Value> =
            serde_json::from_str(reply.split_once("\r\n\r\n").unwrap().1).unwrap();
        Value::from_iter(guests.iter().map(|it| json!([it["node"], it["key"], it["tags"]])))
    };
    assert_eq!(seen_by_ada(), json!([["pve-1", "100", ["prod"]]]));

    from.set_guests(&[]);
    to.set_guests(&[(100, "qemu", "running", ""), (200, "qemu", "running", "")]);

    until("ada sees it there", LATER, seen_by_ada, |seen| {
        *seen == json!([["pve-2", "100", ["prod"]]])
    });
    assert_eq!(list_guests(&fleet[0], "tag:prod").len(), 1);
    admin("guest tag pve-2/g100 --remove prod");
    assert_eq!(list_guests(&fleet[0], "tag:prod").len(), 0);

    // The administrator of its former node cannot hand out rights on it.
    admin("user add bob");
    admin("grant add --to user:bob --role Administrator --path /nodes/pve-1");
    let token = admin("token create bobs --user bob --scope Administrator@/nodes/pve-1");
    let grant_on = |vmid: u32| {
        let path = format!("/nodes/pve-1/guests/pve/{vmid}");
        let body = json!({"to": "user:bob", "role": "GuestOperator", "path": path}).to_string();
        request_with_token(&fleet[0], token.trim(), "POST /api/v1/access/grants", &body).0
    };
    assert_eq!((grant_on(100), grant_on(200)), (403, 200));
}

#[test]
fn new_guest_with_the_same_vmid_inherits_only_the_deny_rules() {
    let [from, to] = ["one", "one"].map(EtcPve::new);
    let nic = |number: u16| {
        format!("net0: name=eth0,hwaddr=BC:24:11:00:{:02X}:{:02X}", number >> 8, number & 255)
    };
    let (old, new) = (nic(0), nic(1));
    let mut fleet = Fleet::create_from_agents(vec![from.agent("pve-1"), to.agent("pve-2")]);
    let admin = |agent: &Agent, line: &str| run_cli_line(agent, line).assert_exit(0).stdout;
    admin(&fleet[0], "user add ada");
    for rule in ["100", "100 --deny", "101", "102"] {
        admin(
            &fleet[0],
            &format!(
                "grant add --to user:ada --role GuestOperator --path /nodes/pve-1/guests/pve/{rule}"
            ),
        );
    }
    let mut replacements = 2..;
    let replace_on_one_node = || {
        let newest = nic(replacements.next().unwrap());
        from.set_guests(&[
            (100, "lxc", "running", &old),
            (101, "lxc", "running", &old),
            (102, "lxc", "running", &newest),
        ]);
        admin(&fleet[0], "grant list")
    };
    until("the grant on 102 ends", LATER, replace_on_one_node, |grants| {
        !grants.contains("pve/102")
    });
    fleet.wait_converged();

    // 101 migrates, and 100 is destroyed. Its successor gets a grant before an agent has seen it.
    fleet[0].kill();
    admin(&fleet[1], "grant add --to user:ada --role Auditor --path /nodes/pve-2/guests/pve/100");
    to.set_guests(&[(100, "lxc", "running", &new), (101, "lxc", "running", &old)]);
    let task =
        crate::monitor::tasks::wait_for_task(&fleet[1], "--action grant.remove --on pve-2", "ok");
    assert_eq!(task["target"], "user:ada GuestOperator /nodes/pve-1/guests/pve/100");
    assert_eq!(admin(&fleet[1], "grant list").matches("/guests/pve/").count(), 3);
}

#[cfg(feature = "system")]
mod system {
    mod migration;

    use std::os::unix::fs::PermissionsExt;
    use std::time::{Duration, Instant};

    use peerage_tests::acme::private_host;
    use peerage_tests::helper::{HelperHost, HelperProcess};

    use super::*;

    /// A mock of `qm` and `pct`. A VM is a process with a pid file, which ends when the file is gone.
    /// `reboot` returns once the VM is off, and it starts later (`vm_reboot` in `QemuServer.pm`).
    const MOCK: &str = r#"#!/bin/sh
echo "${0##*/} $*" >>/run/commands
file=/run/qemu-server/$2.pid
start() { sh -c "echo \$\$ >$file; while [ \"\$(cat $file)\" = \$\$ ] && kill -0 $PPID; do sleep 0.1; done"; }
case ${0##*/}-$1 in
qm-start) (exec >/dev/null 2>&1; start) & ;;
qm-shutdown) rm $file ;;
qm-snapshot) [ $3 != full ] || { echo 'zfs error: out of space'; echo 'snapshot failed' >&2; exit 255; } ;;
qm-reboot) rm $file; (exec >/dev/null 2>&1; sleep 7; start) & ;;
esac
"#;

    #[test]
    fn consoles_use_qm_and_pct() {
        let Some(network) = private_host() else { return };
        let (pve, run) = (EtcPve::new("one"), tempfile::tempdir().unwrap());
        // The container's init is this process, so the container is not isolated.
        let (print, pid) =
            ("echo \"${0##*/} $*\"; test -t 0", format!("echo {}", std::process::id()));
        for (program, script) in [("qm", print), ("pct", print), ("lxc-info", &pid)] {
            fs::write(run.path().join(program), format!("#!/bin/sh\n{script}\n")).unwrap();
            fs::set_permissions(run.path().join(program), fs::Permissions::from_mode(0o755))
                .unwrap();
        }
        pve.set_guests(&[
            (100, "qemu", "running", "serial1: socket"),
            (101, "qemu", "running", "[PENDING]\nserial0: socket"),
            (102, "lxc", "running", ""),
        ]);
        let fleet = Fleet::create_from_agents(vec![pve.agent("pve-1")]);
        wait_for_guest(&fleet[0], "g102", Value::is_object);
        let host = HelperHost { network, folder: run.path().into(), mount_point: "/run".into() };
        let allowlist =
            format!("[consoles]\nengines = ['pve']\n[guests.at]\npve = {:?}\n", pve.0.path());
        let mut helper = HelperProcess::start_on_host(Some(host), &fleet[0], &allowlist);
        helper.restart_with_path("/run:/usr/bin:/bin");

        let cli = |line: &str| run_cli_line(&fleet[0], line);
        assert_eq!(
            cli("guest console pve-1/g100").assert_exit(0).stdout.trim(),
            "qm terminal 100 --escape 0"
        );
        cli("guest console pve-1/g101")
            .assert_exit(4)
            .assert_stderr_contains(&["--serial0 socket"]);
        cli("guest console pve-1/g102")
            .assert_exit(4)
            .assert_stderr_contains(&["it is privileged"]);
        helper.set_allowlist(&(allowlist + "[shell]\n"));
        assert_eq!(cli("guest console pve-1/g102").stdout, "pct enter 102\n");
        assert_eq!(
            cli("guest exec pve-1/g102 ls -l").assert_exit(1).stdout,
            "pct exec 102 -- ls -l\n"
        );
    }

    #[test]
    fn reset_uses_qm_and_refuses_a_container() {
        let Some(network) = private_host() else { return };
        let pve = EtcPve::new("one");
        let run = tempfile::tempdir().unwrap();
        fs::write(run.path().join("qm"), MOCK).unwrap();
        fs::set_permissions(run.path().join("qm"), fs::Permissions::from_mode(0o755)).unwrap();
        pve.set_guests(&[(100, "qemu", "running", ""), (101, "lxc", "running", "")]);
        let agent = pve.agent("pve-1").in_network(&network).args(&["--listen", "127.0.0.1:4747"]);
        let agent = agent.with_mount(run.path(), "/run").env("PATH", "/run:/usr/bin:/bin");
        let agent = &Fleet::create_from_agents(vec![agent])[0];
        wait_for_guest(agent, "g100", Value::is_object);

        run_cli_line(agent, "guest reset g101")
            .assert_exit(4)
            .assert_stderr_contains(&["only VMs"]);
        run_cli_line(agent, "guest reset g100").assert_exit(0);
        assert_eq!(fs::read_to_string(run.path().join("commands")).unwrap(), "qm reset 100\n");
    }

    #[test]
    fn snapshots_are_read_from_the_configuration_and_changed_with_qm() {
        let Some(network) = private_host() else { return };
        let (pve, run) = (EtcPve::new("one"), tempfile::tempdir().unwrap());
        fs::write(run.path().join("qm"), MOCK).unwrap();
        fs::set_permissions(run.path().join("qm"), fs::Permissions::from_mode(0o755)).unwrap();
        let config = "parent: one\n\n[PENDING]\ncores: 2\n\n[special:cloudinit]\n\n[one]\n#why%3A %C3%BC\nsnaptime: 7\n\
            vmstate: local:state\n\n[two]\nparent: one\nsnapstate: delete\n";
        pve.set_guests(&[(100, "qemu", "running", config), (101, "lxc", "running", "")]);
        let agent = &Fleet::create_from_agents(vec![pve.agent("pve-1")])[0];
        wait_for_guest(agent, "g100", Value::is_object);
        let host = HelperHost { network, folder: run.path().into(), mount_point: "/run".into() };
        let allowlist = format!(
            "[snapshots]\n[guests]\npower = ['pve']\n[guests.at]\npve = {:?}\n",
            pve.0.path()
        );
        let mut helper = HelperProcess::start_on_host(Some(host), agent, &allowlist);
        helper.restart_with_path("/run:/usr/bin:/bin");
        let snapshot =
            |arguments: &str| run_cli_line(agent, &format!("guest snapshot {arguments}"));

        let list = snapshot("list pve-1/g100 --json").assert_exit(0).json();
        let all = &list["snapshots"];
        assert_eq!(
            json!([
                list["current"],
                all[0]["description"],
                all[0]["memory"],
                all[0]["time_ms"],
                all[1]["parent"],
                all[2]
            ]),
            json!(["one", "why: ü", true, 7000, "one", null])
        );
        snapshot("rollback pve-1/g100 two --yes")
            .assert_exit(4)
            .assert_stderr_contains(&["has not finished"]);
        snapshot("add pve-1/101 new --memory")
            .assert_exit(4)
            .assert_stderr_contains(&["of a container"]);
        for arguments in [
            "add pve-1/g100 new --memory --description=--force$HOME",
            "rollback pve-1/g100 one --yes",
            "remove pve-1/g100 two --yes",
        ] {
            snapshot(arguments).assert_exit(0);
        }
        assert_eq!(
            fs::read_to_string(run.path().join("commands")).unwrap(),
            "qm snapshot 100 new --description=--force$HOME --vmstate=1\nqm rollback 100 one --start=1\nqm delsnapshot 100 two\n"
        );
        snapshot("add pve-1/g100 full")
            .assert_stderr_contains(&["snapshot failed; zfs error: out of space"]);
    }

    #[test]
    fn power_actions_and_a_drain_use_the_safe_commands_in_startup_order() {
        let Some(network) = private_host() else { return };
        let (pve, run) = (EtcPve::new("one"), tempfile::tempdir().unwrap());
        fs::create_dir(run.path().join("qemu-server")).unwrap();
        for program in ["qm", "pct"] {
            fs::write(run.path().join(program), MOCK).unwrap();
            fs::set_permissions(run.path().join(program), fs::Permissions::from_mode(0o755))
                .unwrap();
        }
        // `.rrd` says "stopped" throughout, as when pvestatd has stalled.
        let vm = |id, config| (id, "qemu", "stopped", config);
        pve.set_guests(&[
            vm(100, "startup: order=2"),
            vm(101, "startup: 1,up=3,down=300"),
            vm(102, ""),
            (103, "lxc", "stopped", ""),
        ]);
        let agent = pve.agent("pve-1").in_network(&network).args(&["--listen", "127.0.0.1:4747"]);
        let fleet = Fleet::create_from_agents(vec![
            agent.with_mount(run.path(), "/run").env("PATH", "/run:/usr/bin:/bin"),
        ]);
        let cli = |line: &str| run_cli_line(&fleet[0], line).assert_exit(0);
        let take_commands = || {
            let commands = fs::read_to_string(run.path().join("commands")).unwrap();
            fs::remove_file(run.path().join("commands")).unwrap();
            commands
        };
        wait_for_guest(&fleet[0], "g103", Value::is_object);
        ["g102", "g100", "g101"]
            .iter()
            .for_each(|name| drop(cli(&format!("guest start pve-1/{name}"))));
        cli("guest restart pve-1/g100");
        assert_eq!(list_guests(&fleet[0], "state:running").len(), 3);
        take_commands();

        cli("node drain pve-1 --yes");
        assert_eq!(
            take_commands(),
            "qm shutdown 102 --timeout 60\nqm shutdown 100 --timeout 60\nqm shutdown 101 --timeout 300\n"
        );
        let begun = Instant::now();
        cli("node resume pve-1");
        assert_eq!(take_commands(), "qm start 101\nqm start 100\nqm start 102\n");
        assert!(begun.elapsed() >= Duration::from_secs(3));

        // A container runs while its monitor holds the command socket.
        let monitor = network.run_inside(|| {
            use std::os::linux::net::SocketAddrExt;
            use std::os::unix::net::{SocketAddr, UnixListener};
            UnixListener::bind_addr(
                &SocketAddr::from_abstract_name("/var/lib/lxc/103/command").unwrap(),
            )
            .unwrap()
        });
        wait_for_guest(&fleet[0], "g103", |it| it["state"] == "running");
        std::thread::scope(|scope| {
            scope.spawn(|| run_cli_line(&fleet[0], "guest restart pve-1/g103 --timeout 200s"));
            let commands = || fs::read_to_string(run.path().join("commands")).unwrap_or_default();
            until("it is shut down", LATER, commands, |it| {
                it == "pct shutdown 103 --timeout 200\n"
            });
            drop(monitor);
            until("it is started", LATER, commands, |it| it.ends_with("pct start 103\n"));
            fleet[0].request_stop();
        });
    }
}
