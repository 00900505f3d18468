//! The topics of notices. Each has its own slot, so that one problem never hides another.

/// The topics of notices, most severe first. Their string forms are part of the wire format and of
/// `--json` output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NoticeTopic {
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
    /// The owner record of a VM names another node, or cannot be updated.
    VmOwner,
    /// Failover is disarmed, or cannot protect, restart or take over a VM.
    Failover,
    /// The migration of a VM is in doubt, so the VM may run nowhere.
    Migration,
    /// A guest engine on this node hangs or returns errors.
    Engines,
    /// Interrupted work on a VM or an image cannot be finished or undone.
    VmRecovery,
    /// A VM is not in its wanted state, lacks a disk, or conflicts with another VM.
    VmHealth,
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
    /// A scheduled backup of the cluster failed.
    Backups,
    /// The backup of a VM has failed or is overdue.
    VmBackups,
    /// A backup job cannot run on this node.
    BackupJobs,
    /// A VM has dropped out of its backup job.
    BackupCoverage,
    /// A replica is late, or the copies of a guest have diverged.
    Replication,
    /// The firewall of this node's guests is not in force.
    Firewall,
    /// A guest of this node has the VMID of another.
    Vmids,
    /// The Proxmox API is turned on, and this node cannot serve it.
    ProxmoxApi,
    /// A guest of this node breaks an affinity rule.
    Affinity,
}

impl NoticeTopic {
    /// All topics, most severe first.
    pub const ALL: &[Self] = &[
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
        Self::VmOwner,
        Self::Failover,
        Self::Migration,
        Self::Engines,
        Self::VmRecovery,
        Self::VmHealth,
        Self::Mirror,
        Self::Consumers,
        Self::Notify,
        Self::Vitals,
        Self::Away,
        Self::Resources,
        Self::Rollout,
        Self::Backups,
        Self::VmBackups,
        Self::BackupJobs,
        Self::BackupCoverage,
        Self::Replication,
        Self::Firewall,
        Self::Vmids,
        Self::ProxmoxApi,
        Self::Affinity,
    ];

    /// Looks up a topic by its name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|topic| topic.as_str() == name)
    }

    /// Returns the `kind` in events, matchers, metrics and JSON. It is the topic's name, except for
    /// three topics that share the kind of another.
    pub const fn kind(self) -> &'static str {
        match self {
            Self::Migration | Self::VmRecovery => Self::Engines.as_str(),
            Self::VmBackups => Self::Backups.as_str(),
            _ => self.as_str(),
        }
    }

    /// Returns each [kind](Self::kind) once.
    pub fn kinds() -> impl Iterator<Item = &'static str> {
        Self::ALL.iter().filter(|topic| topic.kind() == topic.as_str()).map(|topic| topic.kind())
    }

    /// Returns the machine-readable name.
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
            Self::VmOwner => "vm-owner",
            Self::Failover => "failover",
            Self::Migration => "migration",
            Self::Engines => "engines",
            Self::VmRecovery => "vm-recovery",
            Self::VmHealth => "vm-health",
            Self::Mirror => "mirror",
            Self::Consumers => "consumers",
            Self::Notify => "notify",
            Self::Vitals => "vitals",
            Self::Away => "away",
            Self::Resources => "resources",
            Self::Rollout => "rollout",
            Self::Backups => "backups",
            Self::VmBackups => "vm-backups",
            Self::BackupJobs => "backup-jobs",
            Self::BackupCoverage => "backup-coverage",
            Self::Replication => "replication",
            Self::Firewall => "firewall",
            Self::Vmids => "vmids",
            Self::ProxmoxApi => "proxmox-api",
            Self::Affinity => "affinity",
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
            Self::VmOwner => "the owner records agree with the VMs of this node again",
            Self::Failover => "failover no longer needs attention on this node",
            Self::Migration => "no migration of a VM is in doubt on this node any more",
            Self::VmRecovery => "the interrupted work on VMs and images is finished or undone",
            Self::VmHealth => "no VM of this node has a known problem any more",
            Self::VmBackups => "no backup of a VM is failing or overdue on this node any more",
            Self::BackupJobs => "all backup jobs can run on this node again",
            Self::BackupCoverage => "no VM of this node is missing from its backup job any more",
            Self::Replication => "no replica needs attention on this node any more",
            Self::Firewall => "the firewall of this node's guests is in force again",
            Self::Vmids => "no guest of this node has the VMID of another any more",
            Self::ProxmoxApi => "the problem with the port of the Proxmox API is resolved",
            Self::Affinity => "no guest of this node breaks an affinity rule any more",
        }
    }

    /// Returns whether the notice is logged as an error rather than a warning, because data or the
    /// node itself is at risk.
    pub const fn is_critical(self) -> bool {
        matches!(self, Self::Copy | Self::Journal | Self::Disk)
    }
}
