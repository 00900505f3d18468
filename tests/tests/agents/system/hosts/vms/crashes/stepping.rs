//! Stops a worker at a step of its operation.
//!
//! strace stops the worker after its Nth fsync, with which every step ends. The test then kills a
//! participant or cancels the job, and lets the worker go on.

use std::fs;

use peerage_tests::hosts::{Host, Site};
use peerage_tests::wait::{LATER, until};

use crate::system::hosts::vms::site::{run, try_run};

/// Stands in for systemd-run, and traces workers while /run/step exists.
pub(crate) const WRAPPER: &str = r#"#!/bin/bash
[ "${!#}" = @vm-worker ] && [ -e /run/step ] || exec /usr/bin/systemd-run "$@"
exec /usr/bin/systemd-run "${@:1:$#-2}" strace -A -o /srv/trace -e trace=fsync \
    -e "inject=fsync:signal=STOP:when=$(</run/step)" "${@: -2}"
"#;

pub(crate) const WORKER: &str = "-f '^/usr/bin/peerage @vm-worker'";

/// Has strace stop each worker after the fsync whose number is in /run/step.
pub(crate) fn trace_workers(site: &Site) {
    for host in site.iter() {
        fs::write(host.path("/usr/local/sbin/systemd-run"), WRAPPER).unwrap();
        run(host, "chmod +x /usr/local/sbin/systemd-run; : >/srv/trace");
    }
}

/// Returns how often strace has stopped a worker.
pub(crate) fn stops(host: &Host) -> usize {
    fs::read_to_string(host.path("/srv/trace")).unwrap().matches("stopped by").count()
}

/// Returns the phase in the host's record of a migration, or nothing.
pub(crate) fn phase(host: &Host) -> String {
    try_run(
        host,
        r#"sed -n 's/.*"phase": "\(.*\)".*/\1/p' /var/lib/peerage-vms/*.migration 2>/dev/null"#,
    )
    .1
}

/// Returns whether the operation has reached the step.
pub(crate) fn interrupt(host: &Host, command: &str, step: usize, fault: &str) -> bool {
    println!("step {step} of {command}");
    let started =
        host.shell(&format!(": >/srv/trace; echo {step} >/run/step; {command} --detach --json"));
    let task = started.parse::<serde_json::Value>().unwrap()["task"].as_str().unwrap().to_owned();
    let is_stopped = || fs::read_to_string(host.path("/srv/trace")).unwrap().contains("stopped by");
    let has_ended =
        || host.client().get(&format!("tasks/{task}")).is_ok_and(|it| it["status"] != "running");
    until("the worker stops or ends", LATER, || is_stopped() || has_ended(), |it| *it);
    run(host, "rm /run/step");
    if is_stopped() {
        run(host, &format!("task={task}; {fault}"));
    }
    // Each of its threads can stop once.
    let resume = || run(host, &format!("pkill -CONT {WORKER} || true"));
    until("the task ends", LATER, || (resume(), has_ended()), |it| it.1);
    is_stopped()
}
