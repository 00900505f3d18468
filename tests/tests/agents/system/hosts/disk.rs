//! Data directories that are full, on a separate file system, or owned by another user.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use peerage_tests::RequestFailure;
use peerage_tests::hosts::{Host, HostKit, Site};
use peerage_tests::wait::{LATER, SOON, eventually, until};
use serde_json::{Value, json};

use super::writer::wait_for_documents;

/// Size of the test volume, in MB. It is the smallest journaling file system that holds an agent's
/// data.
const VOLUME_MEGABYTES: u64 = 16;

/// Maximum number of writes before the full disk must have refused one.
const WRITES_MAX: usize = 10_000;

/// Size of each test value, in bytes. It is large enough that writes soon need a new disk block.
const VALUE_BYTES: usize = 4096;

#[test]
fn full_disk_refuses_writes_until_space_is_freed() {
    let Some(kit) = HostKit::detect() else { return };
    let mut site = Site::powered_off(&kit, 2);
    site[0].add_data_volume(VOLUME_MEGABYTES);
    site.power_on();
    site.form_cluster();
    let (full, other) = (&site[0], &site[1]);
    let agent = full.unit_property("MainPID");

    // The filler file goes in `lost+found`, which belongs to the file system rather than the agent.
    let ballast = full.volume().path().join("lost+found/ballast");
    fill_disk(&ballast);
    let doctor = full.cli(&["doctor"]).assert_exit(1).stdout;
    assert!(
        doctor.lines().any(|it| it.starts_with("FAILED") && it.contains("disk-space")),
        "{doctor}"
    );
    let (acknowledged, refusal) = write_until_refused(full);
    refusal.assert_contains(&["/var/lib/peerage", "space"]);
    let logged = || full.journal(&["--priority=err"]);
    let why = |logged: &String| {
        logged.contains("cannot write /var/lib/peerage") && logged.contains("space")
    };
    until("the journal says why", SOON, logged, why);
    let members = || other.client().get("members").unwrap();
    let shows = |members: &Value| {
        let mut rows = members.as_array().into_iter().flatten();
        rows.any(|row| row["name"] == "pve-1" && row["notices"][0]["kind"] == "disk")
    };
    until("the other one shows it", LATER, members, shows);
    // The node with the full disk still serves reads, locally and to peers, and stays alive.
    wait_for_documents(full, &acknowledged);
    wait_for_documents(other, &acknowledged);
    other.set_fields("storages/nas1", json!({ "server": "10.0.0.9" })).unwrap();
    until("it is seen alive", SOON, || other.state_of("pve-1"), |state| state == "alive");

    fs::remove_file(&ballast).unwrap();
    let write = || full.set_fields("storages/nas2", json!({ "server": "10.0.0.8" }));
    eventually("it writes again by itself", LATER, write);
    site.wait_for_fields("storages/nas2", &json!({ "server": "10.0.0.8" }));
    site.wait_for_fields("storages/nas1", &json!({ "server": "10.0.0.9" }));
    wait_for_documents(full, &acknowledged);
    assert_eq!(full.unit_property("MainPID"), agent, "it ran all the while");

    // Restart the agent while the disk is full. It is allowed to fail at first, but must come up
    // once space is freed.
    fill_disk(&ballast);
    write_until_refused(full);
    full.run(&["systemctl", "restart", "peerage"]);
    fs::remove_file(&ballast).unwrap();
    until("it starts", LATER, || full.unit_property("ActiveState"), |state| state == "active");
    site.wait_all_alive();
    wait_for_documents(full, &acknowledged);
}

/// Writes to `path` until the file system is full.
fn fill_disk(path: &Path) {
    let mut file = File::create(path).unwrap();
    for size in [1 << 20, 4096, 512] {
        while file.write(&vec![0; size]).is_ok_and(|written| written > 0) {}
    }
    // The file system may defer a write error until the sync.
    let _ = file.sync_all();
}

/// Writes documents until one is refused. Returns the acknowledged paths and the error.
fn write_until_refused(host: &Host) -> (Vec<String>, RequestFailure) {
    let mut acknowledged = Vec::new();
    for number in 0..WRITES_MAX {
        let path = format!("filling/{number}");
        match host.set_fields(&path, json!({ "value": "x".repeat(VALUE_BYTES) })) {
            Ok(_) => acknowledged.push(path),
            Err(refusal) => return (acknowledged, refusal),
        }
    }
    panic!("{WRITES_MAX} documents fit on a disk that is full");
}

mod long {
    use super::*;

    #[test]
    fn unwritable_custom_data_dir_error_names_the_systemd_setting() {
        let Some(kit) = HostKit::detect() else { return };
        let site = Site::booted(&kit, 1);
        let host = &site[0];
        host.install();
        host.shell("install --directory --owner=peerage --group=peerage --mode=700 /srv/peerage");
        host.shell("echo 'data_dir = \"/srv/peerage\"' >>/etc/peerage/peerage.toml");
        host.run(&["systemctl", "restart", "peerage"]);
        let logged = || host.journal(&["--priority=err"]);
        until("the journal says why", SOON, logged, |logged| logged.contains("ReadWritePaths="));

        host.shell("mkdir -p /etc/systemd/system/peerage.service.d");
        let line = "[Service]\\nReadWritePaths=/srv/peerage\\n";
        host.shell(&format!("printf '{line}' >/etc/systemd/system/peerage.service.d/data.conf"));
        host.shell("systemctl daemon-reload && systemctl restart peerage");
        host.wait_ready();
        host.shell("test -s /srv/peerage/journal");
    }

    #[test]
    fn wrong_file_owner_error_includes_fix_command() {
        let Some(kit) = HostKit::detect() else { return };
        let site = Site::booted(&kit, 1);
        let host = &site[0];
        host.install();
        host.wait_ready();
        host.shell("systemctl stop peerage && chown root /var/lib/peerage/journal");
        host.run(&["systemctl", "start", "peerage"]);

        let logged = || host.journal(&["--priority=err"]);
        let logged = until("the journal says why", SOON, logged, |logged| logged.contains("chown"));
        let fix_command = logged.split('`').nth(1).expect("the command stands in back quotes");
        host.shell(fix_command);
        until(
            "it starts by itself",
            LATER,
            || host.unit_property("ActiveState"),
            |state| state == "active",
        );
        host.wait_ready();
    }
}
