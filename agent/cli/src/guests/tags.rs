//! `peerage guest tag` and `peerage node tag`.

use clap::Args;
use peerage_api::cluster::members::ListMembers;
use peerage_api::guests::{Guest, TagGuest, TagNode};
use peerage_api::target::Target;
use peerage_api::{ApiError, ErrorCode};

use super::batch::{GuestReport, Reports};
use super::selector::{select_guests, usage_error};
use super::unique_name::Risk;
use crate::output::text::or_unknown;
use crate::vm_warnings::print_vm_warnings;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
#[group(required = true)]
pub struct TagArgs {
    /// Tags to add, separated by commas
    #[arg(long, value_name = "TAG", value_delimiter = ',')]
    add: Vec<String>,
    /// Tags to remove, separated by commas
    #[arg(long, value_name = "TAG", value_delimiter = ',')]
    remove: Vec<String>,
}

pub(super) async fn tag_guests(
    selectors: &[String],
    TagArgs { add, remove }: TagArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let selection = select_guests(selectors, Risk::Destructive, client, console).await?;
    let mut reports = Reports::of(selectors);
    for guest in &selection.guests {
        let Guest { node_id: node, engine, key, .. } = guest.clone();
        let request = TagGuest { node, engine, key, add: add.clone(), remove: remove.clone() };
        let report = match client.call(&request).await {
            Ok(tagged) => {
                let tags = or_unknown(Some(&tagged.result.tags.join(","))).to_owned();
                GuestReport::success(guest.full_name(), tags, &tagged)
                    .with_warnings(&tagged.vm_warnings)
            }
            Err(error) => GuestReport::failure(guest.full_name(), error),
        };
        reports.add(report, console)?;
    }
    reports.finish(console)?;
    selection.check_complete()
}

pub(super) async fn tag_nodes(
    selectors: Vec<String>,
    TagArgs { add, remove }: TagArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let mut responses = Vec::new();
    for node in select_nodes(selectors, client).await? {
        let request = TagNode { node, add: add.clone(), remove: remove.clone() };
        let response = client.call(&request).await?;
        print_tags(&response.result.name, &response.result.tags, console);
        print_vm_warnings(&response.vm_warnings, console);
        responses.push(response);
    }
    if console.wants_json() { console.print_json(&responses) } else { Ok(()) }
}

/// Resolves a filter to the IDs of its nodes. Names are returned as they are.
async fn select_nodes(selectors: Vec<String>, client: &Client) -> Result<Vec<String>, ApiError> {
    if !selectors.iter().any(|word| word.contains(':')) {
        return Ok(selectors);
    }
    let text = selectors.join(" ");
    let filter = Target::of_nodes(&text)?;
    if !filter.is_explicit() {
        let message =
            format!("{text:?} is not a list of node names, or a filter such as name:pve-*");
        return Err(usage_error(message));
    }

    let mut members = client.call(&ListMembers {}).await?;
    members.retain(|member| !member.state.is_gone() && filter.matches(member));
    if members.is_empty() {
        return Err(ApiError::new(ErrorCode::NotFound, format!("no node matches {text}")));
    }
    Ok(members.into_iter().map(|member| member.id).collect())
}

fn print_tags(name: &str, tags: &[String], console: &mut Console) {
    console.print_info(format_args!("{}: {}", name, or_unknown(Some(&tags.join(",")))));
}
