//! Alerts and storages on hosts whose disks and mounts fail. Each host is a mount namespace.

use std::fs;

use peerage_tests::helper::HelperProcess;
use peerage_tests::private_mounts::{binary_with_mounts, write_script};
use peerage_tests::wait::{LATER, until};
use peerage_tests::{Agent, Fleet, require_programs};
use serde_json::json;

use crate::monitor::doctor::assert_diagnosed;

/// One disk, and only the programs in `bin` for root. The new root directory has no marks of a
/// container, in which a node would list no disks.
const HOST: &str = "mkdir -p block/sda/device bin; mount --bind block /sys/block
    mount --bind bin /usr/local/sbin; mount -t tmpfs none /run; WRAP='unshare --root /run/root'
    [ ! -e /usr/sbin/smartctl ] || mount -t tmpfs none /usr/sbin
    for it in /*/; do [ $it = /run/ ] || { mkdir -p /run/root$it; mount --rbind $it /run/root$it; }; done";

/// A cluster of one node whose agent and helper both run `setup`.
fn host_with(folder: &std::path::Path, setup: &str, allowlist: &str) -> (Fleet, HelperProcess) {
    let agent = Agent::new("pve-1").with_binary(&binary_with_mounts(folder, "agent", setup));
    let agent = agent.env("PEERAGE_GUESTS", "off");
    let helper = HelperProcess::start_binary(
        &binary_with_mounts(folder, "helper", setup),
        None,
        &agent,
        allowlist,
    );
    (Fleet::create_from_agents(vec![agent]), helper)
}

#[test]
fn disk_alert_outlasts_a_restart_and_an_acknowledgement_ends_when_it_gets_worse() {
    let folder = tempfile::tempdir().unwrap();
    let (mut fleet, _helper) = host_with(folder.path(), HOST, "[disks]");
    assert_diagnosed(&fleet[0], &[], "WARNING", "smartctl is missing on this host");

    // A restart makes the next check run at once.
    let mut check = |smartctl: serde_json::Value, expected: &str| {
        write_script(&folder.path().join("bin/smartctl"), &format!("echo '{smartctl}'"));
        assert!(fleet[0].stop().success());
        fleet[0].restart();
        let state = || {
            fleet[0].client().get("hosts/pve-1?check_disks=true").unwrap();
            let alerts = fleet[0].client().get("hosts/pve-1/alerts").unwrap();
            let alert = alerts.as_array().unwrap().iter().find(|it| it["kind"] == "disk");
            alert.map(|it| {
                format!("{} {} {}", it["level"], it["state"], it["observed"]).replace('"', "")
            })
        };
        until(expected, LATER, state, |state| state.as_deref().unwrap_or_default() == expected);
        if expected == "warning active true" {
            fleet[0].run_cli(&["node", "ack", "pve-1", "/dev/sda"]).assert_exit(0);
        }
    };
    let disk = |passed: bool, sectors: u64| {
        let raw = json!({"value": sectors, "string": sectors.to_string()});
        let table = json!([{"id": 5, "name": "Reallocated_Sector_Ct", "value": 100, "raw": raw}]);
        json!({"smart_status": {"passed": passed}, "ata_smart_attributes": {"table": table}})
    };
    check(disk(true, 1), "warning active true");
    check(disk(true, 1), "warning acknowledged true");
    check(disk(true, 2), "warning active true");
    check(disk(false, 2), "failure active true");
    check(json!({"smartctl": {"exit_status": 2}}), "failure active false");
    check(disk(true, 0), "");
}

/// The mount point that is not UTF-8 is from <https://github.com/prometheus/node_exporter/issues/3662>.
#[test]
fn mount_below_a_hung_share_blocks_nothing_else() {
    require_programs(&["bindfs"]);
    let folder = tempfile::tempdir().unwrap();
    let setup = r#"odd=$(printf 'cass\351'); mkdir -p server/scratch nas "$odd"; mount -t tmpfs none "$odd"
        setpriv --pdeathsig KILL bindfs -f -o entry_timeout=0 server nas &
        until mountpoint -q nas; do sleep 0.05; done
        mount -t tmpfs none nas/scratch; kill -STOP $!"#;
    let agent = Agent::new("pve-1").with_binary(&binary_with_mounts(folder.path(), "agent", setup));
    let fleet = Fleet::create_from_agents(vec![agent.env("PEERAGE_GUESTS", "off")]);
    // There are more requests than the agent has threads for blocking calls.
    for _ in 0..20 {
        assert_eq!(
            fleet[0].run_cli(&["top", "--json"]).assert_exit(0).json()[0]["disks"][0]["mount"],
            "/"
        );
    }
    fleet[0].run_cli(&["backup", folder.path().join("backup").to_str().unwrap()]).assert_exit(0);
    let alerts = fleet[0].run_cli(&["node", "alerts", "pve-1"]).assert_exit(0).stdout;
    assert!(alerts.contains("unresponsive:") && alerts.contains("nas/scratch"), "{alerts}");
}

#[test]
fn read_only_storage_fails_if_its_content_is_written() {
    let folder = tempfile::TempDir::with_prefix("peerage-").unwrap();
    let mnt = folder.path().join("mnt");
    fs::create_dir(&mnt).unwrap();
    let setup = "mount -t tmpfs none mnt; mkdir -p mnt/backup/dump mnt/iso/template/iso; mount -o remount,ro mnt";
    let (fleet, _helper) =
        host_with(folder.path(), setup, &format!("[storage]\nfolders = [{mnt:?}]"));
    for content in ["backup", "iso"] {
        let storage = json!({"type": "dir", "path": mnt.join(content), "content": [content]});
        fleet[0].set_fields(&format!("storage/{content}"), storage);
    }
    let list = || fleet[0].client().get("storage").unwrap();
    until("both are probed", LATER, list, |rows| {
        [(0, "failed"), (1, "read_only")].iter().all(|(row, state)| {
            let status = &rows[row]["nodes"][0];
            status["state"] == *state && status["reason"].to_string().contains("is read-only")
        })
    });
}
