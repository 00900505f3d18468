//! `peerage guest replicate --status`: the state and the age of each replica.

use peerage_api::guests::replication::{GetReplication, GuestReplication, ReplicaStatus};
use peerage_api::guests::vms::VmId;
use peerage_api::{HumanDuration, Span};

use crate::output::table::Table;
use crate::output::text::{UNKNOWN, format_size, to_single_line};
use crate::{CliResult, Client, Console};

const HEADINGS: [&str; 7] = ["GUEST", "TO", "STATE", "AGE", "EVERY", "SENT", "TOOK"];

/// Prints the replicas of one guest, or of all.
pub(super) async fn show_status(
    uuid: Option<VmId>,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let subject = if uuid.is_some() { "this guest is not" } else { "no guest is" };
    let replication = client.call(&GetReplication { uuid }).await?;
    if !replication.missing.is_empty() {
        let nodes = replication.missing.join(", ");
        console.warn(format_args!("the list may be incomplete, because {nodes} did not answer"));
    }
    if console.wants_json() {
        return console.print_json(&replication);
    }
    if replication.guests.is_empty() {
        if replication.missing.is_empty() {
            console.print_info(format_args!(
                "{subject} replicated: start with `peerage guest replicate GUEST --to NODE`"
            ));
        }
        return Ok(());
    }

    let mut table = Table::new(&HEADINGS);
    let mut remarks = Vec::new();
    for guest in &replication.guests {
        for replica in &guest.replicas {
            table.add_row(format_row(guest, replica));
        }
        remarks.extend(describe_problems(guest));
    }
    console.print_table(&table)?;
    if !remarks.is_empty() {
        console.print_line("")?;
    }
    for remark in remarks {
        console.print_line(&to_single_line(&remark))?;
    }
    Ok(())
}

fn format_row(guest: &GuestReplication, replica: &ReplicaStatus) -> [String; HEADINGS.len()] {
    let state = match replica.progress {
        Some(percent) => format!("{} ({percent}%)", replica.state.as_str()),
        None => replica.state.as_str().to_owned(),
    };
    [
        format!("{}/{}", guest.node, guest.name),
        replica.node.clone(),
        state,
        format_duration(replica.age_ms),
        Span::seconds(guest.every_s.into()).to_string(),
        replica.sent.map_or_else(|| UNKNOWN.to_owned(), |sent| format_size(sent.0)),
        format_duration(replica.elapsed_ms),
    ]
}

fn format_duration(ms: Option<u64>) -> String {
    ms.map_or_else(|| UNKNOWN.to_owned(), |ms| HumanDuration::ms(ms).to_compact())
}

fn describe_problems(guest: &GuestReplication) -> Vec<String> {
    let name = format!("{}/{}", guest.node, guest.name);
    let mut remarks = Vec::new();
    if let Some(problem) = &guest.problem {
        remarks.push(format!("{name}: {problem}"));
    }
    for replica in &guest.replicas {
        if let Some(problem) = &replica.problem {
            remarks.push(format!("{name} to {}: {problem}", replica.node));
        }
    }
    for node in &guest.diverged_on {
        remarks.push(format!(
            "{name}: {node} keeps a diverged copy from before the recovery; copy out what you \
             need, and then run `peerage guest remove {node}/{}`",
            guest.uuid
        ));
    }
    remarks
}
