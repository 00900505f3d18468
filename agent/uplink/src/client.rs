//! Starts the guard, and relays between it and the user.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::thread;

use crate::change::{Transaction, join};
use crate::command::run;
use crate::files::{self, PRIVATE};
use crate::guard::{
    AFTER_STOP, ANSWER, CONFIRM_TIMEOUT, GUARD, LOCK, PENDING, POLL_INTERVAL, REQUEST, RUN_DIR,
    STATUS, Status, own_program,
};
use crate::{Interaction, UplinkError};

const GUARD_UNIT: &str = "peerage-uplink-guard.service";

/// The exclusive right to change the network. The guard rolls back when it is dropped.
pub(crate) struct Session {
    _lock: File,
}

/// Fails if a change is under way, or was left unfinished.
pub(crate) fn check_idle() -> Result<(), UplinkError> {
    match Path::new(PENDING).exists() {
        false => Ok(()),
        true if is_guard_running()? => Err(UplinkError::Busy),
        true => Err(UplinkError::GuardLost),
    }
}

fn is_guard_running() -> Result<bool, UplinkError> {
    let state = run(&["systemctl", "show", "--value", "--property=ActiveState", GUARD_UNIT])?;
    Ok(!matches!(state.trim(), "inactive" | "failed"))
}

impl Session {
    pub(crate) fn begin() -> Result<Self, UplinkError> {
        files::create_dir(Path::new(RUN_DIR))?;
        let lock = OpenOptions::new().create(true).append(true).mode(PRIVATE).open(LOCK);
        let lock = lock.map_err(UplinkError::at(LOCK))?;
        if lock.try_lock().is_err() || is_guard_running()? {
            return Err(UplinkError::Busy);
        }
        check_idle()?;
        Ok(Self { _lock: lock })
    }

    /// Has the guard carry out the transaction, and waits until it is committed or rolled back.
    pub(crate) fn run(
        &self,
        transaction: &Transaction,
        ui: &mut dyn Interaction,
    ) -> Result<(), UplinkError> {
        let change = &transaction.change;
        for file in change.configuration_files() {
            if files::read_optional(&file.path)? != file.before {
                return Err(UplinkError::Outdated(file.path.clone()));
            }
        }

        ui.report(&format!(
            "Moving the addresses from {} to {}. The network pauses, usually for a few seconds.",
            change.old.interface, change.new.interface
        ));
        start_guard(transaction)?;

        let mut shown = None;
        loop {
            // The guard writes its last status before it ends, so check that it runs before reading.
            let is_running = is_guard_running().unwrap_or(true);
            let status = files::read_json(STATUS)?;
            if !is_running {
                return outcome(status);
            }
            if status != shown {
                match &status {
                    Some(Status::AwaitingConfirmation) => {
                        ui.report(&describe_checks(transaction));
                        files::write_json(ANSWER, &ui.confirm(CONFIRM_TIMEOUT))?;
                    }
                    Some(Status::RollingBack { .. }) => ui.report("Rolling back."),
                    _ => {}
                }
                shown = status;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

fn describe_checks(transaction: &Transaction) -> String {
    let interface = &transaction.change.new.interface;
    if transaction.peers.is_empty() {
        return format!(
            "{interface} is configured. No gateway or member answered before, so none was checked."
        );
    }
    let peers = join(&transaction.peers);
    format!("{interface} has the same addresses, routes and DNS servers, and reaches {peers}.")
}

fn start_guard(transaction: &Transaction) -> Result<(), UplinkError> {
    let program = own_program()?;
    files::remove(STATUS)?;
    files::remove(ANSWER)?;
    files::write_json(REQUEST, transaction)?;
    run(&[
        "systemd-run",
        "--quiet",
        "--collect",
        "--description=peerage network change",
        &format!("--unit={GUARD_UNIT}"),
        &format!("--property=ExecStopPost={program} {GUARD} {AFTER_STOP}"),
        "--property=RuntimeMaxSec=900",
        "--property=TimeoutStopSec=600",
        &program,
        GUARD,
    ])?;
    Ok(())
}

fn outcome(status: Option<Status>) -> Result<(), UplinkError> {
    match status {
        Some(Status::Committed) => Ok(()),
        Some(Status::RolledBack { reason, remaining }) if remaining.is_empty() => {
            Err(UplinkError::RolledBack { reason })
        }
        Some(Status::RolledBack { reason, remaining }) => {
            Err(UplinkError::RollbackIncomplete { reason, remaining: remaining.join("; ") })
        }
        _ => Err(UplinkError::GuardLost),
    }
}
