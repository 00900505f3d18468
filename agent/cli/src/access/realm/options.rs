//! The options of `peerage realm add` and `set`.

use clap::Args;
use peerage_api::access::realms::{GroupRule, RealmOptions};
use peerage_api::{ApiError, ErrorCode};

use crate::argument_error::ArgumentError;
use crate::{CliError, Console};

const OIDC: &str = "OpenID Connect";
const LDAP: &str = "LDAP";

#[derive(Debug, Args)]
pub struct RealmArgs {
    /// The name, which ends the names of its users: ada@REALM
    pub(super) realm: String,
    /// Read the client secret, or the search account's password, from stdin
    #[arg(long, alias = "password-stdin")]
    secret_stdin: bool,
    /// Put the members of a provider's group into a group of the cluster; may be repeated
    #[arg(long, value_name = "PROVIDER_GROUP=GROUP", value_parser = parse_rule)]
    pub(super) map: Vec<GroupRule>,
    /// Create users at their first sign-in [default: false]
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        default_missing_value = "true",
        value_parser = clap::builder::BoolishValueParser::new(),
        hide_possible_values = true
    )]
    autocreate: Option<bool>,
    /// A note
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
    /// Give its users access
    #[arg(long, conflicts_with = "disable")]
    enable: bool,
    /// Take access from its users, and end their sessions
    #[arg(long)]
    disable: bool,
    /// The issuer, exactly as the provider spells it
    #[arg(long, value_name = "URL", alias = "issuer-url", help_heading = OIDC)]
    issuer: Option<String>,
    /// The client ID
    #[arg(long, value_name = "ID", help_heading = OIDC)]
    client_id: Option<String>,
    /// The one address of the web UI to return to [default: the one that the user opened]
    #[arg(long, value_name = "URL", help_heading = OIDC)]
    public_url: Option<String>,
    /// The scopes besides openid [default: email,profile]
    #[arg(long, value_name = "LIST", help_heading = OIDC)]
    scopes: Option<String>,
    /// The claim after which a new user is named [default: preferred_username]
    #[arg(long, value_name = "CLAIM", help_heading = OIDC)]
    username_claim: Option<String>,
    /// The claim with the groups; dots select a nested one [default: groups]
    #[arg(long, value_name = "CLAIM", help_heading = OIDC)]
    groups_claim: Option<String>,
    /// How long a session lasts [default: 8h]
    #[arg(long, value_name = "TIME", help_heading = OIDC)]
    session_lifetime: Option<String>,
    /// How long API tokens work after their user's last sign-in [default: 7d]
    #[arg(long, value_name = "TIME", help_heading = OIDC)]
    token_lifetime: Option<String>,
    /// The server: ldaps://HOST, or ldap://HOST for StartTLS
    #[arg(long, value_name = "URL", alias = "server1", help_heading = LDAP)]
    server: Option<String>,
    /// The server to use if the first one fails
    #[arg(long, value_name = "URL", alias = "server2", help_heading = LDAP)]
    fallback_server: Option<String>,
    /// Where users are searched, such as dc=example,dc=org
    #[arg(long, value_name = "DN", alias = "base_dn", help_heading = LDAP)]
    base_dn: Option<String>,
    /// The search account [default: anonymous]
    #[arg(long, value_name = "DN", alias = "bind_dn", help_heading = LDAP)]
    bind_dn: Option<String>,
    /// The users who may sign in [default: depends on the type]
    #[arg(long, value_name = "FILTER", alias = "filter", help_heading = LDAP)]
    user_filter: Option<String>,
    /// The attribute with the name that users enter [default: uid or sAMAccountName]
    #[arg(long, value_name = "NAME", alias = "user_attr", help_heading = LDAP)]
    user_attribute: Option<String>,
    /// The attribute that identifies a user for good [default: depends on the type]
    #[arg(long, value_name = "NAME", help_heading = LDAP)]
    id_attribute: Option<String>,
    /// Where groups are searched [default: the base DN]
    #[arg(long, value_name = "DN", alias = "group_dn", help_heading = LDAP)]
    group_dn: Option<String>,
    /// The groups that rules may name [default: depends on the type]
    #[arg(long, value_name = "FILTER", alias = "group_filter", help_heading = LDAP)]
    group_filter: Option<String>,
    /// How often users and groups are compared with the directory [default: 5m]
    #[arg(long, value_name = "TIME", help_heading = LDAP)]
    sync_interval: Option<String>,
}

impl RealmArgs {
    /// Reads the secret if that was asked for. On a terminal, a new client or search account
    /// prompts for it.
    pub(super) fn read_secret(&self, console: &mut Console) -> Result<Option<String>, CliError> {
        let is_new = [&self.client_id, &self.bind_dn]
            .into_iter()
            .flatten()
            .any(|account| !account.is_empty());
        let wants_secret = self.secret_stdin || (is_new && console.can_prompt());
        if !wants_secret {
            return Ok(None);
        }

        match console.prompt_secret("Client secret or search password")? {
            Some(secret) if !secret.is_empty() => Ok(Some(secret)),
            _ if self.secret_stdin => {
                Err(ApiError::new(ErrorCode::BadRequest, "the secret on stdin is empty")
                    .hint("pass it as the first line")
                    .into())
            }
            _ => Ok(None),
        }
    }

    pub(super) fn into_options(self) -> RealmOptions {
        RealmOptions {
            enabled: if self.enable || self.disable { Some(self.enable) } else { None },
            autocreate: self.autocreate,
            comment: self.comment,
            issuer: self.issuer,
            client_id: self.client_id,
            public_url: self.public_url,
            scopes: self.scopes,
            username_claim: self.username_claim,
            groups_claim: self.groups_claim,
            session_lifetime: self.session_lifetime,
            token_lifetime: self.token_lifetime,
            server: self.server,
            fallback_server: self.fallback_server,
            base_dn: self.base_dn,
            bind_dn: self.bind_dn,
            user_filter: self.user_filter,
            user_attribute: self.user_attribute,
            id_attribute: self.id_attribute,
            group_dn: self.group_dn,
            group_filter: self.group_filter,
            sync_interval: self.sync_interval,
        }
    }
}

pub(super) fn parse_rule(text: &str) -> Result<GroupRule, ArgumentError> {
    text.parse().map_err(|error: ApiError| ArgumentError::Value(error.message))
}
