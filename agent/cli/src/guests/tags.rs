//! `peerage guest tag` and `peerage node tag`.

use clap::Args;
use peerage_api::cluster::members::ListMembers;
use peerage_api::guests::{Guest, TagGuest, TagNode};
use peerage_api::target::Target;
use peerage_api::{ApiError, ErrorCode};

use super::selector::{self, usage_error};
use super::unique_name::Risk;
use crate::output::text::{or_unknown, to_single_line};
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
    let mut all = Vec::new();
    let choice = selector::select_guests(selectors, Risk::Destructive, client, console).await?;
    for Guest { node_id, engine, key, .. } in choice.guests.clone() {
        let tagged = client
            .call(&TagGuest {
                node: node_id,
                engine,
                key,
                add: add.clone(),
                remove: remove.clone(),
            })
            .await?;
        console.print_info(format_args!(
            "{}: {}",
            to_single_line(&tagged.result.name),
            or_unknown(Some(&tagged.result.tags.join(",")))
        ));
        print_vm_warnings(&tagged.vm_warnings, console);
        all.push(tagged);
    }
    if console.wants_json() {
        console.print_json(&all)?;
    }
    choice.check_complete()
}

pub(super) async fn tag_nodes(
    mut nodes: Vec<String>,
    TagArgs { add, remove }: TagArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if nodes.iter().any(|word| word.contains(':')) {
        let text = nodes.join(" ");
        let target = Target::of_nodes(&text).map_err(ApiError::from)?;
        if !target.is_explicit() {
            return Err(usage_error(format!(
                "{text:?} is not a list of node names, or a filter such as name:pve-*"
            ))
            .into());
        }
        let members = client.call(&ListMembers {}).await?.into_iter();
        nodes = members
            .filter(|member| !member.state.is_gone() && target.matches(member))
            .map(|member| member.id)
            .collect();
        if nodes.is_empty() {
            return Err(
                ApiError::new(ErrorCode::NotFound, format!("no node matches {text}")).into()
            );
        }
    }
    let mut all = Vec::new();
    for node in nodes {
        let tagged =
            client.call(&TagNode { node, add: add.clone(), remove: remove.clone() }).await?;
        console.print_info(format_args!(
            "{}: {}",
            tagged.result.name,
            or_unknown(Some(&tagged.result.tags.join(",")))
        ));
        print_vm_warnings(&tagged.vm_warnings, console);
        all.push(tagged);
    }
    if console.wants_json() { console.print_json(&all) } else { Ok(()) }
}
