//! The guard: fences the VMs whose leases this host has lost, so that the watchdog need not.
//!
//! `peerage-failover.service` runs it as root, and it needs neither the agent nor libvirt. Its loop
//! reads only sanlock's status, `/run` and `/proc`. All of its state is in `/run`, so it can be
//! restarted at any time. If it hangs or fails, the lockspace stays pinned, and the host is reset.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{io, thread};

use peerage_base::process::Runner;
use peerage_guest::vm::VmId;
use peerage_helper::FILE;
use peerage_helper::program::clean_command;
use peerage_helper::vms::state_dir;
use peerage_vm::failover::sanlock::DaemonStatus;
use peerage_vm::failover::{
    FenceStep, FenceView, LockspaceState, Timeouts, may_unpin, must_fence, next_fence_step,
};
use peerage_vm::host::mounts::Mount;
use peerage_vm::{Result, fail};
use rustix::process::{Signal, kill_process};
use tracing::{info, warn};

use crate::lease::lockspace::NAME_PREFIX;
use crate::lease::marks::{Flag, GuardMark, Marks};
use crate::lease::sanlock;
use crate::lease::writers::{Processes, WriterPattern};
use crate::log;
use crate::state::{LOCK, StateDir};
use crate::storage::files::mount_table;

/// The first argument that selects the guard.
pub const GUARD: &str = "@vm-guard";

const INTERVAL: Duration = Duration::from_secs(1);

const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(5);
const UNMOUNT_OUTPUT_BYTES_MAX: u64 = 4096;

/// umount(8) exits with this if the file system is still busy, after it has failed the pending I/O.
const STILL_MOUNTED: i32 = 32;

struct Guard {
    state: StateDir,
    marks: Marks,
    /// When sanlock has last answered.
    answered_at: Instant,
}

/// Runs the guard.
///
/// # Errors
/// `/run` cannot be written.
pub fn guard_main() -> Result<()> {
    log::begin(io::stderr);
    // After an upgrade, the next boot must not use the options of the former release.
    if let Err(error) = peerage_helper::units::failover::write_drop_ins() {
        warn!(%error, "cannot update the units of sanlock and wdmd");
    }
    let state = StateDir(state_dir(Path::new(FILE)));
    let mut guard = Guard { state, marks: Marks::create()?, answered_at: Instant::now() };
    let mut last_error = None;
    loop {
        let error = guard.run_pass().err();
        if error != last_error
            && let Some(error) = &error
        {
            warn!(%error, "the guard cannot do its work");
        }
        last_error = error;
        thread::sleep(INTERVAL);
    }
}

impl Guard {
    fn run_pass(&mut self) -> Result<()> {
        let earlier_marks = self.marks.guarded()?;
        let status = match sanlock::status() {
            Ok(status) => {
                self.answered_at = Instant::now();
                Some(status)
            }
            // A busy host can be slow to answer. The watchdog does not depend on this decision.
            Err(error) if self.answered_at.elapsed() < Timeouts::DEFAULT.failed_after() => {
                return Err(error);
            }
            Err(_) => None,
        };

        let mut lost = Vec::new();
        for entry in self.marks.guarded()? {
            let (id, mark) = &entry;
            let state = state_of(status.as_ref(), mark);
            let lease_version = status
                .as_ref()
                .and_then(|status| status.lease_version(&mark.lockspace, id.as_str()));
            let holds_lease = lease_version.is_some();
            // A new mark can belong to a lease that is newer than the status.
            let is_certain =
                earlier_marks.contains(&entry) || matches!(state, LockspaceState::Dead { .. });
            if is_certain && must_fence(state, holds_lease) {
                lost.push(entry);
            }
        }
        let fenced = if lost.is_empty() { Ok(()) } else { self.fence(&lost, status.as_ref()) };

        // Keep the watchdog from resetting the host for a lockspace whose VMs are all fenced.
        let remaining = self.marks.guarded()?;
        for (name, lockspace) in status.iter().flat_map(|status| &status.lockspaces) {
            let has_guarded_vms = remaining.iter().any(|(_, mark)| mark.lockspace == *name);
            if name.starts_with(NAME_PREFIX) && may_unpin(lockspace.state, has_guarded_vms) {
                sanlock::unpin(name)?;
                info!(lockspace = name, "all VMs are fenced, so the host is not reset");
            }
        }
        fenced
    }

    /// Takes one step for each VM that has lost its lease.
    fn fence(&self, lost: &[(VmId, GuardMark)], status: Option<&DaemonStatus>) -> Result<()> {
        // A start ends only once its QEMU exists, so the processes are read second.
        let starting: Vec<bool> = lost.iter().map(|(id, _)| self.marks.is_starting(id)).collect();
        let processes = Processes::scan()?;
        let mut roots_to_unmount = BTreeSet::new();
        let mut drained_by_unmount = Vec::new();
        for ((id, mark), is_starting) in lost.iter().zip(starting) {
            let lock_path = Some(self.state.path(id, LOCK).into());
            let pattern = WriterPattern { id, storage_root: &mark.storage_root, lock_path };
            let writers = processes.writers(&pattern);
            let was_killed = self.marks.has(id, Flag::Killed)?;
            let step = next_fence_step(FenceView {
                lockspace: state_of(status, mark),
                has_writers: !writers.is_empty(),
                is_starting,
                may_have_pending_writes: !self.marks.has(id, Flag::Drained)?,
            });

            if matches!(step, FenceStep::Kill | FenceStep::KillAndUnmount) {
                self.marks.clear(id, Flag::Drained)?;
                self.marks.set(id, Flag::Killed)?;
                for pid in &writers {
                    // A process that survives is found again.
                    let _ = kill_process(*pid, Signal::KILL);
                }
                if !was_killed {
                    warn!(vm = %id, ?writers, "the lease is lost, so the VM was killed");
                }
            }
            match step {
                FenceStep::Kill => {}
                FenceStep::KillAndUnmount => {
                    roots_to_unmount.insert(&mark.storage_root);
                }
                FenceStep::Unmount => {
                    roots_to_unmount.insert(&mark.storage_root);
                    drained_by_unmount.push(id);
                }
                FenceStep::Unguard => {
                    self.marks.unguard(id, mark)?;
                    info!(vm = %id, "the VM is fenced");
                }
            }
        }

        for root in roots_to_unmount {
            fail_pending_io(root)?;
        }
        for id in drained_by_unmount {
            self.marks.set(id, Flag::Drained)?;
        }
        Ok(())
    }
}

fn state_of(status: Option<&DaemonStatus>, mark: &GuardMark) -> LockspaceState {
    status.map_or(LockspaceState::Absent, |status| status.state_of(&mark.lockspace))
}

/// Fails the pending requests of a share (`MNT_FORCE` in umount(2)). It usually stays mounted,
/// because sanlock has a file open on it.
fn fail_pending_io(storage_root: &str) -> Result<()> {
    let table = mount_table()?;
    let Some(mount) = Mount::containing(&table, storage_root).filter(Mount::is_remote) else {
        return Ok(());
    };
    let mut command = clean_command("umount");
    command.args(["--force", "--no-canonicalize", "--internal-only", &mount.path]);
    let runner = Runner::new(command, UNMOUNT_TIMEOUT);
    match runner.capture_blocking(UNMOUNT_OUTPUT_BYTES_MAX) {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            // Other failures have the same exit code, and fail no request.
            let message = String::from_utf8_lossy(&output.stderr);
            if output.status.code() != Some(STILL_MOUNTED) || !message.contains("busy") {
                fail!(Failed, "{}", message.trim());
            }
            Ok(())
        }
        Err(error) => fail!(Failed, "umount: {error}"),
    }
}
