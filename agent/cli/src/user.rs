//! `peerage user`: the users of the Data Center, and what they may do.

use clap::{Args, Subcommand};
use peerage_api::access::{
    AddUser, CanUser, ChangePassword, EndSession, ListSessions, ListUsers, PasswordChanged,
    RemoveUser, SetCodes, SetUser, SignOut, User,
};
use peerage_api::{ApiError, ErrorCode, Span};

use super::group::nothing_to_change;
use super::qr::Picture;
use super::table::Table;
use super::text::{or_unknown, short};
use super::{Client, Console, Outcome, Stop};

/// Manage the users of the Data Center.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Add a user
    Add(AddArgs),
    /// List the users
    List,
    /// Tell what is known of a user
    Show {
        /// Its name, or its id
        name: String,
    },
    /// Change a user
    Set(SetArgs),
    /// End the sessions of a user, and block its sign-in and tokens until it is enabled again
    Disable {
        /// Its name, or its id
        name: String,
    },
    /// Let a user sign in again
    Enable {
        /// Its name, or its id
        name: String,
    },
    /// Remove a user for good, with its tokens and the grants to it
    Remove {
        /// Its name, or its id
        name: String,
    },
    /// Give a user another password; it is signed out everywhere
    Passwd {
        /// Its name, or its id
        name: String,
        /// Read the password from the first line of stdin
        #[arg(long)]
        password_stdin: bool,
        /// Also revoke all its tokens. Use this if the old password was stolen
        #[arg(long)]
        revoke_tokens: bool,
    },
    /// Have a user show a one-time code from an app beside its password
    Totp(TotpArgs),
    /// Tell whether a user may do something, and why
    Can {
        /// Its name, or its id
        name: String,
        /// The right, such as settings.modify; `peerage role list` shows all
        right: String,
        /// The path, such as /settings/storage/nas1
        path: String,
    },
    /// List the sessions that the nodes have seen, yours or those of a user
    Sessions(SessionsArgs),
    /// Sign a user out, everywhere
    SignOut {
        /// Its name, or its id
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct AddArgs {
    /// Its name
    name: String,
    /// Read its password from the first line of stdin
    #[arg(long)]
    password_stdin: bool,
    /// Put it into this group; may be repeated
    #[arg(long, value_name = "GROUP")]
    group: Vec<String>,
    /// Note this beside it
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
    /// Its mail address
    #[arg(long, value_name = "ADDRESS")]
    mail: Option<String>,
    /// After how long it expires, such as 30d [default: never]
    #[arg(long, value_name = "SPAN")]
    expires: Option<Span>,
}

#[derive(Debug, Args)]
pub struct SetArgs {
    /// Its name, or its id
    user: String,
    /// Its new name
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Note this beside it; an empty text takes the note away
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
    /// Its mail address; an empty text takes it away
    #[arg(long, value_name = "ADDRESS")]
    mail: Option<String>,
    /// After how long it expires, from now; 0 for never
    #[arg(long, value_name = "SPAN")]
    expires: Option<Span>,
    /// Put it into this group; may be repeated
    #[arg(long, visible_alias = "group", value_name = "GROUP")]
    join: Vec<String>,
    /// Take it out of this group; may be repeated
    #[arg(long, value_name = "GROUP")]
    quit: Vec<String>,
}

#[derive(Debug, Args)]
pub struct TotpArgs {
    /// Its name, or its id
    name: String,
    /// Let the password be enough from now on
    #[arg(long)]
    off: bool,
    /// Read the key that the app has, and on the next line a code that it shows, from stdin
    #[arg(long, conflicts_with = "off")]
    stdin: bool,
}

#[derive(Debug, Args)]
pub struct SessionsArgs {
    /// The user; without it your own sessions are meant
    name: Option<String>,
    /// End the session with this id, or this beginning of it
    #[arg(long, value_name = "ID")]
    end: Option<String>,
}

pub(super) async fn run(command: UserCommand, client: &Client, console: &mut Console) -> Outcome {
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
        UserCommand::Disable { name } => switch(name, false, client, console).await,
        UserCommand::Enable { name } => switch(name, true, client, console).await,
        UserCommand::Remove { name } => {
            let gone = client.call(&RemoveUser { user: name }).await?;
            super::group::removed(&gone, "user", console)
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
            console.say(format_args!("{} is signed out everywhere", signed_out.name));
            Ok(())
        }
    }
}

async fn add(args: AddArgs, client: &Client, console: &mut Console) -> Outcome {
    let AddArgs { name, password_stdin, group, comment, mail, expires } = args;
    let password = match password_stdin || console.can_ask() {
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
    done(&user, what, console)?;
    if !console.wants_json() {
        let name = &user.name;
        console.say(format_args!(
            "  `peerage grant add --to user:{name} --role ROLE --path /` gives it rights"
        ));
    }
    Ok(())
}

fn print_password_change(changed: &PasswordChanged, console: &mut Console) -> Outcome {
    if console.wants_json() {
        return console.json(changed);
    }
    let name = &changed.user.name;
    console.say(format_args!("{name} has another password, and is signed out everywhere"));
    for token in &changed.revoked_tokens {
        console.say(format_args!("the token {} is revoked", token.name));
    }
    if !changed.tokens.is_empty() {
        console.warn("these tokens still work:");
        for token in &changed.tokens {
            let (scopes, created) = (token.scopes.join(" "), &token.created);
            console.say(format_args!("  {} ({scopes}), created {created}", token.name));
        }
        console.say(
            "  if the old password was stolen, repeat this with --revoke-tokens, or run \
             `peerage token revoke NAME`",
        );
    }
    Ok(())
}

/// A new password: from stdin, or asked for twice at the terminal.
fn new_password(from_stdin: bool, console: &mut Console) -> Result<String, Stop> {
    if from_stdin {
        return Ok(console.read_line()?.unwrap_or_default());
    }
    if !console.can_ask() {
        let message = "no password was given, and there is no terminal to ask for it";
        let hint = "--password-stdin reads it from stdin; an argument would show it to all users";
        return Err(ApiError::new(ErrorCode::BadRequest, message).hint(hint).into());
    }
    let first = console.secret("New password")?.unwrap_or_default();
    let again = match first.is_empty() {
        true => String::new(),
        false => console.secret("The same again")?.unwrap_or_default(),
    };
    if first != again {
        let message = "the two passwords differ, and nothing is changed";
        return Err(ApiError::new(ErrorCode::BadRequest, message).hint("try again").into());
    }
    Ok(first)
}

/// Shows a new key for the app, asks for a code that the app makes of it, and prints the recovery codes.
/// Without a terminal it prints the key alone; the code then comes with `--stdin`.
async fn totp(args: TotpArgs, client: &Client, console: &mut Console) -> Outcome {
    let TotpArgs { name: user, off, stdin } = args;
    let mut request = SetCodes { user, off, ..SetCodes::default() };
    if stdin {
        request.key = Some(console.read_line()?.unwrap_or_default());
        request.code = console.read_line()?;
    }
    let mut set = client.call(&request).await?;
    if let Some(url) = &set.url {
        let key = set.key.clone().unwrap_or_default();
        if console.wants_json() || !console.can_ask() {
            return match console.wants_json() {
                true => console.json(&set),
                false => console.line(&key),
            };
        }
        console.say("scan this with the app, or type the key below it there:");
        console.show(&Picture::of(url)?);
        console.say(&key);
        request.key = Some(key);
        set = loop {
            request.code = console.secret("The code that the app shows now")?;
            match client.call(&request).await {
                // The app has this key already, so a slip must not make another one.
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
        console.say(format_args!("{} signs in by its password alone", set.name));
        return Ok(());
    }
    console.say(format_args!(
        "{} needs a code to sign in from now on. Keep these recovery codes where the app is not; each \
         is good once:",
        set.name
    ));
    set.recovery.iter().try_for_each(|code| console.line(code))
}

async fn list(client: &Client, console: &mut Console) -> Outcome {
    let users = client.call(&ListUsers {}).await?;
    if console.wants_json() {
        return console.json(&users);
    }
    if users.is_empty() {
        console.say("no users that you may see; `peerage user add NAME` adds one");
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

async fn show(name: &str, client: &Client, console: &mut Console) -> Outcome {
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
        table.row(["Codes", &format!("needed; {left} recovery codes left")]);
    }
    let groups = user.groups.join(" ");
    table.row(["Groups", or_unknown((!groups.is_empty()).then_some(groups.as_str()))]);
    table.row(["Mail", or_unknown(user.mail.as_deref())]);
    table.row(["Expires", or_unknown(user.expires.as_deref())]);
    table.row(["Comment", or_unknown(user.comment.as_deref())]);
    console.table(&table)
}

async fn switch(user: String, on: bool, client: &Client, console: &mut Console) -> Outcome {
    let request = SetUser { user, enabled: Some(on), ..SetUser::default() };
    set(request, if on { "is enabled" } else { "is disabled" }, client, console).await
}

async fn set(request: SetUser, what: &str, client: &Client, console: &mut Console) -> Outcome {
    done(&client.call(&request).await?, what, console)
}

fn done(user: &User, what: &str, console: &mut Console) -> Outcome {
    if console.wants_json() {
        return console.json(user);
    }
    console.say(format_args!("{} {what}", user.name));
    Ok(())
}

async fn can(
    user: String,
    right: String,
    path: String,
    client: &Client,
    console: &mut Console,
) -> Outcome {
    let verdict = client.call(&CanUser { user, right, path }).await?;
    if console.wants_json() {
        return console.json(&verdict);
    }
    console.line(&format!("{}: {}", if verdict.allowed { "yes" } else { "no" }, verdict.reason))?;
    if let Some(hint) = &verdict.hint {
        console.say(format_args!("  {hint}"));
    }
    Ok(())
}

async fn sessions(args: SessionsArgs, client: &Client, console: &mut Console) -> Outcome {
    let SessionsArgs { name: user, end } = args;
    if let Some(id) = end {
        let ended = client.call(&EndSession { id, user }).await?;
        if console.wants_json() {
            return console.json(&ended);
        }
        console.say(format_args!("the session {} of {} is ended", short(&ended.id), ended.name));
        return Ok(());
    }
    let sessions = client.call(&ListSessions { user }).await?;
    if console.wants_json() {
        return console.json(&sessions);
    }
    if sessions.is_empty() {
        console.say("no node that answers has seen a session since its agent started");
        return Ok(());
    }
    let mut table = Table::new(&["ID", "USER", "USED", "ON", "ENDS", "FROM", "BROWSER"]);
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
