//! Notices: conditions that need an operator, such as a full disk, a skewed clock or an isolated
//! host.
//!
//! Each kind is either active or not. [`ActiveNotices`] decides when to report it: once when it begins,
//! with a count at growing intervals while it recurs, and once when it ends. The agent's `notices`
//! module acts on these reports. Other nodes learn of active notices from this node's metadata.

mod active;

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use active::{ActiveNotices, Notice, NoticeReport, NoticeText};

/// Maximum number of notices that a node shares with others. The most severe are chosen.
pub const SHARED_NOTICES_MAX: usize = 8;

/// Maximum length of a shared message, in bytes.
pub const SHARED_MESSAGE_BYTES_MAX: usize = 320;

/// The kinds of notices, most severe first. Their string forms are part of the wire format and of
/// `--json` output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NoticeKind {
    /// Another host has this node's key.
    Copy,
    /// This node is no longer a member of the cluster.
    Ended,
    /// A member has requested this node's removal from the cluster. The removal needs a second
    /// member's vote.
    Removal,
    /// This node reaches few or no members, probably because of its own network.
    Peers,
    /// The journal was, or is, damaged.
    Journal,
    /// Writing to the disk fails.
    Disk,
    /// The live settings have reached their quota.
    Store,
    /// Large packets from this node do not reach a member that otherwise responds (an MTU black
    /// hole).
    Bulk,
    /// The agent's file descriptors are used up.
    Descriptors,
    /// This node's clock is skewed.
    Clock,
    /// Some members do not recognize this node's membership, or two groups of nodes have removed
    /// each other.
    Contested,
    /// A member equivocated: it signed two different changes with the same sequence number.
    Contradiction,
    /// This node or another member joined with an invitation that had already reached its use
    /// limit.
    Invitation,
    /// This node's name belongs to another node.
    Name,
    /// This node cannot join with the Join Information that it was configured with.
    Joins,
    /// A certificate of this node cannot be ordered or deployed, or is about to expire.
    Certificates,
    /// A guest engine on this node hangs or returns errors.
    Engines,
    /// This node fails to deliver the settings to the local programs that read them.
    Mirror,
    /// A hook, a template, a storage or another consumer of settings fails on this node.
    Consumers,
    /// This node cannot send notifications to a target.
    Notify,
    /// The cluster is so large that this node exchanges node metadata with only some of the
    /// members.
    Vitals,
    /// A member has been offline for so long that a lot of data cannot be garbage-collected.
    Away,
    /// A disk, memory or CPU of this node is beyond its threshold, or a disk is failing.
    Resources,
    /// A rollout has stopped at a node.
    Rollout,
    /// A scheduled backup failed.
    Backups,
}

impl NoticeKind {
    /// All kinds, most severe first.
    pub const ALL: [Self; 25] = [
        Self::Copy,
        Self::Ended,
        Self::Removal,
        Self::Peers,
        Self::Journal,
        Self::Disk,
        Self::Store,
        Self::Bulk,
        Self::Descriptors,
        Self::Clock,
        Self::Contested,
        Self::Contradiction,
        Self::Invitation,
        Self::Name,
        Self::Joins,
        Self::Certificates,
        Self::Engines,
        Self::Mirror,
        Self::Consumers,
        Self::Notify,
        Self::Vitals,
        Self::Away,
        Self::Resources,
        Self::Rollout,
        Self::Backups,
    ];

    /// Returns the machine-readable name, used as the kind of events and of notices in `status`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Copy => "copy",
            Self::Ended => "ended",
            Self::Removal => "removal",
            Self::Peers => "peers",
            Self::Journal => "journal",
            Self::Disk => "disk",
            Self::Store => "store",
            Self::Bulk => "bulk",
            Self::Descriptors => "descriptors",
            Self::Clock => "clock",
            Self::Contested => "contested",
            Self::Contradiction => "contradiction",
            Self::Invitation => "invitation",
            Self::Name => "name",
            Self::Joins => "joins",
            Self::Certificates => "certificates",
            Self::Engines => "engines",
            Self::Mirror => "mirror",
            Self::Consumers => "consumers",
            Self::Notify => "notify",
            Self::Vitals => "vitals",
            Self::Away => "away",
            Self::Resources => "resources",
            Self::Rollout => "rollout",
            Self::Backups => "backups",
        }
    }

    /// Returns the message for when the condition has ended.
    pub const fn resolved_message(self) -> &'static str {
        match self {
            Self::Copy => "no other host has this node's key any more",
            Self::Ended => "this node belongs to a cluster again",
            Self::Removal => "no removal by this node is waiting for confirmation any more",
            Self::Peers => "this node can reach the other members again",
            Self::Journal => "the journal is intact again",
            Self::Disk => "writing to the disk works again",
            Self::Store => "the settings are within their quota again",
            Self::Bulk => "large packets reach all responding members again",
            Self::Descriptors => "the agent has enough free file descriptors again",
            Self::Engines => "all guest engines of this node respond again",
            Self::Clock => "this node's clock agrees with the others' again",
            Self::Contested => "all members accept this node again",
            Self::Contradiction => "all members that signed conflicting changes have been removed",
            Self::Invitation => "no member exceeds the use limit of an invitation any more",
            Self::Name => "the problem with this node's name is resolved",
            Self::Joins => "the problem with joining the cluster is resolved",
            Self::Certificates => "the certificates of this node no longer need attention",
            Self::Mirror => "programs on this node receive the settings again",
            Self::Consumers => "all settings are applied on this node again",
            Self::Notify => "notifications are delivered from this node again",
            Self::Vitals => "all members report their status to this node again",
            Self::Away => "no offline member prevents the cleanup of deleted settings any more",
            Self::Resources => "all resources of this node are within their limits again",
            Self::Rollout => "this node no longer reports a failed rollout",
            Self::Backups => "scheduled backups no longer fail on this node",
        }
    }

    /// Returns whether the notice is logged as an error rather than a warning, because data or the
    /// node itself is at risk.
    pub const fn is_critical(self) -> bool {
        matches!(self, Self::Copy | Self::Journal | Self::Disk)
    }
}

impl fmt::Display for NoticeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An active notice of a node, as shared with the other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "MemberNotice")]
pub struct SharedNotice {
    /// The kind of notice. A newer version may report kinds that this one does not know.
    pub kind: String,
    /// The message, as written by that node.
    pub message: String,
}

impl SharedNotice {
    /// Creates a notice, truncating the message to the shared length limit.
    pub fn new(kind: NoticeKind, message: &str) -> Self {
        Self {
            kind: kind.as_str().to_owned(),
            message: truncate_to_shared_limit(message).to_owned(),
        }
    }

    /// Encodes notices for transmission, dropping the last ones until the result fits in `len_max`.
    /// Returns `None` if none is left.
    pub fn encode_list(notices: &[Self], len_max: usize) -> Option<String> {
        let mut notices = &notices[..notices.len().min(SHARED_NOTICES_MAX)];
        while !notices.is_empty() {
            let text = serde_json::to_string(notices).expect("texts can be written");
            if text.len() <= len_max {
                return Some(text);
            }
            notices = &notices[..notices.len() - 1];
        }
        None
    }

    /// Decodes the output of [`SharedNotice::encode_list`] from an untrusted source. Invalid input yields no
    /// notices, and control characters are removed.
    pub fn decode_list(text: &str) -> Vec<Self> {
        let notices: Vec<Self> = serde_json::from_str(text).unwrap_or_default();
        let plain = |text: &str| {
            truncate_to_shared_limit(text).chars().filter(|c| !c.is_control()).collect()
        };
        let notices = notices.iter().take(SHARED_NOTICES_MAX);
        notices.map(|t| Self { kind: plain(&t.kind), message: plain(&t.message) }).collect()
    }
}

fn truncate_to_shared_limit(text: &str) -> &str {
    let ends = text.char_indices().map(|(at, c)| at + c.len_utf8());
    &text[..ends.take_while(|end| *end <= SHARED_MESSAGE_BYTES_MAX).last().unwrap_or(0)]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn kinds_have_unique_names_and_are_sorted() {
        let names: BTreeSet<_> = NoticeKind::ALL.iter().map(|kind| kind.as_str()).collect();
        assert_eq!(names.len(), NoticeKind::ALL.len());
        assert!(NoticeKind::ALL.is_sorted());
    }

    #[test]
    fn shared_notices_round_trip_within_the_limit() {
        let notice = |n: usize| SharedNotice::new(NoticeKind::Disk, &"\"".repeat(n));
        assert_eq!(
            SharedNotice::decode_list(&SharedNotice::encode_list(&[notice(3)], 100).unwrap()),
            [notice(3)]
        );
        let many = vec![notice(1000); 20];
        let text = SharedNotice::encode_list(&many, 2000).unwrap();
        assert!(text.len() <= 2000);
        assert_eq!(
            SharedNotice::decode_list(&text).len(),
            2,
            "two of 640 bytes and their names fit"
        );
        assert_eq!(
            (SharedNotice::encode_list(&[], 100), SharedNotice::encode_list(&many, 10)),
            (None, None)
        );
    }

    #[test]
    fn message_is_truncated_and_stripped_of_controls() {
        let long = "ü".repeat(SHARED_MESSAGE_BYTES_MAX);
        assert_eq!(
            SharedNotice::new(NoticeKind::Clock, &long).message.len(),
            SHARED_MESSAGE_BYTES_MAX
        );
        let with_escapes = r#"[{"kind":"disk","message":"a\u001b[2Jb\n"}]"#;
        assert_eq!(SharedNotice::decode_list(with_escapes)[0].message, "a[2Jb");
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_text_does_not_panic(text in ".*") {
            let _ = SharedNotice::decode_list(&text);
        }
    }
}
