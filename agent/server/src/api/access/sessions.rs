//! Handlers for the caller's identity, sign-in links and sessions.

use std::collections::BTreeSet;

use peerage_access::SessionRecord;
use peerage_access_proto::{
    Access, Bearer, Caller, Privilege, Resource, SESSION_LIFETIME_MAX, Subject, decide,
    is_allowed_everywhere,
};
use peerage_api::access::{
    self as api, CallerInfo, EndSession, GetSelf, HeldPrivilege, LinkMade, ListSessions, MakeLink,
};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_crdt::{Edit, Path};
use peerage_host::clock::rfc3339;
use peerage_types::address::Address;
use peerage_types::id::{SessionId, UserId};
use tracing::warn;

use super::users::{recovery_codes_left, sign_out_update, user_edit};
use super::write::{
    AccessTxContext, commit_access_edits, commit_access_edits_unchecked, not_found_error,
};
use crate::api::failure::refused_error;
use crate::api::members::host_in_url;
use crate::api::{Agent, List, Serve, WebStatus};

/// The shortest prefix of its ID that can name a session.
const ID_PREFIX_BYTES_MIN: usize = 8;

impl Serve<GetSelf> for Agent {
    async fn serve(&self, caller: &Caller, _: GetSelf) -> ApiResult<CallerInfo> {
        let policy = self.sign_in.rights().policy();
        let rights = Privilege::all().filter_map(|privilege| {
            let everywhere = is_allowed_everywhere(&policy, caller, privilege);
            let on = if everywhere { Resource::Root } else { Resource::Anywhere };
            let decision = decide(&policy, caller, privilege.on(on));
            if !decision.allows() {
                return None;
            }
            let reason = decision.reason(&policy);
            Some(HeldPrivilege { right: privilege.to_string(), everywhere, reason })
        });
        Ok(CallerInfo {
            name: caller.to_string(),
            via: caller.actor().via,
            user: caller.user().is_some(),
            codes: caller
                .user()
                .and_then(|user| recovery_codes_left(policy.access.account(&user.id)?)),
            rights: rights.collect(),
        })
    }
}

impl Serve<MakeLink> for Agent {
    async fn serve(&self, caller: &Caller, _: MakeLink) -> ApiResult<LinkMade> {
        if !self.sign_in.admit_link_request(caller) {
            let error = ApiError::new(ErrorCode::Busy, "you have requested too many sign-in links");
            return Err(error.hint("use one of them, or try again in 10 seconds"));
        }

        let address = match &self.web {
            WebStatus::Serving { address, certificate } => {
                certificate.current().await.map_err(|error| {
                    not_served_error(&error.to_string()).hint(
                        "fix the files that web_certificate and web_key point to, and try again",
                    )
                })?;
                *address
            }
            WebStatus::Off => {
                return Err(not_served_error("`web` is off in its configuration")
                    .hint("remove `web = \"off\"` from the configuration, and restart the agent"));
            }
            WebStatus::Failed(why) => {
                return Err(not_served_error(why)
                    .hint("set `web` to another ADDRESS:PORT, and restart the agent"));
            }
        };

        let (secret, expires_ms) = self.sign_in.make_link(caller).ok_or_else(|| {
            let message = "a sign-in link can only be requested on the host itself";
            refused_error(message).hint("run `peerage ui` on the host")
        })?;
        let mut hosts: Vec<String> = match address.ip().is_unspecified() {
            true => self.node.addresses().iter().map(host_in_url).collect(),
            false => vec![host_in_url(&Address::Ip(address))],
        };
        hosts.dedup();
        if hosts.is_empty() {
            hosts.push("localhost".to_owned());
        }

        // The secret goes in the URL fragment. Browsers do not send the fragment to the server, so
        // it appears in no log.
        let port = address.port();
        let mut urls =
            hosts.into_iter().map(|host| format!("https://{host}:{port}/sign-in#{secret}"));
        let url = urls.next().unwrap_or_default();
        Ok(LinkMade { url, others: urls.collect(), expires: rfc3339(expires_ms) })
    }
}

fn not_served_error(why: &str) -> ApiError {
    refused_error(format!("this agent does not serve the web UI: {why}"))
}

/// The user whose sessions are selected.
enum SessionOwner {
    /// A cluster user.
    User(UserId),
    /// A Unix user of this host, by UID.
    Local(u32),
    /// The caller is a Unix user of another host, and so owns no session here.
    None,
}

impl SessionOwner {
    fn from_caller(caller: &Caller) -> Self {
        match (caller, caller.user()) {
            (_, Some(user)) => Self::User(user.id),
            (Caller::Process(process), None) => Self::Local(process.uid),
            _ => Self::None,
        }
    }

    fn owns_session(&self, record: &SessionRecord) -> bool {
        match (self, &record.ticket.bearer) {
            (Self::User(owner), Bearer::User { id, .. }) => owner == id,
            (Self::Local(owner), Bearer::Local { uid, .. }) => owner == uid,
            _ => false,
        }
    }
}

impl Agent {
    /// Lists the sessions of `user`, or of the caller, from all nodes that respond, most recently
    /// used first.
    async fn list_user_sessions(
        &self,
        caller: &Caller,
        user: Option<&str>,
    ) -> ApiResult<(SessionOwner, Vec<api::Session>)> {
        let policy = self.sign_in.rights().policy();
        let owner = match user {
            Some(name) => {
                let account = policy.access.account_named(name);
                SessionOwner::User(account.ok_or_else(|| not_found_error("user", name))?.id)
            }
            None => SessionOwner::from_caller(caller),
        };
        let node = self.node.name();
        let current = caller.session();
        let records =
            self.sign_in.sessions().into_iter().filter(|record| owner.owns_session(record));
        let mut sessions: Vec<_> =
            records.map(|record| session_to_api(&record, &node, current, &policy.access)).collect();
        if let SessionOwner::User(id) = &owner {
            let request = ListSessions { user: Some(id.to_string()) };
            let listed = self.list_from_members(caller, &request, |_| true).await;
            sessions.extend(listed.into_iter().map(|(_, session)| session));
        }
        // RFC 3339 times sort as strings. Keep only the latest use of each session.
        sessions.sort_by(|a, b| b.used.cmp(&a.used));
        let mut seen_ids = BTreeSet::new();
        sessions.retain(|session| seen_ids.insert(session.id.clone()));
        Ok((owner, sessions))
    }
}

fn session_to_api(
    record: &SessionRecord,
    node: &str,
    current: Option<SessionId>,
    access: &Access,
) -> api::Session {
    let times = record.ticket.times;
    let realm_end_ms = match &record.ticket.bearer {
        Bearer::User { id, .. } => access.realms().session_end_ms(id, times.begun_ms),
        Bearer::Local { .. } => None,
    };
    api::Session {
        id: record.ticket.session.to_string(),
        name: record.name.clone(),
        current: current == Some(record.ticket.session),
        begun: rfc3339(times.begun_ms),
        used: rfc3339(record.used_ms),
        ends: rfc3339(realm_end_ms.unwrap_or(times.ends_ms())),
        address: Some(record.from.address.to_string()),
        browser: record.from.browser.clone(),
        node: node.to_owned(),
    }
}

impl Serve<ListSessions> for Agent {
    async fn serve(&self, caller: &Caller, request: ListSessions) -> ApiResult<List<api::Session>> {
        Ok(List::from_vec(self.list_user_sessions(caller, request.user.as_deref()).await?.1))
    }
}

impl Serve<EndSession> for Agent {
    async fn serve(&self, caller: &Caller, request: EndSession) -> ApiResult<api::Session> {
        let (owner, mut sessions) =
            self.list_user_sessions(caller, request.user.as_deref()).await?;
        sessions.retain(|session| {
            request.id.len() >= ID_PREFIX_BYTES_MIN && session.id.starts_with(&request.id)
        });
        if sessions.len() != 1 {
            let many = if sessions.is_empty() { "no" } else { "more than one" };
            let message = format!("{many} session matches {:?}", request.id);
            let hint = "`peerage user sessions --json` lists the sessions with their full IDs";
            return Err(ApiError::new(ErrorCode::NotFound, message).hint(hint));
        }
        let session = sessions.remove(0);
        let id = session.id.parse().map_err(|_| {
            ApiError::new(ErrorCode::Internal, format!("{} is not a valid session ID", session.id))
        })?;
        if let SessionOwner::User(user) = owner {
            // Refer to the user by ID from here on, in case the name is reassigned.
            let user_id = request.user.map(|_| user.to_string());
            let request = EndSession { user: user_id, ..request };
            commit_access_edits(self, caller, request, move |tx, _| {
                Ok(((), vec![end_session_edit(tx, user, id)]))
            })
            .await?;
        }
        self.sign_in.end_session(id);
        Ok(session)
    }
}

/// Returns the edit that ends a session on all nodes.
fn end_session_edit(tx: &AccessTxContext<'_>, user: UserId, session: SessionId) -> (Path, Edit) {
    // The session expires by this time at the latest.
    let ends_ms = tx.audit_stamp.at_ms.saturating_add(SESSION_LIFETIME_MAX.as_millis() as u64);
    match tx.access.revoke_session_edit(session, ends_ms, tx.audit_stamp.at_ms) {
        Some(edit) => (Subject::Ended.path(), edit),
        // The list of ended sessions is full, so end all sessions of the user instead.
        None => user_edit(tx, user, &sign_out_update()),
    }
}

impl Agent {
    /// Ends the caller's current session, if any. Needs no privilege. If the change cannot be
    /// replicated now, this node still rejects the session.
    pub async fn sign_out(&self, caller: &Caller) {
        let Some(session) = caller.session() else { return };
        self.sign_in.end_session(session);
        // Only the sessions of cluster users need a replicated revocation. A Unix user's session is
        // valid only on this node.
        let SessionOwner::User(user) = SessionOwner::from_caller(caller) else { return };
        let end =
            move |tx: &AccessTxContext<'_>| Ok(((), vec![end_session_edit(tx, user, session)]));
        if let Err(error) = commit_access_edits_unchecked(self, caller, end).await {
            warn!(%error, "only this node knows that a session was ended");
        }
    }
}
