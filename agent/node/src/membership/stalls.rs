//! Reports members that are reachable, but only by small packets (MTU black holes).

use peerage_mesh::{Mesh, PeerStatus, small_mtu_problem};
use peerage_types::notice::{NoticeText, NoticeTopic};
use peerage_types::time::HumanDuration;

use super::members::Members;
use crate::notices::Notices;

/// The hint for an MTU black hole.
const MTU_HINT: &str =
    "check the MTU of the path to that node: it must carry packets of 1,228 bytes (IPv6: 1,248)";

/// Describes a peer's MTU black hole, with its duration and a hint. Returns `None` if there is
/// none.
pub fn describe_black_hole(peer: &PeerStatus) -> Option<String> {
    let lasts = HumanDuration(peer.stalled?);
    let width = mtu_suffix(peer);
    Some(format!("reachable, but large packets have been dropped for {lasts}{width}: {MTU_HINT}"))
}

/// Formats the kernel's path MTU to a peer in parentheses, if it is too small.
fn mtu_suffix(peer: &PeerStatus) -> String {
    let narrow = peer.path.address().and_then(small_mtu_problem);
    narrow.map(|narrow| format!(" ({narrow})")).unwrap_or_default()
}

/// Updates the notice that lists the members behind an MTU black hole.
pub(super) fn update_black_hole_notice(members: &Members, mesh: &Mesh, notices: &Notices) {
    let roster = members.roster();
    let mut stalled: Vec<String> = mesh
        .peers()
        .iter()
        .filter(|peer| peer.stalled.is_some() && roster.is_current(&peer.peer))
        .map(|peer| format!("{}{}", roster.name_of(&peer.peer), mtu_suffix(peer)))
        .collect();
    stalled.sort();
    let state = (!stalled.is_empty()).then(|| {
        let members = stalled.join(", ");
        let message = format!(
            "large packets from this node do not reach {members}, although small ones do, so \
             changes made here are not replicated there"
        );
        NoticeText::new(message, MTU_HINT)
    });
    notices.set(NoticeTopic::Bulk, state);
}
