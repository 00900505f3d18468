//! Keeps the kernel's limit on native AIO from stopping a VM.
//!
//! QEMU reserves 1,024 events for its main loop and for each I/O thread, and does not start if it
//! cannot. The kernel's default of 65,536 would allow about 30 VMs, and Debian's libvirt does not
//! raise it.

use std::fs;
use std::io;
use std::path::Path;

use tracing::{info, warn};

const SETTINGS_DIR: &str = "/proc/sys/fs";

/// The events that a VM with the most disks reserves, with room for another that starts meanwhile.
const EVENTS_NEEDED: u64 = 32 * 1024;

/// Raises `fs.aio-max-nr` if it leaves too little for one more VM. It is only a ceiling, and costs
/// no memory.
pub(crate) fn reserve_contexts() {
    // The start may succeed all the same, and QEMU's own error names the limit.
    if let Err(error) = raise_limit(Path::new(SETTINGS_DIR)) {
        warn!(%error, "cannot raise fs.aio-max-nr");
    }
}

fn raise_limit(directory: &Path) -> io::Result<()> {
    let used = read_number(directory, "aio-nr")?;
    let limit = read_number(directory, "aio-max-nr")?;
    if limit.saturating_sub(used) >= EVENTS_NEEDED {
        return Ok(());
    }
    let raised = 2 * (used + EVENTS_NEEDED);
    fs::write(directory.join("aio-max-nr"), raised.to_string())?;
    info!(limit = raised, "raised fs.aio-max-nr");
    Ok(())
}

fn read_number(directory: &Path, name: &str) -> io::Result<u64> {
    fs::read_to_string(directory.join(name))?.trim().parse().map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_raised_only_when_it_is_nearly_reached() {
        let dir = tempfile::tempdir().unwrap();
        let limit_after = |used: u64| {
            fs::write(dir.path().join("aio-nr"), format!("{used}\n")).unwrap();
            fs::write(dir.path().join("aio-max-nr"), "65536\n").unwrap();
            raise_limit(dir.path()).unwrap();
            fs::read_to_string(dir.path().join("aio-max-nr"))
                .unwrap()
                .trim()
                .parse::<u64>()
                .unwrap()
        };
        assert_eq!(limit_after(2048), 65536);
        assert!(limit_after(64512) >= 64512 + EVENTS_NEEDED);
    }
}
