//! Session tickets, which a browser sends with each request after sign-in.
//!
//! A ticket is signed by the issuing node, so any member can verify it against the roster without
//! storing it: it survives an agent restart and costs no write. It expires after [`IDLE_MAX`]
//! without use, and after [`SESSION_LIFETIME_MAX`] at the latest. It becomes invalid immediately if the user
//! signs out everywhere, the session is revoked, or a node that signed it or began the session is
//! removed. The ticket of a login link belongs to a local user and is valid on that host only.

use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use peerage_types::codec;
use peerage_types::id::{DataCenterId, NodeId, SessionId, UserId};
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN};
use serde::{Deserialize, Serialize};

use super::policy::Policy;
use crate::account::Account;
use crate::caller::{AuthMethod, Caller, Process, User};

/// Session idle timeout. NIST SP 800-63B-4, section 2.2.3, recommends at most one hour.
pub const IDLE_MAX: Duration = Duration::from_secs(3600);

/// The cookie that holds a ticket. Its prefix makes browsers send it to this host alone, and only over
/// HTTPS (RFC 6265bis, section 4.1.3.2).
pub const COOKIE_NAME: &str = "__Host-peerage";

/// Maximum session lifetime. NIST SP 800-63B-4, section 2.2.3, recommends at most one day.
pub const SESSION_LIFETIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// Age at which a ticket is renewed.
const RENEWED_AFTER: Duration = Duration::from_secs(300);

/// Maximum ticket length, in bytes.
const TICKET_BYTES_MAX: usize = 2048;

/// Placeholder group ID for a local user's session; Linux never assigns it. Tickets store no groups
/// because membership can change, so groups are looked up on the host for each request.
const NO_GROUP: u32 = u32::MAX;

/// Clock skew tolerated for a ticket dated in the future.
const SKEW_MAX: Duration = Duration::from_secs(120);

/// Why a ticket is invalid. The message is shown to the user who presented it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// The ticket is malformed or was altered.
    #[error("you are not signed in: your session ticket is damaged")]
    Altered,
    /// The ticket is dated in this node's future.
    #[error(
        "this node's clock is more than two minutes behind the node on which you signed in: see \
         `peerage status`"
    )]
    Early,
    /// The idle timeout has passed.
    #[error("you were signed out after an hour of inactivity")]
    Idle,
    /// The maximum session lifetime has passed.
    #[error("you were signed out: a session expires after one day")]
    Over,
    /// The session was revoked.
    #[error("this session was ended")]
    Ended,
    /// The node no longer knows the session, because its agent restarted.
    #[error(
        "you were signed out because the agent restarted: run `peerage ui` on the host for a new \
         link"
    )]
    Forgotten,
    /// The ticket belongs to a local user of another host.
    #[error(
        "you are not signed in here: this session belongs to a user of the host {0}, and is valid \
         only there"
    )]
    OtherHost(String),
    /// The signing node is no longer a member.
    #[error("you were signed out: the node {0}, on which you signed in, is no longer a member")]
    SignerGone(String),
    /// The ticket is for another cluster, or for one that this node has left.
    #[error("you were signed out: this session belongs to another cluster")]
    Elsewhere,
    /// The ticket's user was removed or disabled, or has expired.
    #[error("you were signed out: {0}")]
    NoAccount(String),
}

/// The start of a session and the issue time of its ticket, in milliseconds since the Unix epoch.
/// Together they determine the expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Times {
    /// The sign-in time.
    #[serde(rename = "b")]
    pub begun_ms: u64,
    /// When this ticket was issued.
    #[serde(rename = "m")]
    pub made_ms: u64,
    /// Whether it may be idle twice as long, as the clients of the Proxmox API expect.
    #[serde(rename = "p", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_extended: bool,
}

impl Times {
    fn check_at(&self, now_ms: u64) -> Result<(), TicketError> {
        if now_ms.saturating_add(SKEW_MAX.as_millis() as u64) < self.made_ms.max(self.begun_ms) {
            Err(TicketError::Early)
        } else if now_ms >= self.ends_ms() {
            Err(TicketError::Over)
        } else if now_ms >= self.idle_ms() {
            Err(TicketError::Idle)
        } else {
            Ok(())
        }
    }

    /// Returns the time at which the session expires regardless of activity.
    pub fn ends_ms(&self) -> u64 {
        self.begun_ms.saturating_add(SESSION_LIFETIME_MAX.as_millis() as u64)
    }

    /// Returns the time at which the ticket expires unless renewed.
    pub fn idle_ms(&self) -> u64 {
        let idle_max = if self.is_extended { 2 * IDLE_MAX } else { IDLE_MAX };
        self.made_ms.saturating_add(idle_max.as_millis() as u64).min(self.ends_ms())
    }
}

/// The owner of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Bearer {
    /// A cluster user.
    #[serde(rename = "u")]
    User {
        /// The user.
        id: UserId,
        /// The user's [`Account::generation`] at sign-in.
        #[serde(rename = "g")]
        generation: String,
    },
    /// A local user who requested a login link on the signing host. Valid on that host only.
    #[serde(rename = "l")]
    Local {
        /// The user ID.
        uid: u32,
        /// The user name.
        #[serde(rename = "n")]
        name: Option<String>,
    },
}

/// A session ticket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// The node that signed it.
    #[serde(rename = "s")]
    pub signer: NodeId,
    /// The node on which the user signed in, which signed the session's first ticket.
    #[serde(rename = "f")]
    pub first_signer: NodeId,
    /// The signer's cluster, or `None` if it was standalone.
    #[serde(rename = "d")]
    pub datacenter: Option<DataCenterId>,
    /// The session. It stays the same when the ticket is renewed.
    #[serde(rename = "i")]
    pub session: SessionId,
    /// The owner of the session.
    #[serde(rename = "w")]
    pub bearer: Bearer,
    /// When the session began, and when this ticket was made.
    #[serde(rename = "t")]
    pub times: Times,
}

impl Ticket {
    /// Creates the ticket of a session that begins now.
    pub fn new(
        signer: NodeId,
        datacenter: Option<DataCenterId>,
        session: SessionId,
        bearer: Bearer,
        now_ms: u64,
    ) -> Self {
        let times = Times { begun_ms: now_ms, made_ms: now_ms, is_extended: false };
        Self { signer, first_signer: signer, datacenter, session, bearer, times }
    }

    /// Signs the ticket with the signer's `key` and returns the cookie value.
    pub fn signed(&self, key: &Keypair) -> String {
        let mut bytes = codec::encode(self);
        let signature = key.sign(Domain::Ticket, &bytes);
        bytes.extend(signature);
        BASE64URL_NOPAD.encode(&bytes)
    }

    /// Parses a ticket and verifies its signature. [`caller`](Self::caller) checks that the signer
    /// is a member.
    ///
    /// # Errors
    /// [`TicketError::Altered`].
    pub fn read(text: &str) -> Result<Self, TicketError> {
        if text.len() > TICKET_BYTES_MAX {
            return Err(TicketError::Altered);
        }
        let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).map_err(|_| TicketError::Altered)?;
        let (body, signature): (_, &[u8; SIGNATURE_LEN]) =
            bytes.split_last_chunk().ok_or(TicketError::Altered)?;
        let ticket: Self =
            codec::decode(body, TICKET_BYTES_MAX).map_err(|_| TicketError::Altered)?;
        let verified = ticket.signer.verify(Domain::Ticket, body, signature);
        verified.map(|()| ticket).map_err(|_| TicketError::Altered)
    }

    /// Validates the ticket on this node, whose cluster is `datacenter`, and returns the caller.
    pub fn caller(
        &self,
        policy: &Policy,
        datacenter: Option<DataCenterId>,
    ) -> Result<Caller, TicketError> {
        self.times.check_at(policy.now_ms)?;

        let is_ours = self.signer == policy.me;

        // A user who signs in on a standalone node stays signed in after creating or joining a
        // cluster.
        let is_here = match self.datacenter {
            None => is_ours,
            Some(_) => self.datacenter == datacenter,
        };
        if !is_here {
            return Err(TicketError::Elsewhere);
        }
        for signer in [&self.signer, &self.first_signer] {
            if *signer != policy.me && !policy.roster.is_current(signer) {
                return Err(TicketError::SignerGone(policy.roster.name_of(signer)));
            }
        }
        if policy.access.is_session_revoked(&self.session) {
            return Err(TicketError::Ended);
        }

        match &self.bearer {
            Bearer::User { id, generation } => self.user(policy, id, generation).map(Caller::User),
            Bearer::Local { uid, name } if is_ours => Ok(Caller::Process(Process {
                uid: *uid,
                gid: NO_GROUP,
                user: name.clone(),
                groups: Vec::new(),
                session: Some(self.session),
            })),
            Bearer::Local { .. } => {
                Err(TicketError::OtherHost(policy.roster.name_of(&self.signer)))
            }
        }
    }

    /// Returns the cluster user who holds the ticket, if the account and its realm still allow it.
    fn user(&self, policy: &Policy, id: &UserId, generation: &str) -> Result<User, TicketError> {
        let Policy { access, now_ms, .. } = policy;
        let account = access.account(id).ok_or_else(|| no_account("there is no such user"))?;
        account.check(*now_ms).map_err(no_account)?;
        if access.realms().refusal(id).is_some() {
            return Err(no_account("your realm no longer gives you access"));
        }
        if access.realms().session_end_ms(id, self.times.begun_ms).is_some_and(|end| end <= *now_ms)
        {
            return Err(no_account("the session has reached the time limit of your realm"));
        }
        if account.generation != generation {
            return Err(TicketError::Ended);
        }
        let by = AuthMethod::Session { id: self.session, signer: self.signer };
        Ok(User { id: *id, name: account.name.shown.clone(), by })
    }

    /// Returns a renewed ticket, or `None` if this one is still fresh.
    pub fn renewed(
        &self,
        me: NodeId,
        datacenter: Option<DataCenterId>,
        now_ms: u64,
    ) -> Option<Self> {
        let age_ms = now_ms.saturating_sub(self.times.made_ms);
        if age_ms < RENEWED_AFTER.as_millis() as u64 {
            return None;
        }
        let times = Times { made_ms: now_ms, ..self.times };
        Some(Self { signer: me, datacenter, times, ..self.clone() })
    }
}

fn no_account(why: impl ToString) -> TicketError {
    TicketError::NoAccount(why.to_string())
}

/// Why a user may not sign in.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum InactiveAccountError {
    #[error("the user {name} is disabled")]
    Disabled { name: String },
    #[error("the user {name} has expired")]
    Expired { name: String },
}

impl Account {
    /// Checks that the user may sign in, or stay signed in, at `now_ms`.
    ///
    /// # Errors
    /// If the user is disabled or has expired.
    pub fn check(&self, now_ms: u64) -> Result<(), InactiveAccountError> {
        let name = &self.name.shown;
        if self.disabled {
            return Err(InactiveAccountError::Disabled { name: name.clone() });
        }
        if self.has_expired(now_ms) {
            return Err(InactiveAccountError::Expired { name: name.clone() });
        }
        Ok(())
    }
}
