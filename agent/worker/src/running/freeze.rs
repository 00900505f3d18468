//! Freezes a guest's file systems through its guest agent, and makes sure that they are thawed.
//!
//! A mark is on disk from before the freeze until the guest agent has confirmed the thaw, so that a
//! recovery thaws the guest of a worker that has died.

use std::fs::File;
use std::thread;
use std::time::Duration;

use peerage_engines::RunState;
use peerage_guest::vm::{Consistency, VmId};
use peerage_vm::format::{FIRST_FORMAT, Stored};
use peerage_vm::{Result, fail};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tracing::{info, warn};

use crate::error::interrupted;
use crate::state::migration_journal::boot_id;
use crate::state::{FREEZE, LOCK_TIMEOUT, LockMode};
use crate::worker::Worker;

/// How long the guest agent may take for a status, and for a freeze or a thaw, in seconds.
const STATUS_TIMEOUT_S: u32 = 10;
const FREEZE_TIMEOUT_S: u32 = 60;

/// How often a worker tries to thaw before it leaves that to the recovery, and the pause between.
const THAW_ATTEMPTS: u32 = 3;
const THAW_INTERVAL: Duration = Duration::from_secs(1);

/// The QEMU process whose guest may be frozen.
#[derive(PartialEq, Serialize, Deserialize)]
struct FreezeMark {
    /// The name of the VM.
    name: String,
    /// The host's boot ID, since a PID can recur after a reboot.
    boot: String,
    pid: Option<i32>,
}

impl Stored for FreezeMark {
    fn lowest_format(&self) -> u32 {
        FIRST_FORMAT
    }
}

impl FreezeMark {
    fn of_current_qemu(worker: &Worker, name: &str) -> Self {
        Self {
            name: name.to_owned(),
            boot: boot_id(),
            pid: worker.system.qemu_pid(name).map(|pid| pid.as_raw_nonzero().get()),
        }
    }
}

/// Runs `work` on a running VM, with its file systems frozen if that is possible.
/// Otherwise `work` runs all the same, and the result is [`Consistency::Crash`].
pub(crate) fn while_frozen(
    worker: &Worker,
    id: &VmId,
    name: &str,
    work: impl FnOnce() -> Result<()>,
) -> Result<Consistency> {
    let _lock = lock_mark(worker, id, LOCK_TIMEOUT)?;
    if let Some(why) = find_obstacle(worker, id) {
        worker.channel.report(why);
        work()?;
        return Ok(Consistency::Crash);
    }

    let mark = FreezeMark::of_current_qemu(worker, name);
    worker.state.write_json(id, FREEZE, &mark).map_err(interrupted)?;
    info!(vm = %id, "freezing the guest");
    // The thaw must run whatever fails, so both results are examined only after it. Even a freeze
    // that has timed out can still take effect.
    let freeze_result = ask_guest(worker, id, "guest-fsfreeze-freeze", FREEZE_TIMEOUT_S);
    let work_result = work();
    let was_still_frozen = thaw_and_unmark(worker, id, name)?;

    let channel = &worker.channel;
    let consistency = match freeze_result {
        Ok(count) if counts_any_file_system(&count) && was_still_frozen => Consistency::Frozen,
        Ok(_) => {
            channel.warn("the guest has frozen no file system, or has ended the freeze early");
            Consistency::Crash
        }
        Err(why) => {
            channel.warn(format_args!("the file systems could not be frozen: {why}"));
            Consistency::Crash
        }
    };
    work_result?;
    Ok(consistency)
}

/// Takes the lock that keeps a recovery from thawing a guest whose worker is still alive.
fn lock_mark(worker: &Worker, id: &VmId, wait: Duration) -> Result<File> {
    worker.state.lock(format_args!("{id}.{FREEZE}"), LockMode::Exclusive, wait)
}

/// Returns the reason not to attempt a freeze, if there is one.
fn find_obstacle(worker: &Worker, id: &VmId) -> Option<&'static str> {
    match ask_guest(worker, id, "guest-fsfreeze-status", STATUS_TIMEOUT_S) {
        Ok(status) if status == "thawed" => None,
        Ok(_) => {
            Some("the file systems are already frozen, so peerage cannot tell when they are thawed")
        }
        Err(_) => Some("the file systems are not frozen, because no guest agent answers"),
    }
}

/// Thaws the guest of a worker that has died or given up.
pub(crate) fn recover(worker: &Worker, id: &VmId) -> Result<()> {
    if !worker.state.has(id, FREEZE)? {
        return Ok(());
    }
    let _lock = lock_mark(worker, id, Duration::ZERO)?;
    let Some(mark) = worker.state.read_json::<FreezeMark>(id, FREEZE)? else {
        return worker.state.remove_file(id, FREEZE);
    };
    let is_same_qemu = mark == FreezeMark::of_current_qemu(worker, &mark.name);
    if !is_same_qemu {
        // The VM has been stopped or restarted, which has ended the freeze.
        return worker.state.remove_file(id, FREEZE);
    }
    thaw_and_unmark(worker, id, &mark.name)?;
    Ok(())
}

/// Thaws the guest and removes the mark. Returns whether the guest was still frozen until now. It
/// may not have been, because Windows thaws itself after ten seconds.
fn thaw_and_unmark(worker: &Worker, id: &VmId, name: &str) -> Result<bool> {
    for _ in 0..THAW_ATTEMPTS {
        let thaw_result = ask_guest(worker, id, "guest-fsfreeze-thaw", FREEZE_TIMEOUT_S);
        let status = ask_guest(worker, id, "guest-fsfreeze-status", STATUS_TIMEOUT_S);
        let is_thawed = status.is_ok_and(|status| status == "thawed");
        if is_thawed || worker.hypervisor.run_state(id) == Ok(RunState::Off) {
            worker.state.remove_file(id, FREEZE)?;
            info!(vm = %id, "guest thawed");
            return Ok(thaw_result.is_ok_and(|count| counts_any_file_system(&count)));
        }
        thread::sleep(THAW_INTERVAL);
    }
    fail!(
        Interrupted,
        "the file systems of {name} may still be frozen, because its guest agent does not answer: \
         the node keeps trying to thaw them until the VM is stopped"
    )
}

/// Interprets the reply to a freeze or a thaw, which is the number of affected file systems.
fn counts_any_file_system(count: &Value) -> bool {
    count.as_u64().is_some_and(|count| count > 0)
}

fn ask_guest(worker: &Worker, id: &VmId, command: &str, timeout_s: u32) -> Result<Value> {
    let reply = worker.hypervisor.run_in_guest(id, command, timeout_s);
    if let Err(error) = &reply {
        warn!(vm = %id, command, %error, "a command of the guest agent failed");
    }
    reply
}
