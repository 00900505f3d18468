//! Handlers for the guests' firewall, and for port forwards.
//!
//! Rules and forwards are replicated, so any node can write them, and each node loads what concerns it.

mod data_center;
mod forwards;
mod guest;
mod names;
mod test;

use peerage_api::firewall::{FirewallError, RuleChange};
use peerage_api::{ApiError, ErrorCode};

fn firewall_error(error: FirewallError) -> ApiError {
    let code = match error {
        FirewallError::Missing(..) | FirewallError::NoSuchRule | FirewallError::NoSuchEntry(..) => {
            ErrorCode::NotFound
        }
        _ => ErrorCode::BadRequest,
    };
    ApiError::new(code, error.to_string())
}

/// Says what a change does to the rules of `owner`.
fn describe_change(change: &RuleChange, owner: &str) -> String {
    match (&change.add[..], change.remove.len(), &change.move_rule) {
        ([rule], 0, None) => match &rule.guests {
            Some(guests) => format!("{owner} has the rule for {guests}: {rule}"),
            None => format!("{owner} has the rule: {rule}"),
        },
        ([], 1, None) => format!("the rule was removed from {owner}"),
        ([], 2.., None) => format!("the rules were removed from {owner}"),
        ([], 0, Some(_)) => format!("the rule of {owner} was moved"),
        _ => format!("the rules of {owner} were saved"),
    }
}
