//! `peerage token`: API tokens, which let programs act on behalf of a user.

use clap::{ArgAction, Args, Subcommand};
use peerage_api::access::{CreateToken, ListTokens, ListUsers, RevokeToken};
use peerage_api::{ApiError, ErrorCode};

use crate::completion::{token_completer, user_completer};
use crate::output::confirm::Confirmation;
use crate::output::details::{find_named, print_details};
use crate::output::local_time::LifetimeArg;
use crate::output::table::Table;
use crate::output::text::or_unknown;
use crate::{CliResult, Client, Console};

/// Manage API tokens.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token and print it once
    #[command(name = "add", alias = "create")]
    #[command(override_usage = "peerage token add [OPTIONS] <USER> <NAME>")]
    Create(CreateArgs),
    /// List the tokens, without their secrets
    List,
    /// Show a token, without its secret
    Show {
        /// The token's name or id
        #[arg(add = token_completer())]
        name: String,
    },
    /// Revoke a token permanently
    #[command(name = "remove")]
    #[command(override_usage = "peerage token remove [OPTIONS] [USER] <NAME>")]
    Revoke {
        /// The token's name or id, optionally after the name of its user
        #[arg(value_names = ["USER", "NAME"], num_args = 1..=2, required = true, action = ArgAction::Set, add = token_completer())]
        names: Vec<String>,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// The token's name, after the name of its user unless you pass --user
    #[arg(value_names = ["USER", "NAME"], num_args = 1..=2, required = true, action = ArgAction::Set)]
    names: Vec<String>,
    /// The user whose permissions the token gets
    #[arg(long, add = user_completer())]
    user: Option<String>,
    /// The token's scope: read (without secrets), secrets, all, or ROLE@PATH; may be repeated.
    /// `all` leaves out newer privileges such as guest.create: for those, use `VmAdministrator@/`
    /// [default: read]
    #[arg(long, value_name = "SCOPE")]
    scope: Vec<String>,
    /// The token's lifetime or its expiry date, 0 for unlimited [default: 90d]
    #[arg(long = "expires", alias = "ttl", value_name = "SPAN")]
    ttl: Option<LifetimeArg>,
    /// Print it as USER@REALM!NAME=SECRET, for the tools of Proxmox VE; see `peerage guide proxmox-api`
    #[arg(long)]
    proxmox: bool,
}

pub(crate) async fn run_token_command(
    command: TokenCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        TokenCommand::Create(args) => create_token(args, client, console).await,
        TokenCommand::List => list_tokens(client, console).await,
        TokenCommand::Show { name } => {
            let tokens = client.call(&ListTokens {}).await?;
            let token = find_named("token", &name, tokens, |token| (&token.name, &token.id))?;
            let rows = [
                ("Name", &*token.name),
                ("User", &token.user),
                ("Scopes", &token.scopes.join(" ")),
                ("Created", &token.created),
                ("Expires", token.expires.as_deref().unwrap_or("never")),
                ("Last used", token.used.as_deref().unwrap_or_default()),
            ];
            print_details(&token, &rows, console)
        }
        TokenCommand::Revoke { mut names, confirmation } => {
            let name = names.pop().unwrap_or_default();
            // The request has no user, so check here that this user has such a token.
            if let Some(user) = names.pop() {
                let mut tokens = client.call(&ListTokens {}).await?;
                tokens.retain(|token| token.user.to_lowercase() == user.to_lowercase());
                if let Err(error) =
                    find_named("token", &name, tokens, |token| (&token.name, &token.id))
                {
                    let message = format!("the user {user} has no token {name:?}");
                    return Err(ApiError { message, ..error }.into());
                }
            }
            confirmation.ask(&format!("Revoke the token {name} permanently?"), console)?;
            let token = client.call(&RevokeToken { token: name }).await?;
            console.print_result(&token, format!("the token {} is revoked", token.name))
        }
    }
}

async fn create_token(args: CreateArgs, client: &Client, console: &mut Console) -> CliResult {
    let CreateArgs { names, user, scope, ttl, proxmox } = args;
    let (user, name) = match (user, &names[..]) {
        (Some(user), [name]) => (user, name.clone()),
        (None, [user, name]) => (user.clone(), name.clone()),
        _ => {
            let error = ApiError::new(ErrorCode::BadRequest, "a token needs one user and one name");
            return Err(error.hint("run `peerage token add USER NAME`").into());
        }
    };
    let ttl = ttl.map(|ttl| ttl.resolve(console));
    let created =
        client.call(&CreateToken { name, user, scopes: scope, ttl, current: None }).await?;
    let about = &created.about;
    let users = client.call(&ListUsers {}).await.unwrap_or_default();
    if users.iter().any(|details| {
        details.user.name == about.user
            && details.realm.as_ref().is_some_and(|realm| realm.tokens_end.is_some())
    }) {
        console.warn("warning: it works only within the realm's token lifetime after the user's last sign-in");
    }
    if console.wants_json() {
        return console.print_json(&created);
    }
    console.print_line(if proxmox { &created.proxmox } else { &created.token })?;
    let until = match &about.expires {
        Some(expires) => format!("until {expires}"),
        None => "without expiry".to_owned(),
    };
    console.print_info(format_args!(
        "\nThe token has the permissions of {}, limited to its scopes ({}), {until}. It is \
         not shown again.\nPrograms send it over HTTPS: curl -H 'Authorization: Bearer \
         TOKEN' ...; the page /api of any node documents the API.",
        about.user,
        about.scopes.join(", ")
    ));
    Ok(())
}

async fn list_tokens(client: &Client, console: &mut Console) -> CliResult {
    let tokens = client.call(&ListTokens {}).await?;
    if console.wants_json() {
        return console.print_json(&tokens);
    }
    if tokens.is_empty() {
        console.print_info("no tokens: `peerage token add USER NAME` creates one");
        return Ok(());
    }
    let mut table = Table::new(&["NAME", "USER", "SCOPES", "EXPIRES", "USED"]);
    for token in &tokens {
        table.add_row([
            token.name.as_str(),
            &token.user,
            &token.scopes.join(" "),
            or_unknown(token.expires.as_deref()),
            or_unknown(token.used.as_deref()),
        ]);
    }
    console.print_table(&table)
}
