//! `peerage guest health` and `peerage guest ack`.

use peerage_api::guests::health::{AcknowledgeVm, GetVmHealth, NodeVmProblem};

use super::selector::select_vm;
use crate::output::table::Table;
use crate::output::text::to_single_line;
use crate::{CliResult, Client, Console};

pub(super) async fn print_health(client: &Client, console: &mut Console) -> CliResult {
    let health = client.call(&GetVmHealth::default()).await?;
    if !health.unknown.is_empty() {
        console.warn(format_args!(
            "the health of the VMs on these nodes is unknown: {}; see `peerage doctor`",
            health.unknown.join(", ")
        ));
    }
    if console.wants_json() {
        return console.print_json(&health);
    }
    if health.problems.is_empty() {
        console.print_info("no guest has a known problem");
        return Ok(());
    }

    let mut table = Table::new(&["GUEST", "PROBLEM"]);
    for NodeVmProblem { node, problem, .. } in &health.problems {
        table.add_row([format!("{node}/{}", problem.name).as_str(), &problem.message]);
        table.add_row(["", &format!("  {}", problem.remedy)]);
    }
    console.print_table(&table)
}

pub(super) async fn acknowledge(guest: &str, client: &Client, console: &mut Console) -> CliResult {
    let (node, uuid) = select_vm(guest, client).await?;
    let ended = client.call(&AcknowledgeVm { node, uuid }).await?;
    if console.wants_json() {
        return console.print_json(&ended);
    }
    if ended.problems.is_empty() {
        console.print_info(format_args!("{guest} has no problem that can be acknowledged"));
    }
    for entry in &ended.problems {
        console
            .print_info(format_args!("acknowledged: {}", to_single_line(&entry.problem.message)));
    }
    Ok(())
}
