//! Captures the agents' logs. A process runs only one simulation, so the state is global.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use std::{env, fmt, io};

use tracing::Level;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

/// The virtual time of the current step, in milliseconds.
static STEP_MS: AtomicU64 = AtomicU64::new(0);

/// Sets the timestamp of the following lines.
pub(super) fn set_time(now: Duration) {
    STEP_MS.store(now.as_millis() as u64, Ordering::Relaxed);
}

/// Captures this thread's log until the guard is dropped.
pub(super) fn capture() -> DefaultGuard {
    let level = if env::var_os(crate::LOG_VAR).is_some() { Level::DEBUG } else { Level::INFO };
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(level)
        .with_timer(VirtualTime)
        .with_ansi(false)
        .with_writer(|| LogWriter)
        .finish();
    tracing::subscriber::set_default(subscriber)
}

/// Returns all lines that the agents have logged, without those of the simulator.
pub(crate) fn log_lines() -> Vec<String> {
    let log = LOG.lock().unwrap_or_else(PoisonError::into_inner);
    let log = String::from_utf8_lossy(&log);
    log.lines().filter(|line| !line.contains(" turmoil: ")).map(str::to_owned).collect()
}

struct LogWriter;

impl io::Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().unwrap_or_else(PoisonError::into_inner).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct VirtualTime;

impl FormatTime for VirtualTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        write!(writer, "{:>6} ms", STEP_MS.load(Ordering::Relaxed))
    }
}
