//! Reads the health of software RAID arrays from `/proc/mdstat`.

use super::disks::{Counters, Health, Pool};

/// Parses `/proc/mdstat`.
pub fn parse_mdstat(text: &str) -> Vec<(Pool, Counters)> {
    let lines = Vec::from_iter(text.lines());
    let arrays = lines.iter().enumerate().filter_map(|(at, line)| {
        let (name, rest) = line.split_once(" : ").filter(|(name, _)| name.starts_with("md"))?;
        let details = lines.get(at + 1).filter(|line| line.starts_with(' ')).unwrap_or(&"");
        parse_array(name, &Vec::from_iter(rest.split(' ').chain(details.split(' '))))
    });
    arrays.collect()
}

/// Parses the words of an array's two lines, such as `active raid1 sda1[0] sdb1[1](F)` and
/// `1048512 blocks [2/1] [U_]`. Returns `None` for the container of an Intel or DDF array.
fn parse_array(name: &str, words: &[&str]) -> Option<(Pool, Counters)> {
    let kind =
        words.iter().find(|word| word.starts_with("raid") || **word == "linear").unwrap_or(&"raid");
    // The members are shown like `[U_]`, where `U` is up and `_` is missing.
    let members = words.iter().find_map(|word| {
        let members = word.strip_prefix('[')?.strip_suffix(']')?;
        members.chars().all(|character| "U_".contains(character)).then_some(members)
    });
    let members = members.unwrap_or_default();
    let missing = members.matches('_').count();
    let redundancy = match *kind {
        "raid4" | "raid5" => 1,
        "raid6" => 2,
        _ => members.len().saturating_sub(1),
    };
    let failed = words.iter().filter(|word| word.contains("(F)")).count();
    let mut pool = Pool {
        name: format!("/dev/{name}"),
        kind: (*kind).to_owned(),
        health: Health::Ok,
        ..Pool::default()
    };
    let mut add = |health, problem: &str| pool.add_problem(health, problem.to_owned());
    match words[0] {
        // The container of an Intel or DDF array is always inactive.
        "inactive" if words.iter().any(|word| ["external:imsm", "external:ddf"].contains(word)) => {
            return None;
        }
        "inactive" => add(Health::Failed, "the array is inactive"),
        "broken" => add(Health::Failed, "the array has lost too many disks"),
        _ if missing > redundancy => add(Health::Failed, "the array has lost too many disks"),
        _ if missing > 0 => add(Health::Warning, "the array is degraded"),
        _ if failed > 0 => add(Health::Warning, "a disk of the array has failed"),
        "active" => {}
        state => add(Health::Warning, &format!("the array is in the unknown state {state}")),
    }
    let counters = [("missing", missing), ("failed", failed)];
    Some((pool, counters.map(|(name, count)| (name.to_owned(), count as u64)).into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn states(mdstat: &str) -> Vec<String> {
        let arrays = parse_mdstat(mdstat).into_iter();
        arrays
            .map(|(array, _)| format!("{} {} {:?}", array.name, array.kind, array.health))
            .collect()
    }

    #[test]
    fn degraded_array_is_a_warning_and_an_inactive_one_has_failed() {
        let mdstat = "Personalities : [raid1]\n\
            md0 : active raid1 sdb1[1] sda1[0]\n      1047552 blocks super 1.2 [2/2] [UU]\n\n\
            md1 : active (auto-read-only) raid1 sda2[0]\n      1047552 blocks super 1.2 [2/1] [U_]\n\n\
            md2 : inactive sdc[0](S)\n      1047552 blocks super 1.2\n\nunused devices: <none>\n";
        assert_eq!(
            states(mdstat),
            ["/dev/md0 raid1 Ok", "/dev/md1 raid1 Warning", "/dev/md2 raid Failed"]
        );
    }

    /// <https://github.com/prometheus/node_exporter/issues/618>
    #[test]
    fn intel_container_is_ignored_but_not_its_arrays() {
        let mdstat = "md125 : inactive sdb[1]\n      9 blocks super external:/md127/1\n\n\
            md126 : active raid0 sdb[1] sdc[0]\n      9 blocks super external:/md127/0 128k chunks\n\n\
            md127 : inactive sdb[1](S) sdc[0](S)\n      6 blocks super external:imsm\n";
        assert_eq!(states(mdstat), ["/dev/md125 raid Failed", "/dev/md126 raid0 Ok"]);
    }

    /// <https://github.com/prometheus/node_exporter/issues/3198>
    #[test]
    fn array_without_members_or_in_an_unknown_state_is_not_ok() {
        let mdstat = "md0 : active raid5 super 1.2 level 5, 64k chunk [4/0] [____]\n\n\
            md1 : broken raid0 sdb[1]\n      9 blocks\n\nmd2 : dormant raid0 sdc[1]\n      9 blocks\n";
        assert_eq!(
            states(mdstat),
            ["/dev/md0 raid5 Failed", "/dev/md1 raid0 Failed", "/dev/md2 raid0 Warning"]
        );
    }
}
