//! The names of the scheduled backups.

use std::collections::BTreeSet;

use peerage_backups::schedule::{LastBackup, file_name};
use peerage_host::clock::rfc3339;
use peerage_types::id::NodeId;

use super::name_time_ms;

const CLUSTER: &str = "1a2b3c4d";
const DAY_MS: u64 = 86_400_000;

#[test]
fn clock_that_repeats_several_days_replaces_no_backup() {
    let mut files = BTreeSet::new();
    let mut last: Option<LastBackup> = None;
    for day in [1, 2, 3, 1, 2, 3] {
        let due_ms = (20_000 + day) * DAY_MS;
        let name_ms = name_time_ms(CLUSTER, last.as_ref(), due_ms);
        let file = format!("/mnt/vault/{}", file_name(CLUSTER, &rfc3339(name_ms)));
        assert!(files.insert(file.clone()), "{file} is replaced");
        let node = NodeId([1; 32]);
        last = Some(LastBackup { due_ms, made_ms: due_ms, node, file, missing: Vec::new() });
    }
}
