//! Authentication by password, TOTP code, sign-in link, session ticket or API token.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use peerage_access_proto::{
    Account, ApiToken, Attempt, Attempts, AuthMethod, Bearer, Caller, Process, Subject, Ticket,
    TicketError, Times, Token, TokenError, TooManyAttempts, User, is_recovery_code,
};
use peerage_base::log_throttle::KeyedLogThrottle;
use peerage_base::task::spawn;
use peerage_cluster::preauth::Source;
use peerage_crdt::Actor;
use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus};
use peerage_node::feed::FeedEvent;
use peerage_node::node::Node;
use peerage_types::id::{DataCenterId, SessionId, TokenId};
use peerage_types::time::Now;
use tracing::debug;

use super::host_user::HostUser;
use super::login_links::LoginLinks;
use super::passwords::{Overloaded, PasswordHashPool};
use super::rights::Rights;
use super::sessions::{ClientInfo, SessionRecord, Sessions};
use super::totp::{self, TotpError};
use crate::lock;
use crate::realms::{PasswordCheck, RealmService, UserQuery};

pub(super) const PASSWORD_EXPIRED: &str =
    "the password has expired or is temporary: change it in the directory first";

/// Maximum number of API tokens whose last use is cached, to avoid writing the same last-use time
/// twice.
const USES_MAX: usize = 1024;

/// An authentication failure. The message is shown to the caller.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SignInError {
    /// The name, password or code is wrong. The error does not reveal which.
    #[error("the user name, the password or the TOTP code is wrong")]
    Wrong,
    /// The password is correct, but the user is not allowed to sign in.
    #[error("{0}")]
    Barred(String),
    /// The link is unknown, used or expired.
    #[error("this sign-in link was already used, or is older than five minutes")]
    NoLink,
    /// There were too many attempts.
    #[error(transparent)]
    TooMany(#[from] TooManyAttempts),
    /// Too many sign-ins are in progress.
    #[error(transparent)]
    Crowded(#[from] Overloaded),
    /// The token is malformed or incomplete.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The token is revoked, expired or unknown.
    #[error("this token was revoked, has expired, or belongs to another cluster")]
    TokenGone,
    /// The ticket is not valid.
    #[error(transparent)]
    Ticket(#[from] TicketError),
}

/// A newly issued session ticket. Does not implement `Debug`, because the ticket is a credential.
#[derive(Clone)]
pub struct IssuedTicket {
    /// The encoded ticket that the browser presents from now on.
    pub ticket: String,
    /// Absolute expiry of the session, in Unix milliseconds.
    pub ends_ms: u64,
}

/// A caller authenticated by a ticket.
#[derive(Clone)]
pub struct TicketCaller {
    /// The caller.
    pub caller: Caller,
    /// A replacement ticket, if the presented one was due for renewal.
    pub renewed: Option<IssuedTicket>,
}

/// Authenticates callers. Cheap to clone; clones share state.
#[derive(Clone)]
pub struct SignIn(Arc<SignInState>);

struct SignInState {
    node: Arc<Node>,
    rights: Rights,
    realms: RealmService,
    passwords: PasswordHashPool,
    attempts: Mutex<Attempts>,
    links: Mutex<LoginLinks>,
    sessions: Mutex<Sessions>,
    /// For each API token, the last hour in which a write of its last-use time was started.
    uses: Mutex<BTreeMap<TokenId, u64>>,
    /// Throttles failed sign-in events, by user name and source network.
    failures: KeyedLogThrottle<(String, Option<Source>)>,
}

impl SignIn {
    /// Creates the authenticator for `node`.
    pub fn new(node: Arc<Node>, rights: Rights) -> Self {
        Self(Arc::new(SignInState {
            realms: RealmService::new(node.clone()),
            node,
            rights,
            passwords: PasswordHashPool::new(),
            attempts: Mutex::default(),
            links: Mutex::default(),
            sessions: Mutex::default(),
            uses: Mutex::default(),
            failures: KeyedLogThrottle::new(),
        }))
    }

    /// Returns the source of the access policy.
    pub fn rights(&self) -> &Rights {
        &self.0.rights
    }

    /// Returns the service that talks to the providers of realms.
    pub fn realms(&self) -> &RealmService {
        &self.0.realms
    }

    /// Signs a user in by password, and by TOTP code if the user has one configured.
    pub async fn by_password(
        &self,
        name: &str,
        password: String,
        code: Option<&str>,
        client: &ClientInfo,
    ) -> Result<IssuedTicket, SignInError> {
        // Phone keyboards and password managers add spaces.
        let name = name.trim();
        let state = &self.0;
        let policy = state.rights.policy();
        if let Some(directory) = Self::directory_for(&policy.access, name) {
            return self.by_directory(directory, name, &password, code, client).await;
        }

        let now = state.node.now();
        let source = Source::from(client.address);
        let attempt = lock(&state.attempts).begin(name, source, now.mono)?;
        let account = policy.access.account_of(name);
        let hash = account.as_ref().and_then(|account| account.password.clone());
        let verified = state.passwords.verify_password(password, hash).await;
        // A successful attempt is not counted against the rate limit. If a TOTP code is also
        // required, a correct password alone still counts, because the difference would reveal it
        // to someone guessing passwords.
        let needs_code = account.is_some_and(|account| account.codes.is_some());
        let is_overloaded = verified.is_err();
        let is_fully_verified = verified == Ok(true) && !needs_code;
        let unrefunded = if is_overloaded || is_fully_verified {
            self.refund(attempt);
            None
        } else {
            Some(attempt)
        };

        let is_right = verified?;
        let Some(account) = account.filter(|_| is_right) else {
            let why = if account.is_some_and(|account| account.password_contested) {
                "two different passwords were set during a network partition, so neither works \
                 until one is set again"
                    .to_owned()
            } else {
                format!("a wrong password was entered from {}", client.address)
            };
            self.report_failure(account, Some(source), &why);
            return Err(SignInError::Wrong);
        };
        if let Err(error) = account.check(now.wall_ms) {
            let why = error.to_string();
            self.report_failure(Some(account), Some(source), &why);
            return Err(SignInError::Barred(why));
        }

        let mut method = "a password".to_owned();
        if account.codes.is_some() {
            method += " and ";
            method += &self.check_code(account, code.unwrap_or_default(), Some(source)).await?;
            if let Some(attempt) = unrefunded {
                self.refund(attempt);
            }
        }
        let bearer = Bearer::User { id: account.id, generation: account.generation.clone() };
        Ok(self.begin_session(
            SessionId(rand::random()),
            bearer,
            &account.name.shown,
            &method,
            client,
        ))
    }

    /// Verifies a TOTP or recovery code and marks it as used. Returns a description of the kind of
    /// code. The user must have TOTP enabled and have given the correct password.
    ///
    /// # Errors
    /// [`SignInError::Wrong`], [`SignInError::TooMany`] or [`SignInError::Barred`].
    pub async fn check_code(
        &self,
        account: &Account,
        code: &str,
        source: Option<Source>,
    ) -> Result<String, SignInError> {
        let state = &self.0;
        // Recovery codes are too long to be guessed, so they are not rate limited.
        let attempt = if is_recovery_code(code) {
            None
        } else {
            Some(lock(&state.attempts).begin_code(account.id, self.now().mono)?)
        };
        let result = totp::verify_and_consume_code(&state.node, account, code).await;
        if let Some(attempt) = attempt
            && !matches!(result, Err(TotpError::Rejected(_)))
        {
            self.refund(attempt);
        }
        result.map_err(|why| match why {
            TotpError::Rejected(why) => {
                let why = format!("the password was correct, but {why}");
                self.report_failure(Some(account), source, &why);
                SignInError::Wrong
            }
            TotpError::Unavailable(why) => SignInError::Barred(why),
        })
    }

    /// Creates a sign-in link for a local process. Returns its secret and its expiry in Unix
    /// milliseconds. Returns `None` for any other caller, because a link created within a session
    /// could extend that session past its expiry.
    pub fn make_link(&self, caller: &Caller) -> Option<(String, u64)> {
        let policy = self.0.rights.policy();
        let Caller::Process(process @ Process { session: None, .. }) = caller else {
            return None;
        };
        let secret = lock(&self.0.links).create_link(process.clone(), self.0.node.now().mono);
        Some((secret, policy.now_ms + super::LINK_LIFETIME.as_millis() as u64))
    }

    /// Counts a request for a link, and returns whether it is within the caller's rate limit.
    pub fn admit_link_request(&self, caller: &Caller) -> bool {
        let Caller::Process(process) = caller else { return true };
        lock(&self.0.links).admit(process.uid, self.0.node.now().mono)
    }

    /// Signs in as the user who requested the link.
    pub fn by_link(&self, secret: &str, client: &ClientInfo) -> Result<IssuedTicket, SignInError> {
        // A 192-bit secret cannot be guessed, so attempts are not rate limited.
        let now = self.0.node.now().mono;
        let process = lock(&self.0.links).redeem_link(secret, now).ok_or(SignInError::NoLink)?;
        let name = process.to_string();
        let bearer = Bearer::Local { uid: process.uid, name: process.user };
        Ok(self.begin_session(SessionId(rand::random()), bearer, &name, "a sign-in link", client))
    }

    /// Starts a session for an authenticated user, emits a sign-in event and returns the first
    /// ticket.
    pub(super) fn begin_session(
        &self,
        session: SessionId,
        bearer: Bearer,
        name: &str,
        method: &str,
        client: &ClientInfo,
    ) -> IssuedTicket {
        let now_ms = self.0.node.now().wall_ms;
        let ticket = Ticket::new(self.0.node.id(), self.datacenter(), session, bearer, now_ms);
        lock(&self.0.sessions).record_use(&ticket, name, client, now_ms);
        let message = format!("{name} signed in with {method} from {}", client.address);
        self.report(name, TaskStatus::Ok, message);
        self.issue_ticket(&ticket)
    }

    /// Authenticates a caller by session ticket. `is_active` is true for a user action, and false
    /// for a background request of an open page.
    pub fn by_ticket(
        &self,
        text: &str,
        client: &ClientInfo,
        is_active: bool,
    ) -> Result<TicketCaller, TicketError> {
        let ticket = Ticket::read(text)?;
        let policy = self.0.rights.policy();
        let mut caller = ticket.caller(&policy, self.datacenter())?;
        if let Caller::Process(process) = &mut caller {
            process.gid = HostUser::of(process.uid).map_or(process.gid, |user| user.group);
        }
        {
            let sessions = lock(&self.0.sessions);
            if sessions.has_ended(&ticket.session) {
                return Err(TicketError::Ended);
            }
            // A session of one of this host's own users is valid only while it is tracked here,
            // because no replicated record could revoke it.
            let is_local = matches!(ticket.bearer, Bearer::Local { .. });
            if is_local && !sessions.contains(&ticket.session) {
                return Err(TicketError::Forgotten);
            }
        }
        if !is_active {
            return Ok(TicketCaller { caller, renewed: None });
        }

        let renewed = ticket.renewed(policy.me, self.datacenter(), policy.now_ms);
        let latest = renewed.as_ref().unwrap_or(&ticket);
        lock(&self.0.sessions).record_use(latest, &caller.to_string(), client, policy.now_ms);
        Ok(TicketCaller { caller, renewed: renewed.map(|ticket| self.issue_ticket(&ticket)) })
    }

    /// Returns the caller of a ticket, and a new ticket that lasts two hours even if it is not used.
    ///
    /// # Errors
    /// The ticket is not valid.
    pub fn extend_ticket(
        &self,
        text: &str,
        client: &ClientInfo,
    ) -> Result<(Caller, IssuedTicket), TicketError> {
        let is_active = false;
        let TicketCaller { caller, .. } = self.by_ticket(text, client, is_active)?;
        let old = Ticket::read(text)?;
        let times = Times { made_ms: self.now().wall_ms, is_extended: true, ..old.times };
        let ticket =
            Ticket { signer: self.0.node.id(), datacenter: self.datacenter(), times, ..old };
        lock(&self.0.sessions).record_use(&ticket, &caller.to_string(), client, times.made_ms);
        Ok((caller, self.issue_ticket(&ticket)))
    }

    /// Reissues a local user's ticket so that the session survives the node leaving its cluster.
    /// `ticket` must have been valid just before. Returns `None` for a cluster user, who no longer
    /// exists here.
    pub fn reissue_after_leaving(&self, ticket: &str) -> Option<IssuedTicket> {
        let ticket = Ticket::read(ticket).ok()?;
        let state = &self.0;
        let is_local =
            matches!(ticket.bearer, Bearer::Local { .. }) && ticket.signer == state.node.id();
        let is_open = {
            let sessions = lock(&state.sessions);
            sessions.contains(&ticket.session) && !sessions.has_ended(&ticket.session)
        };
        if !is_local || !is_open || self.datacenter().is_some() {
            return None;
        }
        let times = Times { made_ms: state.node.now().wall_ms, ..ticket.times };
        Some(self.issue_ticket(&Ticket { datacenter: None, times, ..ticket }))
    }

    /// Authenticates a caller by API token and records its use.
    pub fn by_token(&self, text: &str) -> Result<Caller, SignInError> {
        let presented = ApiToken::read(text)?;
        let policy = self.0.rights.policy();
        let token = policy.access.token(&presented.id).filter(|token| {
            // Both values are hashes, so comparison timing reveals nothing about the secret.
            token.hash == presented.hash() && token.is_valid_at(policy.now_ms)
        });
        let token = token.ok_or(SignInError::TokenGone)?;
        let name = policy.access.name_of(&token.user);
        if policy.access.realms().refusal(&token.user).is_some() {
            return Err(SignInError::Barred("your realm no longer gives you access".to_owned()));
        }
        if policy.access.realms().tokens_end_ms(&token.user).is_some_and(|end| end <= policy.now_ms)
        {
            return Err(SignInError::Barred(format!(
                "this token is suspended until {name} signs in to the web UI again, because of the realm's token_lifetime"
            )));
        }
        if token.should_record_use(policy.now_ms) {
            self.record_token_use(token.id, policy.now_ms);
        }
        Ok(Caller::User(User { id: token.user, name, by: AuthMethod::Token(token.id) }))
    }

    /// Records that a token was used, at most once per hour.
    fn record_token_use(&self, token: TokenId, now_ms: u64) {
        let edit = Token::record_use_edit(now_ms);
        let hour = now_ms / peerage_access_proto::LAST_USED_INTERVAL_MS;
        {
            let mut uses = lock(&self.0.uses);
            if uses.insert(token, hour) == Some(hour) {
                return;
            }
            uses.retain(|_, use_hour| *use_hour == hour);
            while uses.len() > USES_MAX {
                uses.pop_first();
            }
        }
        let Some(membership) = self.0.node.membership() else { return };
        spawn(async move {
            let actor = Actor { who: "the agent".into(), via: "agent".into() };
            let path = Subject::Token(token).path();
            let wants_receipt = false;
            if let Err(error) = membership.replica.write(path, edit, actor, wants_receipt).await {
                debug!(%error, "the use of a token is not recorded");
            }
        });
    }

    /// Hashes a new password.
    ///
    /// # Errors
    /// `Overloaded` if the hashing queue is full.
    pub async fn hash(&self, password: String) -> Result<String, Overloaded> {
        self.0.passwords.hash_password(password).await
    }

    /// Verifies the password of a signed-in user again, so that access to an open session is not
    /// enough to take over the account.
    ///
    /// # Errors
    /// [`SignInError::Wrong`], [`SignInError::TooMany`] or [`SignInError::Crowded`], and
    /// [`SignInError::Barred`] if the user's directory is not available.
    pub async fn confirm_password(
        &self,
        account: &Account,
        password: String,
    ) -> Result<(), SignInError> {
        let state = &self.0;
        let attempt = lock(&state.attempts).begin_reauth(account.id, state.node.now().mono)?;
        let access = state.rights.policy().access;
        let directory =
            access.realms().of_user(&account.id).filter(|realm| realm.kind.is_directory());
        let verified = match directory.zip(access.realms().link(&account.id)) {
            Some((realm, link)) => {
                match self.ask_directory(realm, UserQuery::Subject(&link.subject), &password).await
                {
                    PasswordCheck::Unavailable { cause, was_sent } => {
                        if !was_sent {
                            self.refund(attempt);
                        }
                        return Err(self.unavailable(realm, &cause));
                    }
                    PasswordCheck::Expired => {
                        return Err(SignInError::Barred(PASSWORD_EXPIRED.to_owned()));
                    }
                    check => Ok(matches!(check, PasswordCheck::Accepted(_))),
                }
            }
            None => state.passwords.verify_password(password, account.password.clone()).await,
        };
        // The password is right, or the hash pool was too overloaded to check it.
        if verified != Ok(false) {
            self.refund(attempt);
            return verified.map(|_| ()).map_err(SignInError::from);
        }
        let why = "a wrong password was entered in an open session of this user";
        self.report_failure(Some(account), None, why);
        Err(SignInError::Wrong)
    }

    /// Returns the active sessions that this node has seen, most recently used first.
    pub fn sessions(&self) -> Vec<SessionRecord> {
        let policy = self.0.rights.policy();
        let mut sessions = lock(&self.0.sessions).active_sessions(policy.now_ms);
        sessions.retain(|record| record.ticket.caller(&policy, self.datacenter()).is_ok());
        sessions
    }

    /// Ends a session on this node. On other nodes it is ended by a replicated record.
    pub fn end_session(&self, session: SessionId) {
        lock(&self.0.sessions).end_session(session);
    }

    /// Whether this node knows that the session has begun or ended.
    pub(super) fn has_seen_session(&self, session: &SessionId) -> bool {
        let is_revoked = self.0.rights.policy().access.is_session_revoked(session);
        let sessions = lock(&self.0.sessions);
        is_revoked || sessions.contains(session) || sessions.has_ended(session)
    }

    pub(super) fn now(&self) -> Now {
        self.0.node.now()
    }

    fn refund(&self, attempt: Attempt) {
        lock(&self.0.attempts).refund(attempt);
    }

    fn datacenter(&self) -> Option<DataCenterId> {
        self.0.node.membership().map(|membership| membership.datacenter)
    }

    fn issue_ticket(&self, ticket: &Ticket) -> IssuedTicket {
        IssuedTicket { ticket: ticket.signed(self.0.node.key()), ends_ms: ticket.times.ends_ms() }
    }

    /// Emits an event for a failed sign-in: the first one immediately, repeats as a count. An
    /// unknown name is not included, because people type passwords into the name field.
    pub(super) fn report_failure(
        &self,
        account: Option<&Account>,
        source: Option<Source>,
        why: &str,
    ) {
        let name = account.map_or("an unknown name", |account| &account.name.shown);
        self.report_failure_of(name, source, why);
    }

    pub(super) fn report_failure_of(&self, name: &str, source: Option<Source>, why: &str) {
        // A failure without a source is not a guess, and one cause must not hide another.
        let key = if source.is_some() { name.to_owned() } else { [name, why].concat() };
        if let Some(repeated) = self.0.failures.record((key, source)) {
            let message = format!("{name} failed to sign in: {why}{repeated}");
            self.report(name, TaskStatus::Failed, message);
        }
    }

    fn report(&self, user: &str, status: TaskStatus, message: String) {
        let node = &self.0.node;
        let task = TaskRecord::new("sign-in", &node.name(), "access".to_owned());
        node.tasks().record(TaskRecord { user: user.to_owned(), ..task }, status, &message);
        let kind = if status == TaskStatus::Ok { "signed-in" } else { "sign-in-failed" };
        let event = FeedEvent::local_observation(kind, &node.name(), message);
        node.events().publish(event, node.now().wall_ms);
    }
}
