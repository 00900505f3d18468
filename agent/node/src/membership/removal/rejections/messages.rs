//! Operator messages for rejections of this node's membership.

use peerage_cluster::roster::{MembershipStamp, MembershipState, Roster};
use peerage_types::id::NodeId;

use super::table::MembershipRejectionReason;

/// A persistent rejection, formatted for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejectionReport {
    /// The rejecting nodes.
    pub by: Vec<NodeId>,
    /// The description of the rejection.
    pub message: String,
    /// Advice for the operator on how to resolve the rejection.
    pub hint: String,
}

/// Formats a rejection for the operator. `by` must not be empty.
pub(super) fn describe_rejection(
    roster: &Roster,
    reason: MembershipRejectionReason,
    by: &[NodeId],
) -> RejectionReport {
    let names: Vec<_> = by.iter().map(|id| roster.name_of(id)).collect();
    let who = names.join(", ");
    let does = if by.len() == 1 { "does" } else { "do" };
    match reason {
        MembershipRejectionReason::AdmittedBy(admitter) => {
            let name = roster.name_of(&admitter);
            let ended = match roster.member(&admitter).map(|member| &member.standing) {
                Some(MembershipState::Removed(ending)) => {
                    format!("was removed by {} on {}", ending.who, roster.name_of(&ending.by))
                }
                _ => "left".to_owned(),
            };
            RejectionReport {
                by: by.to_vec(),
                message: format!(
                    "{who} {does} not accept this node: it was admitted by {name}, but {name} \
                     {ended} before they learned of the admission"
                ),
                hint: format!(
                    "changes made here do not reach them: save the settings with `peerage \
                     settings export`, run `peerage leave`, and join again with new Join \
                     Information from {}",
                    names.first().map_or("a member", String::as_str)
                ),
            }
        }
        MembershipRejectionReason::MutualRemoval { by: on } => {
            let here: Vec<_> = by.iter().map(|id| name_with_remover(roster, id)).collect();
            let goes = if by.len() == 1 { "goes" } else { "go" };
            RejectionReport {
                by: by.to_vec(),
                message: format!(
                    "{} {goes} on running, and {does} consider this node removed, as {} did: the \
                     cluster is split into two sides that no longer communicate",
                    here.join(", "),
                    roster.name_of(&on)
                ),
                hint: "to merge them, choose one side, and on each of its nodes run `peerage \
                     settings export` to save its settings, then `peerage leave` and `peerage \
                     reset --identity`, and join with new Join Information from the other side \
                     (`peerage invite`)"
                    .into(),
            }
        }
    }
}

/// Returns a node's name, followed by who removed it.
fn name_with_remover(roster: &Roster, id: &NodeId) -> String {
    let name = roster.name_of(id);
    match roster.member(id).map(|member| &member.standing) {
        Some(MembershipState::Removed(MembershipStamp { by, who, .. })) => {
            format!("{name} (removed here by {who} on {})", roster.name_of(by))
        }
        _ => name,
    }
}
