//! The `peerage reconnect` command, which restores contact with members that this node can no
//! longer find.

use std::path::PathBuf;

use clap::Args;
use peerage_api::cluster::node::Meet;

use super::token::read_token;
use crate::{CliResult, Client, Console};

/// Reconnect to members that this node can no longer find, using Join Information from one of them.
#[derive(Debug, Args)]
pub struct ReconnectArgs {
    /// Join Information from `peerage invite` on one of the unreachable members, even if expired or
    /// used up; - reads it from stdin; if omitted, you are prompted for it
    #[arg(conflicts_with = "file")]
    token: Option<String>,
    /// Read the Join Information from this file
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

pub(crate) async fn reconnect_to_members(
    args: ReconnectArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let token = read_token(args.token.as_deref(), args.file.as_deref(), console)?;
    let request = Meet { token };
    let outcome =
        console.with_progress("reconnecting to the other members", client.call(&request)).await?;
    if console.wants_json() {
        console.print_json(&outcome)?;
    }
    let names: Vec<_> = outcome.met.iter().map(|member| member.name.as_str()).collect();
    console.print_info(format_args!(
        "reconnected to {} of {}",
        names.join(", "),
        outcome.datacenter.name
    ));
    for missed in &outcome.missed {
        console.warn(format_args!("not reached: {}", missed.message));
    }
    Ok(())
}
