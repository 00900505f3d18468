//! Finds out whether libvirt could save the memory of the paused VMs, if the host shut down now.

use std::fs;
use std::path::Path;

/// Where libvirt keeps a status file for each running domain.
const STATUS_DIR: &str = "/run/libvirt/qemu";

/// Where libvirt saves the memory.
const SAVE_DIR: &str = "/var/lib/libvirt/qemu/save";

/// Returns whether a paused VM of this host would lose its memory.
pub(crate) fn has_unsavable_vm() -> bool {
    let space = rustix::fs::statvfs(SAVE_DIR);
    let free_bytes = space.map_or(0, |space| space.f_bavail.saturating_mul(space.f_frsize));
    !can_save_all(Path::new(STATUS_DIR), free_bytes)
}

fn can_save_all(status_dir: &Path, free_bytes: u64) -> bool {
    let mut needed_bytes = 0_u64;
    // A host without libvirt lacks the directory, and a domain that stops loses its file.
    for entry in fs::read_dir(status_dir).into_iter().flatten().flatten() {
        let Ok(xml) = fs::read_to_string(entry.path()) else { continue };
        if !xml.contains("<domstatus state='paused'") {
            continue;
        }
        if xml.contains("<hostdev mode='subsystem' type='pci'") {
            return false;
        }
        needed_bytes = needed_bytes.saturating_add(memory_bytes(&xml).unwrap_or_default());
    }
    needed_bytes <= free_bytes
}

/// Returns a domain's memory, which libvirt always writes in KiB.
fn memory_bytes(xml: &str) -> Option<u64> {
    let (before, _) = xml.split_once("</memory>")?;
    let (_, kib) = before.rsplit_once('>')?;
    kib.parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write_status(dir: &Path, name: &str, state: &str, devices: &str) {
        let xml = format!(
            "<domstatus state='{state}' reason='user'><domain><memory unit='KiB'>1024</memory>\
             <devices>{devices}</devices></domain></domstatus>"
        );
        fs::write(dir.join(format!("{name}.xml")), xml).unwrap();
    }

    #[test]
    fn paused_vms_need_space_for_all_their_memory_and_no_pci_device() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let device = "<hostdev mode='subsystem' type='pci'/>";
        write_status(dir, "a", "running", device);
        assert!(can_save_all(dir, 0));

        write_status(dir, "b", "paused", "");
        write_status(dir, "c", "paused", "");
        assert!(can_save_all(dir, 2 << 20));
        assert!(!can_save_all(dir, (2 << 20) - 1));

        write_status(dir, "a", "paused", device);
        assert!(!can_save_all(dir, u64::MAX));
    }
}
