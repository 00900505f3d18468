//! The `peerage join` command, which adds this node to an existing cluster.

use std::path::PathBuf;

use clap::Args;
use peerage_api::cluster::former_nodes::ListFormerNodes;
use peerage_api::cluster::invites::{Inspect, Inspection};
use peerage_api::cluster::node::{CheckJoin, Join, JoinChecks, Joined};
use peerage_api::{ApiError, ErrorCode, WithVmWarnings, text};

use super::inspect::inspection_table;
use super::token::read_token;
use crate::host::allowlist::AllowArgs;
use crate::output::table::Table;
use crate::output::text::format_count;
use crate::vm_warnings::print_vm_warnings;
use crate::{CliError, CliResult, Client, Console};

/// Join a cluster with its Join Information.
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// The Join Information from `peerage invite`; - reads it from stdin; if omitted, you are
    /// prompted for it, which is safer because all users of a host can see command arguments
    #[arg(conflicts_with = "file")]
    token: Option<String>,
    /// Read the Join Information from this file
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// The name of this node in the cluster [default: its current name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Remove the offline member that has the same name and take its place; use this for a
    /// reinstalled host
    #[arg(long)]
    replace: bool,
    /// Only check whether this node would be admitted
    #[arg(long)]
    check: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    allow: AllowArgs,
}

pub(crate) async fn join_cluster(
    args: JoinArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    args.allow.check(client)?;
    let token = read_token(args.token.as_deref(), args.file.as_deref(), console)?;
    let inspection = client.call(&Inspect { token: token.clone() }).await?;
    // Do not prompt for unusable Join Information: the agent rejects it with a full explanation.
    if inspection.valid
        && !args.yes
        && !args.check
        && console.can_prompt()
        && !console.confirm(&inspection_table(&inspection), "Join?")?
    {
        return Err(ApiError::new(ErrorCode::Refused, "cancelled: this node has not joined").into());
    }
    // No password is needed if the token contains the secret, or if this node is already a member
    // and only reconnects.
    let password = match inspection.secret || inspection.already {
        true => None,
        false => Some(read_password(console)?),
    };
    let activity = format!("contacting {}", format_seed_addresses(&inspection));
    if args.check {
        let JoinArgs { name, replace, .. } = args;
        let request = CheckJoin { token, name, password, replace, addresses: Vec::new() };
        let results = console.with_progress(&activity, client.call(&request)).await?;
        return print_checks(&results, console);
    }
    let request = Join { token, name: args.name, password, replace: args.replace };
    let joined = console.with_progress(&activity, client.call(&request)).await?;
    // The node has joined, so a failure to print must not skip the steps below.
    let printed = print_joined(&joined, console);
    print_vm_warnings(&joined.vm_warnings, console);
    if args.replace {
        for document in client.call(&ListFormerNodes {}).await.unwrap_or_default() {
            console.warn(format_args!("{}; {}", document.message(), document.hint()));
        }
    }
    args.allow.apply(args.yes, client, console).await?;
    printed
}

fn print_joined(joined: &WithVmWarnings<Joined>, console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.print_json(joined);
    }
    let joined = &joined.result;
    let datacenter = &joined.datacenter.name;
    let node = &joined.node.name;
    let seed = &joined.seed;
    if joined.already {
        console.print_info(format_args!(
            "{node} is already a member of {datacenter}, and reconnected to {seed}"
        ));
        return Ok(());
    }
    let members = format_count(joined.members.into(), "node");
    console.print_info(format_args!(
        "{node} joined {datacenter} through {seed}; the cluster now has {members}"
    ));
    if let Some(former) = &joined.succeeds {
        console.print_info(format_args!("{node} takes over the settings of the old {former}"));
    }
    Ok(())
}

/// Prints the results of `join --check`, and returns an error if any check failed.
fn print_checks(results: &JoinChecks, console: &mut Console) -> CliResult {
    if console.wants_json() {
        console.print_json(results)?;
    } else {
        let mut table = Table::new(&["CHECK", "PASSES"]);
        for check in &results.checks {
            let passes = match check.passes {
                Some(true) => "yes",
                Some(false) => "no",
                None => "not checked",
            };
            table.add_row([check.check.as_str(), passes]);
        }
        console.print_table(&table)?;
    }
    let failing = results.checks.iter().find(|check| check.passes == Some(false));
    let Some(failing) = failing else {
        if !console.wants_json() {
            let seed = results.seed.as_deref().unwrap_or("a seed");
            console.print_info(format_args!("{seed} would admit this node; nothing has changed"));
        }
        return Ok(());
    };
    let message = failing.message.clone().unwrap_or_default();
    let error =
        ApiError { hint: failing.hint.clone(), ..ApiError::new(ErrorCode::Refused, message) };
    Err(error.into())
}

/// Reads the password for a token that does not include its secret.
fn read_password(console: &mut Console) -> Result<String, CliError> {
    let mut password = console.prompt_secret("Password that `peerage invite` printed")?;
    // Skip blank lines and comments in piped input.
    while !console.can_prompt() && password.as_deref().is_some_and(text::is_blank_or_comment) {
        password = console.read_line()?;
    }
    let password = password.map(|password| password.trim().to_owned());
    password.filter(|password| !password.is_empty()).ok_or_else(|| {
        ApiError::new(ErrorCode::BadRequest, "this Join Information requires a password")
            .hint("pass the password that `peerage invite` printed as a line on stdin")
            .into()
    })
}

fn format_seed_addresses(inspection: &Inspection) -> String {
    let addresses = inspection.seeds.iter().filter_map(|seed| seed.addresses.first());
    let addresses: Vec<&str> = addresses.map(String::as_str).collect();
    if addresses.is_empty() { "the seeds".to_owned() } else { addresses.join(", ") }
}
