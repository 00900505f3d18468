//! The host's total and free memory, in whole MiB. A figure that cannot be read is zero.

use std::fs;

use peerage_guest::vm::ByteSize;

const MEMINFO: &str = "/proc/meminfo";
const ARCSTATS: &str = "/proc/spl/kstat/zfs/arcstats";

pub(crate) fn total_memory() -> ByteSize {
    let meminfo = fs::read_to_string(MEMINFO).unwrap_or_default();
    ByteSize::mib(meminfo_bytes(&meminfo, "MemTotal:") >> 20)
}

/// Returns how much memory a new VM can get without swapping.
pub(crate) fn free_memory() -> ByteSize {
    let meminfo = fs::read_to_string(MEMINFO).unwrap_or_default();
    // The file exists only while ZFS is loaded.
    let arcstats = fs::read_to_string(ARCSTATS).unwrap_or_default();
    parse_free_memory(&meminfo, &arcstats)
}

/// ZFS shrinks its cache, the ARC, down to `c_min` when programs need memory. The kernel does not
/// count that as available (OpenZFS 10255).
fn parse_free_memory(meminfo: &str, arcstats: &str) -> ByteSize {
    let reclaimable = arc_bytes(arcstats, "size").saturating_sub(arc_bytes(arcstats, "c_min"));
    let free = meminfo_bytes(meminfo, "MemAvailable:").saturating_add(reclaimable);
    ByteSize::mib(free.min(meminfo_bytes(meminfo, "MemTotal:")) >> 20)
}

/// Reads a line such as `MemTotal: 1024 kB`.
fn meminfo_bytes(meminfo: &str, key: &str) -> u64 {
    number_in_column(meminfo, key, 1).unwrap_or_default().saturating_mul(1024)
}

/// Reads a line such as `size 4 1048576`, whose second column is the value's type.
fn arc_bytes(arcstats: &str, key: &str) -> u64 {
    number_in_column(arcstats, key, 2).unwrap_or_default()
}

fn number_in_column(table: &str, key: &str, column: usize) -> Option<u64> {
    let line = table.lines().find(|line| line.split_whitespace().next() == Some(key))?;
    line.split_whitespace().nth(column)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arc_above_its_minimum_is_free_memory() {
        let meminfo = "MemTotal:       67108864 kB\nMemFree: 5 kB\nMemAvailable:    1048576 kB\n";
        let free = |arc_gib: u64| {
            let size = arc_gib << 30;
            let arcstats = format!(
                "9 1 0x01 147 39984 1 2\nname type data\nc 4 7\nc_min   4   2147483648\n\
                 hdr_size 4 9\nsize   4   {size}\n"
            );
            parse_free_memory(meminfo, &arcstats)
        };

        assert_eq!(parse_free_memory(meminfo, ""), ByteSize::gib(1));
        assert_eq!(free(50), ByteSize::gib(49));
        assert_eq!(free(1), ByteSize::gib(1));
        assert_eq!(free(90), ByteSize::gib(64));
    }
}
