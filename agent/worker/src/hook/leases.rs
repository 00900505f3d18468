//! What libvirt's hook does for a VM with failover: it allows a start only under the lease, and
//! records whether the VM should run.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};

use peerage_guest::vm::VmId;
use peerage_vm::Result;
use peerage_vm::domain::Domain;
use peerage_vm::failover::{check_domain, lease_storage};
use peerage_vm::spec::VmSpec;

use crate::lease::marks::{Flag, Marks};
use crate::lease::{self, Lease};
use crate::reboot::shutdown::is_shutting_down;
use crate::state::{LOCK_TIMEOUT, StateDir};

/// Where libvirt keeps the log of each domain.
const LOG_DIR: &str = "/var/log/libvirt/qemu";

/// How much of the end of a log is searched, in bytes.
const LOG_TAIL_BYTES: u64 = 16 << 10;

/// Why a domain's QEMU has ended.
#[derive(Debug, PartialEq, Eq)]
enum Ending {
    /// A person or the guest has stopped it.
    Stop,
    Crash,
    /// It was migrated, replaced by a snapshot's, or never ran.
    Other,
}

/// Checks a start before QEMU is launched.
pub(crate) fn prepare(state: &StateDir, spec: &VmSpec, domain: &Domain) -> Result<()> {
    lease_storage(spec)?;
    check_domain(spec, domain)?;
    // This comes first: if the lease is lost after the check, the guard waits for this start.
    Marks::create()?.set(&spec.id, Flag::Starting)?;
    lease::require(state, spec)
}

/// Checks a start again after QEMU is launched.
pub(crate) fn finish_start(state: &StateDir, spec: &VmSpec) -> Result<()> {
    lease::record_start(state, spec)?;
    Marks::create()?.clear(&spec.id, Flag::Starting)
}

/// Records why a VM has ended. libvirt completes a stop only after this.
pub(crate) fn release(state: &StateDir, id: &VmId, domain_name: &str) -> Result<()> {
    let marks = Marks::create()?;
    marks.clear(id, Flag::Starting)?;
    let spec = state.read_spec(id)?;
    let Some(spec) = spec.filter(|spec| spec.failover.is_some()) else { return Ok(()) };
    // After the guard's kill, the storage may hang, and libvirt with it.
    if marks.has(id, Flag::Killed)? || marks.is_shutting_down() || is_shutting_down() == Ok(true) {
        return Ok(());
    }

    match parse_ending(&read_log_tail(domain_name).unwrap_or_default()) {
        Ending::Stop => marks.set(id, Flag::Stopped)?,
        Ending::Crash => {}
        Ending::Other => return Ok(()),
    }
    match Lease::of_vm(state, &spec, LOCK_TIMEOUT)? {
        Some(lease) => lease::record_end(&lease, &spec),
        None => Ok(()),
    }
}

fn read_log_tail(domain_name: &str) -> Option<String> {
    let mut file = File::open(format!("{LOG_DIR}/{domain_name}.log")).ok()?;
    let start = file.metadata().ok()?.len().saturating_sub(LOG_TAIL_BYTES);
    file.seek(SeekFrom::Start(start)).ok()?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Finds the reason that libvirt has logged before it ran the hook (`qemuProcessStop`). libvirt 9
/// does not pass it to the hook, and forgets it when its daemon exits.
fn parse_ending(log: &str) -> Ending {
    let Some((_, rest)) = log.rsplit_once(": shutting down, reason=") else { return Ending::Crash };
    match rest.lines().next().unwrap_or_default() {
        "shutdown" | "destroyed" | "saved" => Ending::Stop,
        "migrated" | "failed" | "from snapshot" => Ending::Other,
        _ => Ending::Crash,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_reason_in_the_log_decides() {
        let log = |reason: &str| {
            format!(
                "2027-01-04 10:00:00.000+0000: shutting down, reason=crashed\nstarting up\n\
                 2027-01-04 10:01:00.000+0000: shutting down, reason={reason}\n\
                 qemu-system-x86_64: terminating on signal 15\n"
            )
        };
        assert_eq!(parse_ending(&log("destroyed")), Ending::Stop);
        assert_eq!(parse_ending(&log("failed")), Ending::Other);
        assert_eq!(parse_ending(&log("daemon")), Ending::Crash);
        assert_eq!(parse_ending(""), Ending::Crash);
    }
}
