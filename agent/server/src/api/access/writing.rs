//! Writes to the access-control records. Authorization, validation and the write share one
//! transaction, so this node never assigns a name twice or locks out all administrators.

use std::sync::Arc;

use peerage_api::{ApiError, ErrorCode, Operation, Span};
use peerage_crdt::Replica;
use peerage_model::access::{
    Access, Account, BadName, Caller, Groups, Policy, Rank, Subject, Touch, access_name, same_name,
};
use peerage_node::replica::Edits;
use peerage_types::id::GroupId;
use peerage_types::time::Hlc;

use crate::api::failure::{member, not_transacted};
use crate::api::{Agent, Answer, admit_operation};

/// The state that an access-control transaction reads.
pub(super) struct Sight<'a> {
    pub(super) replica: &'a Replica,
    pub(super) access: &'a Access,
    pub(super) policy: &'a Policy,
    pub(super) touch: &'a Touch,
}

/// Commits the edits that `decide` returns. Returns its result and the policy after the write.
///
/// Privileges are checked again inside the transaction, because they, or the names in the request,
/// may have changed since the request arrived.
pub(super) async fn write<O: Operation, T: Send + 'static>(
    agent: &Agent,
    caller: &Caller,
    request: O,
    decide: impl FnOnce(&Sight<'_>, O) -> Answer<(T, Edits)> + Send + 'static,
) -> Answer<(T, Policy)> {
    let asking = caller.clone();
    let judged = move |sight: &Sight<'_>| {
        admit_operation(sight.policy, &asking, &request)?;
        decide(sight, request)
    };
    write_unjudged(agent, caller, judged).await
}

/// Commits the edits that `decide` returns, without checking the caller's privileges.
pub(super) async fn write_unjudged<T: Send + 'static>(
    agent: &Agent,
    caller: &Caller,
    decide: impl FnOnce(&Sight<'_>) -> Answer<(T, Edits)> + Send + 'static,
) -> Answer<(T, Policy)> {
    let membership = member(&agent.node)?;
    let actor = caller.actor();
    let policy = agent.sign_in.rights().policy();
    let touch = Touch { by: membership.me, actor: actor.clone(), at_ms: policy.now_ms };
    // Root can always restore access, so it may lock out all administrators.
    let may_lock_out = match caller {
        Caller::Process(process) => policy.host.rank(process) == Rank::Root,
        _ => false,
    };
    let transacted = membership.replica.transact(actor, false, move |replica, views| {
        let (roster, access) = (views.roster.clone(), views.access.clone());
        let now = Policy { roster, access: access.clone(), ..policy };
        let sight = Sight { replica, access: &access, policy: &now, touch: &touch };
        let (answer, edits) = decide(&sight)?;
        if !may_lock_out {
            let after = access.edited(replica, &edits, Hlc::at(now.now_ms));
            check_way_in(&now, &Policy { access: Arc::new(after), ..now.clone() })?;
        }
        Ok((answer, edits))
    });
    let (answer, _) = transacted.await.map_err(not_transacted)?;
    Ok((answer, agent.sign_in.rights().policy()))
}

fn check_way_in(now: &Policy, after: &Policy) -> Answer<()> {
    if !now.is_locked_out_by(after) {
        return Ok(());
    }
    let message = "no administrator would be left who can sign in";
    let hint = "give another user with a password the role Administrator on / first, without an end; \
                root of a node may do this all the same";
    Err(ApiError::new(ErrorCode::Refused, message).hint(hint))
}

pub(super) fn bad_name(error: &BadName) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, error.to_string())
}

/// Validates a new name and checks that it is not in `taken`.
pub(super) fn free_name<'a>(
    text: &str,
    what: &str,
    mut taken: impl Iterator<Item = &'a str>,
) -> Answer<String> {
    let name = access_name(text).map_err(|error| bad_name(&error))?;
    if taken.any(|other| same_name(other, &name)) {
        let message = format!("there is a {what} named {name} already");
        return Err(ApiError::new(ErrorCode::Refused, message).hint("choose another name"));
    }
    Ok(name)
}

/// Returns the error for an unknown name.
pub(super) fn nobody(what: &str, name: &str) -> ApiError {
    let name: String = name.chars().take(80).collect();
    let message = format!("there is no {what} {name:?}");
    ApiError::new(ErrorCode::NotFound, message).hint(format!("`peerage {what} list` shows them"))
}

/// Checks that `text` has at most `chars_max` characters.
pub(super) fn bounded(what: &str, text: Option<&str>, chars_max: usize) -> Answer<()> {
    match text.map(|text| text.chars().count()) {
        Some(length) if length > chars_max => {
            let message = format!("{what} has {length} characters; {chars_max} are the most");
            Err(ApiError::new(ErrorCode::TooLarge, message))
        }
        _ => Ok(()),
    }
}

/// Resolves group names to IDs.
pub(super) fn groups(access: &Access, names: &[String]) -> Answer<Vec<GroupId>> {
    let group = |name: &String| access.group_named(name).ok_or_else(|| nobody("group", name));
    names.iter().map(|name| Ok(group(name)?.id)).collect()
}

/// Resolves group names to IDs, among the groups in `of` only.
pub(super) fn groups_to_quit(
    access: &Access,
    of: &Groups,
    names: &[String],
) -> Answer<Vec<GroupId>> {
    let group = |name: &String| access.group_among(of, name).ok_or_else(|| nobody("group", name));
    names.iter().map(group).collect()
}

/// Checks that no deny rule depends on this group or role, since removing it would silently lift
/// the rule.
pub(super) fn keeps_forbids(sight: &Sight<'_>, subject: Subject) -> Answer<()> {
    let Some(forbid) = sight.access.forbids_of(subject).next() else { return Ok(()) };
    let told = forbid.told(sight.access, &sight.policy.roster);
    let id = forbid.id.map(|id| id.short()).unwrap_or_default();
    let message = format!("a deny rule depends on it and must be removed first: {told}");
    let hint = format!("if that is meant: `peerage grant remove {id}`");
    Err(ApiError::new(ErrorCode::Refused, message).hint(hint))
}

/// Returns the number of dependent records that end with a subject, and the edits that remove it.
pub(super) fn removing(sight: &Sight<'_>, subject: Subject) -> Answer<(u32, Edits)> {
    keeps_forbids(sight, subject)?;
    let edits = sight.access.removing(sight.replica, subject, sight.touch);
    Ok((u32::try_from(edits.len() - 1).unwrap_or(u32::MAX), edits))
}

/// Returns the Unix time in milliseconds at which `span` expires. A zero span never expires.
pub(super) fn ends_ms(span: Span, now_ms: u64) -> Option<u64> {
    let span_ms = span.duration().as_millis() as u64;
    (span_ms > 0).then(|| now_ms.saturating_add(span_ms))
}

/// Looks up the user that a request names.
pub(super) fn meant<'a>(access: &'a Access, name: &str) -> Answer<&'a Account> {
    access.account_named(name).ok_or_else(|| nobody("user", name))
}
