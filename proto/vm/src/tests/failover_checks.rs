//! Which VMs and storages may have failover, and how sanlock's output is read.

use serde_json::{Value, json};

use super::fixtures::{TestHost, domain};
use crate::failover::sanlock::{DaemonStatus, LivingHosts, parse_error_code, parse_holder};
use crate::failover::{LockspaceState, check_domain, check_file_system, lease_storage};
use crate::format::{FAILOVER_FORMAT, Stored as _};
use crate::host::mounts::Mount;

/// What sanlock 3.8.5 prints for `status -D`, without most of its values.
const STATUS: &str = "\
daemon host1
    our_host_name=host1
    use_watchdog=1
    uid=104
p -1 status
    ci=2
s sp:2:/mnt/nas/ls:0
    list=spaces
    space_dead=0
    external_used=1
s new:2:/mnt/other/ls:0 ADD
    list=add
r sp:vm:/mnt/nas/r:0:7 p 13099 ORPHAN
    list=orphan
    lver=7
";

#[test]
fn status_of_sanlock_shows_lockspaces_and_leases() {
    let status = DaemonStatus::parse(STATUS).unwrap();
    assert!(status.uses_watchdog && !status.is_root && status.watchdog_timeout == 60);
    assert_eq!(status.state_of("sp"), LockspaceState::Live { is_pinned: true });
    assert_eq!(status.state_of("new"), LockspaceState::Joining);
    assert_eq!(status.state_of("none"), LockspaceState::Absent);
    assert_eq!(status.lease_version("sp", "vm"), Some(7));

    let failed = DaemonStatus::parse(&STATUS.replace("space_dead=0", "space_dead=1")).unwrap();
    assert_eq!(failed.state_of("sp"), LockspaceState::Dead { is_pinned: true });
    let releasing = DaemonStatus::parse(&STATUS.replace("ORPHAN", "REM")).unwrap();
    assert_eq!(releasing.lease_version("sp", "vm"), None);
    assert_eq!(DaemonStatus::parse(""), None);
}

#[test]
fn holder_lives_until_it_is_dead_or_has_joined_again() {
    let holder = parse_holder("r sp:vm:/mnt/nas/r:0:1\nh 2 gen 1 timestamp 13235\n").unwrap();
    let is_held = |line: &str| {
        let text = format!("s sp:1:/mnt/nas/ls:0 \nh 1 gen 1 timestamp 9 LIVE\n{line}\n");
        LivingHosts::parse(&text, "sp").unwrap().has_holder(holder)
    };
    for state in ["LIVE", "FAIL", "UNKNOWN"] {
        assert!(is_held(&format!("h 2 gen 1 timestamp 9 {state}")));
    }
    assert!(!is_held("h 2 gen 1 timestamp 9 DEAD") && !is_held("h 2 gen 2 timestamp 9 LIVE"));
    assert_eq!(LivingHosts::parse("s sp:1:/mnt/nas/ls:0 \n", "sp"), None);
    assert_eq!(parse_error_code("register done 3\nacquire fd 3\nacquire done -117"), Some(-117));
}

#[test]
fn only_nfs_4_is_accepted_unless_root_lists_another_type() {
    let check = |file_system: &str| {
        let table = format!("2 1 0:9 / /mnt/nas rw - {file_system}");
        let accepted = ["ceph", "nfs", "cifs"].map(str::to_owned);
        let result = check_file_system("nas", &Mount::containing(&table, "/mnt/nas")?, &accepted);
        result.err().map(|error| error.message)
    };
    assert_eq!(check("nfs4 nas:/a rw,vers=4.2,local_lock=none"), None);
    assert_eq!(check("ceph mon:/ rw"), None);
    for (file_system, reason) in [
        ("nfs nas:/a rw,vers=3,local_lock=none", "uses NFS 3"),
        ("cifs //nas/a rw", "uses SMB"),
        ("nfs4 nas:/a rw,vers=4.2,local_lock=all", "its locks do not reach"),
        ("nfs4 nas:/a rw,vers=4.2,nocto", "mounted with nocto"),
        ("ext4 /dev/sda rw", "has the file system ext4"),
    ] {
        assert!(check(file_system).is_some_and(|text| text.contains(reason)), "{file_system}");
    }
}

#[test]
fn vm_is_refused_if_another_host_could_not_start_or_fence_it() {
    let host = TestHost::new();
    let refusal = |options: Value| lease_storage(&host.spec(options)).unwrap_err().message;
    assert_eq!(lease_storage(&host.spec(json!({}))).unwrap().storage.as_deref(), Some("nas"));
    for (disks, reason) in [
        (json!([{"storage": "thick"}]), "which other nodes cannot reach"),
        (json!([{"storage": "nas"}, {"storage": "other"}]), "on both nas and other"),
        (json!([{"storage": "nas", "cache": "writeback"}]), "cache=none"),
    ] {
        assert!(refusal(json!({ "disks": disks })).contains(reason), "{disks}");
    }

    let two_disks = host.spec(json!({"disks": [{"storage": "nas"}, {"storage": "nas"}]}));
    let mut one_disk = two_disks.clone();
    one_disk.disks.pop();
    assert!(check_domain(&two_disks, &domain(&one_disk)).is_ok());
    assert!(check_domain(&one_disk, &domain(&two_disks)).is_err());
}

#[test]
fn failover_needs_a_new_format_and_is_not_cloned() {
    let host = TestHost::new();
    let spec = host.changed(&host.spec(json!({})), json!({"failover": true}));
    assert_eq!(spec.lowest_format(), FAILOVER_FORMAT);
    assert_eq!(host.clone_vm(&spec, json!({})).unwrap().spec.failover, None);

    let off = host.changed(&spec, json!({"failover": false}));
    assert!(off.lowest_format() < FAILOVER_FORMAT);
    assert!(host.change(&off, json!({"preferred_nodes": ["a"]})).is_err());
}
