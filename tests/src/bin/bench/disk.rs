//! Measures the disk I/O of one isolated write on the node that accepts it.

use std::fs;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use peerage_tests::agent::kill_on_parent_exit;
use peerage_tests::process::written_bytes;
use peerage_tests::{Agent, Fleet};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

/// Number of writes per measurement. They are spaced apart, so that each is committed on its own.
const WRITES: u32 = 20;

/// Interval between writes, longer than the maximum group-commit delay.
const PAUSE: Duration = Duration::from_millis(150);

/// Time allowed for strace to attach.
const ATTACH: Duration = Duration::from_secs(2);

/// Makes sequential writes on the first node, and reports bytes written and fsyncs per write.
pub(crate) fn measure_isolated_writes(fleet: &Fleet, record_result: &mut impl FnMut(&str, String)) {
    let agent = &fleet[0];
    make_isolated_writes(agent);
    let before = written_bytes(agent.pid());
    make_isolated_writes(agent);
    let bytes = (written_bytes(agent.pid()) - before) / f64::from(WRITES);
    record_result("one isolated write: written to disk", format!("{bytes:.0} B"));
    let syncs = count_syncs(agent).map_or("not measured (no strace)".to_owned(), |syncs| {
        format!("{:.1}", f64::from(syncs) / f64::from(WRITES))
    });
    record_result("one isolated write: fsyncs", syncs);
}

fn make_isolated_writes(agent: &Agent) {
    for i in 0..WRITES {
        agent.set_fields("bench/isolated", json!({"i": i, "value": "x".repeat(256)}));
        thread::sleep(PAUSE);
    }
}

/// Counts the agent's sync system calls during the writes. Returns `None` without strace.
fn count_syncs(agent: &Agent) -> Option<u32> {
    let trace = agent.temp_file_path("syncs");
    let mut command = Command::new("strace");
    command.args(["-f", "-qq", "-e", "trace=fsync,fdatasync,sync_file_range,msync", "-o"]);
    command.arg(&trace).args(["-p", &agent.pid().to_string()]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    kill_on_parent_exit(&mut command);
    let mut tracer = command.spawn().ok()?;
    thread::sleep(ATTACH);
    make_isolated_writes(agent);
    let pid = i32::try_from(tracer.id()).ok().and_then(Pid::from_raw)?;
    kill_process(pid, Signal::INT).ok()?;
    tracer.wait().ok()?;
    let text = fs::read_to_string(&trace).ok()?;
    // strace splits a system call over two lines if another thread interrupts it. Skip the
    // "resumed" line, so that the call counts once.
    let begun = text.lines().filter(|line| line.contains("sync(") && !line.contains("resumed"));
    u32::try_from(begun.count()).ok()
}
