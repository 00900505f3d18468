//! The event log of a simulation. It is printed when an invariant fails, and hashed to compare
//! runs.

use std::fmt;

/// The offset basis and the prime of 64-bit FNV-1a.
const FNV: (u64, u64) = (0xcbf2_9ce4_8422_2325, 0x0000_0100_0000_01b3);

/// The events of one simulation run.
#[derive(Debug, Clone)]
pub struct EventLog {
    lines: Vec<String>,
    digest: u64,
}

impl EventLog {
    /// Creates an empty log.
    pub fn new() -> Self {
        Self { lines: Vec::new(), digest: FNV.0 }
    }

    /// Appends an event.
    pub fn record(&mut self, time_ms: u64, event: fmt::Arguments<'_>) {
        let line = format!("{time_ms:>6} ms  {event}");
        for byte in line.bytes() {
            self.digest = (self.digest ^ u64::from(byte)).wrapping_mul(FNV.1);
        }
        self.lines.push(line);
    }

    /// Returns a hash of all events.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns the number of events.
    pub fn len(&self) -> usize {
        self.lines.len()
    }

    /// Returns whether the log is empty.
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Returns the last `lines` events, one per line.
    pub fn tail(&self, lines: usize) -> String {
        self.lines[self.lines.len().saturating_sub(lines)..].join("\n")
    }
}

impl Default for EventLog {
    fn default() -> Self {
        Self::new()
    }
}
