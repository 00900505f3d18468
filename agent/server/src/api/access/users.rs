//! Handlers that list, add, change and remove users, and check their permissions.

use std::mem;

use peerage_api::access::{
    self as api, AddUser, CanUser, ChangePassword, Gone, ListUsers, PasswordChanged, RemoveUser,
    SetPassword, SetUser, SignOut, SignedOut, Verdict,
};
use peerage_api::{ApiError, ErrorCode};
use peerage_crdt::{Edit, Path};
use peerage_host::clock::rfc3339;
use peerage_model::access::{
    Access, Account, COMMENT_CHARS_MAX, Caller, Decision, Policy, Proof, Resource, Subject, Token,
    User, Verb, Wish, access_name, check_password, decide,
};
use peerage_services::access::NotSignedIn;
use peerage_types::id::{NodeId, SessionId, UserId};

use super::tokens;
use super::writing::{
    Sight, bad_name, bounded, ends_ms, free_name, groups, groups_to_quit, meant, nobody, removing,
    write,
};
use crate::api::{Agent, Answer, List, Serve};

impl Serve<ListUsers> for Agent {
    async fn serve(&self, _: &Caller, _: ListUsers) -> Answer<List<api::User>> {
        let policy = self.sign_in.rights().policy();
        let mut users: Vec<_> =
            policy.access.accounts().map(|account| shown(account, &policy.access)).collect();
        users.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(List::made(users))
    }
}

fn shown(account: &Account, access: &Access) -> api::User {
    api::User {
        name: account.name.shown.clone(),
        id: account.id.to_string(),
        enabled: !account.disabled,
        comment: account.comment.clone(),
        mail: account.mail.clone(),
        expires: account.expires_ms.map(rfc3339),
        groups: access.names_of_groups(&account.groups),
        password: account.password.is_some(),
        codes: codes_left(account),
    }
}

/// Returns the number of unused recovery codes, or `None` if the user has no TOTP.
pub(super) fn codes_left(account: &Account) -> Option<u32> {
    account.codes.as_ref().map(|codes| u32::try_from(codes.recovery_left()).unwrap_or(u32::MAX))
}

/// Returns the user's API representation after a write.
fn now((id, policy): (UserId, Policy)) -> Answer<api::User> {
    let account = policy.access.account(&id);
    let account = account.ok_or_else(|| nobody("user", &policy.access.name_of(&id)))?;
    Ok(shown(account, &policy.access))
}

/// Returns a random session generation. Storing it invalidates the user's existing sessions.
fn generation() -> String {
    data_encoding::HEXLOWER.encode(&rand::random::<[u8; 8]>())
}

/// Returns the user names that are taken. `root` is reserved, because the history would not
/// distinguish it from a host's root user.
fn taken(access: &Access, but: Option<UserId>) -> impl Iterator<Item = &str> {
    let others = access.accounts().filter(move |account| Some(account.id) != but);
    others.map(|account| account.name.shown.as_str()).chain(["root"])
}

impl Agent {
    /// Checks the strength of a new password and hashes it.
    async fn hashed(&self, password: String, user: &str) -> Answer<String> {
        let policy = self.sign_in.rights().policy();
        let names = [user, &policy.roster.datacenter_name, &policy.roster.name_of(&policy.me)];
        check_password(&password, &names)
            .map_err(|weak| ApiError::new(ErrorCode::BadRequest, weak.to_string()))?;
        let hashed = self.sign_in.hash(password).await;
        hashed.map_err(|crowded| ApiError::new(ErrorCode::Busy, crowded.to_string()))
    }
}

impl Serve<AddUser> for Agent {
    async fn serve(&self, caller: &Caller, mut request: AddUser) -> Answer<api::User> {
        bounded("the comment", request.comment.as_deref(), COMMENT_CHARS_MAX)?;
        bounded("the mail address", request.mail.as_deref(), COMMENT_CHARS_MAX)?;
        access_name(&request.name).map_err(|error| bad_name(&error))?;
        let password = match request.password.take() {
            Some(password) => Some(self.hashed(password, &request.name).await?),
            None => None,
        };
        let id = UserId(rand::random());
        let decide = move |sight: &Sight<'_>, request| {
            let AddUser { name, comment, mail, expires, groups: into, .. } = request;
            let name = free_name(&name, "user", taken(sight.access, None))?;
            let wish = Wish {
                name: Some(name),
                comment,
                mail,
                expires_ms: expires.map(|span| ends_ms(span, sight.touch.at_ms)),
                password,
                generation: Some(generation()),
                enters: groups(sight.access, &into)?,
                ..Wish::default()
            };
            Ok((id, vec![(Subject::User(id).path(), wish.adding(sight.touch))]))
        };
        now(write(self, caller, request, decide).await?)
    }
}

impl Serve<SetUser> for Agent {
    async fn serve(&self, caller: &Caller, request: SetUser) -> Answer<api::User> {
        bounded("the comment", request.comment.as_deref(), COMMENT_CHARS_MAX)?;
        bounded("the mail address", request.mail.as_deref(), COMMENT_CHARS_MAX)?;
        let decide = |sight: &Sight<'_>, request| {
            let SetUser { user, name, comment, mail, expires, enabled, join, quit } = request;
            let account = meant(sight.access, &user)?;
            let id = account.id;
            let taken = taken(sight.access, Some(id));
            let name = name.map(|name| free_name(&name, "user", taken)).transpose()?;
            // Sessions must not come back with the account. Ending them on both transitions also
            // covers accounts that expired, or that version 0.1 disabled.
            let is_renewed = expires.is_some() && account.has_expired(sight.touch.at_ms);
            let ends_sessions = is_renewed || enabled == Some(account.disabled);
            let wish = Wish {
                name,
                comment,
                mail,
                expires_ms: expires.map(|span| ends_ms(span, sight.touch.at_ms)),
                enabled,
                generation: ends_sessions.then(generation),
                enters: groups(sight.access, &join)?,
                quits: groups_to_quit(sight.access, &account.groups, &quit)?,
                ..Wish::default()
            };
            Ok((id, vec![changing(sight, id, &wish)]))
        };
        now(write(self, caller, request, decide).await?)
    }
}

impl Serve<RemoveUser> for Agent {
    async fn serve(&self, caller: &Caller, request: RemoveUser) -> Answer<Gone> {
        let decide = |sight: &Sight<'_>, request: RemoveUser| {
            let account = meant(sight.access, &request.user)?;
            let (ended, edits) = removing(sight, Subject::User(account.id))?;
            let (name, id) = (account.name.shown.clone(), account.id.to_string());
            Ok((Gone { name, id, ended }, edits))
        };
        Ok(write(self, caller, request, decide).await?.0)
    }
}

impl Serve<SetPassword> for Agent {
    async fn serve(&self, caller: &Caller, request: SetPassword) -> Answer<api::User> {
        let SetPassword { user, password, current } = request;
        let request = ChangePassword { user, password, current, revoke_tokens: false };
        Ok(self.serve(caller, request).await?.user)
    }
}

impl Serve<ChangePassword> for Agent {
    async fn serve(&self, caller: &Caller, mut request: ChangePassword) -> Answer<PasswordChanged> {
        let name = self.confirm_own(caller, &mut request.user, request.current.take()).await?;
        let hash = self.hashed(mem::take(&mut request.password), &name).await?;
        let revokes = request.revoke_tokens;
        let decide = move |sight: &Sight<'_>, request: ChangePassword| {
            let id = meant(sight.access, &request.user)?.id;
            let mut edits =
                vec![changing(sight, id, &Wish { password: Some(hash), ..signed_out() })];
            let mut listed = Vec::new();
            let own = sight.access.tokens().filter(|token| token.user == id);
            for token in own.filter(|token| token.holds_at(sight.touch.at_ms)) {
                listed.push(tokens::shown(token, sight.policy));
                if revokes {
                    edits.push((Subject::Token(token.id).path(), Token::revoking(sight.touch)));
                }
            }
            listed.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(((id, listed), edits))
        };
        let ((id, listed), policy) = write(self, caller, request, decide).await?;
        let (tokens, revoked_tokens) =
            if revokes { (Vec::new(), listed) } else { (listed, Vec::new()) };
        Ok(PasswordChanged { user: now((id, policy))?, tokens, revoked_tokens })
    }
}

impl Agent {
    /// Verifies the current password if a user changes their own credentials in a session. Skipped
    /// if the account has no password, or if the caller uses a token with the necessary privilege.
    ///
    /// Returns the user's name and replaces `user` with the ID, so that the request still refers to
    /// the same account if the name is reassigned meanwhile.
    pub(super) async fn confirm_own(
        &self,
        caller: &Caller,
        user: &mut String,
        current: Option<String>,
    ) -> Answer<String> {
        let access = self.sign_in.rights().policy().access;
        let account = meant(&access, user)?;
        *user = account.id.to_string();
        let name = account.name.shown.clone();
        if !is_own_session(caller, account) || account.password.is_none() {
            return Ok(name);
        }
        let refused = |message: &str| ApiError::new(ErrorCode::Forbidden, message);
        let current = current.ok_or_else(|| refused("the current password is needed, too"))?;
        self.sign_in.confirm(account, current).await.map_err(|why| match why {
            NotSignedIn::Wrong => refused("the current password is wrong"),
            why => ApiError::new(ErrorCode::Busy, why.to_string()),
        })?;
        Ok(name)
    }
}

/// Returns whether the caller is signed in as `account` through a session.
pub(super) fn is_own_session(caller: &Caller, account: &Account) -> bool {
    let is_own = |user: &User| user.id == account.id && matches!(user.by, Proof::Session { .. });
    caller.user().is_some_and(is_own)
}

/// Returns an update that ends all sessions of a user.
pub(super) fn signed_out() -> Wish {
    Wish { generation: Some(generation()), ..Wish::default() }
}

/// Returns the edit that applies an update to a user's record.
pub(super) fn changing(sight: &Sight<'_>, user: UserId, wish: &Wish) -> (Path, Edit) {
    let subject = Subject::User(user);
    (subject.path(), Access::changing(sight.replica, subject, wish))
}

impl Serve<SignOut> for Agent {
    async fn serve(&self, caller: &Caller, request: SignOut) -> Answer<SignedOut> {
        let decide = |sight: &Sight<'_>, request: SignOut| {
            let account = meant(sight.access, &request.user)?;
            let name = account.name.shown.clone();
            Ok((SignedOut { name }, vec![changing(sight, account.id, &signed_out())]))
        };
        Ok(write(self, caller, request, decide).await?.0)
    }
}

impl Serve<CanUser> for Agent {
    async fn serve(&self, _: &Caller, request: CanUser) -> Answer<Verdict> {
        let policy = self.sign_in.rights().policy();
        let account = meant(&policy.access, &request.user)?;
        let wrong = |message: String| ApiError::new(ErrorCode::BadRequest, message);
        let verb: Verb = request.right.parse().map_err(|e| wrong(format!("{e}")))?;
        let place = policy.access.place(&request.path, &policy.roster);
        place.map_err(|error| wrong(error.to_string()))?;
        let by = Proof::Session { id: SessionId([0; 16]), signer: NodeId([0; 32]) };
        let user = User { id: account.id, name: account.name.shown.clone(), by };
        let caller = Caller::User(user);
        let decision = decide(&policy, &caller, verb.on(Resource::Path(&request.path)));
        let hint = match &decision {
            Decision::Allowed(_) => None,
            Decision::Refused(refusal) => Some(refusal.hint()),
        };
        let reason = decision.reason(&policy).replacen(
            &format!("you ({})", account.name.shown),
            &account.name.shown,
            1,
        );
        Ok(Verdict { allowed: decision.allows(), reason, hint })
    }
}
