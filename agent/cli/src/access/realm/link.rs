//! `peerage realm link`: links one user, or all who are named after a realm, to its accounts.

use clap::Args;
use peerage_api::access::ListUsers;
use peerage_api::access::realms::{LinkUser, RealmUserState};
use peerage_api::{ApiError, ErrorCode};

use super::output::find_realm;
use crate::completion::user_completer;
use crate::output::confirm::Confirmation;
use crate::output::text::{format_count, to_single_line};
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct LinkArgs {
    /// The realm
    realm: String,
    /// The user; one named NAME@REALM is created if it does not exist
    #[arg(required_unless_present = "all", add = user_completer())]
    user: Option<String>,
    /// Link all enabled users named NAME@REALM that are not linked yet
    #[arg(long, conflicts_with_all = ["user", "login", "subject", "replace"])]
    all: bool,
    /// LDAP: the name in the directory [default: the user's, without @REALM]
    #[arg(long, value_name = "NAME")]
    login: Option<String>,
    /// OpenID Connect: the user's sub claim
    #[arg(long, value_name = "SUB")]
    subject: Option<String>,
    /// Replace a link to another account, and revoke the user's tokens
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(super) async fn link_users(
    args: LinkArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let realm = find_realm(&args.realm, client).await?.realm;
    let names = match args.user {
        Some(user) => vec![user],
        None => unlinked_users(&realm, client).await?,
    };

    if names.is_empty() {
        console.print_info(format_args!("no user named NAME@{realm} is left to link"));
    } else {
        let tokens = if args.replace { " API tokens are revoked." } else { "" };
        let question = format!(
            "Link {} to {realm}? Local passwords and sessions end.{tokens}",
            names.join(", ")
        );
        args.confirmation.ask(&question, console)?;
    }

    let mut linked = Vec::new();
    for user in &names {
        let request = LinkUser {
            realm: realm.clone(),
            user: user.clone(),
            login: args.login.clone(),
            subject: args.subject.clone(),
            replace: args.replace,
        };
        match client.call(&request).await {
            Ok(details) => {
                console.print_info(format_args!(
                    "{} now signs in through {realm}, and has no local password",
                    details.user.name
                ));
                if details.realm.as_ref().is_some_and(|link| link.tokens_end.is_some()) {
                    console.warn("its API tokens and mapped groups need a sign-in first");
                }
                linked.push(details);
            }
            Err(error) if args.all => {
                console.warn(to_single_line(&format!("{user} was not linked: {}", error.message)))
            }
            Err(error) => return Err(error.into()),
        }
    }

    if console.wants_json() {
        console.print_json(&linked)?;
    }
    let failures = names.len() - linked.len();
    if failures > 0 {
        let message = format!("{} could not be linked", format_count(failures as u64, "user"));
        let hint = "link each of them by name, with --login or --subject; a refused sign-in \
                    shows the subject";
        return Err(ApiError::new(ErrorCode::Failed, message).hint(hint).into());
    }
    Ok(())
}

/// Returns the enabled users named `NAME@realm` who are local, or must be linked to it again.
async fn unlinked_users(realm: &str, client: &Client) -> Result<Vec<String>, ApiError> {
    let suffix = format!("@{realm}");
    let mut names = Vec::new();
    for details in client.call(&ListUsers {}).await? {
        let needs_link = match &details.realm {
            Some(link) => link.name == realm && link.state == RealmUserState::NeedsLink,
            None => true,
        };
        let user = details.user;
        if user.enabled && user.name.to_lowercase().ends_with(&suffix) && needs_link {
            names.push(user.name);
        }
    }
    Ok(names)
}
