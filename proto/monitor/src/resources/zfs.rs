//! Reads the health of ZFS pools from the output of zpool-list(8) and zpool-status(8).

use super::disks::{Counters, Health, Pool};

/// The state of a pool that blocks all I/O, and with it most commands.
pub const SUSPENDED: &str = "SUSPENDED";

/// Parts of the `status:` texts that describe no fault (`zpool_main.c` of OpenZFS).
const HARMLESS_STATUSES: [&str; 7] = [
    "features are not enabled",
    "legacy on-disk format",
    "has a compatibility list specified",
    "features are enabled on the pool despite",
    "resilvered",
    "non-native block size",
    "Mismatch between pool hostid",
];

/// Returns a pool in this state. `ONLINE` says nothing about errors: see [`add_status`].
pub fn pool_in_state(name: &str, state: &str) -> Pool {
    let mut pool = Pool {
        name: name.to_owned(),
        kind: "zfs".to_owned(),
        health: Health::Ok,
        ..Pool::default()
    };
    if state != "ONLINE" {
        let health = if state == "DEGRADED" { Health::Warning } else { Health::Failed };
        pool.add_problem(health, format!("the pool is {state}"));
    }
    pool
}

/// Parses the output of `zpool list -H -p -o name,allocated,size,health` into names and states.
pub fn parse_zpool_list(text: &str) -> Vec<(String, String)> {
    let pools = text.lines().filter_map(|line| {
        Some((line.split_once('\t')?.0.to_owned(), line.rsplit_once('\t')?.1.to_owned()))
    });
    pools.collect()
}

/// Parses the output of `zfs list -H -p -d 0 -o name,used,available` into the used and total bytes.
pub fn parse_pool_usage(text: &str, pool: &str) -> Option<(u64, u64)> {
    let row = text.lines().find_map(|line| line.strip_prefix(pool)?.strip_prefix('\t'))?;
    let (used, available) = row.split_once('\t')?;
    let used: u64 = used.parse().ok()?;
    let available: u64 = available.parse().ok()?;
    Some((used, used.saturating_add(available)))
}

/// Adds the problems in the output of `zpool status -p POOL`, and returns the pool's counters.
///
/// It prints only one `status:`, and a resilver hides all others, so the devices are read too.
pub fn add_status(pool: &mut Pool, text: &str) -> Counters {
    let mut device_errors = 0u64;
    let mut unavailable = 0;
    let table = text.lines().skip_while(|line| !line.starts_with("config:"));
    // The first two rows are the headings and the pool itself.
    for row in table.filter(|line| line.starts_with('\t')).skip(2) {
        let mut words = row.split_whitespace().skip(1);
        let Some(state) = words.next() else { continue };
        unavailable += u64::from(!["ONLINE", "AVAIL"].contains(&state));
        // The columns READ, WRITE and CKSUM follow the state.
        let counts = words.take(3).map_while(|word| word.parse::<u64>().ok());
        device_errors = counts.fold(device_errors, u64::saturating_add);
    }
    let errors = text.lines().find_map(|line| line.strip_prefix("errors: "));
    let data_errors = errors.and_then(|text| text.split(' ').next()?.parse().ok()).unwrap_or(0);

    if data_errors > 0 {
        pool.add_problem(Health::Failed, "it has permanent data errors".to_owned());
    }
    if device_errors > 0 {
        let problem = "its devices have read, write or checksum errors";
        pool.add_problem(Health::Warning, problem.to_owned());
    }
    if pool.health == Health::Ok {
        let status = text.split_once("\nstatus: ").map(|(_, rest)| rest.replace("\n\t", " "));
        let status = status.as_deref().and_then(|text| text.lines().next());
        let problem = if unavailable > 0 {
            Some("a device is unavailable, or a spare is in use".to_owned())
        } else if let Some(status) = status
            && !HARMLESS_STATUSES.iter().any(|harmless| status.contains(harmless))
        {
            Some(format!("zpool reports: {status:.200}"))
        } else if errors != Some("No known data errors") {
            Some("`zpool status` does not confirm that the pool is free of errors".to_owned())
        } else {
            None
        };
        if let Some(problem) = problem {
            pool.add_problem(Health::Warning, problem);
        }
    }
    let counters = [
        ("data_errors", data_errors),
        ("device_errors", device_errors),
        ("unavailable", unavailable),
    ];
    counters.map(|(name, count)| (name.to_owned(), count)).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_ERRORS: &str = "No known data errors";

    fn health(status: &str, rows: &str, errors: &str) -> Health {
        let status = if status.is_empty() { String::new() } else { format!("status: {status}\n") };
        let text = format!(
            "  pool: tank\n state: ONLINE\n{status}config:\n\n\tNAME STATE READ WRITE CKSUM\n\
             \ttank ONLINE 0 0 0\n\t  mirror-0 ONLINE 0 0 0\n\t    sda ONLINE 0 0 0\n{rows}\nerrors: {errors}\n"
        );
        let mut pool = pool_in_state("tank", "ONLINE");
        add_status(&mut pool, &text);
        pool.health
    }

    #[test]
    fn only_the_state_online_is_ok() {
        let pools = parse_zpool_list(
            "a\t1\t4\tONLINE\nb\t1\t2\tDEGRADED\nc\t-\t-\tSUSPENDED\nd\t-\t-\tNEW\n",
        );
        let states = pools.iter().map(|(name, state)| pool_in_state(name, state).health);
        assert!(states.eq([Health::Ok, Health::Warning, Health::Failed, Health::Failed]));
        assert_eq!(parse_pool_usage("tank2\t5\t5\ntank\t1\t3\n", "tank"), Some((1, 4)));
    }

    #[test]
    fn online_pool_with_errors_is_not_ok_even_during_a_resilver() {
        let resilver = "One or more devices is currently being\n\tresilvered.";
        assert_eq!(health(resilver, "\tlogs\n\t  sdb ONLINE 0 0 0\n", NO_ERRORS), Health::Ok);
        assert_eq!(health(resilver, "", "2 data errors, use '-v' for a list"), Health::Failed);
        assert_eq!(health("", "\t    sdb ONLINE 0 0 12\n", NO_ERRORS), Health::Warning);
        assert_eq!(health("Something new has happened.", "", NO_ERRORS), Health::Warning);
        assert_eq!(health("", "", "List of errors unavailable"), Health::Warning);
    }

    /// <https://github.com/openzfs/zfs/issues/4653>
    #[test]
    fn unavailable_disk_of_an_online_pool_is_a_warning() {
        assert_eq!(health("", "\t    sdb UNAVAIL 0 0 0 cannot open\n", NO_ERRORS), Health::Warning);
    }

    /// <https://github.com/Napsty/check_zpools/pull/20>, <https://github.com/openzfs/zfs/issues/3877>
    #[test]
    fn spare_that_is_in_use_or_unavailable_is_a_warning() {
        let spare = |state| health("", &format!("\tspares\n\t  sdc {state}\n"), NO_ERRORS);
        assert_eq!(
            ["AVAIL", "INUSE currently in use", "UNAVAIL"].map(spare),
            [Health::Ok, Health::Warning, Health::Warning]
        );
    }
}
