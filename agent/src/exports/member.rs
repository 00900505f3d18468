//! The stable items of `peerage-node`.

/// The join protocol.
pub mod admission {
    pub use peerage_node::admission::{
        AdmissionError, AdmissionTransport, Admitter, PendingAdmissions, Presence, Refusals,
        binding, refuse_as_standalone, serve_invite_usage_query,
    };

    #[doc(hidden)]
    pub use self::last_membership as past;
    #[doc(hidden)]
    pub use peerage_node::admission::{
        AdmissionTransport as Surroundings, PendingAdmissions as Pending,
        serve_invite_usage_query as answer,
    };

    /// The joiner's side of the join protocol.
    pub mod join {
        pub use peerage_node::admission::join::{
            Admission, Dialler, JoinError, Joiner, SeedDialError,
        };

        #[doc(hidden)]
        pub use peerage_node::admission::join::SeedDialError as NotDialled;
    }

    /// Records how this node's last membership ended, for nodes that still consider it a member.
    pub mod last_membership {
        pub use peerage_node::admission::last_membership::LastMembership;

        #[doc(hidden)]
        pub use peerage_node::admission::last_membership::LastMembership as Past;
    }

    /// Progress reporting for a running join.
    pub mod steps {
        pub use peerage_node::admission::steps::{JoinProgress, JoinProgressGuard, Step};

        #[doc(hidden)]
        pub use peerage_node::admission::steps::{
            JoinProgress as Steps, JoinProgressGuard as OnTheWay,
        };
    }
}

/// Reads a backup without an agent: its contents, and the parts that a new cluster can import.
pub mod backup {
    pub use peerage_node::backup::{Backup, BackupError, BackupReadError, ClusterRestorePlan};

    #[doc(hidden)]
    pub use peerage_node::backup::{BackupReadError as Unreadable, ClusterRestorePlan as Anew};
}

/// This node's event feed.
pub mod feed {
    pub use peerage_node::feed::{
        Feed, FeedEntry, FeedEvent, FeedItem, FeedMessage, FeedSubscription, InvalidCursorError,
        LAZY_BYTES_MAX, reason,
    };

    #[doc(hidden)]
    pub use peerage_node::feed::{
        FeedEntry as Numbered, FeedEvent as Happening, FeedItem as Held, FeedMessage as Next,
        FeedSubscription as Following, InvalidCursorError as NoPlace,
    };
}

/// The tasks of a cluster member, from its join or startup until it leaves or is removed.
pub mod membership {
    pub use peerage_node::membership::{
        EventSink, GcCoordinator, Inbound, IsolationDetector, LagTracker, Members, Membership,
        MembershipDeps, MembershipEnd, MembershipRejectionReason, MembershipRejections,
        MembershipStartup, RejectionReport, RemovalNotifier, Sessions, SharedReceiver,
        describe_black_hole, name_clash, pending_removal_notice,
    };

    #[doc(hidden)]
    pub use self::{clock_skew as timekeeping, node_meta as vitals};
    #[doc(hidden)]
    pub use peerage_node::membership::{
        EventSink as Chronicle, GcCoordinator as Forgetting, IsolationDetector as Horizon,
        LagTracker as Lagging, MembershipDeps as Parts, MembershipEnd as End,
        MembershipRejectionReason as Grounds, MembershipRejections as Objections,
        MembershipStartup as Opening, RejectionReport as Contested, RemovalNotifier as Calling,
        SharedReceiver as Lent, describe_black_hole as stalled,
        pending_removal_notice as asked_out,
    };

    /// Clock skew detection: compares this node's wall clock with its peers', and blocks writes if
    /// it is far off.
    pub mod clock_skew {
        pub use peerage_node::membership::clock_skew::{
            CLOCK_HINT, ClockSkewStatus, member_warning,
        };

        #[doc(hidden)]
        pub use peerage_node::membership::clock_skew::ClockSkewStatus as ClockStanding;
    }

    /// The task that runs the failure detector.
    pub mod liveness {
        pub use peerage_node::membership::liveness::{
            Datagrams, INBOX_LEN, LivenessHandle, MemberStatuses, ReceivedDatagram,
        };

        #[doc(hidden)]
        pub use peerage_node::membership::liveness::{
            MemberStatuses as Standings, ReceivedDatagram as Heard,
        };
    }

    /// Gossips node metadata: each node's signed record about itself.
    pub mod node_meta {
        pub use peerage_node::membership::node_meta::{
            AllNodeMeta, INBOX_LEN, NodeMetaEntry, NodeMetaHandle, NodeMetaTransport,
            ReceivedMessage,
        };

        #[doc(hidden)]
        pub use self::peer_subset as circle;
        #[doc(hidden)]
        pub use peerage_node::membership::node_meta::{
            AllNodeMeta as AllVitals, NodeMetaEntry as Vital, NodeMetaHandle as VitalsHandle,
            NodeMetaTransport as Messages, ReceivedMessage as Received,
        };
        #[doc(hidden)]
        pub use peerage_proto::node_meta::MESSAGE_MAX;

        /// Samples this host's load and memory usage.
        pub mod host {
            pub use peerage_node::membership::node_meta::host::{
                HostSampler, SAMPLE_EVERY, Sample, publish_samples, read_arc_statistics,
            };

            #[doc(hidden)]
            pub use peerage_node::membership::node_meta::host::{
                HostSampler as Look, publish_samples as tell_samples,
            };
        }

        /// Chooses the peer subset and the interval for metadata exchanges, to keep their cost
        /// bounded.
        pub mod peer_subset {
            pub use peerage_node::membership::node_meta::peer_subset::{
                CIRCLE_MAX, exchange_interval,
            };

            #[doc(hidden)]
            pub use peerage_node::membership::node_meta::peer_subset::exchange_interval as pause;
        }
    }
}

/// This node's lifecycle: standalone or a member of one cluster, and the transitions between the
/// two.
pub mod node {
    pub use peerage_node::node::{
        CheckJoin, DUPLICATE_IDENTITY_HINT, IdentityResetOutcome, IdentityRestore, KeyLocation,
        LeaveOutcome, META_BOOT, META_PORT, NAMELESS_HINT, Node, NodeDeps, NodeError, Notice,
        OwnName, ReconnectError, RestoredCluster, SeedReconnectResult, repair_data_dir,
        reset_stopped, restore_identity_offline,
    };

    #[doc(hidden)]
    pub use peerage_node::node::{
        DUPLICATE_IDENTITY_HINT as TWIN_HINT, IdentityResetOutcome as Renewed,
        IdentityRestore as Returned, KeyLocation as KeyPlace, LeaveOutcome as Farewell,
        NodeDeps as NodeParts, ReconnectError as MeetError, RestoredCluster as Refounded,
        SeedReconnectResult as Meeting, repair_data_dir as mend,
        restore_identity_offline as return_stopped,
    };
}

/// Notices: active alerts about this node that need an operator, such as a full disk, clock skew or
/// loss of connectivity.
pub mod notices {
    pub use peerage_node::notices::{Notices, watch_descriptors, watch_disk};

    peerage_node::if_test_util! {
        /// Test fixtures for notices.
        pub mod testing {
            pub use peerage_node::notices::testing::{emitted_events, notices};
        }
    }
}

/// Authentication and authorization of joiners and members, and the membership proofs that they
/// exchange.
pub mod peer_auth {
    /// Authorizes peers in the hello exchange.
    pub mod gate {
        pub use peerage_node::peer_auth::gate::NodeGate;
    }

    /// Serves connections from nodes that want to join the cluster through this node (their seed),
    /// and implements the admission transport on the mesh.
    pub mod seed {
        pub use peerage_node::peer_auth::seed::serve_joiners;
    }

    /// Unattended joining at agent startup: `--join`, `--join-file`, `PEERAGE_JOIN`.
    pub mod unattended {
        pub use peerage_node::peer_auth::unattended::join;
    }
}

/// The replica task and replication between nodes.
pub mod replica {
    pub use peerage_node::replica::{
        AcknowledgedWrite, ClosedGuard, Disk, Edits, Outlet, Progress, ReplicaHandle, ReplicaTask,
        TransactionError, View, Views, WriteFailure,
    };

    #[doc(hidden)]
    pub use peerage_node::replica::{
        AcknowledgedWrite as Acknowledged, ClosedGuard as Closed, TransactionError as Untransacted,
    };

    /// Tracks which nodes have stored a change, for callers that wait for replication (`--wait`).
    pub mod receipts {
        pub use peerage_node::replica::receipts::{PendingReceipts, Receipts};

        #[doc(hidden)]
        pub use peerage_node::replica::receipts::PendingReceipts as Expected;
    }

    /// Replication: pushes new changes immediately, merges pushes from peers, and runs the anti-
    /// entropy sessions that repair what pushes missed.
    pub mod sync {
        pub use peerage_node::replica::sync::{
            Outbox, Pusher, SessionReport, SyncError, handle_push, run_session,
        };

        #[doc(hidden)]
        pub use peerage_node::replica::sync::{handle_push as take_push, run_session as session};
    }
}
