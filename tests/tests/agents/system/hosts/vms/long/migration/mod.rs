//! Migrations under faults and load, with a Linux guest, and in maintenance.

mod debian_releases;
mod devices;
mod hardware;
mod in_doubt;
mod linux;
mod lxd;
mod maintenance;
pub(super) mod pages;
mod snapshots;
mod stalls;
mod transfer;

use peerage_tests::hosts::Host;
use peerage_tests::wait::{LATER, until};

use crate::system::hosts::vms::site::run;

/// Starts a migration, and returns its task.
fn start_migration(host: &Host, arguments: &str) -> String {
    run(host, &format!("peerage guest migrate {arguments} --detach 2>/dev/null"))
}

/// Waits for the task that migrates the VM `a`, beyond the longest stall. Returns its output.
fn wait_for_end(host: &Host, task: &str) -> String {
    let shown = || run(host, &format!("sleep 2; peerage task show {task}"));
    let ends = ["a was migrated", "a stays", "is in doubt"];
    until("the migration ends", 12 * LATER, shown, |it| ends.iter().any(|end| it.contains(end)))
}
