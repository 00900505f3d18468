//! The `peerage settings approve` command. A stored secret is withheld when its destination, such
//! as a server address, was changed by someone who cannot read it. This command lists such
//! documents and approves the new destination.

use clap::Args;
use peerage_api::settings::GetDocument;
use peerage_api::settings::approvals::{ApproveDestination, ListPendingApprovals, PendingApproval};
use peerage_api::{ApiError, ErrorCode, to_nfc};

use super::super::completion::path_completer;
use super::{CliResult, Client, Console, WaitArgs, check_replication_reached};
use crate::output::table::Table;
use crate::output::text::{format_value, to_single_line};

#[derive(Debug, Args)]
pub struct ApproveArgs {
    /// The document whose destination to approve; if omitted, list the documents that await
    /// approval
    #[arg(add = path_completer())]
    path: Option<String>,
    /// Do not ask for confirmation
    #[arg(long, short, requires = "path")]
    yes: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn approve_destination(
    args: ApproveArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let ApproveArgs { path, yes, wait: WaitArgs { wait, timeout } } = args;
    let Some(path) = path else { return list_pending_approvals(client, console).await };
    let pending = find_pending_approval(&path, client).await?;
    if !yes && let Some(pending) = &pending {
        let question = to_single_line(&format!("Send {} there?", pending.secrets.join(" and ")));
        if !console.can_prompt() {
            let message = format!("there is no terminal to confirm the destination of {path}");
            let hint = "`peerage settings approve` shows it; then repeat this with --yes";
            return Err(ApiError::new(ErrorCode::NeedsForce, message).hint(hint).into());
        }
        if !console.confirm(&destination_table(pending), &question)? {
            return Err(ApiError::new(ErrorCode::Refused, "nothing was approved").into());
        }
    }
    if yes
        && !console.wants_json()
        && let Some(pending) = &pending
    {
        console.print_table(&destination_table(pending))?;
    }
    // Send the document's ETag, so that the approval fails if the destination changed after it was
    // shown to the user.
    let if_match = match pending {
        Some(pending) => pending.etag,
        None => {
            client.call(&GetDocument { path: path.clone(), ..GetDocument::default() }).await?.etag
        }
    };
    let request =
        ApproveDestination { path, if_match: Some(if_match), wait, timeout: Some(timeout) };
    let outcome = client.call(&request).await?;
    match (console.wants_json(), outcome.changed) {
        (true, _) => console.print_json(&outcome)?,
        (false, true) => {
            console.print_info(format_args!("the destination of {} is approved", outcome.path))
        }
        (false, false) => console.print_info(format_args!("{} needs no approval", outcome.path)),
    }
    check_replication_reached("the approval", &outcome.wait)
}

/// Warns if a document's secrets are withheld until its destination is approved. Errors are
/// ignored, because backups do not support the query.
pub(super) async fn warn_if_approval_pending(path: &str, client: &Client, console: &mut Console) {
    if let Ok(Some(pending)) = find_pending_approval(path, client).await {
        print_approval_warning(&pending, console);
    }
}

/// Warns about every document whose secrets are withheld until its destination is approved. Called
/// after a write to many documents.
pub(super) async fn warn_of_all_pending_approvals(client: &Client, console: &mut Console) {
    let approvals = client.call(&ListPendingApprovals::default()).await.unwrap_or_default();
    approvals.iter().for_each(|pending| print_approval_warning(pending, console));
}

fn print_approval_warning(
    PendingApproval { path, secrets, .. }: &PendingApproval,
    console: &mut Console,
) {
    console.warn(to_single_line(&format!(
        "{path} does not get {} until its destination is approved: `peerage settings approve {path}`",
        secrets.join(" or ")
    )));
}

async fn find_pending_approval(
    path: &str,
    client: &Client,
) -> Result<Option<PendingApproval>, ApiError> {
    let prefix = to_nfc(path).into_owned();
    let approvals = client.call(&ListPendingApprovals { prefix: prefix.clone() }).await?;
    Ok(approvals.into_iter().find(|pending| pending.path == prefix))
}

async fn list_pending_approvals(client: &Client, console: &mut Console) -> CliResult {
    let approvals = client.call(&ListPendingApprovals::default()).await?;
    if console.wants_json() {
        return console.print_json(&approvals);
    }
    for pending in &approvals {
        let heading = format!("{}: {}", pending.path, pending.secrets.join(", "));
        console.print_line(&to_single_line(&heading))?;
        console.print_table(&destination_table(pending))?;
    }
    console.print_info(match approvals.is_empty() {
        true => "no secret waits for an approval",
        false => "`peerage settings approve PATH` lets the secrets go to that destination",
    });
    Ok(())
}

fn destination_table(pending: &PendingApproval) -> Table {
    let mut table = Table::default();
    for (field, shown) in &pending.destination {
        table.add_row([field, &format_value(shown)]);
    }
    table.indented(2)
}
