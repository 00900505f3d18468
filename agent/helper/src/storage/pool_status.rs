//! The health of the pools of LVM-thin and ZFS, and how far a thin pool is overcommitted.

use std::fs;

use peerage_helper_proto::HostResponse;
use peerage_storage::{Usage, WriteObstacle};
use peerage_types::size::ByteSize;

use super::StorageError;

/// The share of a thin pool's metadata, in percent, from which it counts as full.
pub const METADATA_FULL_PERCENT: f64 = 95.0;

/// The share of a ZFS dataset, in percent, below which its free space counts as none.
const FULL_FREE_PERCENT: u64 = 1;

/// What a probe has found out about a storage that answers.
#[derive(Debug, PartialEq)]
pub(crate) struct PoolStatus {
    pub(crate) usage: Usage,
    /// What is wrong with it, as clauses.
    pub(crate) problems: Vec<String>,
    /// The sum of the sizes of its volumes, if it is thin.
    pub(crate) provisioned: Option<u64>,
}

impl PoolStatus {
    pub(crate) fn of(usage: Usage) -> Self {
        Self { usage, problems: Vec::new(), provisioned: None }
    }

    fn mark_full(&mut self, problem: String) {
        self.usage.obstacle = Some(WriteObstacle::Full);
        self.problems.push(problem);
    }

    pub(crate) fn into_response(self) -> HostResponse {
        let Self { usage, mut problems, provisioned } = self;
        if let Some(provisioned) = provisioned
            && let Some(total) = usage.total.filter(|total| (1..provisioned).contains(total))
        {
            problems.push(format!(
                "it is overcommitted: its volumes can grow to {size}, which is {percent}% of its size",
                size = ByteSize(provisioned).to_binary_units(),
                percent = (u128::from(provisioned) * 100).div_ceil(total.into())
            ));
        }
        if problems.is_empty() {
            HostResponse::Active(usage)
        } else {
            HostResponse::Limited(usage, problems.join("; "))
        }
    }
}

pub(crate) fn full_problem() -> String {
    "the pool is full: free some space, or extend the pool".to_owned()
}

/// The columns of `lvs` that [`thin_pool_status`] reads.
pub(crate) const THIN_COLUMNS: &str =
    "lv_name,pool_lv,lv_size,data_percent,metadata_percent,lv_health_status,lv_attr";

/// The character of `lv_attr` that is `k` for a snapshot that is never activated.
const LV_ATTR_SKIP: usize = 9;

/// Parses the report on all volumes of a group, whose columns are separated by `|`.
pub(crate) fn thin_pool_status(report: &str, pool: &str) -> Option<PoolStatus> {
    let mut status = None;
    let mut provisioned: u64 = 0;
    for line in report.lines() {
        let columns: Vec<&str> = line.trim().split('|').collect();
        let [name, parent, size, data, metadata, health, attributes] = columns[..] else {
            continue;
        };
        if parent == pool && attributes.as_bytes().get(LV_ATTR_SKIP) != Some(&b'k') {
            provisioned = provisioned.saturating_add(size.parse().ok()?);
        }
        if name != pool {
            continue;
        }

        let mut found = PoolStatus::of(Usage::from_lvs(&format!("{size} {data}"))?);
        if health == "out_of_data" || found.usage.used == found.usage.total {
            found.mark_full(full_problem());
        } else if !health.is_empty() {
            found.problems.push(format!("the pool is degraded ({health}): see `lvs`"));
        }
        if metadata.parse().is_ok_and(|percent: f64| percent >= METADATA_FULL_PERCENT) {
            let problem =
                "the pool's metadata is full: extend it with `lvextend --poolmetadatasize`";
            found.mark_full(problem.to_owned());
        }
        status = Some(found);
    }
    Some(PoolStatus { provisioned: Some(provisioned), ..status? })
}

/// Returns the state of a dataset's pool, or `None` if that is not imported. Unlike the commands of
/// ZFS, this file answers while the pool is suspended.
pub(crate) fn read_zfs_state(dataset: &str) -> Option<String> {
    let state =
        fs::read_to_string(format!("/proc/spl/kstat/zfs/{}/state", zfs_pool(dataset))).ok()?;
    Some(state.trim().to_owned())
}

pub(crate) fn zfs_pool(dataset: &str) -> &str {
    dataset.split('/').next().unwrap_or(dataset)
}

/// Checks that the commands of ZFS can work on a dataset's pool.
///
/// # Errors
/// It is not imported, or has lost too many disks.
pub fn check_zfs_pool(dataset: &str) -> Result<(), StorageError> {
    let pool = zfs_pool(dataset);
    match read_zfs_state(dataset).as_deref() {
        Some("ONLINE" | "DEGRADED") => Ok(()),
        Some(state) => Err(StorageError::Unreachable(format!(
            "the ZFS pool {pool} is unreachable ({state}): attach its disks, and run `zpool clear \
             {pool}`"
        ))),
        None => Err(StorageError::Unreachable(format!(
            "the ZFS pool {pool} is not imported: see `peerage storage list`"
        ))),
    }
}

/// Judges a dataset. `volume_sizes` has a number on each line.
pub(crate) fn zfs_status(usage: Usage, state: &str, volume_sizes: &str) -> PoolStatus {
    let mut status = PoolStatus::of(usage);
    if let Usage { total: Some(total), used: Some(used), .. } = usage
        && total - used < total / 100 * FULL_FREE_PERCENT
    {
        status.mark_full(full_problem());
    }
    if state == "DEGRADED" {
        status.problems.push("the pool is degraded: see `zpool status`".to_owned());
    }
    let sizes = volume_sizes.lines().filter_map(|size| size.parse::<u64>().ok());
    PoolStatus { provisioned: Some(sizes.fold(0, u64::saturating_add)), ..status }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reason(status: PoolStatus) -> String {
        match status.into_response() {
            HostResponse::Limited(_, reason) => reason,
            _ => String::new(),
        }
    }

    fn thin_reason(pool_columns: &str) -> String {
        let report = format!(
            "  a|thin|2097152|1.00|||Vwi-a-tz--\n  a.snap.x|thin|2097152||||Vwi---tz-k\n  \
             b|other|2097152|1.00|||Vwi-a-tz--\n  thin||{pool_columns}|twi-aotz--\n"
        );
        reason(thin_pool_status(&report, "thin").unwrap())
    }

    #[test]
    fn thin_pool_counts_only_its_own_volumes_without_their_snapshots() {
        assert_eq!(thin_reason("2097152|10.00|10.00|"), "");
        assert!(thin_reason("1048576|10.00|10.00|").contains("MiB, which is 200% of its size"));
    }

    #[test]
    fn thin_pool_names_its_problems() {
        assert!(thin_reason("2097152|100.00|10.00|out_of_data").starts_with("the pool is full"));
        assert!(thin_reason("2097152|10.00|97.00|").contains("metadata is full"));
        assert!(thin_reason("2097152|10.00|10.00|partial").contains("degraded (partial)"));
    }

    #[test]
    fn thin_pool_without_room_for_metadata_is_full() {
        let obstacle = |metadata| {
            let report = format!("  thin||2097152|10.00|{metadata}||twi-aotz--\n");
            thin_pool_status(&report, "thin").unwrap().usage.write_obstacle()
        };
        assert_eq!([obstacle("10.00"), obstacle("97.00")], [None, Some(WriteObstacle::Full)]);
    }

    #[test]
    fn inactive_thin_pool_is_not_taken_for_empty() {
        assert_eq!(thin_pool_status("  thin||2097152||||twi---tz--\n", "thin"), None);
    }

    #[test]
    fn dataset_names_its_problems() {
        assert_eq!(reason(zfs_status(Usage::new(1000, 10), "ONLINE", "600\n400\n")), "");
        let reason = reason(zfs_status(Usage::new(1000, 999), "DEGRADED", "600\n401\n"));
        assert!(["is full", "is degraded", "101%"].iter().all(|part| reason.contains(part)));
    }
}
