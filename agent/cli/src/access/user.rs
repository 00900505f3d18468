//! `peerage user`: the cluster's users and their permissions.

use clap::{Args, Subcommand};
use peerage_api::access::{
    AddUser, CanUser, EndSession, ListSessions, ListTokens, ListUsers, PasswordChanged, RemoveUser,
    SetPassword, SetTotp, SetUser, SignOut, User, UserDetails,
};
use peerage_api::{ApiError, ErrorCode};

use super::group::nothing_to_change_error;
use crate::completion::{group_completer, user_completer};
use crate::output::confirm::Confirmation;
use crate::output::local_time::LifetimeArg;
use crate::output::qr::TerminalQr;
use crate::output::table::Table;
use crate::output::text::{abbreviate_id, or_unknown};
use crate::{CliError, CliResult, Client, Console};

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
        #[arg(add = user_completer())]
        name: String,
    },
    /// Change a user
    Set(SetArgs),
    /// End a user's sessions, and block sign-in and tokens until the user is enabled again
    Disable {
        /// The user's name or id
        #[arg(add = user_completer())]
        name: String,
    },
    /// Allow a user to sign in again
    Enable {
        /// The user's name or id
        #[arg(add = user_completer())]
        name: String,
    },
    /// Remove a user permanently, with their tokens and grants
    Remove {
        /// The user's name or id
        #[arg(add = user_completer())]
        name: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Change a user's password, which signs them out everywhere
    #[command(alias = "password")]
    Passwd {
        /// The user's name or id
        #[arg(add = user_completer())]
        name: String,
        /// Read the password from the first line of stdin
        #[arg(long)]
        password_stdin: bool,
        /// Also revoke all of the user's API tokens. On a terminal, you are asked
        #[arg(long)]
        revoke_tokens: bool,
    },
    /// Require a TOTP code in addition to a user's password
    Totp(TotpArgs),
    /// Check whether a user has a privilege on a path, and show why
    Can {
        /// The user's name or id
        #[arg(add = user_completer())]
        name: String,
        /// The privilege, such as settings.modify; `peerage role list` shows all
        #[arg(value_name = "PRIVILEGE")]
        right: String,
        /// The path, such as /settings/storage/nas1
        path: String,
    },
    /// List your own or another user's sessions, collected from the online nodes
    Sessions(SessionsArgs),
    /// Sign a user out everywhere
    SignOut {
        /// The user's name or id
        #[arg(add = user_completer())]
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
    #[arg(long, value_name = "GROUP", add = group_completer())]
    group: Vec<String>,
    /// A comment
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
    /// The email address
    #[arg(long, alias = "email", value_name = "ADDRESS")]
    mail: Option<String>,
    /// Expire after this time, such as 30d, or on a date [default: never]
    #[arg(long, alias = "ttl", value_name = "SPAN")]
    expires: Option<LifetimeArg>,
}

#[derive(Debug, Args)]
pub struct SetArgs {
    /// The user's name or id
    #[arg(add = user_completer())]
    user: String,
    /// The new name
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// A comment; an empty string removes it
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
    /// The email address; an empty string removes it
    #[arg(long, alias = "email", value_name = "ADDRESS")]
    mail: Option<String>,
    /// Expire after this time from now, or on a date; 0 for never
    #[arg(long, alias = "ttl", value_name = "SPAN")]
    expires: Option<LifetimeArg>,
    /// Add the user to this group; may be repeated
    #[arg(long, visible_alias = "group", value_name = "GROUP", add = group_completer())]
    join: Vec<String>,
    /// Remove the user from this group; may be repeated
    #[arg(long, value_name = "GROUP", add = group_completer())]
    quit: Vec<String>,
}

#[derive(Debug, Args)]
pub struct TotpArgs {
    /// The user's name or id
    #[arg(add = user_completer())]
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
    #[arg(add = user_completer())]
    name: Option<String>,
    /// End the session with this id or id prefix
    #[arg(long, value_name = "ID")]
    end: Option<String>,
}

pub(crate) async fn run_user_command(
    command: UserCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        UserCommand::Add(args) => add_user(args, client, console).await,
        UserCommand::List => list_users(client, console).await,
        UserCommand::Show { name } => show_user(&name, client, console).await,
        UserCommand::Set(args) => {
            let SetArgs { user, name, comment, mail, expires, join, quit } = args;
            let expires = expires.map(|expiry| expiry.resolve(console));
            let request = SetUser { user, name, comment, mail, expires, enabled: None, join, quit };
            if request == (SetUser { user: request.user.clone(), ..SetUser::default() }) {
                return nothing_to_change_error("user");
            }
            print_user_result(&client.call(&request).await?, "is changed", console)
        }
        UserCommand::Disable { name } => set_user_enabled(name, false, client, console).await,
        UserCommand::Enable { name } => set_user_enabled(name, true, client, console).await,
        UserCommand::Remove { name, confirmation } => {
            let question =
                format!("Remove the user {name}, with their tokens and permissions, permanently?");
            confirmation.ask(&question, console)?;
            let removal = client.call(&RemoveUser { user: name }).await?;
            super::group::print_removal_result(&removal, "user", console)
        }
        UserCommand::Passwd { name, password_stdin, mut revoke_tokens } => {
            let password = read_new_password(password_stdin, console)?;
            if !revoke_tokens && console.can_prompt() {
                revoke_tokens = ask_to_revoke_tokens(&name, client, console).await?;
            }
            let request = SetPassword { user: name, password, current: None, revoke_tokens };
            print_password_change(&client.call(&request).await?, console)
        }
        UserCommand::Totp(args) => configure_totp(args, client, console).await,
        UserCommand::Can { name, right, path } => {
            check_user_privilege(name, right, path, client, console).await
        }
        UserCommand::Sessions(args) => list_or_end_sessions(args, client, console).await,
        UserCommand::SignOut { name } => {
            let signed_out = client.call(&SignOut { user: name }).await?;
            let message = format!("{} is signed out everywhere", signed_out.name);
            console.print_result(&signed_out, message)
        }
    }
}

async fn add_user(args: AddArgs, client: &Client, console: &mut Console) -> CliResult {
    let AddArgs { name, password_stdin, group, comment, mail, expires } = args;
    let expires = expires.map(|expiry| expiry.resolve(console));
    let mut password = None;
    if password_stdin || console.can_prompt() {
        password =
            Some(read_new_password(password_stdin, console)?).filter(|text| !text.is_empty());
    }
    let request = AddUser { name, password, comment, mail, expires, groups: group };
    let user = client.call(&request).await?;
    let outcome = match user.password {
        true => "is added",
        false => "is added, and has no password yet (`peerage user passwd`)",
    };
    print_user_result(&user, outcome, console)?;
    if !console.wants_json() {
        let name = &user.name;
        console.print_info(format_args!(
            "  `peerage grant add --to user:{name} --role ROLE --path /` gives the user permissions"
        ));
    }
    Ok(())
}

/// Asks whether a user's API tokens end with the old password, whose thief could have made them.
async fn ask_to_revoke_tokens(
    user: &str,
    client: &Client,
    console: &mut Console,
) -> Result<bool, CliError> {
    // A caller who may not list them is shown them after the change.
    let users = client.call(&ListUsers {}).await.unwrap_or_default();
    // `user` may be an id, but a token lists its user by name.
    let name =
        users.iter().find(|other| other.user.id == user).map_or(user, |other| &other.user.name);
    let mut tokens = Table::new(&["TOKEN", "SCOPES", "CREATED"]);
    let mut has_tokens = false;
    for token in client.call(&ListTokens {}).await.unwrap_or_default() {
        if token.user.eq_ignore_ascii_case(name) {
            tokens.add_row([&token.name, &token.scopes.join(" "), &token.created]);
            has_tokens = true;
        }
    }
    let question = "Keep these API tokens? Whoever knew the old password could have created them.";
    Ok(has_tokens && !console.confirm(&tokens, question)?)
}

fn print_password_change(changed: &PasswordChanged, console: &mut Console) -> CliResult {
    if console.wants_json() {
        console.print_json(changed)?;
    }
    let name = &changed.user.name;
    console.print_info(format_args!("{name} has a new password, and is signed out everywhere"));
    for token in &changed.revoked_tokens {
        console.print_info(format_args!("the token {} is revoked", token.name));
    }
    if !changed.tokens.is_empty() {
        let mut lines = vec!["these tokens still work:".to_owned()];
        for token in &changed.tokens {
            let scopes = token.scopes.join(" ");
            let created = &token.created;
            lines.push(format!("  {} ({scopes}), created {created}", token.name));
        }
        let advice = "  if the old password was stolen, repeat this with --revoke-tokens, or run \
             `peerage token remove NAME`";
        console.warn(format_args!("{}\n{advice}", lines.join("\n")));
    }
    Ok(())
}

/// Reads a new password from stdin, or prompts for it twice.
pub(crate) fn read_new_password(
    from_stdin: bool,
    console: &mut Console,
) -> Result<String, CliError> {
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
        let message = "the passwords do not match; nothing was changed";
        return Err(ApiError::new(ErrorCode::BadRequest, message).hint("try again").into());
    }
    Ok(first)
}

/// Enrols TOTP: shows a new key, asks for a code generated from it, and prints the recovery codes.
/// Without a terminal it prints only the key; the code is then passed with `--stdin`.
async fn configure_totp(args: TotpArgs, client: &Client, console: &mut Console) -> CliResult {
    let TotpArgs { name: user, off, stdin } = args;
    let mut request = SetTotp { user, off, ..SetTotp::default() };
    if stdin {
        request.key = Some(console.read_line()?.unwrap_or_default());
        request.code = console.read_line()?;
    }
    let mut totp = client.call(&request).await?;
    if let Some(url) = &totp.url {
        let key = totp.key.clone().unwrap_or_default();
        if console.wants_json() {
            return console.print_json(&totp);
        }
        if !console.can_prompt() {
            return console.print_line(&key);
        }
        console.print_info("scan this with your authenticator app, or enter the key below it:");
        console.print_qr_code(&TerminalQr::encode(url)?);
        console.print_info(&key);
        request.key = Some(key);
        totp = loop {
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
        return console.print_json(&totp);
    }
    if !totp.in_force {
        console.print_info(format_args!("{} now signs in with the password alone", totp.name));
        return Ok(());
    }
    console.print_info(format_args!(
        "{} needs a TOTP code to sign in from now on. Store these recovery codes separately from \
         the app; each can be used once:",
        totp.name
    ));
    totp.recovery.iter().try_for_each(|code| console.print_line(code))
}

async fn list_users(client: &Client, console: &mut Console) -> CliResult {
    let users = client.call(&ListUsers {}).await?;
    if console.wants_json() {
        return console.print_json(&users);
    }
    if users.is_empty() {
        console.print_info("no users that you may see; `peerage user add NAME` adds one");
        return Ok(());
    }
    let mut table = Table::new(&["NAME", "STATE", "TOTP", "GROUPS", "EXPIRES", "COMMENT"]);
    for details @ UserDetails { user, .. } in &users {
        table.add_row([
            user.name.as_str(),
            &user_state_label(details),
            if user.codes.is_some() { "on" } else { "off" },
            &details.all_groups().join(" "),
            or_unknown(user.expires.as_deref()),
            user.comment.as_deref().unwrap_or(""),
        ]);
    }
    console.print_table(&table)
}

fn user_state_label(UserDetails { user, realm }: &UserDetails) -> String {
    let state = match realm {
        _ if !user.enabled => "disabled",
        Some(realm) => realm.state.refusal().unwrap_or("enabled"),
        None if user.password => "enabled",
        None => "no password",
    };
    realm.as_ref().map_or(state.to_owned(), |realm| format!("{state} (realm {})", realm.name))
}

async fn show_user(name: &str, client: &Client, console: &mut Console) -> CliResult {
    let name = name.trim();
    let users = client.call(&ListUsers {}).await?;
    let by_name =
        users.iter().find(|details| details.user.name.to_lowercase() == name.to_lowercase());
    const ID_PREFIX_CHARS_MIN: usize = 8;
    let by_id = users
        .iter()
        .find(|details| name.len() >= ID_PREFIX_CHARS_MIN && details.user.id.starts_with(name));
    let Some(details @ UserDetails { user, realm }) = by_name.or(by_id) else {
        let error = ApiError::new(ErrorCode::NotFound, format!("there is no user {name:?}"));
        return Err(error.hint("`peerage user list` shows them").into());
    };
    if console.wants_json() {
        return console.print_json(details);
    }
    let mut table = Table::default();
    table.add_row(["Name", &format!("{} ({})", user.name, abbreviate_id(&user.id))]);
    table.add_row(["State", &user_state_label(details)]);
    if let Some(realm) = realm {
        table.add_row(["Subject", &realm.subject]);
    }
    if let Some(left) = user.codes {
        table.add_row(["TOTP", &format!("required; {left} recovery codes left")]);
    }
    let groups = details.all_groups().join(" ");
    table.add_row(["Groups", or_unknown(Some(&groups))]);
    table.add_row(["Email", or_unknown(user.mail.as_deref())]);
    table.add_row(["Expires", or_unknown(user.expires.as_deref())]);
    table.add_row(["Comment", or_unknown(user.comment.as_deref())]);
    console.print_table(&table)
}

async fn set_user_enabled(
    user: String,
    enabled: bool,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let request = SetUser { user, enabled: Some(enabled), ..SetUser::default() };
    let outcome = if enabled { "is enabled" } else { "is disabled" };
    print_user_result(&client.call(&request).await?, outcome, console)
}

fn print_user_result(user: &User, outcome: &str, console: &mut Console) -> CliResult {
    console.print_result(user, format!("{} {outcome}", user.name))
}

async fn check_user_privilege(
    user: String,
    right: String,
    path: String,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let verdict = client.call(&CanUser { user, right, path }).await?;
    if console.wants_json() {
        return console.print_json(&verdict);
    }
    let answer = if verdict.allowed { "yes" } else { "no" };
    console.print_line(&format!("{}: {}", answer, verdict.reason))?;
    if let Some(hint) = &verdict.hint {
        console.print_info(format_args!("  {hint}"));
    }
    Ok(())
}

async fn list_or_end_sessions(
    args: SessionsArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let SessionsArgs { name: user, end } = args;
    if let Some(id) = end {
        let ended = client.call(&EndSession { id, user }).await?;
        let message =
            format!("the session {} of {} is ended", abbreviate_id(&ended.id), ended.name);
        return console.print_result(&ended, message);
    }
    let sessions = client.call(&ListSessions { user }).await?;
    if console.wants_json() {
        return console.print_json(&sessions);
    }
    if sessions.is_empty() {
        console.print_info("no online node has seen a session since its agent started");
        return Ok(());
    }
    let mut table = Table::new(&["ID", "USER", "USED", "NODE", "EXPIRES", "FROM", "BROWSER"]);
    for session in &sessions {
        table.add_row([
            abbreviate_id(&session.id),
            &session.name,
            &session.used,
            &session.node,
            &session.ends,
            or_unknown(session.address.as_deref()),
            session.browser.as_deref().unwrap_or(""),
        ]);
    }
    console.print_table(&table)
}
