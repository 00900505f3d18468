//! `SignIn` finds out who somebody is.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use peerage_base::repeats::Lines;
use peerage_cluster::door::Source;
use peerage_crdt::Actor;
use peerage_model::access::{
    Account, ApiToken, Attempts, Bearer, Caller, Process, Proof, Subject, Ticket, TicketError,
    Times, Token, TokenError, TooMany, User, is_recovery_code,
};
use peerage_node::feed::Happening;
use peerage_node::node::Node;
use peerage_types::id::{DataCenterId, SessionId, TokenId};
use tracing::debug;

use super::codes::{self, Untaken};
use super::host_user::HostUser;
use super::links::Links;
use super::passwords::{Crowded, Passwords};
use super::rights::Rights;
use super::sessions::{Seen, Sessions, Visitor};

/// How many uses of tokens are remembered that are on their way to the record.
const USES_MAX: usize = 1024;

/// Why somebody is not signed in. The text is for whoever tried.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotSignedIn {
    /// The name, the password or the code is wrong; which of them is not told.
    #[error("the name or the password is wrong, or the code, if this user has an app for codes")]
    Wrong,
    /// The password is right, and the user may not sign in.
    #[error("{0}")]
    Barred(String),
    /// There is no such link, or no more.
    #[error("this sign-in link was used already, or is older than five minutes")]
    NoLink,
    /// There were too many attempts.
    #[error(transparent)]
    TooMany(#[from] TooMany),
    /// Too many sign in at once.
    #[error(transparent)]
    Crowded(#[from] Crowded),
    /// The token is none, or not whole.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The token holds no more.
    #[error("this token was revoked, has expired, or was never made here")]
    TokenGone,
    /// The ticket does not hold.
    #[error(transparent)]
    Ticket(#[from] TicketError),
}

/// Somebody who has just signed in. It has no `Debug`, since whoever has the ticket is signed in.
#[derive(Clone)]
pub struct SignedIn {
    /// The text that the browser shows from now on.
    pub ticket: String,
    /// When the session ends in any case, in milliseconds since 1970.
    pub ends_ms: u64,
}

/// Somebody who has shown a ticket.
#[derive(Clone)]
pub struct Recognised {
    /// Who it is.
    pub caller: Caller,
    /// The text that takes the place of the ticket, which has grown old.
    pub renewed: Option<SignedIn>,
}

/// Finds out who somebody is. Cheap to clone; clones share it.
#[derive(Clone)]
pub struct SignIn(Arc<Desk>);

struct Desk {
    node: Arc<Node>,
    rights: Rights,
    passwords: Passwords,
    attempts: Mutex<Attempts>,
    links: Mutex<Links>,
    sessions: Mutex<Sessions>,
    /// The tokens whose last use is on its way to the record, with the hour of it.
    uses: Mutex<BTreeMap<TokenId, u64>>,
    /// The failed attempts that were told, by name and network.
    failures: Lines<(String, Option<Source>)>,
}

impl SignIn {
    /// Finds out who asks this node.
    pub fn new(node: Arc<Node>, rights: Rights) -> Self {
        Self(Arc::new(Desk {
            node,
            rights,
            passwords: Passwords::new(),
            attempts: Mutex::default(),
            links: Mutex::default(),
            sessions: Mutex::default(),
            uses: Mutex::default(),
            failures: Lines::new(),
        }))
    }

    /// The rights on this node.
    pub fn rights(&self) -> &Rights {
        &self.0.rights
    }

    /// Signs a user in by its password, and by a code where it has to show one.
    ///
    /// # Errors
    /// [`NotSignedIn`].
    pub async fn by_password(
        &self,
        name: &str,
        password: String,
        code: Option<&str>,
        from: &Visitor,
    ) -> Result<SignedIn, NotSignedIn> {
        let desk = &self.0;
        let (now, source) = (desk.node.now(), Source::from(from.address));
        let attempt = lock(&desk.attempts).begin(name, source, now.mono)?;
        let policy = desk.rights.policy();
        let account = policy.access.account_of(name);
        let hash = account.as_ref().and_then(|account| account.password.clone());
        let is_right = desk.passwords.verify(password, hash).await;
        // Where a code is to come, too, the right password alone gives nothing back: whoever tries passwords
        // would notice.
        let needs_code = account.as_ref().is_some_and(|account| account.codes.is_some());
        let mut attempt = Some(attempt);
        let mut give_back = || {
            attempt.take().into_iter().for_each(|attempt| lock(&desk.attempts).give_back(attempt))
        };
        if is_right.is_err() || is_right == Ok(true) && !needs_code {
            give_back();
        }
        let is_right = is_right?;
        let Some(account) = account.filter(|_| is_right) else {
            let why = match account.is_some_and(|account| account.password_contested) {
                true => {
                    "two passwords were set on both sides of a partition, and neither counts until \
                         one is set again"
                        .to_owned()
                }
                false => format!("somebody at {} tried a wrong password", from.address),
            };
            self.tell_failure(account, Some(source), &why);
            return Err(NotSignedIn::Wrong);
        };
        if let Err(why) = account.check(now.wall_ms) {
            self.tell_failure(Some(account), Some(source), &why);
            return Err(NotSignedIn::Barred(why));
        }
        let mut by = "a password".to_owned();
        if account.codes.is_some() {
            by += " and ";
            by += &self.check_code(account, code.unwrap_or_default(), Some(source)).await?;
            give_back();
        }
        let bearer = Bearer::User { id: account.id, generation: account.generation.clone() };
        Ok(self.begin(bearer, &account.name.shown, &by, from))
    }

    /// Takes the code of a user that has shown the right password; answers with what the code is called.
    /// Such a user must have codes.
    ///
    /// # Errors
    /// [`NotSignedIn::Wrong`], [`NotSignedIn::TooMany`] or [`NotSignedIn::Barred`].
    pub async fn check_code(
        &self,
        account: &Account,
        code: &str,
        source: Option<Source>,
    ) -> Result<String, NotSignedIn> {
        let desk = &self.0;
        let attempt = match is_recovery_code(code) {
            true => None,
            false => Some(lock(&desk.attempts).begin_code(account.id, desk.node.now().mono)?),
        };
        let taken = codes::take(&desk.node, account, code).await;
        if !matches!(taken, Err(Untaken::Wrong(_))) {
            attempt.into_iter().for_each(|attempt| lock(&desk.attempts).give_back(attempt));
        }
        taken.map_err(|why| match why {
            Untaken::Wrong(why) => {
                let why = format!("the password was right, and {why}");
                self.tell_failure(Some(account), source, &why);
                NotSignedIn::Wrong
            }
            Untaken::Unable(why) => NotSignedIn::Barred(why),
        })
    }

    /// Makes a sign-in link for a process of this host; returns its secret, and until when it is
    /// good, in milliseconds since 1970. `None` for any other caller: a link that is made in a
    /// session would begin a new one, and so let the session outlast its end.
    pub fn make_link(&self, caller: &Caller) -> Option<(String, u64)> {
        let policy = self.0.rights.policy();
        let Caller::Process(process @ Process { session: None, .. }) = caller else {
            return None;
        };
        let secret = lock(&self.0.links).make(process.clone(), self.0.node.now().mono);
        Some((secret, policy.now_ms + super::LINK_LASTS.as_millis() as u64))
    }

    /// Signs in whoever asked for a link.
    ///
    /// # Errors
    /// [`NotSignedIn`].
    pub fn by_link(&self, secret: &str, from: &Visitor) -> Result<SignedIn, NotSignedIn> {
        // Nobody guesses a secret of 192 bits, so attempts need no bound.
        let now = self.0.node.now().mono;
        let process = lock(&self.0.links).take(secret, now).ok_or(NotSignedIn::NoLink)?;
        let name = process.to_string();
        let bearer = Bearer::Local { uid: process.uid, name: process.user };
        Ok(self.begin(bearer, &name, "a sign-in link", from))
    }

    /// Begins a session.
    fn begin(&self, bearer: Bearer, name: &str, by: &str, from: &Visitor) -> SignedIn {
        let now_ms = self.0.node.now().wall_ms;
        let session = SessionId(rand::random());
        let ticket = Ticket::new(self.0.node.id(), self.datacenter(), session, bearer, now_ms);
        lock(&self.0.sessions).note(&ticket, name, from, now_ms);
        self.tell("signed-in", format!("{name} signed in by {by} from {}", from.address));
        self.signed(&ticket)
    }

    /// Finds out who shows a ticket. `is_active` tells whether a person does something, and not only
    /// a page that is open.
    ///
    /// # Errors
    /// [`TicketError`].
    pub fn by_ticket(
        &self,
        text: &str,
        from: &Visitor,
        is_active: bool,
    ) -> Result<Recognised, TicketError> {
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
            // No record ends the session of a user of this host, so it holds while it is known here.
            let is_local = matches!(ticket.bearer, Bearer::Local { .. });
            if is_local && !sessions.knows(&ticket.session) {
                return Err(TicketError::Forgotten);
            }
        }
        let renewed = ticket.renewed(policy.me, self.datacenter(), policy.now_ms);
        let renewed = renewed.filter(|_| is_active);
        if is_active {
            let shown = renewed.as_ref().unwrap_or(&ticket);
            lock(&self.0.sessions).note(shown, &caller.to_string(), from, policy.now_ms);
        }
        Ok(Recognised { caller, renewed: renewed.map(|ticket| self.signed(&ticket)) })
    }

    /// The ticket with which a user of this host stays signed in after the node has left its Data Center;
    /// `ticket` held right before. `None` for a user of the Data Center, who is nobody here any more.
    pub fn after_leaving(&self, ticket: &str) -> Option<SignedIn> {
        let ticket = Ticket::read(ticket).ok()?;
        let desk = &self.0;
        let is_of_host =
            matches!(ticket.bearer, Bearer::Local { .. }) && ticket.signer == desk.node.id();
        let is_open = {
            let sessions = lock(&desk.sessions);
            sessions.knows(&ticket.session) && !sessions.has_ended(&ticket.session)
        };
        if !is_of_host || !is_open || self.datacenter().is_some() {
            return None;
        }
        let times = Times { made_ms: desk.node.now().wall_ms, ..ticket.times };
        Some(self.signed(&Ticket { datacenter: None, times, ..ticket }))
    }

    /// Finds out whose token this is, and records its use.
    ///
    /// # Errors
    /// [`NotSignedIn`].
    pub fn by_token(&self, text: &str) -> Result<Caller, NotSignedIn> {
        let shown = ApiToken::read(text)?;
        let policy = self.0.rights.policy();
        let token = policy.access.token(&shown.id).filter(|token| {
            let (one, other) = (token.hash.as_bytes(), shown.hash());
            // Both are hashes, so the time that comparing takes tells nothing of a secret.
            one == other.as_bytes() && token.holds_at(policy.now_ms)
        });
        let token = token.ok_or(NotSignedIn::TokenGone)?;
        if token.use_is_news(policy.now_ms) {
            self.record_use(token.id, policy.now_ms);
        }
        let name = policy.access.name_of(&token.user);
        Ok(Caller::User(User { id: token.user, name, by: Proof::Token(token.id) }))
    }

    /// Writes down that a token was used, once for each hour.
    fn record_use(&self, token: TokenId, now_ms: u64) {
        let edit = Token::using(now_ms);
        let hour = now_ms / peerage_model::access::USE_TOLD_EVERY_MS;
        {
            let mut uses = lock(&self.0.uses);
            if uses.insert(token, hour) == Some(hour) {
                return;
            }
            uses.retain(|_, at| *at == hour);
            while uses.len() > USES_MAX {
                uses.pop_first();
            }
        }
        let Some(membership) = self.0.node.membership() else { return };
        tokio::spawn(async move {
            let actor = Actor { who: "the agent".into(), via: "agent".into() };
            let path = Subject::Token(token).path();
            if let Err(error) = membership.replica.write(path, edit, actor, false).await {
                debug!(%error, "the use of a token is not recorded");
            }
        });
    }

    /// The hash of a new password.
    ///
    /// # Errors
    /// [`Crowded`].
    pub async fn hash(&self, password: String) -> Result<String, Crowded> {
        self.0.passwords.hash(password).await
    }

    /// Checks that a user who is signed in knows the own password: whoever sits down at an open session
    /// must not take the account over.
    ///
    /// # Errors
    /// [`NotSignedIn::Wrong`], [`NotSignedIn::TooMany`] or [`NotSignedIn::Crowded`].
    pub async fn confirm(&self, account: &Account, password: String) -> Result<(), NotSignedIn> {
        let desk = &self.0;
        let attempt = lock(&desk.attempts).begin_own(account.id, desk.node.now().mono)?;
        let is_right = desk.passwords.verify(password, account.password.clone()).await;
        if is_right != Ok(false) {
            lock(&desk.attempts).give_back(attempt);
            return is_right.map(|_| ()).map_err(NotSignedIn::from);
        }
        let why = "somebody tried a wrong password in an open session of this user";
        self.tell_failure(Some(account), None, why);
        Err(NotSignedIn::Wrong)
    }

    /// The sessions that this node has seen and that have not ended, the one that was used last first.
    pub fn sessions(&self) -> Vec<Seen> {
        let policy = self.0.rights.policy();
        let mut sessions = lock(&self.0.sessions).open(policy.now_ms);
        sessions.retain(|seen| seen.ticket.caller(&policy, self.datacenter()).is_ok());
        sessions
    }

    /// Ends a session on this node. On the others a record ends it.
    pub fn end(&self, session: SessionId) {
        lock(&self.0.sessions).end(session);
    }

    fn datacenter(&self) -> Option<DataCenterId> {
        self.0.node.membership().map(|membership| membership.datacenter)
    }

    fn signed(&self, ticket: &Ticket) -> SignedIn {
        SignedIn { ticket: ticket.signed(self.0.node.key()), ends_ms: ticket.times.ends_ms() }
    }

    /// Tells of failed attempts: of the first at once, of more of the same kind as a count. A name that
    /// nobody has is not told, since people type passwords into the wrong field.
    fn tell_failure(&self, account: Option<&Account>, source: Option<Source>, why: &str) {
        let name = account.map_or("an unknown name", |account| &account.name.shown);
        if let Some(repeated) = self.0.failures.come((name.to_owned(), source)) {
            self.tell("sign-in-failed", format!("{name} did not sign in: {why}{repeated}"));
        }
    }

    fn tell(&self, kind: &'static str, message: String) {
        let node = &self.0.node;
        let happening = Happening::here(kind, &node.name(), message);
        node.happenings().tell(happening, node.now().wall_ms);
    }
}

fn lock<T>(what: &Mutex<T>) -> MutexGuard<'_, T> {
    what.lock().unwrap_or_else(PoisonError::into_inner)
}
