//! `peerage user`: the cluster's users and their permissions.

use clap::{Args, Subcommand};
use peerage_api::access::{
    AddUser, CanUser, ChangePassword, EndSession, ListSessions, ListUsers, PasswordChanged,
    RemoveUser, SetTotp, SetUser, SignOut, User,
};
use peerage_api::{ApiError, ErrorCode, Span};

use super::group::nothing_to_change;
use super::qr::TerminalQr;
use super::table::Table;
use super::text::{or_unknown, short};
use super::{CliError, CliResult, Client, Console};

/// Manage the cluster's users.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Add a user
    Add(AddArgs),
    /// List the users
    List,
    /// Show the details of a user
    Show {
        /// The user's name or id
        name: String,
    },
    /// Change a user
    Set(SetArgs),
    /// End a user's sessions, and block sign-in and tokens until the user is enabled again
    Disable {
        /// The user's name or id
        name: String,
    },
    /// Allow a user to sign in again
    Enable {
        /// The user's name or id
        name: String,
    },
    /// Remove a user permanently, with their tokens and grants
    Remove {
        /// The user's name or id
        name: String,
    },
    /// Change a user's password, which signs them out everywhere
    Passwd {
        /// The user's name or id
        name: String,
        /// Read the password from the first line of stdin
        #[arg(long)]
        password_stdin: bool,
        /// Also revoke all of the user's API tokens. Use this if the old password was stolen
        #[arg(long)]
        revoke_tokens: bool,
    },
    /// Require a TOTP code in addition to a user's password
    Totp(TotpArgs),
    /// Check whether a user has a privilege on a path, and show why
    Can {
        /// The user's name or id
        name: String,
        /// The privilege, such as settings.modify; `peerage role list` shows all
        right: String,
        /// The path, such as /settings/storage/nas1
        path: String,
    },
    /// List your own or another user's sessions, collected from the online nodes
    Sessions(SessionsArgs),
    /// Sign a user out everywhere
    SignOut {
        /// The user's name or id
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct AddArgs {
    /// The user's name
    name: String,
    /// Read the password from the first line of stdin
    #[arg(long)]
    password_stdin: bool,
    /// Add the user to this group; may be repeated
    #[arg(long, value_name = "GROUP")]
    group: Vec<String>,
    /// A comment
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
    /// The email address
    #[arg(long, value_name = "ADDRESS")]
    mail: Option<String>,
    /// Expire after this time, such as 30d [default: never]
    #[arg(long, value_name = "SPAN")]
    expires: Option<Span>,
}

#[derive(Debug, Args)]
pub struct SetArgs {
    /// The user's name or id
    user: String,
    /// The new name
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// A comment; an empty string removes it
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
    /// The email address; an empty string removes it
    #[arg(long, value_name = "ADDRESS")]
    mail: Option<String>,
    /// Expire after this time from now; 0 for never
    #[arg(long, value_name = "SPAN")]
    expires: Option<Span>,
    /// Add the user to this group; may be repeated
    #[arg(long, visible_alias = "group", value_name = "GROUP")]
    join: Vec<String>,
    /// Remove the user from this group; may be repeated
    #[arg(long, value_name = "GROUP")]
    quit: Vec<String>,
}

#[derive(Debug, Args)]
pub struct TotpArgs {
    /// The user's name or id
    name: String,
    /// Disable TOTP, so that the password is enough
    #[arg(long)]
    off: bool,
    /// Read the TOTP key, and on the next line a current code, from stdin
    #[arg(long, conflicts_with = "off")]
    stdin: bool,
}

#[derive(Debug, Args)]
pub struct SessionsArgs {
    /// The user; if omitted, your own sessions
    name: Option<String>,
    /// End the session with this id or id prefix
    #[arg(long, value_name = "ID")]
    end: Option<String>,
}

pub(super) async fn run(command: UserCommand, client: &Client, console: &mut Console) -> CliResult {
    match command {
        UserCommand::Add(args) => add(args, client, console).await,
        UserCommand::List => list(client, console).await,
        UserCommand::Show { name } => show(&name, client, console).await,
        UserCommand::Set(args) => {
            let SetArgs { user, name, comment, mail, expires, join, quit } = args;
            let request = SetUser { user, name, comment, mail, expires, enabled: None, join, quit };
            if request == (SetUser { user: request.user.clone(), ..SetUser::default() }) {
                return nothing_to_change("user");
            }
            set(request, "is changed", client, console).await
        }
        UserCommand::Disable { name } => set_enabled(name, false, client, console).await,
        UserCommand::Enable { name } => set_enabled(name, true, client, console).await,
        UserCommand::Remove { name } => {
            let gone = client.call(&RemoveUser { user: name }).await?;
            super::group::print_removed(&gone, "user", console)
        }
        UserCommand::Passwd { name, password_stdin, revoke_tokens } => {
            let password = new_password(password_stdin, console)?;
            let request = ChangePassword { user: name, password, current: None, revoke_tokens };
            print_password_change(&client.call(&request).await?, console)
        }
        UserCommand::Totp(args) => totp(args, client, console).await,
        UserCommand::Can { name, right, path } => can(name, right, path, client, console).await,
        UserCommand::Sessions(args) => sessions(args, client, console).await,
        UserCommand::SignOut { name } => {
            let signed_out = client.call(&SignOut { user: name }).await?;
            if console.wants_json() {
                return console.json(&signed_out);
            }
            console.info(format_args!("{} is signed out everywhere", signed_out.name));
            Ok(())
        }
    }
}

async fn add(args: AddArgs, client: &Client, console: &mut Console) -> CliResult {
    let AddArgs { name, password_stdin, group, comment, mail, expires } = args;
    let password = match password_stdin || console.can_prompt() {
        true => {
            Some(new_password(password_stdin, console)?).filter(|password| !password.is_empty())
        }
        false => None,
    };
    let request = AddUser { name, password, comment, mail, expires, groups: group };
    let user = client.call(&request).await?;
    let what = match user.password {
        true => "is added",
        false => "is added, and has no password yet (`peerage user passwd`)",
    };
    print_user_result(&user, what, console)?;
    if !console.wants_json() {
        let name = &user.name;
        console.info(format_args!(
            "  `peerage grant add --to user:{name} --role ROLE --path /` gives the user permissions"
        ));
    }
    Ok(())
}

fn print_password_change(changed: &PasswordChanged, console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.json(changed);
    }
    let name = &changed.user.name;
    console.info(format_args!("{name} has a new password, and is signed out everywhere"));
    for token in &changed.revoked_tokens {
        console.info(format_args!("the token {} is revoked", token.name));
    }
    if !changed.tokens.is_empty() {
        console.warn("these tokens still work:");
        for token in &changed.tokens {
            let (scopes, created) = (token.scopes.join(" "), &token.created);
            console.info(format_args!("  {} ({scopes}), created {created}", token.name));
        }
        console.info(
            "  if the old password was stolen, repeat this with --revoke-tokens, or run \
             `peerage token revoke NAME`",
        );
    }
    Ok(())
}

/// Reads a new password from stdin, or prompts for it twice.
fn new_password(from_stdin: bool, console: &mut Console) -> Result<String, CliError> {
    if from_stdin {
        return Ok(console.read_line()?.unwrap_or_default());
    }
    if !console.can_prompt() {
        let message = "no password was given, and there is no terminal to ask for it";
        let hint = "--password-stdin reads it from stdin; an argument would show it to all users";
        return Err(ApiError::new(ErrorCode::BadRequest, message).hint(hint).into());
    }
    let first = console.prompt_secret("New password")?.unwrap_or_default();
    let again = match first.is_empty() {
        true => String::new(),
        false => console.prompt_secret("Repeat the password")?.unwrap_or_default(),
    };
    if first != again {
        let message = "the two passwords differ, and nothing is changed";
        return Err(ApiError::new(ErrorCode::BadRequest, message).hint("try again").into());
    }
    Ok(first)
}

/// Enrols TOTP: shows a new key, asks for a code generated from it, and prints the recovery codes.
/// Without a terminal it prints only the key; the code is then passed with `--stdin`.
async fn totp(args: TotpArgs, client: &Client, console: &mut Console) -> CliResult {
    let TotpArgs { name: user, off, stdin } = args;
    let mut request = SetTotp { user, off, ..SetTotp::default() };
    if stdin {
        request.key = Some(console.read_line()?.unwrap_or_default());
        request.code = console.read_line()?;
    }
    let mut set = client.call(&request).await?;
    if let Some(url) = &set.url {
        let key = set.key.clone().unwrap_or_default();
        if console.wants_json() || !console.can_prompt() {
            return match console.wants_json() {
                true => console.json(&set),
                false => console.line(&key),
            };
        }
        console.info("scan this with your authenticator app, or enter the key below it:");
        console.show_picture(&TerminalQr::of(url)?);
        console.info(&key);
        request.key = Some(key);
        set = loop {
            request.code = console.prompt_secret("Current TOTP code")?;
            match client.call(&request).await {
                // Prompt again with the same key after a wrong code, because the user's
                // authenticator app already has this key.
                Err(error) if error.code == ErrorCode::BadRequest && request.code.is_some() => {
                    console.warn(&error.message);
                }
                answer => break answer?,
            }
        };
    }
    if console.wants_json() {
        return console.json(&set);
    }
    if !set.in_force {
        console.info(format_args!("{} now signs in with the password alone", set.name));
        return Ok(());
    }
    console.info(format_args!(
        "{} needs a TOTP code to sign in from now on. Store these recovery codes separately from \
         the app; each can be used once:",
        set.name
    ));
    set.recovery.iter().try_for_each(|code| console.line(code))
}

async fn list(client: &Client, console: &mut Console) -> CliResult {
    let users = client.call(&ListUsers {}).await?;
    if console.wants_json() {
        return console.json(&users);
    }
    if users.is_empty() {
        console.info("no users that you may see; `peerage user add NAME` adds one");
        return Ok(());
    }
    let mut table = Table::new(&["NAME", "STATE", "GROUPS", "EXPIRES", "COMMENT"]);
    for user in &users {
        table.row([
            user.name.as_str(),
            state(user),
            &user.groups.join(" "),
            or_unknown(user.expires.as_deref()),
            user.comment.as_deref().unwrap_or(""),
        ]);
    }
    console.table(&table)
}

fn state(user: &User) -> &'static str {
    match (user.enabled, user.password) {
        (false, _) => "disabled",
        (true, false) => "no password",
        (true, true) => "enabled",
    }
}

async fn show(name: &str, client: &Client, console: &mut Console) -> CliResult {
    let users = client.call(&ListUsers {}).await?;
    let is_it = |user: &&User| user.id.starts_with(name) && name.len() >= 8;
    let by_name = users.iter().find(|user| user.name.to_lowercase() == name.to_lowercase());
    let Some(user) = by_name.or_else(|| users.iter().find(is_it)) else {
        let error = ApiError::new(ErrorCode::NotFound, format!("there is no user {name:?}"));
        return Err(error.hint("`peerage user list` shows them").into());
    };
    if console.wants_json() {
        return console.json(user);
    }
    let mut table = Table::default();
    table.row(["Name", &format!("{} ({})", user.name, short(&user.id))]);
    table.row(["State", state(user)]);
    if let Some(left) = user.codes {
        table.row(["TOTP", &format!("required; {left} recovery codes left")]);
    }
    let groups = user.groups.join(" ");
    table.row(["Groups", or_unknown((!groups.is_empty()).then_some(groups.as_str()))]);
    table.row(["Email", or_unknown(user.mail.as_deref())]);
    table.row(["Expires", or_unknown(user.expires.as_deref())]);
    table.row(["Comment", or_unknown(user.comment.as_deref())]);
    console.table(&table)
}

async fn set_enabled(user: String, on: bool, client: &Client, console: &mut Console) -> CliResult {
    let request = SetUser { user, enabled: Some(on), ..SetUser::default() };
    set(request, if on { "is enabled" } else { "is disabled" }, client, console).await
}

async fn set(request: SetUser, what: &str, client: &Client, console: &mut Console) -> CliResult {
    print_user_result(&client.call(&request).await?, what, console)
}

fn print_user_result(user: &User, what: &str, console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.json(user);
    }
    console.info(format_args!("{} {what}", user.name));
    Ok(())
}

async fn can(
    user: String,
    right: String,
    path: String,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let verdict = client.call(&CanUser { user, right, path }).await?;
    if console.wants_json() {
        return console.json(&verdict);
    }
    console.line(&format!("{}: {}", if verdict.allowed { "yes" } else { "no" }, verdict.reason))?;
    if let Some(hint) = &verdict.hint {
        console.info(format_args!("  {hint}"));
    }
    Ok(())
}

async fn sessions(args: SessionsArgs, client: &Client, console: &mut Console) -> CliResult {
    let SessionsArgs { name: user, end } = args;
    if let Some(id) = end {
        let ended = client.call(&EndSession { id, user }).await?;
        if console.wants_json() {
            return console.json(&ended);
        }
        console.info(format_args!("the session {} of {} is ended", short(&ended.id), ended.name));
        return Ok(());
    }
    let sessions = client.call(&ListSessions { user }).await?;
    if console.wants_json() {
        return console.json(&sessions);
    }
    if sessions.is_empty() {
        console.info("no online node has seen a session since its agent started");
        return Ok(());
    }
    let mut table = Table::new(&["ID", "USER", "USED", "NODE", "EXPIRES", "FROM", "BROWSER"]);
    for session in &sessions {
        table.row([
            short(&session.id),
            &session.name,
            &session.used,
            &session.node,
            &session.ends,
            or_unknown(session.address.as_deref()),
            session.browser.as_deref().unwrap_or(""),
        ]);
    }
    console.table(&table)
}
