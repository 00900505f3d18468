//! The persistent notice that explains why a node is no longer in its cluster, and what to do.

use peerage_store::{RecoveredState, Write};
use peerage_types::notice::{NoticeText, NoticeTopic};
use serde::{Deserialize, Serialize};

use super::{NAMELESS_HINT, Node};

pub(super) const LEFT_HINT: &str =
    "join again with new Join Information (`peerage invite` on a member)";

pub(super) const REMOVED_HINT: &str = "to join again it needs a new identity: `peerage reset --identity`, then \
                            new Join Information";

/// The hint for a duplicate identity, caused by a cloned disk.
pub const DUPLICATE_IDENTITY_HINT: &str = "if this host is the clone, run `peerage reset \
     --identity`; if this host should stay, stop the other one permanently, reset the identity \
     here, and take over the name with `peerage join --replace` and Join Information from \
     another member; a restart does not help";

/// A message for the operator that is shown until the condition is resolved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// What happened.
    pub message: String,
    /// Advice for the operator on what to do next.
    pub hint: String,
    /// Whether this node's key was permanently removed from the cluster.
    pub removed: bool,
}

impl Notice {
    pub(super) fn to_store_write(&self, name: &'static str) -> Write {
        Write::Meta { name, value: self.encode() }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a notice is plain text")
    }

    /// Reads the notice stored under a metadata key.
    pub(super) fn read_from_meta(image: &RecoveredState, name: &str) -> Option<Self> {
        image.meta.get(name).and_then(|notice| serde_json::from_slice(notice).ok())
    }
}

impl Node {
    /// Sets the notices that explain why this node is no longer a member. Emits no events, because
    /// the code that ends a membership publishes its own.
    pub(super) fn refresh_departure_notices(&self) {
        for (topic, notice) in
            [(NoticeTopic::Copy, &self.duplicate_identity), (NoticeTopic::Ended, &self.notice)]
        {
            let text =
                notice.borrow().clone().map(|notice| NoticeText::new(notice.message, notice.hint));
            self.notices.set_silently(topic, text);
        }
        self.update_name_notice();
    }

    /// Sets a notice if this node is standalone and has no valid name; the host may be renamed at
    /// any time. A member's name is checked by its membership.
    pub fn update_name_notice(&self) {
        if self.membership().is_none() {
            let nameless = self.own_name().err();
            let nameless = nameless.map(|error| NoticeText::new(error.to_string(), NAMELESS_HINT));
            self.notices.set(NoticeTopic::Name, nameless);
        }
    }
}
