//! Writes to the access-control records. Authorization, validation and the write share one
//! transaction, so this node never assigns a name twice or locks out all administrators.

use std::sync::Arc;

use peerage_access_proto::{
    Access, Account, AuditStamp, COMMENT_CHARS_MAX, Caller, Groups, Policy, Rank, Subject,
    access_name, same_name,
};
use peerage_api::{ApiError, ApiResult, AtField as _, ErrorCode, Operation, Span};
use peerage_crdt::Replica;
use peerage_node::replica::Edits;
use peerage_types::id::GroupId;
use peerage_types::time::Hlc;

use crate::api::failure::{
    bad_request, refused_error, require_membership, transaction_error_to_api,
};
use crate::api::revocation::wait_for_second_node;
use crate::api::{Agent, authorize_operation};

/// The state that an access-control transaction reads.
pub(super) struct AccessTxContext<'a> {
    pub(super) replica: &'a Replica,
    pub(super) access: &'a Access,
    pub(super) policy: &'a Policy,
    pub(super) audit_stamp: &'a AuditStamp,
}

/// Commits the edits that `decide` returns. Returns its result and the policy after the write.
///
/// Privileges are checked again inside the transaction, because they, or the names in the request,
/// may have changed since the request arrived.
pub(super) async fn commit_access_edits<O: Operation, T: Send + 'static>(
    agent: &Agent,
    caller: &Caller,
    request: O,
    decide: impl FnOnce(&AccessTxContext<'_>, O) -> ApiResult<(T, Edits)> + Send + 'static,
) -> ApiResult<(T, Policy)> {
    let requester = caller.clone();
    commit_access_edits_unchecked(agent, caller, move |tx| {
        authorize_operation(tx.policy, &requester, &request)?;
        decide(tx, request)
    })
    .await
}

/// Commits the edits that `decide` returns, without checking the caller's privileges. If they can take
/// access away, it fails unless another node stores them in time.
pub(super) async fn commit_access_edits_unchecked<T: Send + 'static>(
    agent: &Agent,
    caller: &Caller,
    decide: impl FnOnce(&AccessTxContext<'_>) -> ApiResult<(T, Edits)> + Send + 'static,
) -> ApiResult<(T, Policy)> {
    let membership = require_membership(&agent.node)?;
    let actor = caller.actor();
    let policy = agent.sign_in.rights().policy();
    let stamp = AuditStamp { by: membership.me, actor: actor.clone(), at_ms: policy.now_ms };
    // A host's root user can always restore access, so root is allowed to make a change that locks
    // out all administrators.
    let may_lock_out = match caller {
        Caller::Process(process) => policy.host.rank(process) == Rank::Root,
        _ => false,
    };
    let wants_receipt = true;
    let transacted = membership.replica.transact(actor, wants_receipt, move |replica, views| {
        let roster = views.roster.clone();
        let access = views.access.clone();
        let before = Policy { roster, access: access.clone(), ..policy };
        let tx = AccessTxContext { replica, access: &access, policy: &before, audit_stamp: &stamp };
        let (answer, edits) = decide(&tx)?;
        let after = access.with_edits(replica, &edits, Hlc::at(before.now_ms));
        let is_revocation = after.may_be_narrowed_by(&edits);
        if !may_lock_out {
            check_no_lockout(&before, &Policy { access: Arc::new(after), ..before.clone() })?;
        }
        Ok(((answer, is_revocation), edits))
    });
    let ((answer, is_revocation), write) = transacted.await.map_err(transaction_error_to_api)?;
    if is_revocation {
        wait_for_second_node(&membership, &write).await?;
    }
    Ok((answer, agent.sign_in.rights().policy()))
}

fn check_no_lockout(before: &Policy, after: &Policy) -> ApiResult<()> {
    if !before.is_locked_out_by(after) {
        return Ok(());
    }
    let message = "no administrator would be left who can sign in";
    let hint = "first give the role Administrator on / permanently to another user who has a \
         password; root on a node can override this";
    Err(refused_error(message).hint(hint))
}

/// Validates a new name and checks that it is not in `taken`.
pub(super) fn validate_new_name<'a>(
    text: &str,
    label: &str,
    mut taken: impl Iterator<Item = &'a str>,
) -> ApiResult<String> {
    let name = access_name(text.trim()).map_err(bad_request)?;
    if taken.any(|other| same_name(other, &name)) {
        let message = format!("a {label} named {name} already exists");
        return Err(refused_error(message).hint("choose another name"));
    }
    Ok(name)
}

/// Returns the error for an unknown name.
pub(super) fn not_found_error(label: &str, name: &str) -> ApiError {
    let name: String = name.chars().take(80).collect();
    let message = format!("there is no {label} {name:?}");
    ApiError::new(ErrorCode::NotFound, message).hint(format!("`peerage {label} list` shows them"))
}

/// Checks that `text` has at most `chars_max` characters.
pub(super) fn check_length(label: &str, text: Option<&str>, chars_max: usize) -> ApiResult<()> {
    match text.map(|text| text.chars().count()) {
        Some(length) if length > chars_max => {
            let message = format!("{label} has {length} characters; the maximum is {chars_max}");
            Err(ApiError::new(ErrorCode::TooLarge, message))
        }
        _ => Ok(()),
    }
}

pub(super) fn check_comment(comment: Option<&str>) -> ApiResult<()> {
    check_length("the comment", comment, COMMENT_CHARS_MAX).at_field("comment")
}

/// Resolves group names to IDs.
pub(super) fn resolve_groups(access: &Access, names: &[String]) -> ApiResult<Vec<GroupId>> {
    names
        .iter()
        .map(|name| Ok(access.group_named(name).ok_or_else(|| not_found_error("group", name))?.id))
        .collect()
}

/// Resolves the names of the groups to leave to IDs. Only the `current` groups are searched.
pub(super) fn resolve_groups_to_leave(
    access: &Access,
    current: &Groups,
    names: &[String],
) -> ApiResult<Vec<GroupId>> {
    names
        .iter()
        .map(|name| access.group_among(current, name).ok_or_else(|| not_found_error("group", name)))
        .collect()
}

/// Checks that no deny rule depends on this group or role, since removing it would silently lift
/// the rule.
pub(super) fn check_no_deny_rules(tx: &AccessTxContext<'_>, subject: Subject) -> ApiResult<()> {
    let Some(forbid) = tx.access.deny_rules_of(subject).next() else { return Ok(()) };
    let description = forbid.describe(tx.access, &tx.policy.roster);
    let id = forbid.id.map(|id| id.short()).unwrap_or_default();
    let message = format!("a deny rule depends on it and must be removed first: {description}");
    let hint = format!("to allow it, remove the deny rule: `peerage grant remove {id}`");
    Err(refused_error(message).hint(hint))
}

/// Returns the edits that remove a user, group or role, preceded by the number of dependent records
/// that are removed with it.
pub(super) fn removal_edits(tx: &AccessTxContext<'_>, subject: Subject) -> ApiResult<(u32, Edits)> {
    check_no_deny_rules(tx, subject)?;
    let edits = tx.access.remove_edits(tx.replica, subject, tx.audit_stamp);
    Ok((u32::try_from(edits.len() - 1).unwrap_or(u32::MAX), edits))
}

/// Returns the Unix time in milliseconds at which `span` expires. A zero span never expires.
pub(super) fn expiry_ms(span: Span, now_ms: u64) -> Option<u64> {
    let span_ms = span.duration().as_millis() as u64;
    (span_ms > 0).then(|| now_ms.saturating_add(span_ms))
}

/// Looks up the user that a request names.
pub(super) fn find_user<'a>(access: &'a Access, name: &str) -> ApiResult<&'a Account> {
    access.account_named(name).ok_or_else(|| not_found_error("user", name))
}
