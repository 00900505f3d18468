//! The usage and the health of a pool, from `ceph df` and `ceph health` (Ceph's `health-checks.rst`).

use peerage_storage::Usage;
use serde_json::Value;

use super::client::CephClient;
use super::error::CephError;
use crate::storage::pool_status::full_problem;

/// Ceph names at most this many placement groups in one check.
const DETAILS_MAX: usize = 50;

/// What the monitors say of the pools of a storage.
#[derive(Debug, PartialEq)]
pub struct CephPool {
    /// The usage of the pool with the data, before replication.
    pub usage: Usage,
    /// Whether writes block.
    pub is_full: bool,
    /// What is wrong with it, as clauses.
    pub problems: Vec<String>,
}

impl CephPool {
    /// Asks the monitors, which answer even if the pool does not.
    ///
    /// # Errors
    /// They do not answer, or know no usage of a pool.
    pub fn read(
        client: &CephClient,
        pool: &str,
        data_pool: Option<&str>,
    ) -> Result<Self, CephError> {
        let df = client.query(&["ceph", "df", "detail"])?;
        let health = client.query(&["ceph", "health", "detail"])?;
        Self::parse(&df, &health, [pool, data_pool.unwrap_or(pool)]).map_err(|missing| {
            CephError::other(format!(
                "`ceph df` lists no pool {missing}: check `pool` and `data-pool`, and that a Ceph \
                 manager runs"
            ))
        })
    }

    /// `pools` has the pool of the metadata, and then that of the data. The error names a missing one.
    fn parse<'p>(df: &Value, health: &Value, pools: [&'p str; 2]) -> Result<Self, &'p str> {
        let [metadata, data] =
            pools.map(|name| items(&df["pools"]).find(|entry| entry["name"] == name).ok_or(name));
        let entries = [metadata?, data?];
        let usage = parse_usage(&entries[1]["stats"]).ok_or(pools[1])?;

        let checks = &health["checks"];

        let is_full = names_pool(&checks["POOL_FULL"], pools);
        let mut problems = Vec::new();
        if is_full {
            problems.push(format!("{} or its quota", full_problem()));
        } else if names_pool(&checks["POOL_NEARFULL"], pools)
            || names_pool(&checks["POOL_NEAR_FULL"], pools)
        {
            problems
                .push("the pool is nearly full: free some space, or extend the pool".to_owned());
        }
        if names_group(&checks["PG_AVAILABILITY"], entries) {
            problems.push("a part of the pool is unreachable: see `ceph health detail`".to_owned());
        }
        if names_group(&checks["PG_DEGRADED"], entries)
            || names_group(&checks["PG_DAMAGED"], entries)
        {
            problems.push("the pool is degraded: see `ceph health detail`".to_owned());
        }
        Ok(Self { usage, is_full, problems })
    }
}

fn names_pool(check: &Value, pools: [&str; 2]) -> bool {
    let quoted = pools.map(|pool| format!("'{pool}'"));
    details(check).any(|text| quoted.iter().any(|pool| text.contains(pool)))
}

/// Returns whether a check names a placement group of these pools, or may have left one out.
fn names_group(check: &Value, pools: [&Value; 2]) -> bool {
    let prefixes = pools.map(|pool| format!("pg {}.", pool["id"]));
    details(check).count() >= DETAILS_MAX
        || details(check).any(|text| prefixes.iter().any(|prefix| text.starts_with(prefix)))
}

fn parse_usage(stats: &Value) -> Option<Usage> {
    let used = stats["stored"].as_u64().or(stats["bytes_used"].as_u64())?;
    let mut available = stats["max_avail"].as_u64()?;
    if let Some(quota) = stats["quota_bytes"].as_u64().filter(|quota| *quota > 0) {
        available = available.min(quota.saturating_sub(used));
    }
    Some(Usage::new(used.saturating_add(available), used))
}

fn details(check: &Value) -> impl Iterator<Item = &str> {
    items(&check["detail"]).filter_map(|detail| detail["message"].as_str())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(
        check: &str,
        message: &str,
        pools: [&'static str; 2],
    ) -> Result<CephPool, &'static str> {
        let df = json!({"pools": [
            {"name": "vms", "id": 1, "stats": {"stored": 10, "max_avail": 90, "quota_bytes": 0}},
            {"name": "data", "id": 12, "stats": {"stored": 20, "max_avail": 90, "quota_bytes": 50}},
        ]});
        CephPool::parse(&df, &json!({"checks": {check: {"detail": [{"message": message}]}}}), pools)
    }

    #[test]
    fn usage_is_that_of_the_data_pool_within_its_quota() {
        assert_eq!(parse("", "", ["vms", "vms"]).unwrap().usage, Usage::new(100, 10));
        assert_eq!(parse("", "", ["vms", "data"]).unwrap().usage, Usage::new(50, 20));
        assert_eq!(parse("", "", ["gone", "data"]), Err("gone"));
    }

    #[test]
    fn only_the_problems_of_its_own_pools_count() {
        for (check, message, problem) in [
            ("POOL_FULL", "pool 'data' is full (running out of quota)", "is full"),
            ("PG_DEGRADED", "pg 12.1f is active+undersized+degraded, acting [0]", "is degraded"),
            ("PG_AVAILABILITY", "pg 12.0 is stuck inactive for 2m", "is unreachable"),
        ] {
            assert_eq!(parse(check, message, ["vms", "vms"]).unwrap().problems, [""; 0]);
            assert!(parse(check, message, ["vms", "data"]).unwrap().problems[0].contains(problem));
        }
    }
}
