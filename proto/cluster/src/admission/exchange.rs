//! What joiner and member say to each other, in this order, on one stream of the join protocol:
//! request, verdict, the whole state, "ready", admission. Neither side writes anything before the
//! joiner is ready. A joiner that crashes after that may be admitted already, and asks again.

use std::time::Duration;

use peerage_crdt::sync::Seen;
use peerage_types::codec::{self, DecodeError};
use peerage_types::id::{InviteId, NodeId};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::refusal::Refusal;
use super::verdict::JoinRequest;

/// The more members there are, the more work is saved where admissions share a commit.
const JOINERS_WAIT_PER_MEMBER: Duration = Duration::from_millis(3);
const JOINERS_WAIT_MAX: Duration = Duration::from_secs(1);

/// How long a joiner that is ready waits for other joiners, where there are so many members: 3 ms for each,
/// and at most a second.
pub fn wait_for_joiners(members: usize) -> Duration {
    let members = u32::try_from(members).unwrap_or(u32::MAX);
    JOINERS_WAIT_PER_MEMBER.saturating_mul(members).min(JOINERS_WAIT_MAX)
}

/// What the joiner says.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum JoinerFrame {
    /// The first frame.
    #[serde(rename = "request")]
    Request(JoinRequest),
    /// The joiner has read the whole state, and its disk has room for it.
    #[serde(rename = "ready")]
    Ready,
}

/// What the member that was asked says.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum MemberFrame {
    /// The member refuses, with the reason. The last frame.
    #[serde(rename = "refused")]
    Refused(#[serde(with = "super::refusal::sent")] Refusal),
    /// The member accepts the request so far; the state follows.
    #[serde(rename = "welcome")]
    Welcome {
        /// The name of the member that was asked.
        #[serde(rename = "m")]
        member: String,
    },
    /// Part of the state.
    #[serde(rename = "changes")]
    Changes(Vec<ByteBuf>),
    /// Part of what the members have agreed on ([`peerage_crdt::floor`]), encoded.
    #[serde(rename = "floor")]
    Floor(ByteBuf),
    /// The end of the state: up to which change the member has seen each writer.
    #[serde(rename = "done")]
    Done(Seen),
    /// The joiner is a member now: these changes admit it. The last frame.
    #[serde(rename = "admitted")]
    Admitted(Vec<ByteBuf>),
}

/// A question among members before one admits: how often was this invitation used?
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsesQuestion {
    /// The invitation.
    #[serde(rename = "i")]
    pub invite: InviteId,
    /// The joiner that is about to be admitted.
    #[serde(rename = "j")]
    pub joiner: NodeId,
}

/// The answer to a [`UsesQuestion`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsesAnswer {
    /// The nodes that the invitation has admitted, as far as the answering member knows.
    #[serde(rename = "a", default)]
    pub admitted: Vec<NodeId>,
    /// The nodes that the answering member, or a member that asked it lately, is about to admit.
    #[serde(rename = "p", default)]
    pub pending: Vec<NodeId>,
    /// Whether the invitation was revoked.
    #[serde(rename = "r", default)]
    pub revoked: bool,
}

/// How many nodes each list of an answer holds at most. Further nodes are left out: an invitation
/// with more is used up anyway, or has no bound.
pub const LISTED_MAX: usize = 64;

macro_rules! frame {
    ($name:ty, $bound:expr) => {
        impl $name {
            /// The binary form.
            pub fn encode(&self) -> Vec<u8> {
                codec::encode(self)
            }

            /// Reads the binary form.
            ///
            /// # Errors
            /// [`DecodeError`], for bytes of any content.
            pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
                codec::decode(bytes, $bound)
            }
        }
    };
}

frame!(JoinerFrame, super::verdict::REQUEST_BYTES_MAX);
frame!(MemberFrame, peerage_crdt::sync::FRAME_BYTES_MAX);
frame!(UsesQuestion, 256);
frame!(UsesAnswer, 8 * 1024);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// What a member says whose version knows another cause of refusals.
    #[test]
    fn a_refusal_that_only_a_newer_version_knows_is_told_in_its_own_words() {
        #[derive(Serialize)]
        enum Cause {
            Colour { wanted: String },
        }
        #[derive(Serialize)]
        struct Sent {
            c: ByteBuf,
            t: Told,
        }
        #[derive(Serialize)]
        struct Told {
            m: &'static str,
            h: &'static str,
            w: u8,
            p: bool,
            later: Option<u8>,
        }
        #[derive(Serialize)]
        enum Newer {
            #[serde(rename = "refused")]
            Refused(Sent),
        }
        let cause = ByteBuf::from(codec::encode(&Cause::Colour { wanted: "blue".into() }));
        let told = Told { m: "this node is green", h: "paint it blue", w: 4, p: true, later: None };
        let frame = codec::encode(&Newer::Refused(Sent { c: cause, t: told }));
        let MemberFrame::Refused(refusal) = MemberFrame::decode(&frame).unwrap() else {
            panic!("it is a refusal")
        };
        assert_eq!(refusal.to_string(), "this node is green");
        assert_eq!((refusal.hint().as_str(), refusal.weight()), ("paint it blue", 4));
        assert!(refusal.may_pass());
        // A member passes it on as it heard it.
        let again = MemberFrame::Refused(refusal);
        assert_eq!(MemberFrame::decode(&again.encode()).unwrap(), again);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_no_harm(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = JoinerFrame::decode(&bytes);
            let _ = MemberFrame::decode(&bytes);
            let _ = UsesQuestion::decode(&bytes);
            let _ = UsesAnswer::decode(&bytes);
        }

        #[test]
        fn frames_read_back(text in ".*", bytes: Vec<u8>, revoked: bool) {
            let frames = [
                MemberFrame::Refused(Refusal::BadName(text.clone())),
                MemberFrame::Welcome { member: text },
                MemberFrame::Changes(vec![ByteBuf::from(bytes)]),
                MemberFrame::Floor(ByteBuf::from(vec![7])),
                MemberFrame::Done(Seen::default()),
                MemberFrame::Admitted(Vec::new()),
            ];
            for frame in frames {
                prop_assert_eq!(MemberFrame::decode(&frame.encode()).unwrap(), frame);
            }
            prop_assert_eq!(JoinerFrame::decode(&JoinerFrame::Ready.encode()).unwrap(), JoinerFrame::Ready);
            let answer = UsesAnswer { admitted: vec![NodeId([1; 32])], pending: Vec::new(), revoked };
            prop_assert_eq!(UsesAnswer::decode(&answer.encode()).unwrap(), answer);
        }
    }
}
