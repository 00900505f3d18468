//! `peerage guest backup status`: each guest's newest good backup, and whether it protects the guest.

use std::time::UNIX_EPOCH;

use peerage_api::guests::backups::{GetBackupCoverage, LastVmBackup, VmCoverage};
use peerage_api::{ErrorCode, HumanDuration};

use crate::output::table::Table;
use crate::output::text::or_unknown;
use crate::{CliResult, Client, Console};

const HEADINGS: [&str; 10] = [
    "VM",
    "STATE",
    "JOBS",
    "LAST GOOD BACKUP",
    "AGE",
    "SEEN",
    "VERIFIED",
    "BOOTED",
    "PROTECTED",
    "PROBLEM",
];

pub(super) async fn show_status(client: &Client, console: &mut Console) -> CliResult {
    let coverage = match client.call(&GetBackupCoverage { recheck: true, brief: false }).await {
        // A node of version 0.4 rejects the field.
        Err(error) if error.code == ErrorCode::BadRequest => {
            client.call(&GetBackupCoverage::default()).await?
        }
        response => response?,
    };
    let unknown_nodes = &coverage.missing;
    if !unknown_nodes.is_empty() {
        console
            .warn(format_args!("the VMs of these nodes are unknown: {}", unknown_nodes.join(", ")));
    }
    if console.wants_json() {
        return console.print_json(&coverage);
    }

    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let mut table = Table::new(&HEADINGS);
    for vm in &coverage.vms {
        table.add_row(format_row(vm, now_ms));
    }
    console.print_table(&table)
}

fn format_row(vm: &VmCoverage, now_ms: u64) -> [String; HEADINGS.len()] {
    let last = vm.last.as_ref();
    let problem = vm.problem.as_deref().or_else(|| last?.protection.reason());
    [
        format!("{}/{}", vm.node, vm.name),
        vm.state.as_str().to_owned(),
        or_unknown(Some(&vm.jobs.join(","))).to_owned(),
        format_backup(last),
        format_age(last.and_then(|last| last.time_ms), now_ms, ""),
        format_age(last.and_then(|last| last.seen_ms), now_ms, " ago"),
        format_age(last.and_then(|last| last.verified_ms), now_ms, " ago"),
        format_age(vm.booted_ms, now_ms, " ago"),
        if vm.is_protected() { "yes" } else { "no" }.to_owned(),
        problem.unwrap_or_default().to_owned(),
    ]
}

fn format_backup(last: Option<&LastVmBackup>) -> String {
    let Some(LastVmBackup { time, storage, node, .. }) = last else { return "none".to_owned() };
    // The first 19 characters of an RFC 3339 time end with the whole seconds.
    match node {
        Some(node) => format!("{time:.19}Z on {storage} of {node}"),
        None => format!("{time:.19}Z on {storage}"),
    }
}

fn format_age(time_ms: Option<u64>, now_ms: u64, suffix: &str) -> String {
    let Some(time_ms) = time_ms else { return "-".to_owned() };
    let whole_seconds = now_ms.saturating_sub(time_ms) / 1000;
    format!("{}{suffix}", HumanDuration::ms(whole_seconds * 1000))
}
