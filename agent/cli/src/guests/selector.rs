//! Selects the guests that a command acts on, by name or by a filter such as `tag:prod`.
//!
//! Every command goes through this module, so that all take the same names and filters. A command
//! for one guest takes a filter that matches exactly one.

use std::fmt::Display;

use peerage_api::guests::vms::VmId;
use peerage_api::guests::{Branch, Engine, GetTree, Guest, GuestName, ListGuests};
use peerage_api::target::Target;
use peerage_api::{ApiError, ErrorCode};

use super::pool_names::PoolNames;
use super::rows::{guests_table, print_inventory_problems};
use super::unique_name::{Preference, Risk, choose, find_unique, is_bare_name};
use crate::output::table::Table;
use crate::{CliResult, Client, Console};

/// The help of an argument that is one guest.
pub(super) const GUEST_HELP: &str =
    "The guest: [NODE/][ENGINE:]NAME, its VMID or ID, or a filter that matches only it";

/// The help of an argument that is any number of guests.
pub(super) const GUESTS_HELP: &str =
    "The guests: each as [NODE/][ENGINE:]NAME, VMID or ID, or a filter such as tag:prod name:web-*";

/// Resolves a name or a filter to one guest, for a command that changes it.
///
/// # Errors
/// If no guest or several guests match. The error lists the matches.
pub(super) async fn select_guest(text: &str, client: &Client) -> Result<Guest, ApiError> {
    select_guest_at_risk(text, Risk::Destructive, client).await
}

/// Like [`select_guest`], for a command with the given risk.
pub(super) async fn select_guest_at_risk(
    text: &str,
    risk: Risk,
    client: &Client,
) -> Result<Guest, ApiError> {
    find_guest(text, Preference::None, risk, client).await
}

async fn find_guest(
    text: &str,
    preferred: Preference,
    risk: Risk,
    client: &Client,
) -> Result<Guest, ApiError> {
    if is_bare_name(text) {
        return match find_unique(text, preferred, risk, client).await {
            Err(error) if error.code == ErrorCode::NotFound && resembles_filter(text) => {
                Err(not_a_filter(text))
            }
            found => found,
        };
    }
    if !has_node(text) {
        return choose(text, None, preferred, risk, &fetch_matches(text, client).await?);
    }
    let name: GuestName = text.parse()?;
    let guests = client.call(&ListGuests { target: format!("node:{}", name.node) }).await?;
    let mut matches = name.find_matches(&guests);
    preferred.narrow(Some(&name), &mut matches);
    only_match(text, &name, &matches)
}

/// Returns the name of a VM in a form that starts with its node.
pub(super) async fn with_node(text: &str, risk: Risk, client: &Client) -> Result<String, ApiError> {
    if has_node(text) {
        return Ok(text.to_owned());
    }
    let guest = find_guest(text, Preference::Manageable, risk, client).await?;
    Ok(format!("{}/{}", guest.node, if is_name(text) { text } else { &guest.key }))
}

/// Resolves a filter, a VMID, an ID prefix or `ENGINE:NAME` to a UUID, for a command that looks names
/// and UUIDs up by itself, such as among backups. Any other text is returned as it is.
pub(super) async fn to_name_or_uuid(text: &str, client: &Client) -> Result<String, ApiError> {
    let full_name = if has_node(text) { text.to_owned() } else { format!("*/{text}") };
    let name: GuestName = full_name.parse()?;
    let is_short_id = name.may_be_id() && name.name.parse::<VmId>().is_err();
    if is_name(text) && name.engine.is_none() && !is_short_id {
        return Ok(text.to_owned());
    }
    match find_guest(text, Preference::Manageable, Risk::Harmless, client).await {
        Ok(guest) if has_node(text) => Ok(format!("{}/{}", guest.node, guest.key)),
        Ok(guest) if guest.name != text => Ok(guest.key),
        Err(error) if !is_name(text) => Err(error),
        // It may name a guest that is gone.
        _ => Ok(text.to_owned()),
    }
}

/// Resolves a name to the node and the UUID of a libvirt VM, or of a container of peerage.
/// `NODE/UUID` needs no inventory, so it also selects a guest that its engine no longer lists.
pub(super) async fn select_vm(text: &str, client: &Client) -> Result<(String, VmId), ApiError> {
    select_vm_at_risk(text, Risk::Destructive, client).await
}

/// Like [`select_vm`], for a command with the given risk.
pub(super) async fn select_vm_at_risk(
    text: &str,
    risk: Risk,
    client: &Client,
) -> Result<(String, VmId), ApiError> {
    if has_node(text)
        && let Ok(name) = text.parse::<GuestName>()
        && let Ok(uuid) = name.name.to_ascii_lowercase().parse::<VmId>()
        && name.engine.is_none_or(|engine| engine == uuid.engine())
    {
        return Ok((name.node, uuid));
    }
    let guest = find_guest(text, Preference::Manageable, risk, client).await?;
    let uuid = vm_id(&guest, text)?;
    Ok((guest.node_id, uuid))
}

/// Returns the UUID of a guest that peerage can manage. The error for another calls it `text`.
pub(super) fn vm_id(guest: &Guest, text: &str) -> Result<VmId, ApiError> {
    match guest.key.parse() {
        Ok(uuid) if guest.is_manageable() => Ok(uuid),
        _ => Err(usage_error(format!(
            "{text} is a guest of {}, and this command is only for VMs of libvirt and for \
             containers that peerage has created",
            guest.engine
        ))),
    }
}

fn only_match(text: &str, name: &GuestName, matches: &[&Guest]) -> Result<Guest, ApiError> {
    match *matches {
        [guest] => Ok(guest.clone()),
        [] => Err(ApiError::new(
            ErrorCode::NotFound,
            format!("the guest {text} does not exist, or you have no permission to view it"),
        )
        .hint(format!(
            "`peerage guest list --on {}` lists them, and reports engines that do not respond",
            name.node
        ))),
        ref several => {
            let names = several
                .iter()
                .map(|guest| format!("{}/{}:{}", guest.node, guest.engine, guest.key));
            Err(ambiguous_name_error(text, names.collect()))
        }
    }
}

/// Returns the error for a name that matches several guests, each of which has one of `full_names`.
pub(super) fn ambiguous_name_error(text: &str, full_names: Vec<String>) -> ApiError {
    let all = full_names.join(" or ");
    usage_error(format!("{text} matches {} guests: use {all}", full_names.len()))
}

/// Returns whether a word is `NODE/NAME`. A slash alone does not make it one: a `key:value` filter
/// term can contain one too, as in an image name.
fn has_node(word: &str) -> bool {
    word.split_once('/').is_some_and(|(node, _)| !node.contains(':'))
}

/// Returns whether a word is the name of a guest, and not a term of a filter.
pub(super) fn is_name(word: &str) -> bool {
    has_node(word) || is_bare_name(word)
}

/// Returns the name, if the arguments are exactly one, and not a filter.
pub(super) fn only_name(selectors: &[String]) -> Option<&str> {
    match selectors {
        [word] if is_name(word) => Some(word),
        _ => None,
    }
}

/// The guests that a command acts on.
pub(super) struct GuestSelection {
    pub(super) guests: Vec<Guest>,
    /// Whether the guests were selected by a filter such as `tag:prod` rather than by name.
    pub(super) is_filter: bool,
    /// The names of nodes whose guests could not be listed. Guests on these nodes might also match
    /// the filter.
    unlisted_nodes: Vec<String>,
}

impl GuestSelection {
    /// Prints the guests, as the result of a dry run. `--json` has the shape of `guest list`.
    pub(super) async fn print(&self, client: &Client, console: &mut Console) -> CliResult {
        if console.wants_json() {
            return console.print_json(&PoolNames::fetch(client).await?.attach(&self.guests));
        }
        console.print_table(&guests_table(&self.guests))
    }

    /// On a terminal, shows the guests that a filter has selected, and fails unless the user agrees.
    pub(super) fn confirm_filter(&self, question: &str, console: &mut Console) -> CliResult {
        if !self.is_filter || self.guests.is_empty() || !console.can_prompt() {
            return Ok(());
        }
        confirm_plan(&guests_table(&self.guests), question, console)
    }

    /// Returns an error if the selection is incomplete, because the guests of some nodes could not
    /// be listed.
    pub(super) fn check_complete(&self) -> CliResult {
        if self.unlisted_nodes.is_empty() {
            return Ok(());
        }
        let message = format!(
            "the guests of {} are not known, and were left out",
            self.unlisted_nodes.join(", ")
        );
        Err(ApiError::new(ErrorCode::Failed, message)
            .hint("try again, or select the nodes with node:NAME")
            .into())
    }
}

/// Shows a plan, and fails unless the user agrees to it.
pub(super) fn confirm_plan(plan: &Table, question: &str, console: &mut Console) -> CliResult {
    if !console.confirm(plan, question)? {
        return Err(ApiError::new(ErrorCode::Refused, "nothing was done").into());
    }
    Ok(())
}

/// Resolves several guest names, or a filter such as `tag:prod`, to guests.
///
/// # Errors
/// Same as [`select_guest`], or if the arguments are neither names nor a filter made only of
/// `key:value` terms.
pub(super) async fn select_guests(
    selectors: &[String],
    risk: Risk,
    client: &Client,
    console: &mut Console,
) -> Result<GuestSelection, ApiError> {
    select_preferred(selectors, Preference::None, risk, client, console).await
}

/// Like [`select_guests`], with a preference among the guests of one name.
pub(super) async fn select_preferred(
    selectors: &[String],
    preferred: Preference,
    risk: Risk,
    client: &Client,
    console: &mut Console,
) -> Result<GuestSelection, ApiError> {
    if selectors.iter().all(|word| is_name(word)) {
        let mut guests: Vec<Guest> = Vec::new();
        for word in selectors {
            let guest = find_guest(word, preferred, risk, client).await?;
            if !guests.iter().any(|other| other.resource() == guest.resource()) {
                guests.push(guest);
            }
        }
        return Ok(GuestSelection { guests, is_filter: false, unlisted_nodes: Vec::new() });
    }

    let filter = selectors.join(" ");
    let tree = fetch_matches(&filter, client).await?;
    print_inventory_problems(&tree, console);
    let unlisted = tree.iter().filter(|branch| !branch.known);
    let unlisted_nodes = unlisted.map(|branch| branch.name.clone()).collect();
    let guests: Vec<Guest> = tree.into_iter().flat_map(|branch| branch.guests).collect();
    if guests.is_empty() {
        return Err(ApiError::new(ErrorCode::NotFound, format!("no guest matches {filter}")));
    }
    Ok(GuestSelection { guests, is_filter: true, unlisted_nodes })
}

async fn fetch_matches(filter: &str, client: &Client) -> Result<Vec<Branch>, ApiError> {
    if filter.split_whitespace().any(has_node) || !Target::of_guests(filter)?.is_explicit() {
        return Err(not_a_filter(filter));
    }
    client.call(&GetTree { target: filter.to_owned(), bare: false }).await
}

/// Returns the filter of a list. A word that is no part of a name, but names a guest, selects that one.
pub(super) async fn list_filter(words: &[String], client: &Client) -> String {
    if let Some(name) = only_name(words)
        && (name.contains(['/', ':']) || is_id_prefix(name))
        && let Ok(guest) = select_guest_at_risk(name, Risk::Harmless, client).await
    {
        return format!("node:{} engine:{} id:{}", guest.node_id, guest.engine, guest.id);
    }
    words.join(" ")
}

/// Returns whether a word may start an ID. A list finds a VMID by itself.
fn is_id_prefix(word: &str) -> bool {
    let name = GuestName { node: String::new(), engine: None, name: word.to_owned() };
    name.may_be_id() && word.parse::<u16>().is_err()
}

/// Returns whether a word that names no guest was probably meant as a filter.
fn resembles_filter(word: &str) -> bool {
    let has_unknown_key =
        word.split_once(':').is_some_and(|(key, _)| key.parse::<Engine>().is_err());
    !has_node(word) && (has_unknown_key || word.contains(['*', '?', ',']))
}

/// Returns the error for text that is neither the name of a guest nor a filter with keys.
fn not_a_filter(text: &str) -> ApiError {
    if let Err(why) = Target::of_guests(text) {
        return why.into();
    }
    let message = format!(
        "{text:?} is not a guest such as NODE/NAME, or a filter such as tag:prod name:web-*"
    );
    usage_error(message).hint("give either names or a filter, and a key for each term of a filter")
}

pub(super) fn usage_error(message: impl Display) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, message.to_string())
}
