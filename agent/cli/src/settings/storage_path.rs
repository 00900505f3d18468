//! `peerage storage set NAME path=PATH`, which makes the storage's VMs follow.

use peerage_api::settings::apply::ApplyDocuments;
use peerage_api::settings::{Document, GetDocument, SetFields, WriteOutcome};
use peerage_api::storage::relocation::MoveStorage;
use serde_json::Value;

use super::{check_replication_reached, effect, write};
use crate::jobs::follow_job;
use crate::output::text::to_single_line;
use crate::{CliResult, Client, Console};

/// Sets the fields of an existing storage. Its path is set first, by a job.
pub(super) async fn set_fields(
    request: SetFields,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let Some(Value::String(directory)) = request.set.get("path").cloned() else {
        return write::write_fields(&request, client, console).await;
    };
    let path = request.path.clone();
    let has_other_fields = request.set.len() > 1 || !request.unset.is_empty();
    if has_other_fields {
        // A script that restates all fields asks for no change to any VM.
        let stored =
            client.call(&GetDocument { path: path.clone(), ..GetDocument::default() }).await;
        if stored.is_ok_and(|stored| stored.fields.get("path") == request.set.get("path")) {
            return write::write_fields(&request, client, console).await;
        }
        validate_other_fields(&request, client).await?;
    }

    // A forwarded call could not ask the other nodes.
    let direct = client.clone().through(None);
    let order =
        MoveStorage { path: path.clone(), directory, wait: request.wait, timeout: request.timeout };
    let accepted = console.with_progress("checking the VMs", direct.call(&order)).await?;
    let Some(task) = accepted.task else {
        return write::write_fields(&request, client, console).await;
    };
    let outcome: WriteOutcome = follow_job(&task, &direct, console).await?;
    if !accepted.vms.is_empty() {
        let vms = accepted.vms.join(", ");
        console.print_info(to_single_line(&format!("these VMs now use the new path: {vms}")));
    }

    if has_other_fields {
        return write::write_fields(&request, &direct, console).await;
    }
    effect::warn_if_not_in_effect(&[path], &direct, console).await;
    if console.wants_json() {
        console.print_json(&outcome)?;
    }
    check_replication_reached(&outcome.path, &outcome.wait)
}

/// Checks the values that are written after the move, so that a wrong one changes nothing.
async fn validate_other_fields(request: &SetFields, client: &Client) -> CliResult {
    let mut fields = request.set.clone();
    fields.remove("path");
    if !fields.is_empty() {
        let documents =
            vec![Document { path: request.path.clone(), fields, ..Document::default() }];
        client.call(&ApplyDocuments { documents, dry_run: true, ..Default::default() }).await?;
    }
    Ok(())
}
