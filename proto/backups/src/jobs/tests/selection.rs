//! Which changes of a job count as a user's acceptance of the VMs that it selects.

use crate::jobs::retarget::retarget_job;
use crate::jobs::{BackupJob, Retention};

fn job(revision: u64) -> BackupJob {
    BackupJob {
        schedule: "daily".parse().unwrap(),
        target: "node:pve-1".to_owned(),
        exclude: String::new(),
        storage: "vault".to_owned(),
        location: String::new(),
        retention: Retention::default(),
        nodes: Vec::new(),
        copy_to: None,
        copy_location: String::new(),
        boot_days: 0,
        verify_days: 0,
        freeze: false,
        enabled: true,
        comment: String::new(),
        since_ms: 0,
        requested_ms: 0,
        revision,
    }
}

#[test]
fn selection_digest_changes_with_a_save_and_not_with_a_rename() {
    let renamed = retarget_job(job(1), "pve-1", "web");
    assert_eq!(renamed.target, "node:web");
    assert_eq!(renamed.selection_digest(), job(1).selection_digest());
    assert_ne!(job(2).selection_digest(), job(1).selection_digest());

    // 0.3 saves a job without a revision.
    for saved in [
        BackupJob { target: "all".to_owned(), ..job(0) },
        BackupJob { exclude: "tag:test".to_owned(), ..job(0) },
    ] {
        assert_ne!(saved.selection_digest(), job(0).selection_digest());
    }
}
