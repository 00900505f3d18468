//! Names the guests that the removal of a network would detach, and asks first.

use peerage_api::network::{AttachedGuests, ListAttachedGuests};
use peerage_api::{ApiError, ErrorCode};

use super::{CliError, Client, Console};
use crate::output::table::Table;
use crate::output::text::to_single_line;

/// Asks on a terminal. A script, which cannot answer, gets a warning and goes on. Returns
/// whether the user was asked.
pub(super) async fn confirm_removal(
    path: &str,
    is_confirmed: bool,
    client: &Client,
    console: &mut Console,
) -> Result<bool, CliError> {
    if !path.starts_with("network/") {
        return Ok(false);
    }
    // The removal itself reports an invalid path or a missing privilege.
    let nodes =
        client.call(&ListAttachedGuests { path: path.to_owned() }).await.unwrap_or_default();
    if is_confirmed || !console.can_prompt() || nodes.is_empty() {
        for node in &nodes {
            let name = &node.node;
            let guests = describe(node);
            console.warn(to_single_line(&format!(
                "removing {path} detaches its guests on {name}: {guests}"
            )));
        }
        return Ok(false);
    }
    let mut table = Table::new(&["NODE", "ATTACHED GUESTS"]);
    nodes.iter().for_each(|node| table.add_row([node.node.as_str(), &describe(node)]));
    match console.confirm(&table, &format!("Remove {path}, and detach these guests?"))? {
        true => Ok(true),
        false => Err(ApiError::new(ErrorCode::Refused, format!("{path} was not removed"))
            .hint("move the guests to another network first, or confirm with --yes")
            .into()),
    }
}

fn describe(node: &AttachedGuests) -> String {
    match node.ports {
        None => "unknown, because the node does not answer".to_owned(),
        Some(ports) if node.guests.is_empty() => format!("{ports}, which you may not see"),
        Some(_) => node.guests.join(", "),
    }
}
