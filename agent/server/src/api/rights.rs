//! Authorization of every operation and of every item in a response.

use std::sync::Arc;

use peerage_access_proto::{
    Caller, Decision, Forwarded, Policy, Privilege, Requirement, Resource, decide,
    is_allowed_everywhere,
};
use peerage_api::{ApiError, ErrorCode, Operation, Restricted};
use peerage_types::id::NodeId;

/// Checks that the caller has a privilege.
///
/// # Errors
/// [`ErrorCode::Forbidden`], naming the missing privilege and how to get it.
pub fn authorize(
    policy: &Policy,
    caller: &Caller,
    requirement: Requirement<'_>,
) -> Result<(), ApiError> {
    require_allowed(decide(policy, caller, requirement))
}

/// Converts a refusal to an API error.
pub(crate) fn require_allowed(decision: Decision<'_>) -> Result<(), ApiError> {
    match decision {
        Decision::Allowed(_) => Ok(()),
        Decision::Refused(refusal) => {
            let error = ApiError::new(ErrorCode::Forbidden, refusal.to_string());
            Err(error.hint(refusal.hint()))
        }
    }
}

/// Checks that the caller has the operation's privilege on its main resource and on every
/// additional resource that the request names.
///
/// # Errors
/// As [`authorize`], or [`ErrorCode::Refused`] if another member forwards a local-only operation.
pub fn authorize_operation<O: Operation>(
    policy: &Policy,
    caller: &Caller,
    request: &O,
) -> Result<(), ApiError> {
    authorize(policy, caller, request.requirement())?;
    if !O::IS_FORWARDABLE
        && let Caller::Forwarded(Forwarded { by, .. }) = caller
    {
        let by = policy.roster.name_of(by);
        let message =
            format!("this command cannot be forwarded from {by}: run it on the target node itself");
        return Err(ApiError::new(ErrorCode::Refused, message)
            .hint("sign in on that node, or run the command there without `--node`"));
    }
    for part in request.parts() {
        authorize(policy, caller, O::PRIVILEGE.on(part))?;
    }
    Ok(())
}

/// Decides which items and names a caller may see under a policy.
#[derive(Debug, Clone)]
pub struct VisibilityFilter {
    pub(super) policy: Policy,
    pub(super) caller: Arc<Caller>,
}

impl VisibilityFilter {
    /// Checks that the caller has a privilege.
    pub(super) fn authorize(&self, requirement: Requirement<'_>) -> Result<(), ApiError> {
        authorize(&self.policy, &self.caller, requirement)
    }

    /// Checks that no deny rule takes a privilege from the caller, who need not have it.
    pub(super) fn check_not_denied(&self, requirement: Requirement<'_>) -> Result<(), ApiError> {
        if self.is_denied(requirement) { self.authorize(requirement) } else { Ok(()) }
    }

    /// Checks that the caller may give VMs the storage or network at `path`. A rule that hides it
    /// also forbids that.
    pub(super) fn authorize_use(&self, path: &str) -> Result<(), ApiError> {
        self.authorize(Privilege::SettingsUse.on(Resource::Setting(path)))?;
        self.check_not_denied(Privilege::SettingsAudit.on(Resource::Setting(path)))
    }

    /// Checks that the caller has a privilege on each node that an operation turns out to affect.
    pub(super) fn authorize_on_nodes<'n>(
        &self,
        privilege: Privilege,
        nodes: impl IntoIterator<Item = &'n NodeId>,
    ) -> Result<(), ApiError> {
        for node in nodes {
            self.authorize(privilege.on(Resource::Node(&node.to_string())))?;
        }
        Ok(())
    }

    /// Returns whether the caller has a privilege.
    pub(super) fn is_allowed(&self, requirement: Requirement<'_>) -> bool {
        decide(&self.policy, &self.caller, requirement).allows()
    }

    /// Returns whether the caller has a privilege on every resource, without a deny rule.
    pub(super) fn is_allowed_everywhere(&self, privilege: Privilege) -> bool {
        is_allowed_everywhere(&self.policy, &self.caller, privilege)
    }

    /// Returns whether a deny rule takes this privilege from the caller.
    pub(crate) fn is_denied(&self, requirement: Requirement<'_>) -> bool {
        decide(&self.policy, &self.caller, requirement).is_by_deny_rule()
    }

    /// Creates the filter for a caller and a policy.
    pub fn new(policy: Policy, caller: Arc<Caller>) -> Self {
        Self { policy, caller }
    }

    /// Returns whether the caller may see an item.
    pub fn is_visible(&self, item: &impl Restricted) -> bool {
        item.is_visible_to(&self.policy, &self.caller)
    }
}
