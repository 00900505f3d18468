//! `peerage realm`: OpenID Connect providers and LDAP directories.

mod link;
mod options;
mod output;

use clap::Subcommand;
use peerage_api::access::realms::{
    AddRealm, GroupRule, ListRealms, RealmType, RemoveRealm, SetRealm, SyncRealm, TestRealm,
    UnlinkUser,
};
use peerage_api::{ApiError, ErrorCode};

use self::options::{RealmArgs, parse_rule};
use self::output::{find_realm, print_problems, print_realm, print_realms};
use crate::completion::user_completer;
use crate::output::confirm::Confirmation;
use crate::output::findings::{Row, fail_on_failures, print_rows};
use crate::{CliResult, Client, Console};

#[derive(Debug, Subcommand)]
pub enum RealmCommand {
    /// List the realms
    List,
    /// Show a realm with its rules and redirect addresses
    Show {
        /// The realm
        realm: String,
    },
    /// Add a realm
    Add {
        /// The type: oidc, ldap, ad or freeipa
        #[arg(long = "type", value_name = "TYPE", value_parser = parse_type)]
        kind: RealmType,
        #[command(flatten)]
        args: Box<RealmArgs>,
    },
    /// Change a realm; an empty value returns an option to its default
    Set {
        #[command(flatten)]
        args: Box<RealmArgs>,
        /// Remove a rule; may be repeated
        #[arg(long, value_name = "PROVIDER_GROUP=GROUP", value_parser = parse_rule)]
        unmap: Vec<GroupRule>,
        /// Remove the stored secret
        #[arg(long, conflicts_with = "secret_stdin")]
        no_secret: bool,
        /// Let all realms trust exactly the CAs that are under trust/ now
        #[arg(long)]
        approve_trust: bool,
    },
    /// Check a realm's provider from this node, and name the cause of a failure
    Test {
        /// The realm
        realm: String,
        /// LDAP: look up this name, and show its mapped groups
        #[arg(long, value_name = "NAME", alias = "user")]
        login: Option<String>,
        /// OpenID Connect: the address under which users open the web UI
        #[arg(long)]
        url: Option<String>,
    },
    /// Compare a realm's users and groups with its directory now
    Sync {
        /// The realm
        realm: String,
        /// Believe an answer that lacks most of the users, or all groups
        #[arg(long)]
        force: bool,
    },
    /// Link a user to a realm, which ends the local password
    Link(link::LinkArgs),
    /// Make a realm's user a local one, without a password or tokens
    Unlink {
        /// The realm
        realm: String,
        /// The user
        #[arg(add = user_completer())]
        user: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Remove a realm; its users stay, without access or tokens
    Remove {
        /// The realm
        realm: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

fn parse_type(text: &str) -> Result<RealmType, &'static str> {
    RealmType::named(text).ok_or("use oidc, ldap, ad or freeipa")
}

pub(crate) async fn run_realm_command(
    command: RealmCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        RealmCommand::List => print_realms(&client.call(&ListRealms {}).await?, console),
        RealmCommand::Show { realm } => print_realm(&find_realm(&realm, client).await?, console),
        RealmCommand::Add { kind, args } => {
            let realm = args.realm.clone();
            let secret = args.read_secret(console)?;
            let map = args.map.clone();
            let request = AddRealm { realm, kind, secret, map, options: args.into_options() };
            let added = client.call(&request).await.map_err(with_flag_name)?;

            print_realm(&added, console)?;
            let first = if kind.is_directory() {
                ""
            } else {
                "register the redirect addresses with the provider, then "
            };
            console.print_info(format_args!(
                "the realm was added; {first}check it with `peerage realm test {}`",
                added.realm
            ));
            Ok(())
        }
        RealmCommand::Set { args, unmap, no_secret, approve_trust } => {
            let secret = if no_secret { Some(String::new()) } else { args.read_secret(console)? };
            let request = SetRealm {
                realm: args.realm.clone(),
                secret,
                map: args.map.clone(),
                unmap,
                approve_trust,
                options: args.into_options(),
            };
            let no_changes = SetRealm { realm: request.realm.clone(), ..SetRealm::default() };
            if request == no_changes {
                return Err(ApiError::new(ErrorCode::BadRequest, "there is nothing to change")
                    .hint("`peerage realm set --help` lists the options")
                    .into());
            }

            let changed = client.call(&request).await.map_err(with_flag_name)?;
            print_realm(&changed, console)
        }
        RealmCommand::Test { realm, login, url } => {
            let findings = console
                .with_progress("checking", client.call(&TestRealm { realm, login, url }))
                .await?;
            let rows: Vec<_> =
                findings.into_iter().map(|finding| Row { node: None, finding }).collect();
            print_rows(&rows, console)?;
            fail_on_failures(&rows)
        }
        RealmCommand::Sync { realm, force } => {
            let synced =
                console.with_progress("syncing", client.call(&SyncRealm { realm, force })).await?;
            print_problems(&synced, console);
            let message = format!(
                "the realm {} was synced: `peerage user list` shows its users",
                synced.realm
            );
            console.print_result(&synced, message)
        }
        RealmCommand::Link(args) => link::link_users(args, client, console).await,
        RealmCommand::Unlink { realm, user, confirmation } => {
            confirmation.ask(&format!("Unlink {user}, and revoke the user's tokens?"), console)?;
            let details = client.call(&UnlinkUser { realm, user }).await?;
            let message = format!(
                "{0} is a local user now: `peerage user passwd {0}` sets a password",
                details.user.name
            );
            console.print_result(&details, message)
        }
        RealmCommand::Remove { realm, confirmation } => {
            let question = format!("Remove the realm {realm}, and revoke the tokens of its users?");
            confirmation.ask(&question, console)?;
            let removed = client.call(&RemoveRealm { realm }).await?;
            let message =
                format!("the realm {} was removed; its users stay, without access", removed.realm);
            console.print_result(&removed, message)
        }
    }
}

fn is_option(word: &str) -> bool {
    RealmType::ALL.into_iter().flat_map(RealmType::defaults).any(|(name, _)| name == word)
}

/// Spells the option that an error is about as its flag.
fn with_flag_name(mut error: ApiError) -> ApiError {
    if let Some(option) = &error.field
        && is_option(option)
        && let Some(rest) = error.message.strip_prefix(option)
    {
        error.message = format!("--{}{rest}", option.replace('_', "-"));
    }
    error
}
