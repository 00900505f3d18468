//! Certificates under the packaged units: the agent is unprivileged, and the helper does only what
//! its allowlist permits.

use std::fs;

use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::{LATER, until};

const FOLDER: &str = "[[folder]]\npath = '/etc/app'\nsecrets = true\n";

const RELOAD: &str = "[command.reload-app]\nrun = ['systemctl', 'reload', 'app']\n";

/// Shell loop that continuously records the group and mode of every private key file, including
/// those of incomplete versions.
const WATCH: &str = r"while :; do
    find /etc/app \( -name '*privkey*' -o -name '*combined*' \) -printf '%g %m\n' >>/run/modes 2>/dev/null
done";

#[test]
fn deploy_respects_allowlist_and_keeps_key_private() {
    let Some(kit) = HostKit::detect() else { return };
    let site = Site::with_cluster(&kit, 1);
    let host = &site[0];
    host.shell("mkdir /etc/app && peerage ca init --permit example.org");
    host.shell(
        "systemd-run --unit=app --property='ExecReload=/bin/touch /run/reloaded' sleep infinity",
    );
    fs::write(host.path("/etc/watch"), WATCH).expect("root can write it");
    host.shell("systemd-run --unit=watch sh /etc/watch");
    write_allowlist(host, FOLDER);

    let add =
        "peerage cert add app app.example.org --ca internal --detach reload=reload-app retry=1";
    let shown = || host.cli(&["cert", "show", "app", "--json"]).stdout;
    host.shell(&format!("{add} folder=/etc/other"));
    until("the folder is refused", LATER, shown, |it| {
        it.contains("writing /etc/other/current is not allowed")
    });
    host.shell(&format!("{add} folder=/etc/app/tls"));
    until("the unit is refused", LATER, shown, |it| {
        it.contains("the command reload-app is not allowed")
    });
    host.shell("test ! -e /etc/other; test ! -e /run/reloaded");

    write_allowlist(host, &format!("{FOLDER}{RELOAD}"));
    host.shell(&format!("{add} folder=/etc/app/tls group=www-data mode=0640"));
    let state = || {
        shell_output(host, "ls /run/reloaded; stat -c '%U %G %a' /etc/app/tls/current/privkey.pem")
    };
    until("it is deployed", LATER, state, |it| it == "/run/reloaded\nroot www-data 640\n");
    host.shell("peerage ca export >/run/ca.pem");
    host.shell("openssl verify -CAfile /run/ca.pem /etc/app/tls/current/cert.pem");
    let reads = |user: &str| {
        let as_user = format!("setpriv --reuid={user} --regid={user} --clear-groups");
        shell_output(host, &format!("{as_user} cat /etc/app/tls/current/privkey.pem"))
            .contains("KEY-----")
    };
    assert!(reads("www-data") && !reads("peerage"));

    let leaf = || host.shell("cat /etc/app/tls/current/cert.pem");
    for _ in 0..5 {
        let old = leaf();
        host.shell("peerage cert renew app");
        until("the new one is deployed", LATER, leaf, |new| *new != old);
    }
    until(
        "two versions stay",
        LATER,
        || host.shell("ls -A /etc/app/tls"),
        |it| it.lines().count() == 3,
    );
    let modes = host.shell("systemctl stop watch; sort -u /run/modes");
    let is_closed = |seen: &str| seen.ends_with(" 600") || seen == "www-data 640";
    assert!(modes.contains("640") && modes.lines().all(is_closed), "{modes}");
    let journal = host.shell("journalctl --no-pager --output=cat --unit='peerage*'");
    assert!(
        journal.contains("deployed the certificate") && !journal.contains("KEY-----"),
        "{journal}"
    );
}

#[test]
fn a_dns_hook_reaches_the_network_from_the_sandbox() {
    let Some(kit) = HostKit::detect() else { return };
    let site = Site::with_cluster(&kit, 1);
    let host = &site[0];
    let provider =
        "dns_xx_add() { : >$HTTP_HEADER && : </dev/tcp/127.0.0.1/8053 && echo $1 >/run/added; }";
    fs::write(host.path("/etc/dns_xx.sh"), provider).expect("root can write it");
    write_allowlist(host, "[dns.xx]\nstyle = 'acme.sh'\nrun = ['/etc/dns_xx.sh']\n");
    host.shell(
        "systemd-run --unit=api systemd-socket-activate --listen=127.0.0.1:8053 --accept /bin/true",
    );
    host.shell("peerage acme plugin add xx exec run=xx alias=example.org self-check-timeout=0 resolvers=127.0.0.1:53");

    // Only check that the hook ran. The plugin test itself fails, because there is no name server
    // here.
    let added = || {
        shell_output(host, "peerage acme plugin test xx example.org; sed 's/^/hook: /' /run/added")
    };
    until("the hook has run", LATER, added, |it| it.contains("hook: _acme-challenge.example.org"));
}

fn write_allowlist(host: &Host, list: &str) {
    fs::write(host.path("/etc/peerage/helper.toml"), list).expect("root can write it");
}

/// Runs a shell command and returns its stdout and stderr, regardless of exit status.
fn shell_output(host: &Host, line: &str) -> String {
    host.run(&["sh", "-c", &format!("exec 2>&1; {line}")]).stdout
}

mod long {
    use super::*;

    #[test]
    fn port_80_needs_allowlist_and_is_held_only_briefly() {
        let Some(kit) = HostKit::detect() else { return };
        let site = Site::with_cluster(&kit, 1);
        let host = &site[0];
        host.shell("peerage acme plugin add own standalone self-check-timeout=2");
        let test = "peerage acme plugin test own 127.0.0.1 --json";
        let refused = shell_output(host, test);
        assert!(refused.contains("[http-01]"), "{refused}");

        write_allowlist(host, "[http-01]\n");
        host.shell(test);
        // Look for a socket on port 80 (hex 0050) in the state LISTEN (0A). See proc_net(5).
        let listeners =
            || shell_output(host, "grep -hs ':0050 0*:0000 0A' /proc/net/tcp /proc/net/tcp6");
        until("the port is free again", LATER, listeners, String::is_empty);

        host.shell("systemd-run --unit=web systemd-socket-activate --listen=80 --accept /bin/true");
        until("a web server has the port", LATER, listeners, |output| !output.is_empty());
        let refused = shell_output(host, test);
        assert!(refused.contains("port 80 is in use"), "{refused}");
    }
}
