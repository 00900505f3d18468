//! Process statistics from `/proc`.

use std::fs;

use rustix::process::{Pid, Signal, kill_process};

/// The unit of CPU time in `/proc` (`USER_HZ`), the same on every recent Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the CPU time that a process has used, in seconds.
pub fn cpu_seconds(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The command name may contain spaces, and ends at the last parenthesis.
    let fields = stat.rsplit(')').next().unwrap_or_default();
    let ticks = fields.split_whitespace().skip(11).take(2);
    ticks.filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>() / TICKS_PER_SECOND
}

/// Returns the resident set size of a process, in bytes.
pub fn rss_bytes(pid: u32) -> f64 {
    let kilobytes = proc_field(&format!("/proc/{pid}/status"), "VmRSS:");
    kilobytes * 1024.0
}

/// Returns the anonymous resident memory of a process, in bytes.
pub fn anon_rss_bytes(pid: u32) -> f64 {
    proc_field(&format!("/proc/{pid}/status"), "RssAnon:") * 1024.0
}

/// Returns the number of voluntary context switches of a process's main thread.
pub fn voluntary_context_switches(pid: u32) -> f64 {
    proc_field(&format!("/proc/{pid}/status"), "voluntary_ctxt_switches:")
}

/// Returns the bytes that a process has written to storage.
pub fn written_bytes(pid: u32) -> f64 {
    proc_field(&format!("/proc/{pid}/io"), "write_bytes:")
}

/// Returns the bytes sent and received in a process's network namespace, including headers and
/// excluding loopback.
pub fn network_bytes(pid: u32) -> f64 {
    sum_net_counter(pid, 0)
}

/// Like [`network_bytes`], in packets.
pub fn network_packets(pid: u32) -> f64 {
    sum_net_counter(pid, 1)
}

fn sum_net_counter(pid: u32, column: usize) -> f64 {
    let text = fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap_or_default();
    let cards = text.lines().filter_map(|line| line.split_once(':'));
    let cards = cards.filter(|(card, _)| card.trim() != "lo");
    // A line has eight receive counters, followed by the transmit counters. Each group starts with
    // bytes, then packets.
    let bytes = cards.flat_map(|(_, counters)| {
        let counters: Vec<_> = counters.split_whitespace().collect();
        [column, 8 + column]
            .map(|at| counters.get(at).and_then(|f| f.parse::<f64>().ok()).unwrap_or(f64::NAN))
    });
    bytes.sum()
}

/// Sends a signal to a process.
///
/// # Panics
/// If the process does not exist or may not be signalled.
pub fn send_signal(pid: u32, signal: Signal) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("processes have ids");
    kill_process(pid, signal).expect("a process of ours takes signals");
}

fn proc_field(file: &str, name: &str) -> f64 {
    let text = fs::read_to_string(file).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(f64::NAN)
}
