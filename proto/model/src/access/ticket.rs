//! Tickets: what a browser shows with each request after somebody has signed in.
//!
//! A ticket is signed by the node that gave it, so that every member can check it by the roster, and
//! no node has to remember it: it outlives a restart of the agent, and costs no write. It ends when it
//! was not used for [`IDLE_MAX`], and after [`LASTS_MAX`] in any case. It ends at once when the user
//! signs out everywhere, when its session is ended, and when a node is removed that signed it or began
//! the session. The ticket of a sign-in link is of a user of one host, and holds there alone.

use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use peerage_types::codec;
use peerage_types::id::{DataCenterId, NodeId, SessionId, UserId};
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN};
use serde::{Deserialize, Serialize};

use super::account::Account;
use super::caller::{Caller, Process, Proof, User};
use super::policy::Policy;

/// How long a session lasts without being used. NIST SP 800-63B-4, section 2.2.3, asks for no more
/// than an hour.
pub const IDLE_MAX: Duration = Duration::from_secs(3600);

/// The cookie that holds a ticket. Its prefix makes browsers send it to this host alone, and only over
/// HTTPS (RFC 6265bis, section 4.1.3.2).
pub const COOKIE_NAME: &str = "__Host-peerage";

/// How long a session lasts at most. NIST SP 800-63B-4, section 2.2.3, asks for no more than a day.
pub const LASTS_MAX: Duration = Duration::from_secs(24 * 3600);

/// How long a ticket is used before a new one takes its place.
const RENEWED_AFTER: Duration = Duration::from_secs(300);

/// How long a ticket may be, in bytes.
const TICKET_BYTES_MAX: usize = 2048;

/// The number of no group, which Linux gives to none. A ticket keeps no groups, since its user may be
/// taken out of them: the host tells them at each request.
const NO_GROUP: u32 = u32::MAX;

/// How far the clocks of two members may differ for a ticket that seems to come from the future.
const SKEW_MAX: Duration = Duration::from_secs(120);

/// Why a ticket does not hold. The text is for whoever shows it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// It is no ticket, or was altered.
    #[error("you are not signed in: the ticket of your session is not whole")]
    Altered,
    /// It begins later than this node's clock shows.
    #[error(
        "this node's clock is more than two minutes behind that of the node which signed your ticket: \
         `peerage status` tells more"
    )]
    Early,
    /// It was not used for long.
    #[error("you were signed out, since you did nothing for an hour")]
    Idle,
    /// It has reached its end.
    #[error("you were signed out: a session lasts a day at most")]
    Over,
    /// Its session was ended.
    #[error("this session was ended")]
    Ended,
    /// Its node does not remember it.
    #[error(
        "you were signed out, since the agent was started anew: `peerage ui` on the host makes another \
         link"
    )]
    Forgotten,
    /// It is of a user of another host.
    #[error(
        "you are not signed in here: this session is of a user of the host {0}, and holds there alone"
    )]
    OtherHost(String),
    /// The node that signed it is no member.
    #[error("you were signed out: the node {0}, on which you signed in, is no member any more")]
    SignerGone(String),
    /// It is of another Data Center, or of a time when the node was in one.
    #[error("you were signed out: this session is of another Data Center")]
    Elsewhere,
    /// Its user was removed, disabled, or has expired.
    #[error("you were signed out: {0}")]
    NoAccount(String),
}

/// When a session began, and when its ticket was made, in milliseconds since 1970. Both tell when it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Times {
    /// When somebody signed in.
    #[serde(rename = "b")]
    pub begun_ms: u64,
    /// When this ticket was made.
    #[serde(rename = "m")]
    pub made_ms: u64,
}

impl Times {
    /// When the session ends in any case.
    pub fn ends_ms(&self) -> u64 {
        self.begun_ms.saturating_add(LASTS_MAX.as_millis() as u64)
    }

    /// When the ticket ends if it is not renewed.
    pub fn idle_ms(&self) -> u64 {
        self.made_ms.saturating_add(IDLE_MAX.as_millis() as u64).min(self.ends_ms())
    }
}

/// Whose session it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Bearer {
    /// A user of the Data Center.
    #[serde(rename = "u")]
    User {
        /// The user.
        id: UserId,
        /// The user's [`Account::generation`] when it signed in.
        #[serde(rename = "g")]
        generation: String,
    },
    /// A user of the host that signed the ticket, who asked for a sign-in link there. The ticket holds
    /// there alone.
    #[serde(rename = "l")]
    Local {
        /// The user's number.
        uid: u32,
        /// Its name.
        #[serde(rename = "n")]
        name: Option<String>,
    },
}

/// A ticket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// The node that signed it.
    #[serde(rename = "s")]
    pub signer: NodeId,
    /// The node on which somebody signed in, which has signed the first ticket of the session.
    #[serde(rename = "f")]
    pub first_signer: NodeId,
    /// The Data Center that the node was in; `None` of a standalone node.
    #[serde(rename = "d")]
    pub datacenter: Option<DataCenterId>,
    /// The session. It stays the same when the ticket is renewed.
    #[serde(rename = "i")]
    pub session: SessionId,
    /// Whose session it is.
    #[serde(rename = "w")]
    pub bearer: Bearer,
    /// When the session began, and when this ticket was made.
    #[serde(rename = "t")]
    pub times: Times,
}

impl Ticket {
    /// The ticket of a session that begins now.
    pub fn new(
        signer: NodeId,
        datacenter: Option<DataCenterId>,
        session: SessionId,
        bearer: Bearer,
        now_ms: u64,
    ) -> Self {
        let times = Times { begun_ms: now_ms, made_ms: now_ms };
        Self { signer, first_signer: signer, datacenter, session, bearer, times }
    }

    /// Signs it: the text that a browser shows. `key` is that of the signer.
    pub fn signed(&self, key: &Keypair) -> String {
        let mut bytes = codec::encode(self);
        let signature = key.sign(Domain::Ticket, &bytes);
        bytes.extend(signature);
        BASE64URL_NOPAD.encode(&bytes)
    }

    /// Reads a ticket that the node which it names has signed. Whether that node is a member is
    /// [`caller`](Self::caller)'s to say.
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

    /// Who shows this ticket, where it holds on this node, which is in this Data Center.
    ///
    /// # Errors
    /// [`TicketError`].
    pub fn caller(
        &self,
        policy: &Policy,
        datacenter: Option<DataCenterId>,
    ) -> Result<Caller, TicketError> {
        let (now_ms, is_ours) = (policy.now_ms, self.signer == policy.me);
        let Times { begun_ms, made_ms } = self.times;
        if now_ms.saturating_add(SKEW_MAX.as_millis() as u64) < made_ms.max(begun_ms) {
            return Err(TicketError::Early);
        }
        if now_ms >= self.times.ends_ms() {
            return Err(TicketError::Over);
        }
        if now_ms >= self.times.idle_ms() {
            return Err(TicketError::Idle);
        }
        // Who signs in on a standalone node to found or join with it stays signed in.
        let is_here = match self.datacenter {
            None => is_ours,
            here => here == datacenter,
        };
        if !is_here {
            return Err(TicketError::Elsewhere);
        }
        let is_gone = |node: &&NodeId| **node != policy.me && !policy.roster.is_current(node);
        if let Some(gone) = [&self.signer, &self.first_signer].into_iter().find(is_gone) {
            return Err(TicketError::SignerGone(policy.roster.name_of(gone)));
        }
        if policy.access.has_ended(&self.session) {
            return Err(TicketError::Ended);
        }
        match &self.bearer {
            Bearer::User { id, generation } => {
                let gone = |why: &str| TicketError::NoAccount(why.to_owned());
                let account =
                    policy.access.account(id).ok_or_else(|| gone("there is no such user"))?;
                account.check(now_ms).map_err(TicketError::NoAccount)?;
                if account.generation != *generation {
                    return Err(TicketError::Ended);
                }
                let by = Proof::Session { id: self.session, signer: self.signer };
                Ok(Caller::User(User { id: *id, name: account.name.shown.clone(), by }))
            }
            Bearer::Local { uid, name } if is_ours => {
                let (uid, user, session) = (*uid, name.clone(), Some(self.session));
                Ok(Caller::Process(Process {
                    uid,
                    gid: NO_GROUP,
                    user,
                    groups: Vec::new(),
                    session,
                }))
            }
            Bearer::Local { .. } => {
                Err(TicketError::OtherHost(policy.roster.name_of(&self.signer)))
            }
        }
    }

    /// The ticket that takes the place of this one, which was used just now; `None` where this one is
    /// new enough.
    pub fn renewed(
        &self,
        me: NodeId,
        datacenter: Option<DataCenterId>,
        now_ms: u64,
    ) -> Option<Self> {
        let age_ms = now_ms.saturating_sub(self.times.made_ms);
        let times = Times { made_ms: now_ms, ..self.times };
        (age_ms >= RENEWED_AFTER.as_millis() as u64).then(|| Self {
            signer: me,
            datacenter,
            times,
            ..self.clone()
        })
    }
}

impl Account {
    /// Checks that this user may sign in, or be signed in, at this time.
    ///
    /// # Errors
    /// Why not, in words.
    pub fn check(&self, now_ms: u64) -> Result<(), String> {
        let name = &self.name.shown;
        if self.disabled {
            return Err(format!("the user {name} is disabled"));
        }
        if self.has_expired(now_ms) {
            return Err(format!("the user {name} has expired"));
        }
        Ok(())
    }
}
