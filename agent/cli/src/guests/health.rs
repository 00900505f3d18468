//! `peerage guest health` and `peerage guest ack`.

use peerage_api::guests::Guest;
use peerage_api::guests::health::{AcknowledgeVm, GetVmHealth, NodeVmProblem};

use super::batch::{Batch, BatchArgs, GuestReport, JobCost, Submission};
use super::selector::{only_name, select_vm, vm_id};
use super::unique_name::Risk;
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
        console.print_info("if a node is dead, `peerage guest recover` brings its VMs to another");
    }
    if console.wants_json() {
        return console.print_json(&health);
    }
    if health.problems.is_empty() {
        console.print_info(if health.unknown.is_empty() {
            "no guest has a known problem"
        } else {
            "the nodes that answered report no problem with their guests"
        });
        return Ok(());
    }

    let mut table = Table::new(&["GUEST", "PROBLEM"]);
    for NodeVmProblem { node, problem, .. } in &health.problems {
        table.add_row([format!("{node}/{}", problem.name).as_str(), &problem.message]);
        table.add_row(["", &format!("  {}", problem.remedy)]);
    }
    console.print_table(&table)
}

pub(super) async fn acknowledge(
    guests: &[String],
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if let Some(name) = only_name(guests) {
        let (node, uuid) = select_vm(name, client).await?;
        let ended = client.call(&AcknowledgeVm { node, uuid }).await?;
        return console.print_result(&ended, describe_ended(name, &ended.problems));
    }

    let batch =
        Batch::select_vms(guests, Risk::Destructive, BatchArgs::default(), client, console).await?;
    let submit = async |guest: &Guest, client: &Client| {
        let name = guest.full_name();
        let request = AcknowledgeVm { node: guest.node_id.clone(), uuid: vm_id(guest, &name)? };
        let ended = client.call(&request).await?;
        let message = describe_ended(&guest.name, &ended.problems);
        Ok(Submission::Report(Box::new(GuestReport::success(name, message, &ended))))
    };
    let detach = false;
    batch.run(JobCost::Light, detach, submit, client, console).await
}

fn describe_ended(guest: &str, problems: &[NodeVmProblem]) -> String {
    if problems.is_empty() {
        return format!("{guest} has no problem that can be acknowledged");
    }
    let messages = Vec::from_iter(problems.iter().map(|entry| entry.problem.message.as_str()));
    format!("acknowledged: {}", to_single_line(&messages.join("; ")))
}
