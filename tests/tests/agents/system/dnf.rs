//! Upgrades with the real dnf, whose database and repositories are in a mount namespace.

use std::fs;
use std::process::Command;

use peerage_tests::helper::HelperProcess;
use peerage_tests::private_mounts::binary_with_mounts;
use peerage_tests::{Fleet, ProcessOutput, require_programs};

/// Builds packages without files: `old` and `tool`, then `new`, which obsoletes `old`, and `tool` 2.
const BUILD: &str = r#"build() {
        printf 'Name: %s\nVersion: %s\nRelease: 1\nSummary: a test\nLicense: none\nBuildArch: noarch\n%s\n%%description\n%%files\n' "$2" "$3" "$4" >spec
        rpmbuild --quiet -bb --dbpath "$PWD/db" --define "_topdir $PWD/build" --define "_rpmdir $PWD/$1" spec
    }
    build installed old 1; build installed tool 1; build repo tool 2; build repo new 1 'Obsoletes: old'
    createrepo_c --quiet repo; mkdir upper work"#;

/// Without dpkg's database, the helper takes this for a host with dnf.
const HOST: &str = r#"for it in /var/lib /var/cache /var/log /run; do mount -t tmpfs none $it; done
    mount -t overlay none -o lowerdir=/etc,upperdir=upper,workdir=work /etc
    mkdir -p /etc/rpm /etc/dnf; echo '%_dbpath /var/lib/rpm' >/etc/rpm/macros
    printf '[main]\ngpgcheck=0\nreposdir=/none\nskip_if_unavailable=True\n[vendor]\nbaseurl=file://%s/repo\n' "$PWD" >/etc/dnf/dnf.conf
    mkdir -p /etc/dnf/vars; echo 1 >/etc/dnf/vars/releasever
    rpm --install installed/noarch/*.rpm"#;

const ALLOWLIST: &str = "[updates]\nupgrade = ['sh', '-c', 'dnf --assumeyes --refresh upgrade']";

#[test]
fn replacement_needs_permission_and_a_missing_repository_is_a_failure() {
    require_programs(&["dnf", "createrepo_c", "rpmbuild"]);
    let (fleet, folder) = (Fleet::create(1), tempfile::tempdir().unwrap());
    ProcessOutput::run(Command::new("sh").args(["-ec", BUILD]).current_dir(&folder), "")
        .assert_exit(0);
    let (agent, binary) = (&fleet[0], binary_with_mounts(folder.path(), "helper", HOST));
    let _helper = HelperProcess::start_binary(&binary, None, agent, ALLOWLIST);
    let updates = || agent.run_cli(&["updates", "pve-1", "--json"]).assert_exit(0).json();

    let refused = agent.run_cli(&["rollout", "upgrade"]).assert_exit(1).stdout;
    assert!(refused.contains("the upgrade would remove old"), "{refused}");
    let listed = updates();
    assert!(listed["pending"] == 2 && listed["removals"][0]["replaced_by"] == "new", "{listed}");
    agent.run_cli(&["rollout", "upgrade", "--allow-removals"]).assert_exit(0);
    assert_eq!(updates()["pending"], 0);

    fs::remove_dir_all(folder.path().join("repo")).unwrap();
    let failed = agent.run_cli(&["rollout", "upgrade"]).assert_exit(1).stdout;
    assert!(failed.contains("could not be refreshed") && failed.contains("vendor"), "{failed}");
    assert!(updates()["pending"].is_null());
}
