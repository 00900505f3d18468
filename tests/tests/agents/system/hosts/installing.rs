//! Installing the package and joining a cluster.

use std::fs;
use std::thread;

use peerage_tests::fleet::DATA_CENTER;
use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::{LATER, SOON, until};
use serde_json::json;

/// Command prefix that runs a program as the unprivileged user `nobody`.
const NOBODY: &str = "setpriv --reuid=65534 --regid=65534";

#[test]
fn package_starts_agent_with_correct_permissions() {
    let Some(kit) = HostKit::detect() else { return };
    let site = Site::booted(&kit, 1);
    let host = &site[0];
    host.install();
    host.wait_ready();

    let unit = ["ActiveState", "SubState", "UnitFileState", "User"].map(|p| host.unit_property(p));
    assert_eq!(unit, ["active", "running", "enabled", "peerage"]);
    assert_ne!(host.shell("id -u peerage"), "0");
    assert_eq!(mode_and_owner(host, "/run/peerage/peerage.sock"), "666 peerage:peerage");
    assert_eq!(mode_and_owner(host, "/run/peerage"), "755 peerage:peerage");
    assert_eq!(mode_and_owner(host, "/var/lib/peerage"), "700 peerage:peerage");
    assert_eq!(mode_and_owner(host, "/etc/peerage/peerage.toml"), "644 root:root");
    assert_eq!(host.unit_property("StatusText"), "standalone");
    assert_eq!(host.shell("systemctl --failed --plain --no-legend"), "");

    // Every local user can read. Only root and the `peerage` group can write.
    let as_nobody = |groups: &str, command: &str| {
        host.run(&["sh", "-c", &format!("{NOBODY} {groups} peerage {command}")])
    };
    as_nobody("--clear-groups", "status").assert_exit(0);
    as_nobody("--clear-groups", "create mine").assert_exit(4).assert_stderr_contains(&["peerage"]);
    let group = format!("--groups={}", host.shell("getent group peerage | cut -d: -f3"));
    as_nobody(&group, &format!("create {DATA_CENTER}")).assert_exit(0);
    assert_eq!(host.state_of("pve-1"), "alive");
    let status = || host.unit_property("StatusText");
    until("systemd shows how it stands", LATER, status, |text| text.contains(DATA_CENTER));
}

/// Returns the mode and owner of a file.
fn mode_and_owner(host: &Host, path: &str) -> String {
    host.shell(&format!("stat --format='%a %U:%G' {path}"))
}

mod long {
    use super::*;

    #[test]
    fn ten_hosts_join_by_stdin_or_token_file() {
        let Some(kit) = HostKit::detect() else { return };
        let site = Site::booted(&kit, 10);
        site.for_each_parallel(Host::install);
        let (founder, lonely) = (&site[0], &site[9]);
        founder.cli(&["create", DATA_CENTER]).assert_exit(0);
        let token = founder.cli(&["invite", "--uses", "9"]).assert_exit(0).stdout;

        // Eight hosts join concurrently, passing the token on stdin as `invite` advises, so that other
        // users cannot see it.
        thread::scope(|scope| {
            for host in &site[1..9] {
                let token = token.trim();
                scope.spawn(move || {
                    let joined = host
                        .run_with_stdin(&["peerage", "join", "-", "--yes"], token)
                        .assert_exit(0);
                    joined.assert_stderr_contains(&[host.name(), DATA_CENTER]);
                });
            }
        });

        // The last host joins through a token file, as with a provisioning tool. The file is invalid at
        // first.
        fs::write(lonely.path("/etc/peerage/join"), "peerage1-nonsense\n").unwrap();
        lonely.shell("chown root:peerage /etc/peerage/join && chmod 640 /etc/peerage/join");
        lonely.shell("echo 'join_file = \"/etc/peerage/join\"' >>/etc/peerage/peerage.toml");
        lonely.shell("systemctl restart peerage");
        let warnings = || lonely.journal(&["--priority=warning"]);
        let names_the_file = |logged: &String| logged.contains("/etc/peerage/join");
        let logged = until("the journal says why", LATER, warnings, names_the_file);
        assert!(logged.contains("not joined yet"), "{logged}");
        // The agent rereads the file automatically.
        fs::write(lonely.path("/etc/peerage/join"), &token).unwrap();

        site.wait_all_alive();
        lonely.set_fields("storages/nas1", json!({ "server": "10.0.0.9" })).unwrap();
        site.wait_for_fields("storages/nas1", &json!({ "server": "10.0.0.9" }));
        let journal = || founder.journal(&["--priority=info"]);
        let joined = |logged: &String| logged.contains("pve-10 joined, admitted by");
        until("the journal records the join", SOON, journal, joined);
        assert_eq!(founder.journal(&["--priority=err"]), "");
    }
}
