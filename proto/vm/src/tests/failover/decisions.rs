//! Unit tests of the decisions that the simulation does not vary.

use peerage_guest::vm::failover::WantedState;
use peerage_guest::vm::{VmErrorKind, VmId};

use super::world::lease_owner;
use crate::failover::{FAILURES_MAX, LeaseRecord, VmSummary, check_file_system, takeover_rank};
use crate::host::mounts::Mount;

const NODES: [&str; 4] = ["a", "b", "c", "d"];

/// Returns the rank that each node computes for itself.
fn ranks(vm: u128, preferred: &[&str]) -> [u32; 4] {
    let vm = VmId::from_bits(vm);
    let preferred: Vec<String> = preferred.iter().map(ToString::to_string).collect();
    NODES.map(|me| {
        let others = NODES.into_iter().filter(|node| *node != me);
        takeover_rank(&vm, &preferred, me, others)
    })
}

#[test]
fn takeover_ranks_are_distinct_and_spread_the_vms() {
    let mut first_tries = [0; 4];
    for vm in 0..200 {
        let mut ranks = ranks(vm, &[]);
        first_tries[ranks.iter().position(|rank| *rank == 0).unwrap()] += 1;
        ranks.sort_unstable();
        assert_eq!(ranks, [0, 1, 2, 3]);
    }
    assert!(first_tries.iter().all(|count| *count > 30), "{first_tries:?}");
}

#[test]
fn takeover_rank_puts_the_available_preferred_nodes_first() {
    for vm in 0..20 {
        let ranks = ranks(vm, &["gone", "d", "b"]);
        assert_eq!([ranks[3], ranks[1]], [0, 1]);
    }
}

fn record(wanted: WantedState) -> LeaseRecord {
    LeaseRecord::enrolled(None, lease_owner(0), VmSummary::default(), wanted)
}

#[test]
fn vm_is_given_up_after_too_many_failures_until_a_user_starts_it() {
    let mut record = record(WantedState::Running);
    for failures in 1..=FAILURES_MAX {
        let next = record.after_failure();
        assert_eq!(next, LeaseRecord { failures, ..record.successor() });
        record = next;
    }

    let failed = record.after_failure();
    assert_eq!(failed.wanted, WantedState::Failed);
    let restarted = failed.with_wanted(WantedState::Running);
    assert_eq!(restarted.after_failure().wanted, WantedState::Running);
}

#[test]
fn failure_count_saturates() {
    let record = LeaseRecord { failures: u8::MAX, ..record(WantedState::Failed) };
    assert_eq!(record.after_failure(), record.successor());
}

fn check(type_name: &str, options: &str, accepted: &[String]) -> crate::Result<()> {
    let mountinfo = format!("2 1 0:9 / /mnt/nas rw - {type_name} nas:/vms {options}");
    check_file_system("nas", &Mount::containing(&mountinfo, "/mnt/nas").unwrap(), accepted)
}

#[test]
fn file_system_must_be_nfs_4_or_accepted_by_root() {
    assert_eq!(check("nfs4", "rw,vers=4.2,local_lock=none", &[]), Ok(()));
    assert_eq!(check("ceph", "rw", &["ceph".to_owned()]), Ok(()));

    let error = check("ext4", "rw", &["ceph".to_owned()]).unwrap_err();
    assert!(error.message.contains("has the file system ext4"), "{error}");
}

#[test]
fn unsafe_file_system_is_refused_even_if_root_accepts_it() {
    for (type_name, options, reason) in [
        ("nfs", "rw,vers=3", "uses NFS 3"),
        ("cifs", "rw", "uses SMB"),
        ("smb3", "rw,nobrl", "uses SMB"),
        ("nfs4", "rw,local_lock=all", "mounted with local_lock=all"),
    ] {
        let error = check(type_name, options, &[type_name.to_owned()]).unwrap_err();
        assert_eq!(error.kind, VmErrorKind::Refused);
        assert!(error.message.contains(reason), "{error}");
    }
}
