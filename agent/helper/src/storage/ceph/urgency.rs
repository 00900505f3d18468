//! How long this process waits for Ceph, and which answers it reuses.
//!
//! A worker, a hook and a probe each serve one request, so the choice holds for the whole process. One
//! whose caller has a deadline waits only once for a cluster that does not answer.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use super::error::{CephError, CephErrorKind};

/// How long a request to a pool may take without an [`Urgency`], in seconds. It outlasts the 20 s that
/// Ceph needs to notice a dead OSD.
const DEFAULT_TIMEOUT_S: u32 = 40;
const MONITOR_TIMEOUT_S: u32 = 15;

/// How long a request to a pool may take with each [`Urgency`], in seconds.
const QUERY_TIMEOUT_S: u32 = 5;
const CHECK_TIMEOUT_S: u32 = 10;

type Answer = Result<Vec<u8>, CephError>;

static URGENCY: OnceLock<Urgency> = OnceLock::new();

/// The answers by the client's options and the command. The empty command stands for all others.
static ANSWERS: Mutex<BTreeMap<(String, String), Answer>> = Mutex::new(BTreeMap::new());

/// What a process with a deadline does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// It only reads, within 8 s. It runs each command only once.
    Query,
    /// Its caller waits 20 s, or libvirt answers no other call meanwhile.
    Check,
}

impl Urgency {
    /// Applies it to all later commands of this process.
    pub fn apply(self) {
        URGENCY.get_or_init(|| self);
    }
}

pub(super) fn timeout_options() -> [String; 3] {
    let osd_timeout = match URGENCY.get() {
        Some(Urgency::Query) => QUERY_TIMEOUT_S,
        Some(Urgency::Check) => CHECK_TIMEOUT_S,
        None => DEFAULT_TIMEOUT_S,
    };
    let monitor_timeout = osd_timeout.min(MONITOR_TIMEOUT_S);
    [
        format!("--client-mount-timeout={monitor_timeout}"),
        format!("--rados-mon-op-timeout={monitor_timeout}"),
        format!("--rados-osd-op-timeout={osd_timeout}"),
    ]
}

/// Calls `run` for the command `argv` of the client with these `options`, unless its answer is known.
pub(super) fn run_unless_known(
    options: &[String],
    argv: &[&str],
    run: impl FnOnce() -> Answer,
) -> Answer {
    let Some(urgency) = URGENCY.get() else { return run() };
    let client_key = (options.join(" "), String::new());
    let command_key = (options.join(" "), argv.join(" "));
    if let Some(answer) = answers().get(&command_key) {
        return answer.clone();
    }
    if let Some(Err(error)) = answers().get(&client_key) {
        // `ceph` asks only the monitors, which can explain why a pool does not answer.
        if error.kind == CephErrorKind::NoMonitors || argv[0] != "ceph" {
            return Err(error.clone());
        }
    }

    let answer = run();
    let kind = answer.as_ref().err().map(|error| error.kind);
    if matches!(kind, Some(CephErrorKind::NoMonitors | CephErrorKind::TimedOut)) {
        answers().insert(client_key, answer.clone());
    }
    if *urgency == Urgency::Query {
        answers().insert(command_key, answer.clone());
    }
    answer
}

fn answers() -> MutexGuard<'static, BTreeMap<(String, String), Answer>> {
    ANSWERS.lock().unwrap_or_else(PoisonError::into_inner)
}
