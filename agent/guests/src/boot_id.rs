//! Identifies the current boot of the host.

use std::fs;
use std::time::UNIX_EPOCH;

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Returns a text that changes with each boot. In a container, the agent's own `/proc` has the boot
/// ID of the outer host, so the time at which `/run` was mounted is added.
pub fn read_boot_id() -> String {
    let kernel_id = fs::read_to_string(BOOT_ID).unwrap_or_default();
    let mounted = fs::metadata("/run").and_then(|run| run.created()).unwrap_or(UNIX_EPOCH);
    let mounted_ms = mounted.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    format!("{} {mounted_ms}", kernel_id.trim())
}
