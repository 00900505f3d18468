//! The sessions that this node has seen since its agent started, with the time and origin of their
//! last use. A cluster user's ticket is valid without this table, which only lets users review
//! their sessions. A local user's session ends when it is evicted from here.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::IpAddr;

use peerage_model::access::{Bearer, Ticket};
use peerage_types::id::{SessionId, UserId};

/// Maximum number of tracked sessions. Beyond it, a least recently used session is evicted.
const SESSIONS_MAX: usize = 1024;

/// Maximum stored length of a User-Agent, in characters.
const BROWSER_CHARS_MAX: usize = 200;

/// The client that sent a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientInfo {
    /// The client's IP address.
    pub address: IpAddr,
    /// The User-Agent header.
    pub browser: Option<String>,
}

/// The tracked state of a session.
#[derive(Debug, Clone)]
pub struct SessionRecord {
    /// The most recently presented ticket.
    pub ticket: Ticket,
    /// The name of the session's user.
    pub name: String,
    /// The client that last used the session.
    pub from: ClientInfo,
    /// Time of the last use, in Unix milliseconds.
    pub used_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Sessions {
    seen: BTreeMap<SessionId, SessionRecord>,
    /// The sessions most recently ended on this node.
    ended: VecDeque<SessionId>,
}

impl Sessions {
    /// Records a use of a session.
    pub(super) fn record_use(
        &mut self,
        ticket: &Ticket,
        name: &str,
        from: &ClientInfo,
        now_ms: u64,
    ) {
        if let Some(seen) = self.seen.get_mut(&ticket.session) {
            seen.used_ms = now_ms;
            if seen.from != *from {
                seen.from = truncated(from);
            }
            if seen.ticket.times != ticket.times {
                seen.ticket = ticket.clone();
            }
            return;
        }
        if self.seen.len() >= SESSIONS_MAX {
            self.seen.retain(|_, seen| now_ms < seen.ticket.times.idle_ms());
        }
        if self.seen.len() >= SESSIONS_MAX {
            self.evict_one();
        }
        let (ticket, name) = (ticket.clone(), name.to_owned());
        self.seen.insert(
            ticket.session,
            SessionRecord { ticket, name, from: truncated(from), used_ms: now_ms },
        );
    }

    /// Evicts the least recently used session of the user with the most sessions, so that repeated
    /// sign-ins cannot end other users' sessions.
    fn evict_one(&mut self) {
        let mut counts: HashMap<SessionPrincipal<'_>, usize> = HashMap::new();
        self.seen.values().for_each(|seen| *counts.entry(owner(&seen.ticket)).or_default() += 1);
        let order = |seen: &SessionRecord| {
            (Reverse(counts.get(&owner(&seen.ticket)).copied()), seen.used_ms)
        };
        let last = self.seen.iter().min_by_key(|(_, seen)| order(seen)).map(|(id, _)| *id);
        last.map(|id| self.seen.remove(&id));
    }

    /// Returns whether the session is tracked.
    pub(super) fn contains(&self, session: &SessionId) -> bool {
        self.seen.contains_key(session)
    }

    /// Returns the sessions that have not expired, most recently used first.
    pub(super) fn active(&self, now_ms: u64) -> Vec<SessionRecord> {
        let is_open = |seen: &&SessionRecord| now_ms < seen.ticket.times.idle_ms();
        let mut open: Vec<SessionRecord> = self.seen.values().filter(is_open).cloned().collect();
        open.sort_by_key(|seen| Reverse(seen.used_ms));
        open
    }

    pub(super) fn end(&mut self, session: SessionId) {
        self.seen.remove(&session);
        self.ended.push_back(session);
        if self.ended.len() > SESSIONS_MAX {
            self.ended.pop_front();
        }
    }

    pub(super) fn has_ended(&self, session: &SessionId) -> bool {
        self.ended.contains(session)
    }
}

/// The owner of a session: a cluster user or a local user.
#[derive(PartialEq, Eq, Hash)]
enum SessionPrincipal<'t> {
    User(&'t UserId),
    Local(u32),
}

fn owner(ticket: &Ticket) -> SessionPrincipal<'_> {
    match &ticket.bearer {
        Bearer::User { id, .. } => SessionPrincipal::User(id),
        Bearer::Local { uid, .. } => SessionPrincipal::Local(*uid),
    }
}

fn truncated(from: &ClientInfo) -> ClientInfo {
    let browser = from.browser.as_ref();
    let browser = browser.map(|name| name.chars().take(BROWSER_CHARS_MAX).collect());
    ClientInfo { address: from.address, browser }
}
