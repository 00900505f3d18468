//! Handlers that create, list and revoke API tokens.

use peerage_access_proto::{Access, ApiToken, Caller, Policy, SCOPES_MAX, Scope, Subject, Token};
use peerage_api::access::{self as api, CreateToken, CreatedToken, ListTokens, RevokeToken};
use peerage_api::{ApiError, ApiResult, AtField as _, Span};
use peerage_cluster::roster::Roster;
use peerage_host::clock::rfc3339;
use peerage_types::id::TokenId;

use super::write::{commit_access_edits, expiry_ms, find_user, not_found_error, validate_new_name};
use crate::api::failure::bad_request;
use crate::api::{Agent, List, Serve};

/// Default lifetime of a token, in seconds.
const DEFAULT_TTL_S: u64 = 90 * 24 * 3600;

impl Serve<ListTokens> for Agent {
    async fn serve(&self, _: &Caller, _: ListTokens) -> ApiResult<List<api::Token>> {
        let policy = self.sign_in.rights().policy();
        let mut tokens: Vec<_> =
            policy.access.tokens().map(|token| token_to_api(token, &policy)).collect();
        tokens.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(List::from_vec(tokens))
    }
}

pub(super) fn token_to_api(token: &Token, policy: &Policy) -> api::Token {
    let Policy { access, roster, .. } = policy;
    api::Token {
        name: token.name.shown.clone(),
        id: token.id.to_string(),
        user: access.name_of(&token.user),
        scopes: token.scopes.iter().map(|scope| access.name_of_scope(scope, roster)).collect(),
        created: rfc3339(token.made_ms),
        expires: token.expires_ms.map(rfc3339),
        // The last use is recorded only to the hour, so it can precede the creation time.
        used: token.used_ms.map(|used_ms| rfc3339(used_ms.max(token.made_ms))),
    }
}

/// Parses a token scope: `read`, `all`, `secrets` or `ROLE@PATH`.
fn parse_scope(text: &str, access: &Access, roster: &Roster) -> ApiResult<Scope> {
    match text {
        "read" => return Ok(Scope::Read),
        "all" => return Ok(Scope::All),
        "secrets" => return Ok(Scope::Secrets),
        _ => {}
    }
    // Split at "@/", because a role name may contain '@'.
    let at =
        text.find("@/").ok_or_else(|| scope_error(format!("{text:?} is not a valid scope")))?;
    let role = &text[..at];
    let path = &text[at + 1..];
    let role = access.role_named(role).ok_or_else(|| not_found_error("role", role))?;
    let place =
        access.parse_resource_path(path, roster).map_err(|error| scope_error(error.to_string()))?;
    Ok(Scope::Role(role, place))
}

fn scope_error(message: String) -> ApiError {
    bad_request(message)
        .hint("use read, secrets, all, or ROLE@PATH, such as SettingsEditor@/settings/storage")
}

impl Serve<CreateToken> for Agent {
    async fn serve(&self, caller: &Caller, mut request: CreateToken) -> ApiResult<CreatedToken> {
        if request.scopes.len() > SCOPES_MAX {
            let message = format!("a token can have at most {SCOPES_MAX} scopes");
            return Err(bad_request(message).at("scopes"));
        }
        self.reauthenticate(caller, &mut request.user, request.current.take()).await?;
        for scope in &mut request.scopes {
            *scope = self.resolve_guest_scope(caller, scope.clone()).await;
        }

        let token = ApiToken::new(TokenId(rand::random()), rand::random());
        let id = token.id;
        let text = token.text();
        let hex_text = token.hex_text();
        let commit = commit_access_edits(self, caller, request, move |tx, request| {
            let CreateToken { name, user, scopes, ttl, .. } = request;
            let access = tx.access;
            let roster = &tx.policy.roster;
            let user = find_user(access, &user)?.id;
            let taken = access.tokens().map(|token| token.name.shown.as_str());
            let name = validate_new_name(&name, "token", taken).at_field("name")?;
            let scopes: Vec<Scope> = match scopes.is_empty() {
                true => vec![Scope::Read],
                false => scopes
                    .iter()
                    .map(|text| parse_scope(text, access, roster))
                    .collect::<ApiResult<_>>()
                    .at_field("scopes")?,
            };

            let ttl = ttl.unwrap_or(Span::seconds(DEFAULT_TTL_S));
            let expires_ms = expiry_ms(ttl, tx.audit_stamp.at_ms);
            let edit = Token::create_edit(&name, user, &token, &scopes, expires_ms, tx.audit_stamp);
            Ok(((), vec![(Subject::Token(id).path(), edit)]))
        });
        let ((), policy) = commit.await?;

        let created =
            policy.access.token(&id).ok_or_else(|| not_found_error("token", &id.short()))?;
        let about = token_to_api(created, &policy);
        let name = about.name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
        let proxmox = format!("{}!{name}={hex_text}", api::proxmox_user_id(&about.user));
        Ok(CreatedToken { token: text, proxmox, about })
    }
}

impl Serve<RevokeToken> for Agent {
    async fn serve(&self, caller: &Caller, request: RevokeToken) -> ApiResult<api::Token> {
        let commit = commit_access_edits(self, caller, request, |tx, request| {
            let name = &request.token;
            let token =
                tx.access.token_named(name).ok_or_else(|| not_found_error("token", name))?;
            let edit = Token::revoke_edit(tx.audit_stamp);
            Ok((token_to_api(token, tx.policy), vec![(Subject::Token(token.id).path(), edit)]))
        });
        Ok(commit.await?.0)
    }
}
