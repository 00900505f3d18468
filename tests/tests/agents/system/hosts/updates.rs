//! Upgrades with the real apt, and a shutdown, on a host under systemd.

use peerage_tests::hosts::{HostKit, Site};
use peerage_tests::wait::{LATER, until};

/// Installs `dbserver` and two applications with version 1 of their library, and offers version 2,
/// which breaks `dbserver`.
const REPOSITORY: &str = r#"set -e; mkdir /srv/repo; cd /srv/repo
    build() {
        mkdir -p tree/DEBIAN
        printf 'Package: %s\nVersion: %s\nArchitecture: all\nMaintainer: peerage\nDescription: a test\n%s\n' "$@" >tree/DEBIAN/control
        dpkg-deb -Znone --build tree "$1$2.deb"
    }
    build libdb 1 ''; build dbserver 1 'Depends: libdb (= 1)'; build app 1 'Depends: libdb'; build web 1 'Depends: libdb'
    dpkg --install ./*.deb; build libdb 2 'Breaks: dbserver'
    { dpkg-deb --field libdb2.deb; echo 'Filename: ./libdb2.deb'; stat -c 'Size: %s' libdb2.deb; sha256sum libdb2.deb | sed 's/ .*//; s/^/SHA256: /'; } >Packages
    rm -f /etc/apt/sources.list.d/*; echo 'deb [trusted=yes] copy:/srv/repo ./' >/etc/apt/sources.list
    peerage helper allow updates"#;

/// Holds the lock of the package lists, as apt-daily does, until `/srv/locked` is removed.
const HOLD_LOCK: &str = r#"systemd-run perl -e 'open F, ">/var/lib/apt/lists/lock"; $lock = pack("s x62", 1); fcntl F, 6, $lock or die;
        open G, ">/srv/locked"; sleep 1 while -e "/srv/locked"'
    until test -e /srv/locked; do sleep 0.1; done"#;

#[test]
fn upgrade_waits_for_a_lock_removes_nothing_unasked_and_needs_every_repository() {
    let Some(kit) = HostKit::detect() else { return };
    let site = Site::with_cluster(&kit, 1);
    let host = &site[0];
    let updates = || host.cli(&["updates", "pve-1", "--json"]).assert_exit(0).json();
    let has_dbserver = || {
        host.shell("dpkg-query --show --showformat='${db:Status-Status}' dbserver || true")
            == "installed"
    };
    host.shell(REPOSITORY);

    host.shell(HOLD_LOCK);
    host.cli(&["rollout", "refresh", "--detach"]).assert_exit(0);
    let output = || host.shell("journalctl --quiet -t peerage-rollout");
    until("apt meets the lock", LATER, output, |it| it.contains("Could not get lock"));
    host.shell("rm /srv/locked");
    host.cli(&["rollout", "status", "--follow"]).assert_exit(0);

    assert_eq!(updates()["removals"][0]["name"], "dbserver");
    for (words, code) in [(&["--dry-run"][..], 0), (&[], 1), (&["--drain"], 1)] {
        let output = host.cli(&[&["rollout", "upgrade"], words].concat()).assert_exit(code).stdout;
        assert!(output.contains("would remove dbserver"), "{output}");
    }
    host.shell("cp /etc/peerage/helper.toml /srv; sed -i 's/dist-upgrade/& --verbose-versions/' /etc/peerage/helper.toml");
    let edited = host.cli(&["rollout", "upgrade"]).assert_exit(1).stdout;
    assert!(edited.contains("remove is disabled") && has_dbserver(), "{edited}");
    host.shell("cp /srv/helper.toml /etc/peerage");
    host.cli(&["rollout", "upgrade", "--allow-removals"]).assert_exit(0);
    assert!(updates()["pending"] == 0 && !has_dbserver());

    host.shell("touch -d -3days /var/lib/apt/lists; rm -r /var/lib/peerage-updates");
    host.shell("echo >>/srv/repo/Packages; echo 'deb [trusted=yes] copy:/srv/gone ./' >>/etc/apt/sources.list");
    host.cli(&["rollout", "refresh"]).assert_exit(1);
    let stale = updates();
    assert!(stale["pending"].is_null() && stale["lists_age_s"].as_u64() > Some(86_400), "{stale}");
    assert!(stale["message"].as_str().unwrap().contains("/srv/gone"), "{stale}");
}

/// The flag that stays is from <https://github.com/rpm-software-management/dnf5/issues/1184>.
#[test]
fn node_reboots_once_and_leaves_maintenance_after_a_shutdown() {
    let Some(kit) = HostKit::detect() else { return };
    let mut site = Site::with_cluster(&kit, 1);
    let host = &mut site[0];
    host.shell(
        "peerage helper allow updates; echo \"nothing = ['true']\" >>/etc/peerage/helper.toml",
    );
    host.shell(
        "echo 'f /run/reboot-required' >/etc/tmpfiles.d/flag.conf; touch /run/reboot-required",
    );
    // The container then exits as after a power-off, and the test can start it again.
    host.shell("sed -i 's/\"poweroff\"/\"reboot\"/' /etc/peerage/helper.toml");
    for (command, message) in
        [("rollout nothing --reboot", "rebooted"), ("node shutdown pve-1", "the host is back")]
    {
        host.shell(&format!("peerage {command} --detach"));
        let mut boots = 0;
        let status = || {
            boots += usize::from(host.boot_if_rebooting());
            host.client().get("rollout").unwrap_or_default()
        };
        until(command, 2 * LATER, status, |it| {
            it["state"] == "done" && it["steps"][0]["message"] == message
        });
        assert_eq!(boots, 1);
        assert!(host.client().get("members").unwrap()[0]["maintenance"].is_null());
    }
}
