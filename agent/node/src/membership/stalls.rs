//! Reports members that are reachable, but only by small packets (MTU black holes).

use peerage_mesh::{Mesh, PeerStatus, narrowness};
use peerage_types::notice::{NoticeKind, State};
use peerage_types::time::HowLong;

use super::members::Members;
use crate::notices::Notices;

/// The hint for an MTU black hole.
const SEE_TO_IT: &str = "see to the MTU of the way there: packets of 1,228 bytes must pass (IPv6: \
                         1,248)";

/// Describes a peer's MTU black hole, with its duration and a hint. Returns `None` if there is
/// none.
pub fn stalled(peer: &PeerStatus) -> Option<String> {
    let lasts = HowLong(peer.stalled?);
    let width = of_width(peer);
    Some(format!(
        "reached, but nothing larger than a small packet arrives there, for {lasts}{width}: \
         {SEE_TO_IT}"
    ))
}

/// Formats the kernel's path MTU to a peer in parentheses, if it is too small.
fn of_width(peer: &PeerStatus) -> String {
    let narrow = peer.path.address().and_then(narrowness);
    narrow.map(|narrow| format!(" ({narrow})")).unwrap_or_default()
}

/// Updates the notice that lists the members behind an MTU black hole.
pub(super) fn review(members: &Members, mesh: &Mesh, notices: &Notices) {
    let roster = members.roster();
    let mut stalled: Vec<String> = mesh
        .peers()
        .iter()
        .filter(|peer| peer.stalled.is_some() && roster.is_current(&peer.peer))
        .map(|peer| format!("{}{}", roster.name_of(&peer.peer), of_width(peer)))
        .collect();
    stalled.sort();
    let state = (!stalled.is_empty()).then(|| {
        let members = stalled.join(", ");
        let message = format!(
            "nothing larger than a small packet gets through from this node to {members}, which \
             answers: what is set here does not arrive there"
        );
        State::new(message, SEE_TO_IT)
    });
    notices.set(NoticeKind::Bulk, state);
}
