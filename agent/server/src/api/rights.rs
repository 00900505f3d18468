//! The check of rights that stands before every operation, and before every item of an answer.

use std::sync::Arc;

use peerage_api::{ApiError, ErrorCode, Item, Operation};
use peerage_model::access::{Caller, Decision, Forwarded, Policy, Right, decide};

/// Checks that the caller has this right.
///
/// # Errors
/// [`ErrorCode::Forbidden`], with the right that is missing and the way to get it.
pub fn admit(policy: &Policy, caller: &Caller, right: Right<'_>) -> Result<(), ApiError> {
    match decide(policy, caller, right) {
        Decision::Allowed(_) => Ok(()),
        Decision::Refused(refusal) => {
            let error = ApiError::new(ErrorCode::Forbidden, refusal.to_string());
            Err(error.hint(refusal.hint()))
        }
    }
}

/// Checks that the caller may ask for this operation, as the request names its resource and its parts.
///
/// # Errors
/// As [`admit`]; [`ErrorCode::Refused`], where another member asks for what is asked for here only.
pub fn admit_operation<O: Operation>(
    policy: &Policy,
    caller: &Caller,
    request: &O,
) -> Result<(), ApiError> {
    admit(policy, caller, request.right())?;
    if let (false, Caller::Forwarded(Forwarded { by, .. })) = (O::THROUGH_NODES, caller) {
        let by = policy.roster.name_of(by);
        let message = format!("{by} asks for this, and it is done only for who is on this host");
        return Err(ApiError::new(ErrorCode::Refused, message)
            .hint("sign in on this host, or ask for it on yours without `--node`"));
    }
    request.parts().into_iter().try_for_each(|part| admit(policy, caller, O::VERB.on(part)))
}

/// A caller with its policy: which items and names it gets to see.
#[derive(Debug, Clone)]
pub struct Sight {
    pub(super) policy: Policy,
    pub(super) caller: Arc<Caller>,
}

impl Sight {
    /// What this caller sees by this policy.
    pub fn new(policy: Policy, caller: Arc<Caller>) -> Self {
        Self { policy, caller }
    }

    /// Whether an item is shown.
    pub fn shows(&self, item: &impl Item) -> bool {
        item.right().is_none_or(|right| decide(&self.policy, &self.caller, right).allows())
    }
}
