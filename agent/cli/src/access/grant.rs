//! `peerage grant`: who has which role on which path.

use clap::{ArgGroup, Args, Subcommand};
use peerage_api::Span;
use peerage_api::access::pools::POOLS_PATH;
use peerage_api::access::{AddGrant, CheckedGrant, Grant, ListGrants, RemoveGrant};

use crate::completion::{grantee_completer, group_completer, role_completer, user_completer};
use crate::output::confirm::Confirmation;
use crate::output::details::{find_named, print_details};
use crate::output::local_time::LifetimeArg;
use crate::output::table::Table;
use crate::output::text::{or_unknown, to_single_line};
use crate::{CliResult, Client, Console};

/// Grant or deny roles.
#[derive(Debug, Subcommand)]
pub enum GrantCommand {
    /// Grant or deny a role on a path
    Add(AddArgs),
    /// List the grants
    List,
    /// Show a grant
    Show {
        /// The grant's id, or the first digits of it
        id: String,
    },
    /// Remove a grant
    Remove {
        /// The grant's id, the first eight digits of the id, or a name such as default:others
        id: String,
        /// Suspend the grant for this time, such as 60s, after which it is restored automatically
        /// [default: remove it permanently]
        #[arg(long = "for", value_name = "SPAN")]
        lasts: Option<Span>,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("whom").required(true), group = ArgGroup::new("on").required(true))]
pub struct AddArgs {
    /// The user or group: user:NAME, group:NAME, token:NAME, or local:group and local:others for
    /// local users of the hosts, with @NODE for one host
    #[arg(long, value_name = "WHOM", group = "whom", add = grantee_completer())]
    to: Option<String>,
    /// The same as --to user:USER
    #[arg(long, alias = "users", group = "whom", add = user_completer())]
    user: Option<String>,
    /// The same as --to group:GROUP
    #[arg(long, alias = "groups", group = "whom", add = group_completer())]
    group: Option<String>,
    /// The role; `peerage role list` shows them
    #[arg(long, value_name = "ROLE", add = role_completer())]
    role: String,
    /// The path, such as / for everything, /settings/storage, /nodes/pve-1 or /pools/dev
    #[arg(long, value_name = "PATH", group = "on")]
    path: Option<String>,
    /// The same as --path
    #[arg(value_name = "PATH", group = "on")]
    bare_path: Option<String>,
    /// Do not apply to paths below this one
    #[arg(long)]
    no_propagate: bool,
    /// Expire after this time, such as 2h, or on a date [default: never]
    #[arg(long = "expires", alias = "ttl", value_name = "SPAN")]
    until: Option<LifetimeArg>,
    /// A comment, such as the reason for the permission
    #[arg(long = "comment", value_name = "TEXT")]
    reason: Option<String>,
    /// Deny the role's privileges on the path, overriding all other grants
    #[arg(long = "deny")]
    forbid: bool,
}

pub(crate) async fn run_grant_command(
    command: GrantCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        GrantCommand::Add(args) => add_grant(args, client, console).await,
        GrantCommand::List => list_grants(client, console).await,
        GrantCommand::Show { id } => {
            let grants = client.call(&ListGrants {}).await?;
            let checked =
                find_named("grant", &id, grants, |checked| (&checked.grant.id, &checked.grant.id))?;
            let grant = &checked.grant;
            let rows = [
                ("ID", &*grant.id),
                ("To", &grant.to),
                ("Role", &format_role(grant)),
                ("Path", &format_path(grant)),
                ("Expires", grant.until.as_deref().unwrap_or("never")),
                ("Granted by", grant.by.as_deref().unwrap_or_default()),
                ("Comment", grant.reason.as_deref().unwrap_or_default()),
            ];
            warn_if_unmatched(&checked, console);
            print_details(&checked, &rows, console)
        }
        GrantCommand::Remove { id, lasts, confirmation } => {
            if lasts.is_none() {
                confirmation.ask(&format!("Remove the permission {id} permanently?"), console)?;
            }
            let prefix = match lasts {
                Some(lasts) => format!("suspended for {lasts}: "),
                None => "removed: ".to_owned(),
            };
            print_grant(&client.call(&RemoveGrant { id, try_for: lasts }).await?, &prefix, console)
        }
    }
}

async fn add_grant(args: AddArgs, client: &Client, console: &mut Console) -> CliResult {
    let user = args.user.map(|name| format!("user:{name}"));
    let group = args.group.map(|name| format!("group:{name}"));
    let request = AddGrant {
        to: args.to.or(user).or(group).unwrap_or_default(),
        role: args.role,
        path: args.path.or(args.bare_path).unwrap_or_default(),
        propagate: !args.no_propagate,
        until: args.until.map(|until| until.resolve(console)),
        reason: args.reason,
        forbid: args.forbid,
    };
    let checked = client.call(&request).await?;
    if console.wants_json() {
        console.print_json(&checked)?;
    } else {
        print_grant(&checked.grant, "", console)?;
    }
    warn_if_default_replaced(&checked.grant, console);
    warn_if_unmatched(&checked, console);
    Ok(())
}

fn warn_if_unmatched(CheckedGrant { grant, warning }: &CheckedGrant, console: &mut Console) {
    if let Some(warning) = warning {
        console.warn(to_single_line(&format!("permission {}: {warning}", short_id(grant))));
    }
}

/// Warns that a grant to local users replaces their default permissions.
fn warn_if_default_replaced(grant: &Grant, console: &mut Console) {
    let whom = grant.to.split('@').next().unwrap_or_default();
    let role = match whom {
        "local:group" => "Administrator",
        "local:others" => "Auditor",
        _ => return,
    };
    // The grant matches the default permissions only if it has the same role, never expires and
    // propagates to subpaths.
    let equals_default = grant.role == role && grant.until.is_none() && grant.propagate;
    if grant.path == "/" && !grant.forbid && !equals_default {
        console.warn(format_args!(
            "the default permissions of {whom} no longer apply; to keep them:\n  peerage grant add \
             --to {} --role {role} --path /",
            grant.to
        ));
    }
}

async fn list_grants(client: &Client, console: &mut Console) -> CliResult {
    let grants = client.call(&ListGrants {}).await?;
    for grant in &grants {
        warn_if_unmatched(grant, console);
    }
    if console.wants_json() {
        return console.print_json(&grants);
    }
    let mut table = Table::new(&["ID", "TO", "ROLE", "PATH", "EXPIRES", "BY", "COMMENT"]);
    for CheckedGrant { grant, warning } in &grants {
        let mark = match warning {
            None => "",
            Some(_) if grant.path.starts_with(POOLS_PATH) => " (see the warning)",
            Some(_) => " (matches nothing)",
        };
        table.add_row([
            short_id(grant),
            &grant.to,
            &format_role(grant),
            &(format_path(grant) + mark),
            or_unknown(grant.until.as_deref()),
            or_unknown(grant.by.as_deref()),
            grant.reason.as_deref().unwrap_or(""),
        ]);
    }
    console.print_table(&table)
}

/// Returns the short id that `peerage grant remove` accepts.
fn short_id(grant: &Grant) -> &str {
    // An id with a colon is a name, such as `default:others`.
    if grant.id.contains(':') { &grant.id } else { grant.id.get(..8).unwrap_or(&grant.id) }
}

fn format_role(grant: &Grant) -> String {
    let ended = match (&grant.rests_until, grant.expired) {
        (Some(until), _) => format!(" (suspended until {until})"),
        (None, true) => " (expired)".to_owned(),
        (None, false) => String::new(),
    };
    format!("{}{}{ended}", if grant.forbid { "not " } else { "" }, grant.role)
}

fn format_path(grant: &Grant) -> String {
    format!("{}{}", grant.path, if grant.propagate { "" } else { " (only)" })
}

fn print_grant(grant: &Grant, prefix: &str, console: &mut Console) -> CliResult {
    let until = grant.until.as_ref().map_or_else(String::new, |until| format!(" until {until}"));
    let message = format!(
        "{prefix}{}: {} {} on {}{until}",
        short_id(grant),
        grant.to,
        format_role(grant),
        format_path(grant)
    );
    console.print_result(grant, message)
}
