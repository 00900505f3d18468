//! Handlers that list, add, change and remove users, and check their permissions.

use std::mem;

use peerage_access::SignInError;
use peerage_access_proto::{
    Access, Account, AccountUpdate, AuthMethod, COMMENT_CHARS_MAX, Caller, Decision, Policy,
    Privilege, Resource, Subject, Token, User, access_name, check_password, decide,
};
use peerage_api::access::{
    self as api, AddUser, CanUser, Gone, PasswordChanged, RemoveUser, SetPassword, SetUser,
    SignOut, SignedOut, Verdict,
};
use peerage_api::{ApiError, ApiResult, AtField as _, ErrorCode};
use peerage_crdt::{Edit, Path};
use peerage_host::clock::rfc3339;
use peerage_node::replica::Edits;
use peerage_types::id::{NodeId, SessionId, UserId};

use super::tokens;
use super::write::{
    AccessTxContext, check_comment, check_length, commit_access_edits, expiry_ms, find_user,
    not_found_error, removal_edits, resolve_groups, resolve_groups_to_leave, validate_new_name,
};
use crate::api::failure::{bad_request, refused_error};
use crate::api::{Agent, Serve};

pub(super) fn user_to_api(account: &Account, access: &Access) -> api::User {
    api::User {
        name: account.name.shown.clone(),
        id: account.id.to_string(),
        enabled: !account.disabled,
        comment: account.comment.clone(),
        mail: account.mail.clone(),
        expires: account.expires_ms.map(rfc3339),
        groups: access.names_of_groups(&account.groups),
        password: account.password.is_some(),
        codes: recovery_codes_left(account),
    }
}

/// Returns the number of unused recovery codes, or `None` if the user has no TOTP.
pub(super) fn recovery_codes_left(account: &Account) -> Option<u32> {
    account.codes.as_ref().map(|codes| u32::try_from(codes.recovery_left()).unwrap_or(u32::MAX))
}

/// Returns the user's API representation after a write.
fn updated_user_to_api((id, policy): (UserId, Policy)) -> ApiResult<api::User> {
    let account = policy.access.account(&id);
    let account = account.ok_or_else(|| not_found_error("user", &policy.access.name_of(&id)))?;
    Ok(user_to_api(account, &policy.access))
}

/// Returns a random value for a user's session generation. Sessions are tied to that value, so
/// storing a new one invalidates the user's existing sessions.
pub(super) fn new_session_generation() -> String {
    data_encoding::HEXLOWER.encode(&rand::random::<[u8; 8]>())
}

/// Returns the user names that are taken. `root` is reserved, because the history would not
/// distinguish it from a host's root user.
fn taken_user_names(access: &Access, excluded: Option<UserId>) -> impl Iterator<Item = &str> {
    let others = access.accounts().filter(move |account| Some(account.id) != excluded);
    others.map(|account| account.name.shown.as_str()).chain(["root"])
}

impl Agent {
    /// Checks the strength of a new password and hashes it.
    async fn hash_new_password(&self, password: String, user: &str) -> ApiResult<String> {
        let policy = self.sign_in.rights().policy();
        let names = [user, &policy.roster.datacenter_name, &policy.roster.name_of(&policy.me)];
        check_password(&password, &names).map_err(|weak| bad_request(weak).at("password"))?;
        let hashed = self.sign_in.hash(password).await;
        hashed.map_err(|crowded| ApiError::new(ErrorCode::Busy, crowded.to_string()))
    }
}

impl Serve<AddUser> for Agent {
    async fn serve(&self, caller: &Caller, mut request: AddUser) -> ApiResult<api::User> {
        check_comment(request.comment.as_deref())?;
        check_length("the mail address", request.mail.as_deref(), COMMENT_CHARS_MAX)
            .at_field("mail")?;
        access_name(request.name.trim()).map_err(bad_request).at_field("name")?;
        let password = match request.password.take() {
            Some(password) => Some(self.hash_new_password(password, &request.name).await?),
            None => None,
        };

        let id = UserId(rand::random());
        let commit = commit_access_edits(self, caller, request, move |tx, request| {
            let AddUser { name, comment, mail, expires, groups, .. } = request;
            let name = validate_new_name(&name, "user", taken_user_names(tx.access, None))
                .at_field("name")?;
            let update = AccountUpdate {
                name: Some(name),
                comment,
                mail,
                expires_ms: expires.map(|span| expiry_ms(span, tx.audit_stamp.at_ms)),
                password,
                generation: Some(new_session_generation()),
                enters: resolve_groups(tx.access, &groups)?,
                ..AccountUpdate::default()
            };
            Ok((id, vec![(Subject::User(id).path(), update.create_edit(tx.audit_stamp))]))
        });
        updated_user_to_api(commit.await?)
    }
}

impl Serve<SetUser> for Agent {
    async fn serve(&self, caller: &Caller, request: SetUser) -> ApiResult<api::User> {
        check_comment(request.comment.as_deref())?;
        check_length("the mail address", request.mail.as_deref(), COMMENT_CHARS_MAX)
            .at_field("mail")?;
        updated_user_to_api(commit_access_edits(self, caller, request, update_user).await?)
    }
}

fn update_user(tx: &AccessTxContext<'_>, request: SetUser) -> ApiResult<(UserId, Edits)> {
    let SetUser { user, name, comment, mail, expires, enabled, join, quit } = request;
    let account = find_user(tx.access, &user)?;
    let id = account.id;
    let taken = taken_user_names(tx.access, Some(id));
    let name =
        name.map(|name| validate_new_name(&name, "user", taken)).transpose().at_field("name")?;

    // Re-enabling or renewing an account must not revive its old sessions. Sessions are
    // therefore ended on enabling as well as on disabling, which also covers accounts that
    // expired or that version 0.1 disabled.
    let is_renewed = expires.is_some() && account.has_expired(tx.audit_stamp.at_ms);
    let is_toggled = enabled == Some(account.disabled);
    let ends_sessions = is_renewed || is_toggled;
    let update = AccountUpdate {
        name,
        comment,
        mail,
        expires_ms: expires.map(|span| expiry_ms(span, tx.audit_stamp.at_ms)),
        enabled,
        generation: ends_sessions.then(new_session_generation),
        enters: resolve_groups(tx.access, &join)?,
        quits: resolve_groups_to_leave(tx.access, &account.groups, &quit)?,
        ..AccountUpdate::default()
    };
    check_groups_are_local(tx.access, account, &update)?;
    Ok((id, vec![user_edit(tx, id, &update)]))
}

/// Refuses a change to a membership that the rules of the user's realm decide.
fn check_groups_are_local(
    access: &Access,
    account: &Account,
    update: &AccountUpdate,
) -> ApiResult<()> {
    let Some(realm) = access.realms().of_user(&account.id) else { return Ok(()) };
    let quits = update.quits.iter().filter(|group| !account.groups.maybe.contains(group));
    let Some(group) = update.enters.iter().chain(quits).find(|group| realm.manages(group)) else {
        return Ok(());
    };
    let message = format!(
        "the realm {} decides which of its users are in the group {}",
        realm.name,
        access.name_of_group(group)
    );
    Err(refused_error(message).hint("change the membership at the provider, or use another group"))
}

impl Serve<RemoveUser> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveUser) -> ApiResult<Gone> {
        let commit = commit_access_edits(self, caller, request, |tx, request| {
            let account = find_user(tx.access, &request.user)?;
            let (ended, edits) = removal_edits(tx, Subject::User(account.id))?;
            let name = account.name.shown.clone();
            Ok((Gone { name, id: account.id.to_string(), ended }, edits))
        });
        Ok(commit.await?.0)
    }
}

impl Serve<SetPassword> for Agent {
    async fn serve(&self, caller: &Caller, mut request: SetPassword) -> ApiResult<PasswordChanged> {
        let name = self.reauthenticate(caller, &mut request.user, request.current.take()).await?;
        let hash = self.hash_new_password(mem::take(&mut request.password), &name).await?;

        let revokes = request.revoke_tokens;
        let commit = commit_access_edits(self, caller, request, move |tx, request| {
            let id = find_user(tx.access, &request.user)?.id;
            if let Some(link) = tx.access.realms().link(&id) {
                let message = format!(
                    "{name} signs in through the realm {}, and has no local password",
                    link.realm
                );
                return Err(refused_error(message)
                    .hint("change the password at the provider")
                    .at("password"));
            }

            let update = AccountUpdate { password: Some(hash), ..sign_out_update() };
            let mut edits = vec![user_edit(tx, id, &update)];
            let mut listed = Vec::new();
            let user_tokens = tx.access.tokens().filter(|token| token.user == id);
            for token in user_tokens.filter(|token| token.is_valid_at(tx.audit_stamp.at_ms)) {
                listed.push(tokens::token_to_api(token, tx.policy));
                if revokes {
                    let edit = Token::revoke_edit(tx.audit_stamp);
                    edits.push((Subject::Token(token.id).path(), edit));
                }
            }
            listed.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(((id, listed), edits))
        });
        let ((id, listed), policy) = commit.await?;

        let (tokens, revoked_tokens) =
            if revokes { (Vec::new(), listed) } else { (listed, Vec::new()) };
        Ok(PasswordChanged { user: updated_user_to_api((id, policy))?, tokens, revoked_tokens })
    }
}

impl Agent {
    /// Verifies the current password if a user changes their own credentials in a session. Skipped
    /// if the account has no password, or if the caller uses a token with the necessary privilege.
    ///
    /// Returns the user's name and replaces `user` with the ID, so that the request still refers to
    /// the same account if the name is reassigned meanwhile.
    pub(super) async fn reauthenticate(
        &self,
        caller: &Caller,
        user: &mut String,
        current: Option<String>,
    ) -> ApiResult<String> {
        let access = self.sign_in.rights().policy().access;
        let account = find_user(&access, user).at_field("user")?;
        *user = account.id.to_string();
        let name = account.name.shown.clone();
        let is_in_directory =
            access.realms().of_user(&account.id).is_some_and(|realm| realm.kind.is_directory());
        let has_password = account.password.is_some() || is_in_directory;
        if !is_own_session(caller, account) || !has_password {
            return Ok(name);
        }
        let current =
            current.ok_or_else(|| current_password_error("the current password is required"))?;
        self.sign_in.confirm_password(account, current).await.map_err(|why| match why {
            SignInError::Wrong => current_password_error("the current password is wrong"),
            why => ApiError::new(ErrorCode::Busy, why.to_string()),
        })?;
        Ok(name)
    }
}

fn current_password_error(message: &str) -> ApiError {
    ApiError::new(ErrorCode::Forbidden, message).at("current")
}

/// Returns whether the caller is signed in as `account` through a session.
pub(super) fn is_own_session(caller: &Caller, account: &Account) -> bool {
    caller
        .user()
        .is_some_and(|user| user.id == account.id && matches!(user.by, AuthMethod::Session { .. }))
}

/// Returns an update that ends all sessions of a user.
pub(super) fn sign_out_update() -> AccountUpdate {
    AccountUpdate { generation: Some(new_session_generation()), ..AccountUpdate::default() }
}

/// Returns the edit that applies an update to a user's record.
pub(super) fn user_edit(
    tx: &AccessTxContext<'_>,
    user: UserId,
    update: &AccountUpdate,
) -> (Path, Edit) {
    let subject = Subject::User(user);
    (subject.path(), Access::update_edit(tx.replica, subject, update))
}

impl Serve<SignOut> for Agent {
    async fn serve(&self, caller: &Caller, request: SignOut) -> ApiResult<SignedOut> {
        let commit = commit_access_edits(self, caller, request, |tx, request| {
            let account = find_user(tx.access, &request.user)?;
            let name = account.name.shown.clone();
            Ok((SignedOut { name }, vec![user_edit(tx, account.id, &sign_out_update())]))
        });
        Ok(commit.await?.0)
    }
}

impl Serve<CanUser> for Agent {
    async fn serve(&self, asker: &Caller, mut request: CanUser) -> ApiResult<Verdict> {
        request.path = self.resolve_guest_path(asker, request.path).await;
        let policy = self.sign_in.rights().policy();
        let account = find_user(&policy.access, &request.user)?;
        let privilege: Privilege = request.right.parse().map_err(bad_request)?;
        policy.access.parse_resource_path(&request.path, &policy.roster).map_err(bad_request)?;

        // Decide as if the user had signed in. The IDs of that session are placeholders.
        let by = AuthMethod::Session { id: SessionId([0; 16]), signer: NodeId([0; 32]) };
        let user = User { id: account.id, name: account.name.shown.clone(), by };
        let caller = Caller::User(user);
        let decision = decide(&policy, &caller, privilege.on(Resource::Path(&request.path)));
        let hint = match &decision {
            Decision::Allowed(_) => None,
            Decision::Refused(refusal) => Some(refusal.hint()),
        };
        let reason = decision.reason(&policy);
        Ok(Verdict { allowed: decision.allows(), reason, hint })
    }
}
