//! The released kinds of notices, as a frozen view of the topics. See `docs/compatibility.md`.

use std::fmt;

use super::topic::NoticeTopic;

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
        self.to_topic().as_str()
    }

    /// Returns the message for when the condition has ended.
    pub const fn resolved_message(self) -> &'static str {
        self.to_topic().resolved_message()
    }

    /// Returns whether the notice is logged as an error rather than a warning.
    pub const fn is_critical(self) -> bool {
        self.to_topic().is_critical()
    }

    const fn to_topic(self) -> NoticeTopic {
        match self {
            Self::Copy => NoticeTopic::Copy,
            Self::Ended => NoticeTopic::Ended,
            Self::Removal => NoticeTopic::Removal,
            Self::Peers => NoticeTopic::Peers,
            Self::Journal => NoticeTopic::Journal,
            Self::Disk => NoticeTopic::Disk,
            Self::Store => NoticeTopic::Store,
            Self::Bulk => NoticeTopic::Bulk,
            Self::Descriptors => NoticeTopic::Descriptors,
            Self::Clock => NoticeTopic::Clock,
            Self::Contested => NoticeTopic::Contested,
            Self::Contradiction => NoticeTopic::Contradiction,
            Self::Invitation => NoticeTopic::Invitation,
            Self::Name => NoticeTopic::Name,
            Self::Joins => NoticeTopic::Joins,
            Self::Certificates => NoticeTopic::Certificates,
            Self::Engines => NoticeTopic::Engines,
            Self::Mirror => NoticeTopic::Mirror,
            Self::Consumers => NoticeTopic::Consumers,
            Self::Notify => NoticeTopic::Notify,
            Self::Vitals => NoticeTopic::Vitals,
            Self::Away => NoticeTopic::Away,
            Self::Resources => NoticeTopic::Resources,
            Self::Rollout => NoticeTopic::Rollout,
            Self::Backups => NoticeTopic::Backups,
        }
    }

    /// Returns the topics that are reported under this kind.
    #[doc(hidden)]
    pub fn topics(self) -> Vec<NoticeTopic> {
        NoticeTopic::ALL.iter().copied().filter(|topic| topic.kind() == self.as_str()).collect()
    }
}

impl From<NoticeKind> for NoticeTopic {
    fn from(kind: NoticeKind) -> Self {
        kind.to_topic()
    }
}

impl NoticeTopic {
    /// Returns the kind under which 0.3 reports this topic, unless the topic is newer.
    pub(crate) fn to_released(self) -> Option<NoticeKind> {
        NoticeKind::ALL.into_iter().find(|kind| kind.as_str() == self.kind())
    }
}

impl fmt::Display for NoticeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
