//! The released paths of items that have been renamed, each as `New as Old`.
//!
//! An alias must be in the same module as its item. So each module here re-exports all of its
//! counterpart in `modules`, and shadows it. See `docs/compatibility.md`.

#[doc(hidden)]
pub use self::{egress as outside, helper as hands, log_throttle as repeats};
#[doc(hidden)]
pub use crate::modules::peer_auth as door;
pub use crate::modules::*;

/// Authentication and authorization of requests to this node.
pub mod access {
    pub use crate::modules::access::*;
    #[doc(hidden)]
    pub use crate::modules::access::{
        ClientInfo as Visitor, IssuedTicket as SignedIn, LINK_LIFETIME as LINK_LASTS,
        RequestContext as Asking, SessionRecord as Seen, SignInError as NotSignedIn,
        TicketCaller as Recognised, UnauthenticatedReason as Stranger,
    };
}

/// An ACME client (RFC 8555) with renewal information (RFC 9773).
pub mod acme {
    pub use crate::modules::acme::*;
    #[doc(hidden)]
    pub use crate::modules::acme::{ExternalAccountBinding as Binding, OfferedChallenge as Offer};
}

/// The join protocol.
pub mod admission {
    #[doc(hidden)]
    pub use self::last_membership as past;
    pub use crate::modules::admission::*;
    #[doc(hidden)]
    pub use crate::modules::admission::{
        AdmissionTransport as Surroundings, PendingAdmissions as Pending,
        serve_invite_usage_query as answer,
    };

    /// The joiner's side of the join protocol.
    pub mod join {
        #[doc(hidden)]
        pub use crate::modules::admission::join::SeedDialError as NotDialled;
        pub use crate::modules::admission::join::*;
    }

    /// Records how this node's last membership ended, for nodes that still consider it a member.
    pub mod last_membership {
        #[doc(hidden)]
        pub use crate::modules::admission::last_membership::LastMembership as Past;
        pub use crate::modules::admission::last_membership::*;
    }

    /// Progress reporting for a running join.
    pub mod steps {
        pub use crate::modules::admission::steps::*;
        #[doc(hidden)]
        pub use crate::modules::admission::steps::{
            JoinProgress as Steps, JoinProgressGuard as OnTheWay,
        };
    }
}

/// The handlers of the API operations, independent of the transport.
pub mod api {
    pub use crate::modules::api::*;
    #[doc(hidden)]
    pub use crate::modules::api::{
        ApiResult as Answer, ChangeWatcher as News, FeedEvent as Happening,
        FileDownload as FileSent, ItemStream as Items, Lazy as Due, MetricsSnapshot as Figures,
        NotReadyError as Unready, ReplyShape as Form, StreamLimits as End, StreamStep as Step,
        VisibilityFilter as Sight, WebStatus as WebStanding, authorize as admit,
        authorize_operation as admit_operation, backup_error as not_read,
        inspect_backup as look_at_kept, node_error as not_turned, query_backup as ask_kept,
    };
}

/// Applies the settings to this host and its programs.
pub mod apply {
    pub use crate::modules::apply::*;
    #[doc(hidden)]
    pub use crate::modules::apply::{
        MetricsSource as Meter, MirrorCounts as Counts, render_main as render_here,
    };
}

/// Reads a backup without an agent: its contents, and the parts that a new cluster can import.
pub mod backup {
    pub use crate::modules::backup::*;
    #[doc(hidden)]
    pub use crate::modules::backup::{BackupReadError as Unreadable, ClusterRestorePlan as Anew};
}

/// This node's certificates: those that the settings request, and the one for its web UI.
pub mod certs {
    pub use crate::modules::certs::*;
    #[doc(hidden)]
    pub use crate::modules::certs::{
        ActiveCertificate as Current, CertContext as Office, KeyAndChain as Pair,
        OrderError as Unsettled,
    };
}

/// The command-line interface: parses arguments, calls the agent and prints the result.
pub mod cli {
    pub use crate::modules::cli::*;
    #[doc(hidden)]
    pub use crate::modules::cli::{
        CliError as Stop, HelperArgs as HandsArgs, confirm_identity_restore as confirm_return,
        handle_shell_completion as answer_shell, print_identity_restore as show_return,
        print_quick_start as show_way_in,
    };
}

/// `crate::daemon` is not a re-export, so it imports these itself.
pub(crate) mod daemon {
    #[doc(hidden)]
    pub use crate::daemon::{
        AssembledAgent as Assembled, HostEnv as Ground, restore_identity as bring_back,
    };

    #[doc(hidden)]
    pub mod again {
        pub use crate::daemon::reexec::*;
        #[doc(hidden)]
        pub use crate::daemon::reexec::{
            read_token_from_stdin as token_on_stdin, reexec_command as again,
            reexec_command_with_file as again_with, reexec_with_token as with_token,
        };
    }
}

/// Outbound clients for external servers: CAs, notification targets and metric servers.
pub mod egress {
    #[doc(hidden)]
    pub use crate::modules::egress::Egress as Outside;
    pub use crate::modules::egress::*;
}

/// Drivers for the engines that run guests on this host: discovery, listing, event watching and
/// power actions.
pub mod engines {
    pub use crate::modules::engines::*;
    #[doc(hidden)]
    pub use crate::modules::engines::{
        EngineError as Trouble, EnginePaths as Places, EngineSite as Site,
        count_running_by_cgroups as running_by_groups, discover_engines as find,
    };
}

/// This node's event feed.
pub mod feed {
    pub use crate::modules::feed::*;
    #[doc(hidden)]
    pub use crate::modules::feed::{
        FeedEntry as Numbered, FeedEvent as Happening, FeedItem as Held, FeedMessage as Next,
        FeedSubscription as Following, InvalidCursorError as NoPlace,
    };
}

/// This node's guests, and its view of the guests on other nodes.
pub mod guests {
    pub use crate::modules::guests::*;
    #[doc(hidden)]
    pub use crate::modules::guests::{NodeGuests as Seen, PowerRequest as Wish};
}

/// The privileged helper, which does what only root can do on this host (privilege separation).
pub mod helper {
    pub use crate::modules::helper::*;
    #[doc(hidden)]
    pub use crate::modules::helper::{
        EngineReports as Reports, HelperClient as Hands, probe_main as probe_here,
    };
}

/// Access to the host: its clock, identity, configuration, log and network interfaces.
pub mod host {
    pub use crate::modules::host::*;

    /// The agent's layered configuration: defaults, then the file, the environment and the flags.
    pub mod config {
        #[doc(hidden)]
        pub use crate::modules::host::config::ConfigEntry as Shown;
        pub use crate::modules::host::config::*;
    }

    /// This node's links: the addresses that it advertises to other nodes.
    pub mod links {
        pub use crate::modules::host::links::*;
        #[doc(hidden)]
        pub use crate::modules::host::links::{
            LinkInputs as Wishes, NetworkStateFn as NetworkLook,
            warn_unresolved_names as warn_of_names,
        };
    }

    /// Logging to stderr, formatted for a terminal or for the systemd journal.
    pub mod log {
        #[doc(hidden)]
        pub use crate::modules::host::log::log_fatal as last_words;
        pub use crate::modules::host::log::*;
    }
}

/// The HTTP front end of an `Agent`.
pub mod http {
    #[doc(hidden)]
    pub use crate::modules::http::with_security_layers as guarded;
    pub use crate::modules::http::*;
}

/// Rate limiting of log lines that a peer could trigger indefinitely.
pub mod log_throttle {
    #[doc(hidden)]
    pub use crate::modules::log_throttle::KeyedLogThrottle as Lines;
    pub use crate::modules::log_throttle::*;
}

/// The tasks of a cluster member, from its join or startup until it leaves or is removed.
pub mod membership {
    #[doc(hidden)]
    pub use self::{clock_skew as timekeeping, node_meta as vitals};
    pub use crate::modules::membership::*;
    #[doc(hidden)]
    pub use crate::modules::membership::{
        EventSink as Chronicle, GcCoordinator as Forgetting, IsolationDetector as Horizon,
        LagTracker as Lagging, MembershipDeps as Parts, MembershipEnd as End,
        MembershipRejectionReason as Grounds, MembershipRejections as Objections,
        MembershipStartup as Opening, RejectionReport as Contested, RemovalNotifier as Calling,
        SharedReceiver as Lent, describe_black_hole as stalled,
        pending_removal_notice as asked_out,
    };

    /// Clock skew detection: compares this node's wall clock with its peers', and blocks writes if it
    /// is far off.
    pub mod clock_skew {
        #[doc(hidden)]
        pub use crate::modules::membership::clock_skew::ClockSkewStatus as ClockStanding;
        pub use crate::modules::membership::clock_skew::*;
    }

    /// The task that runs the failure detector.
    pub mod liveness {
        pub use crate::modules::membership::liveness::*;
        #[doc(hidden)]
        pub use crate::modules::membership::liveness::{
            MemberStatuses as Standings, ReceivedDatagram as Heard,
        };
    }

    /// Gossips node metadata: each node's signed record about itself.
    pub mod node_meta {
        #[doc(hidden)]
        pub use self::peer_subset as circle;
        pub use crate::modules::membership::node_meta::*;
        #[doc(hidden)]
        pub use crate::modules::membership::node_meta::{
            AllNodeMeta as AllVitals, NodeMetaEntry as Vital, NodeMetaHandle as VitalsHandle,
            NodeMetaTransport as Messages, ReceivedMessage as Received,
        };
        #[doc(hidden)]
        pub use peerage_proto::node_meta::MESSAGE_MAX;

        /// Samples this host's load and memory usage.
        pub mod host {
            pub use crate::modules::membership::node_meta::host::*;
            #[doc(hidden)]
            pub use crate::modules::membership::node_meta::host::{
                HostSampler as Look, publish_samples as tell_samples,
            };
        }

        /// Chooses the peer subset and the interval for metadata exchanges, to keep their cost bounded.
        pub mod peer_subset {
            #[doc(hidden)]
            pub use crate::modules::membership::node_meta::peer_subset::exchange_interval as pause;
            pub use crate::modules::membership::node_meta::peer_subset::*;
        }
    }
}

/// The QUIC mesh: authenticated connections to the cluster's members over one UDP port.
pub mod mesh {
    pub use crate::modules::mesh::*;
    #[doc(hidden)]
    pub use crate::modules::mesh::{
        ClosedGate as Closed, PendingJoin as JoinDoor, PerPeerLimits as Shares,
        RosterAddrs as Places, RpcError as AskError, small_mtu_hint as too_narrow,
        small_mtu_problem as narrowness, write_response as write_answer,
    };
}

/// This node's lifecycle: standalone or a member of one cluster, and the transitions between the
/// two.
pub mod node {
    pub use crate::modules::node::*;
    #[doc(hidden)]
    pub use crate::modules::node::{
        DUPLICATE_IDENTITY_HINT as TWIN_HINT, IdentityResetOutcome as Renewed,
        IdentityRestore as Returned, KeyLocation as KeyPlace, LeaveOutcome as Farewell,
        NodeDeps as NodeParts, ReconnectError as MeetError, RestoredCluster as Refounded,
        SeedReconnectResult as Meeting, repair_data_dir as mend,
        restore_identity_offline as return_stopped,
    };
}

/// The replica task and replication between nodes.
pub mod replica {
    pub use crate::modules::replica::*;
    #[doc(hidden)]
    pub use crate::modules::replica::{
        AcknowledgedWrite as Acknowledged, ClosedGuard as Closed, TransactionError as Untransacted,
    };

    /// Tracks which nodes have stored a change, for callers that wait for replication (`--wait`).
    pub mod receipts {
        #[doc(hidden)]
        pub use crate::modules::replica::receipts::PendingReceipts as Expected;
        pub use crate::modules::replica::receipts::*;
    }

    /// Replication: pushes new changes immediately, merges pushes from peers, and runs the anti-entropy
    /// sessions that repair what pushes missed.
    pub mod sync {
        pub use crate::modules::replica::sync::*;
        #[doc(hidden)]
        pub use crate::modules::replica::sync::{handle_push as take_push, run_session as session};
    }
}

/// A caching resolver for the host names in node addresses.
pub mod resolver {
    pub use crate::modules::resolver::*;
    #[doc(hidden)]
    pub use crate::modules::resolver::{
        LookupFuture as Looking, LookupResult as Found, UnresolvedNameError as Unresolved,
    };
}

/// Durable storage, from which an agent recovers its in-memory state after a restart.
pub mod store {
    pub use crate::modules::store::*;
    #[doc(hidden)]
    pub use crate::modules::store::{
        ArchivedNodeData as SetAside, BackupReadError as Unreadable, DataDir as Home,
        NodeInfoFile as About, RecoveredCluster as Trace, RecoveredState as Image,
        backup_upload_dir as received,
    };
}

// The paths of release a154ff7 whose modules have moved.

#[doc(hidden)]
pub use self::{
    admission::{join as joining, last_membership as past},
    host::{clock, config, links, log, machine},
    membership::{clock_skew as timekeeping, liveness, node_meta as vitals},
    peer_auth::{gate, seed, unattended},
    replica::{receipts, sync},
};

#[doc(hidden)]
pub mod events {
    pub use crate::modules::feed::{Feed, FeedEntry as Numbered};
}

#[doc(hidden)]
pub mod happening {
    pub use crate::modules::feed::{FeedEvent as Happening, reason};
}
