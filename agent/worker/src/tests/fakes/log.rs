//! Captures the worker's log. All tests in a process share it.

use std::io;
use std::sync::Mutex;

static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());

pub(super) struct CapturedLog;

impl io::Write for CapturedLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        LINES.lock().unwrap().push(String::from_utf8_lossy(line).into_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `work`, and returns its result with the lines that any thread has logged meanwhile.
pub(crate) fn capture<T>(work: impl FnOnce() -> T) -> (T, Vec<String>) {
    let start = LINES.lock().unwrap().len();
    let result = work();
    (result, LINES.lock().unwrap()[start..].to_vec())
}
