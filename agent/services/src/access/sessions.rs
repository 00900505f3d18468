//! The sessions that this node has seen since its agent started: when each was used last, and from
//! where. The ticket of a user of the Data Center needs no such memory; it is for the people whose
//! sessions these are. A session of a user of this host ends when it is forgotten here.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::IpAddr;

use peerage_model::access::{Bearer, Ticket};
use peerage_types::id::{SessionId, UserId};

/// How many sessions are remembered; beyond that the one that was used least lately is forgotten.
const SESSIONS_MAX: usize = 1024;

/// How much is kept of what a browser calls itself, in characters.
const BROWSER_CHARS_MAX: usize = 200;

/// From where somebody asks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Visitor {
    /// The address.
    pub address: IpAddr,
    /// What the browser calls itself.
    pub browser: Option<String>,
}

/// What is known of a session.
#[derive(Debug, Clone)]
pub struct Seen {
    /// The ticket that was shown last.
    pub ticket: Ticket,
    /// Whose session it is, by name.
    pub name: String,
    /// From where it was used last.
    pub from: Visitor,
    /// When it was used last, in milliseconds since 1970.
    pub used_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Sessions {
    seen: BTreeMap<SessionId, Seen>,
    /// The latest sessions that were ended here.
    ended: VecDeque<SessionId>,
}

impl Sessions {
    /// Notes that a session is used.
    pub(super) fn note(&mut self, ticket: &Ticket, name: &str, from: &Visitor, now_ms: u64) {
        if let Some(seen) = self.seen.get_mut(&ticket.session) {
            seen.used_ms = now_ms;
            if seen.from != *from {
                seen.from = cut(from);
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
            self.forget_one();
        }
        let (ticket, name) = (ticket.clone(), name.to_owned());
        self.seen.insert(ticket.session, Seen { ticket, name, from: cut(from), used_ms: now_ms });
    }

    /// Forgets the session that was used least lately of whoever has most, so that nobody can end those
    /// of others by signing in again and again.
    fn forget_one(&mut self) {
        let mut counts: HashMap<Holder<'_>, usize> = HashMap::new();
        self.seen.values().for_each(|seen| *counts.entry(holder(&seen.ticket)).or_default() += 1);
        let order =
            |seen: &Seen| (Reverse(counts.get(&holder(&seen.ticket)).copied()), seen.used_ms);
        let last = self.seen.iter().min_by_key(|(_, seen)| order(seen)).map(|(id, _)| *id);
        last.map(|id| self.seen.remove(&id));
    }

    /// Whether the session is remembered.
    pub(super) fn knows(&self, session: &SessionId) -> bool {
        self.seen.contains_key(session)
    }

    /// The sessions that have not ended by themselves, the one that was used last first.
    pub(super) fn open(&self, now_ms: u64) -> Vec<Seen> {
        let is_open = |seen: &&Seen| now_ms < seen.ticket.times.idle_ms();
        let mut open: Vec<Seen> = self.seen.values().filter(is_open).cloned().collect();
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

/// Whose a session is: a user of the Data Center, or of this host.
#[derive(PartialEq, Eq, Hash)]
enum Holder<'t> {
    User(&'t UserId),
    Local(u32),
}

fn holder(ticket: &Ticket) -> Holder<'_> {
    match &ticket.bearer {
        Bearer::User { id, .. } => Holder::User(id),
        Bearer::Local { uid, .. } => Holder::Local(*uid),
    }
}

fn cut(from: &Visitor) -> Visitor {
    let browser = from.browser.as_ref();
    let browser = browser.map(|name| name.chars().take(BROWSER_CHARS_MAX).collect());
    Visitor { address: from.address, browser }
}
