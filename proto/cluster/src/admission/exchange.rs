//! Frames of the join protocol. Joiner and member exchange, in order and on one stream: request,
//! verdict, full state, "ready", admission. Neither side writes anything before the joiner is
//! ready. A joiner that crashes after that may already be admitted, and retries.

use std::time::Duration;

use peerage_crdt::sync::ProvenVector;
use peerage_types::codec::{self, DecodeError};
use peerage_types::id::{InviteId, NodeId};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::refusal::Refusal;
use super::verdict::JoinRequest;

/// Time that a joining node waits so that its admission can share a commit with others, per
/// existing member. The delay grows with the cluster because each commit costs every member work.
const JOINERS_WAIT_PER_MEMBER: Duration = Duration::from_millis(3);
const JOINERS_WAIT_MAX: Duration = Duration::from_secs(1);

/// Returns how long a ready joiner waits to be batched with others: 3 ms per member, at most one
/// second.
pub fn join_batch_delay(members: usize) -> Duration {
    let members = u32::try_from(members).unwrap_or(u32::MAX);
    JOINERS_WAIT_PER_MEMBER.saturating_mul(members).min(JOINERS_WAIT_MAX)
}

/// A frame sent by the joiner.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum JoinerFrame {
    /// The first frame.
    #[serde(rename = "request")]
    Request(JoinRequest),
    /// The joiner has received the full state and has disk space for it.
    #[serde(rename = "ready")]
    Ready,
}

/// A frame sent by the member that handles the join.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum MemberFrame {
    /// The join is rejected, with the reason. The last frame.
    #[serde(rename = "refused")]
    Refused(#[serde(with = "super::refusal::wire_format")] Refusal),
    /// The member accepts the request so far; the state follows.
    #[serde(rename = "welcome")]
    Welcome {
        /// The name of the member that handles the join.
        #[serde(rename = "m")]
        member: String,
    },
    /// A batch of the cluster's replicated changes.
    #[serde(rename = "changes")]
    Changes(Vec<ByteBuf>),
    /// A chunk of the encoded garbage-collection watermark ([`peerage_crdt::gc::watermark`]).
    #[serde(rename = "floor")]
    Floor(ByteBuf),
    /// The end of the state, with the member's version vector.
    #[serde(rename = "done")]
    Done(ProvenVector),
    /// The joiner is a member now: these changes admit it. The last frame.
    #[serde(rename = "admitted")]
    Admitted(Vec<ByteBuf>),
}

/// A request to another member for how often an invitation has been used. It is sent before
/// admitting a node, to enforce the invitation's use limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InviteUsageRequest {
    /// The invitation.
    #[serde(rename = "i")]
    pub invite: InviteId,
    /// The joiner that is about to be admitted.
    #[serde(rename = "j")]
    pub joiner: NodeId,
}

/// The response to a [`InviteUsageRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InviteUsageResponse {
    /// The nodes admitted with the invitation, as far as the responder knows.
    #[serde(rename = "a", default)]
    pub admitted: Vec<NodeId>,
    /// The nodes whose admission with this invitation is in progress, either on the responding
    /// member or on a member that recently queried it.
    #[serde(rename = "p", default)]
    pub pending: Vec<NodeId>,
    /// Whether the invitation was revoked.
    #[serde(rename = "r", default)]
    pub revoked: bool,
}

/// Maximum number of nodes in each list of an [`InviteUsageResponse`]. Further nodes can be
/// omitted, because an invitation that has admitted more is either used up or unlimited.
pub const LISTED_MAX: usize = 64;

/// Implements `encode` and `decode`, given the maximum encoded size in bytes.
macro_rules! frame {
    ($name:ty, $bound:expr) => {
        impl $name {
            /// Encodes the frame.
            pub fn encode(&self) -> Vec<u8> {
                codec::encode(self)
            }

            /// Decodes a frame.
            pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
                codec::decode(bytes, $bound)
            }
        }
    };
}

frame!(JoinerFrame, super::verdict::REQUEST_BYTES_MAX);
frame!(MemberFrame, peerage_crdt::sync::FRAME_BYTES_MAX);
frame!(InviteUsageRequest, 256);
frame!(InviteUsageResponse, 8 * 1024);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Simulates a rejection from a newer version whose reason this version does not know.
    #[test]
    fn unknown_rejection_uses_its_fallback_message() {
        #[derive(Serialize)]
        enum Cause {
            Colour { wanted: String },
        }
        #[derive(Serialize)]
        struct WireRejection {
            c: ByteBuf,
            t: WireFallback,
        }
        #[derive(Serialize)]
        struct WireFallback {
            m: &'static str,
            h: &'static str,
            w: u8,
            p: bool,
            later: Option<u8>,
        }
        #[derive(Serialize)]
        enum Newer {
            #[serde(rename = "refused")]
            Refused(WireRejection),
        }
        let cause = ByteBuf::from(codec::encode(&Cause::Colour { wanted: "blue".into() }));
        let fallback = WireFallback {
            m: "this node is green",
            h: "paint it blue",
            w: 4,
            p: true,
            later: None,
        };
        let frame = codec::encode(&Newer::Refused(WireRejection { c: cause, t: fallback }));
        let MemberFrame::Refused(refusal) = MemberFrame::decode(&frame).unwrap() else {
            panic!("it is a refusal")
        };
        assert_eq!(refusal.to_string(), "this node is green");
        assert_eq!((refusal.hint().as_str(), refusal.weight()), ("paint it blue", 4));
        assert!(refusal.is_transient());
        // The unknown rejection must survive re-encoding, so that a member can forward it
        // unchanged.
        let again = MemberFrame::Refused(refusal);
        assert_eq!(MemberFrame::decode(&again.encode()).unwrap(), again);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = JoinerFrame::decode(&bytes);
            let _ = MemberFrame::decode(&bytes);
            let _ = InviteUsageRequest::decode(&bytes);
            let _ = InviteUsageResponse::decode(&bytes);
        }

        #[test]
        fn frames_round_trip(text in ".*", bytes: Vec<u8>, revoked: bool) {
            let frames = [
                MemberFrame::Refused(Refusal::BadName(text.clone())),
                MemberFrame::Welcome { member: text },
                MemberFrame::Changes(vec![ByteBuf::from(bytes)]),
                MemberFrame::Floor(ByteBuf::from(vec![7])),
                MemberFrame::Done(ProvenVector::default()),
                MemberFrame::Admitted(Vec::new()),
            ];
            for frame in frames {
                prop_assert_eq!(MemberFrame::decode(&frame.encode()).unwrap(), frame);
            }
            prop_assert_eq!(JoinerFrame::decode(&JoinerFrame::Ready.encode()).unwrap(), JoinerFrame::Ready);
            let response = InviteUsageResponse { admitted: vec![NodeId([1; 32])], pending: Vec::new(), revoked };
            prop_assert_eq!(InviteUsageResponse::decode(&response.encode()).unwrap(), response);
        }
    }
}
