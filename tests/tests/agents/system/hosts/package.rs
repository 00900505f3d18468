//! Upgrading, removing and purging the package.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::{LATER, SOON, until};
use peerage_tests::{ProcessOutput, binary};
use serde_json::json;

use crate::system::versions::old_binary;

/// Package version to upgrade to.
pub(crate) const NEWER: &str = "99.0-1";

#[test]
fn upgrade_keeps_data_and_configuration() {
    upgrade_in_turn(1);
}

fn upgrade_in_turn(hosts: usize) {
    let Some(kit) = HostKit::detect() else { return };
    let site = Site::with_cluster(&kit, hosts);
    let configured = &site[hosts / 2];
    let folder = tempfile::tempdir().unwrap();
    let newer = newer_package(kit.package(), folder.path());
    let before = site[0].cli(&["status", "--json"]).json()["datacenter"].clone();
    // A local configuration change, which the upgrade must preserve.
    configured.shell("echo 'log = \"info,peerage_mesh=debug\"' >>/etc/peerage/peerage.toml");

    for (round, host) in site.iter().enumerate() {
        let ran_before = host.unit_property("MainPID");
        fs::copy(&newer, host.path("/srv/newer.deb")).unwrap();
        host.run(&["dpkg", "--install", "/srv/newer.deb"]).assert_exit(0);
        assert_ne!(host.unit_property("MainPID"), ran_before, "the new binary runs");
        assert_eq!(host.shell("dpkg-query --show --showformat='${Version}' peerage"), NEWER);
        // Writes replicate between hosts with the old and the new version.
        for writer in site.iter() {
            writer.wait_ready();
            let path = format!("round/{round}/{}", writer.name());
            writer.set_fields(&path, json!({ "by": writer.name() })).unwrap();
            site.wait_for_fields(&path, &json!({ "by": writer.name() }));
        }
    }

    site.wait_all_alive();
    assert_eq!(site[0].cli(&["status", "--json"]).json()["datacenter"], before);
    let config = configured.shell("cat /etc/peerage/peerage.toml");
    assert!(config.contains("peerage::mesh=debug"), "{config}");
    assert_eq!(configured.unit_property("NeedDaemonReload"), "no");
}

fn invite_and_join(seed: &Host, host: &Host) {
    let token = seed.cli(&["invite"]).assert_exit(0).stdout;
    host.cli(&["join", token.trim(), "--yes"]).assert_exit(0);
}

/// Installs the package of a released commit, and waits for its agent.
pub(crate) fn install_release(host: &Host, commit: &str) {
    let package = old_binary(commit).with_extension("deb");
    fs::copy(package, host.path("/srv/old.deb")).expect("`tests/run --long` builds the package");
    host.run(&["dpkg", "--install", "/srv/old.deb"]).assert_exit(0);
    host.wait_ready();
}

/// Repackages `package` with a higher version.
pub(crate) fn newer_package(package: &Path, folder: &Path) -> PathBuf {
    repackage(package, folder, NEWER, |_| {})
}

/// Repackages `package` with the latest release and the file layout of version 0.1, in which `peerage.toml`
/// and `hands.toml` are conffiles.
fn version_0_1_package(package: &Path, folder: &Path) -> PathBuf {
    repackage(package, folder, "0.1.0-1", |tree| {
        let binary = old_binary(binary::LATEST_RELEASE);
        fs::copy(binary, tree.join("usr/bin/peerage")).unwrap();
        fs::remove_dir_all(tree.join("usr/share/peerage")).unwrap();
        fs::create_dir_all(tree.join("etc/peerage")).unwrap();
        for name in ["peerage.toml", "hands.toml"] {
            fs::write(tree.join("etc/peerage").join(name), "# Version 0.1\n").unwrap();
        }
        let conffiles = "/etc/peerage/peerage.toml\n/etc/peerage/hands.toml\n";
        fs::write(tree.join("DEBIAN/conffiles"), conffiles).unwrap();
        let postinst = tree.join("DEBIAN/postinst");
        let script = fs::read_to_string(&postinst).unwrap();
        fs::write(postinst, script.replace("in peerage.toml helper.toml;", "in;")).unwrap();
    })
}

/// Extracts `package` into `folder`, applies `edit` to the tree, and rebuilds it as `version`.
fn repackage(package: &Path, folder: &Path, version: &str, edit: impl FnOnce(&Path)) -> PathBuf {
    let (tree, rebuilt) = (folder.join("tree"), folder.join("rebuilt.deb"));
    ProcessOutput::run(Command::new("dpkg-deb").arg("--raw-extract").arg(package).arg(&tree), "")
        .assert_exit(0);
    let control = fs::read_to_string(tree.join("DEBIAN/control")).unwrap();
    let renumbered = control.lines().map(|line| match line.split_once(": ") {
        Some(("Version", _)) => format!("Version: {version}\n"),
        _ => format!("{line}\n"),
    });
    fs::write(tree.join("DEBIAN/control"), renumbered.collect::<String>()).unwrap();
    edit(&tree);
    ProcessOutput::run(
        Command::new("dpkg-deb").args(["-Znone", "--build"]).arg(&tree).arg(&rebuilt),
        "",
    )
    .assert_exit(0);
    rebuilt
}

mod long {
    use super::*;

    #[test]
    fn upgrade_from_0_1_keeps_edited_configuration_files() {
        let Some(kit) = HostKit::detect() else { return };
        let site = Site::booted(&kit, 1);
        let host = &site[0];
        let folder = tempfile::tempdir().unwrap();
        fs::copy(version_0_1_package(kit.package(), folder.path()), host.path("/srv/old.deb"))
            .unwrap();
        host.run(&["dpkg", "--install", "/srv/old.deb"]).assert_exit(0);
        host.wait_ready();
        host.shell("mkdir /etc/a /etc/b && peerage create north");
        host.shell("printf '[[folder]]\\npath = \"/etc/a\"\\n' >>/etc/peerage/hands.toml");
        host.shell("echo 'hands = \"/run/peerage-hands.sock\"' >>/etc/peerage/peerage.toml");
        let write_template = |directory: &str, text: &str| {
            host.shell(&format!(
                "peerage settings set templates/app-{directory} text={text} file=/etc/{directory}/conf"
            ));
            let file = || fs::read_to_string(host.path(&format!("/etc/{directory}/conf"))).ok();
            until("the helper writes the file", LATER, file, |file| file.as_deref() == Some(text));
        };
        write_template("a", "before");

        // dpkg has no terminal here, so a question about a conffile would fail the upgrade.
        host.install();
        host.wait_ready();
        write_template("a", "after");
        host.shell("cd /etc/peerage; ! test -e hands.toml && grep -q '^helper = ' peerage.toml");

        host.shell("printf '[[folder]]\\npath = \"/etc/b\"\\n' >>/etc/peerage/helper.toml");
        write_template("b", "both");
        write_template("a", "both");

        host.run(&["dpkg", "--purge", "peerage"]).assert_exit(0);
        host.shell("! test -e /etc/peerage");
    }

    #[test]
    fn upgrade_is_refused_beside_a_member_older_than_0_4() {
        let Some(kit) = HostKit::detect() else { return };
        let site = Site::booted(&kit, 1);
        let host = &site[0];
        install_release(host, binary::LATEST_RELEASE);
        fs::copy(kit.package(), host.path("/srv/new.deb")).unwrap();
        let members = "#!/bin/sh\ncat <<END\nNAME STATE PATH SEEN VERSION MESSAGE\n\
            a alive self 0.0s 0.3.0\nb alive via a 0.2s 0.3.0\nc removed - - 0.2.0\nd alive direct 0.2s 0.4.0\nEND\n";
        host.shell(
            "systemctl stop peerage peerage-hands.socket peerage-hands; rm /usr/bin/peerage",
        );
        fs::write(host.path("/usr/bin/peerage"), members).unwrap();
        host.shell("chmod +x /usr/bin/peerage");

        host.run(&["dpkg", "--install", "/srv/new.deb"])
            .assert_exit(1)
            .assert_stderr_contains(&["older than 0.4: b\n"]);
        host.shell("PEERAGE_FORCE_UPGRADE=1 dpkg --install /srv/new.deb");
        host.wait_ready();
    }

    #[test]
    fn rolling_upgrade_keeps_data_and_configuration() {
        upgrade_in_turn(3);
    }

    #[test]
    fn remove_keeps_data_and_purge_leaves_only_user() {
        let Some(kit) = HostKit::detect() else { return };
        let site = Site::with_cluster(&kit, 2);
        let (first, second) = (&site[0], &site[1]);
        first.set_fields("storages/nas1", json!({ "server": "10.0.0.9" })).unwrap();
        site.wait_for_fields("storages/nas1", &json!({ "server": "10.0.0.9" }));
        let node = second.cli(&["status", "--json"]).json()["node"]["id"].clone();

        second.run(&["dpkg", "--remove", "peerage"]).assert_exit(0);
        let seen = || first.event_messages("stopped", "pve-2");
        until("the agent stopped gracefully", SOON, seen, |reported| !reported.is_empty());
        second.shell("! test -e /usr/bin/peerage && ! systemctl --quiet is-active peerage");
        second.shell("test -s /var/lib/peerage/journal && test -e /etc/peerage/peerage.toml");

        second.install();
        site.wait_all_alive();
        assert_eq!(second.cli(&["status", "--json"]).json()["node"]["id"], node, "who it was");
        assert_eq!(second.document_fields("storages/nas1"), json!({ "server": "10.0.0.9" }));

        // Create a join token file in the configuration directory. Purging must delete it too, since it
        // is a secret.
        second.shell("touch /etc/peerage/join");
        second.run(&["dpkg", "--purge", "peerage"]).assert_exit(0);
        for gone in ["/var/lib/peerage", "/etc/peerage", "/run/peerage", "/usr/bin/peerage"] {
            assert_eq!(second.run(&["test", "-e", gone]).code, 1, "{gone} is left");
        }
        assert_eq!(second.shell("find /etc/systemd /var/lib/systemd -name '*peerage*'"), "");
        second.shell("getent passwd peerage");
        assert_eq!(second.shell("systemctl --failed --plain --no-legend"), "");

        // After reinstallation the host is a new, standalone node.
        second.install();
        second.wait_ready();
        let status = second.cli(&["status", "--json"]).json();
        assert!(status["datacenter"].is_null() && status["node"]["id"] != node, "{status}");
        first.cli(&["node", "remove", "pve-2"]).assert_exit(0);
        invite_and_join(first, second);
        until(
            "it reads again",
            LATER,
            || second.document_fields("storages/nas1"),
            |read| !read.is_null(),
        );
    }
}
