//! Transient units get their standard streams without `systemd-run --pipe`, which SELinux breaks.

use std::fs;

use peerage_tests::hosts::{Host, HostKit, Site};

/// Makes `systemd-run --pipe` fail, as Fedora's policy does for a service (coreos/bootupd 902).
/// While /srv/prefix exists, it is the script through which each VM worker is run.
pub(crate) fn refuse_pipes_through_dbus(host: &Host) {
    let wrapper = r#"#!/bin/bash
if [[ " $* " = *' --pipe '* ]]; then
    echo 'Failed to start transient service unit: Connection reset by peer' >&2
    exit 1
fi
[ "${!#}" = @vm-worker ] && [ -e /srv/prefix ] || exec /usr/bin/systemd-run "$@"
exec /usr/bin/systemd-run "${@:1:$#-2}" unshare --mount sh -e /srv/prefix "${@: -2}"
"#;
    fs::write(host.path("/usr/local/sbin/systemd-run"), wrapper).unwrap();
    host.shell("chmod +x /usr/local/sbin/systemd-run");
}

#[test]
fn unit_has_the_streams_and_the_exit_code_of_its_caller() {
    let Some(kit) = HostKit::detect() else { return };
    let site = Site::booted(&kit, 1);
    let host = &site[0];
    host.install();
    refuse_pipes_through_dbus(host);

    let script = "id -u; cat; echo problem >&2; exit 7";
    for uid in ["0", "65534"] {
        let command = ["peerage", "@unit", &format!("--uid={uid}"), "--", "sh", "-c", script];
        let output = host.run_with_stdin(&command, "input");
        assert_eq!(output.stdout, format!("{uid}\ninput"));
        assert_eq!((output.stderr.trim(), output.code), ("problem", 7));
    }

    // A migration of Proxmox VE must outlive a helper that no longer reads its output.
    host.shell("peerage @unit -- sh -c 'while echo line; do :; done; touch /run/alive' | true");
    host.shell("test -e /run/alive");

    let missing = host.run(&["peerage", "@unit", "--", "no-such-program"]);
    assert!(missing.code != 0 && missing.stderr.contains("no-such-program"), "{}", missing.stderr);
    assert_ne!(host.run(&["peerage", "@unit", "--property=Wrong=1", "--", "true"]).code, 0);
    assert_eq!(host.shell("ls /run/peerage-units"), "");
}
