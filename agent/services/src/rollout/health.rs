//! Decides whether a node is as healthy as it was before its step.

use peerage_model::rollout::Step;
use peerage_node::membership::Membership;
use peerage_types::notice::NoticeKind;

/// The notices that an upgrade or a reboot can cause on the node itself.
const HEALTH_NOTICES: [NoticeKind; 8] = [
    NoticeKind::Peers,
    NoticeKind::Journal,
    NoticeKind::Disk,
    NoticeKind::Bulk,
    NoticeKind::Descriptors,
    NoticeKind::Clock,
    NoticeKind::Engines,
    NoticeKind::Consumers,
];

/// Returns the kinds of the active notices that count against the node's health.
pub(super) fn health_notices(membership: &Membership) -> Vec<String> {
    let notices = membership.notices.subscribe().borrow().clone();
    let kinds = notices.active().map(|(kind, _)| kind).filter(|kind| HEALTH_NOTICES.contains(kind));
    kinds.map(|kind| kind.as_str().to_owned()).collect()
}

/// Returns what is wrong with the node now and was not when `step` began.
pub(super) fn new_problem(membership: &Membership, step: &Step) -> Option<String> {
    if step.had_peers && membership.members.alive().is_empty() {
        return Some("the node reaches no other member".to_owned());
    }
    let kind = health_notices(membership).into_iter().find(|kind| !step.notices.contains(kind))?;
    Some(format!("the node has a new notice of the kind {kind}, which `peerage members` shows"))
}
