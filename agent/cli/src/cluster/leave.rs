//! The `peerage leave` command, which takes this node out of its cluster.

use clap::Args;
use peerage_api::cluster::node::{GetStatus, Leave};
use peerage_api::{ErrorCode, Named};

use crate::output::confirm::declined_error;
use crate::output::table::Table;
use crate::output::text::abbreviate_id;
use crate::vm_warnings::VmWarnings;
use crate::{CliResult, Client, Console};

/// Leave the cluster.
#[derive(Debug, Args)]
pub struct LeaveArgs {
    /// Leave even if this node has changes that no other member is known to have
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation; the command still refuses to lose data
    #[arg(long, short)]
    yes: bool,
}

pub(crate) async fn leave_cluster(
    args: LeaveArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    // Only the prompts need the status. Without it, both prompts below are skipped.
    let status = match console.can_prompt() && !args.force {
        true => Some(client.call(&GetStatus {}).await?),
        false => None,
    };
    let datacenter = status.as_ref().and_then(|status| status.datacenter.as_ref());
    let mut warnings = VmWarnings::default();
    if !args.yes
        && let Some(status) = &status
        && let Some(Named { name, id }) = datacenter
    {
        warnings.preview_departure(&status.node.id, client, console).await;
        let mut about = Table::default();
        about.add_row(["Cluster", &format!("{name} ({})", abbreviate_id(id))]);
        let node = &status.node;
        about.add_row(["Node", &format!("{} ({})", node.name, abbreviate_id(&node.id))]);
        if !console.confirm(&about, "Leave?")? {
            return Err(declined_error().into());
        }
    }
    let result = console.with_progress("leaving", client.call(&Leave { force: args.force })).await;
    let departure = match (result, datacenter) {
        (Err(error), Some(Named { name, .. })) if error.code == ErrorCode::NeedsForce => {
            if !console.confirm_by_name(&error, name)? {
                return Err(declined_error().into());
            }
            console.with_progress("leaving", client.call(&Leave { force: true })).await?
        }
        (result, _) => result?,
    };
    warnings.print(&departure.vm_warnings, console);
    if console.wants_json() {
        console.print_json(&departure)?;
    }
    let departure = departure.result;
    console.print_info(format_args!(
        "left {}; this node is standalone now",
        departure.datacenter.name
    ));
    if !departure.told.is_empty() {
        console.print_info(format_args!("notified: {}", departure.told.join(", ")));
    }
    if let Some(notice) = &departure.notice {
        let hint = notice.hint.as_ref().map(|hint| format!("\n  {hint}")).unwrap_or_default();
        console.warn(format_args!("{}{hint}", notice.message));
    }
    console.print_info(format_args!("its old data is archived in {}", departure.backup));
    Ok(())
}
