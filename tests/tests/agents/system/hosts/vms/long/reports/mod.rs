//! Situations from the public bug reports of other programs. Each comment names its report.

mod backups;
mod consoles;
mod creation;
mod migration;

use peerage_tests::hosts::Host;

use crate::system::hosts::vms::site::{run, wait_for};

/// Creates a stopped counter guest on the first node, and returns what that prints.
#[track_caller]
fn create(host: &Host, name: &str, options: &str) -> String {
    let net = if options.contains("--net") { "" } else { "--net backend" };
    run(
        host,
        &format!(
            "peerage guest create pve-1/{name} --image san/counter.raw --disk nas1:8M --memory 64M {net} {options}"
        ),
    )
}

/// Starts a command's task, and returns its ID once its log has `text`.
#[track_caller]
fn start_task(host: &Host, command: &str, text: &str) -> String {
    let task = run(host, &format!("peerage {command} --detach 2>/dev/null"));
    wait_for(host, &format!("peerage task show {task}"), text);
    task
}
