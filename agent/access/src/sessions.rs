//! The sessions that this node has seen since its agent started, with the time and origin of their
//! last use. A cluster user's ticket is valid without this table, which only lets users review
//! their sessions. A local user's session ends when it is evicted from here.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::IpAddr;

use peerage_access_proto::{Bearer, Ticket};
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

impl SessionRecord {
    fn is_active_at(&self, now_ms: u64) -> bool {
        let expiry_ms = self.ticket.times.idle_ms();
        now_ms < expiry_ms
    }
}

#[derive(Debug, Default)]
pub(super) struct Sessions {
    records: BTreeMap<SessionId, SessionRecord>,
    /// The sessions most recently ended on this node.
    ended: VecDeque<SessionId>,
}

impl Sessions {
    /// Records a use of a session.
    pub(super) fn record_use(
        &mut self,
        ticket: &Ticket,
        name: &str,
        client: &ClientInfo,
        now_ms: u64,
    ) {
        if let Some(record) = self.records.get_mut(&ticket.session) {
            record.used_ms = now_ms;
            if record.from != *client {
                record.from = truncate_user_agent(client);
            }
            if record.ticket.times != ticket.times {
                record.ticket = ticket.clone();
            }
            return;
        }
        if self.records.len() >= SESSIONS_MAX {
            self.records.retain(|_, record| record.is_active_at(now_ms));
        }
        if self.records.len() >= SESSIONS_MAX {
            self.evict_one();
        }
        let from = truncate_user_agent(client);
        let record =
            SessionRecord { ticket: ticket.clone(), name: name.to_owned(), from, used_ms: now_ms };
        self.records.insert(ticket.session, record);
    }

    /// Evicts the least recently used session of the user with the most sessions, so that repeated
    /// sign-ins cannot end other users' sessions.
    fn evict_one(&mut self) {
        let mut counts: HashMap<SessionPrincipal<'_>, usize> = HashMap::new();
        for record in self.records.values() {
            *counts.entry(session_owner(&record.ticket)).or_default() += 1;
        }

        let evicted = self.records.iter().min_by_key(|(_, record)| {
            (Reverse(counts.get(&session_owner(&record.ticket)).copied()), record.used_ms)
        });
        if let Some((&id, _)) = evicted {
            self.records.remove(&id);
        }
    }

    /// Returns whether the session is tracked.
    pub(super) fn contains(&self, session: &SessionId) -> bool {
        self.records.contains_key(session)
    }

    /// Returns the sessions that have not expired, most recently used first.
    pub(super) fn active_sessions(&self, now_ms: u64) -> Vec<SessionRecord> {
        let active = self.records.values().filter(|record| record.is_active_at(now_ms));
        let mut active: Vec<SessionRecord> = active.cloned().collect();
        active.sort_by_key(|record| Reverse(record.used_ms));
        active
    }

    pub(super) fn end_session(&mut self, session: SessionId) {
        self.records.remove(&session);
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

fn session_owner(ticket: &Ticket) -> SessionPrincipal<'_> {
    match &ticket.bearer {
        Bearer::User { id, .. } => SessionPrincipal::User(id),
        Bearer::Local { uid, .. } => SessionPrincipal::Local(*uid),
    }
}

fn truncate_user_agent(client: &ClientInfo) -> ClientInfo {
    let browser = client.browser.as_ref();
    let browser = browser.map(|name| name.chars().take(BROWSER_CHARS_MAX).collect());
    ClientInfo { address: client.address, browser }
}
