//! The stable items of `peerage-base`, `peerage-store`, `peerage-mesh`, `peerage-host`,
//! `peerage-engines` and `peerage-helper`.

/// Drivers for the engines that run guests on this host: discovery, listing, event watching and
/// power actions.
pub mod engines {
    pub use peerage_engines::{
        EngineError, EnginePaths, EngineSite, Neighbours, Usage, count_running_by_cgroups,
        discover_engines, network_of, own_macs, power, read_guest_log, read_journal, unit_exists,
        usage_of, watch,
    };

    #[doc(hidden)]
    pub use peerage_engines::{
        EngineError as Trouble, EnginePaths as Places, EngineSite as Site,
        count_running_by_cgroups as running_by_groups, discover_engines as find,
    };
}

/// The privileged helper, which does what only root can do on this host (privilege separation).
pub mod helper {
    pub use peerage_helper::{
        AllowlistEditor, AllowlistError, Capability, CapabilityStatus, EngineReports, FILE,
        HOST_TASK, HelperClient, JOB, Options, PROBE, RESTORE_NETWORK, host_task_main, job_main,
        probe_main, restore_network_main, serve,
    };

    #[doc(hidden)]
    pub use peerage_helper::{
        EngineReports as Reports, HelperClient as Hands, probe_main as probe_here,
    };

    /// Finds the host's disks and file systems, and checks the health of disks and ZFS pools.
    pub mod disks {
        pub use peerage_helper::disks::{file_system_usage, physical_disks};
    }
}

/// Access to the host: its clock, identity, configuration, log and network interfaces.
pub mod host {
    /// The time source of the sans-IO core.
    pub mod clock {
        pub use peerage_host::clock::{Clock, rfc3339};
    }

    /// The agent's layered configuration: defaults, then the file, the environment and the flags.
    pub mod config {
        pub use peerage_host::config::{
            Config, ConfigEntry, ConfigError, Environment, FILE, FLAGS, Flags, JoinSource,
            KEY_ALIASES, Listen, MirrorConfig, SOCKET, WebConfig, WebListen, client_socket,
            host_name,
        };

        #[doc(hidden)]
        pub use peerage_host::config::ConfigEntry as Shown;
    }

    /// This node's links: the addresses that it advertises to other nodes.
    pub mod links {
        pub use peerage_host::links::{
            HostAddress, LinkInputs, LinksError, LinksHandle, META_LINKS, NetworkStateFn, Origin,
            OwnLink, OwnLinks, default_route_addresses, host_addresses, host_network,
            warn_unresolved_names,
        };

        #[doc(hidden)]
        pub use peerage_host::links::{
            LinkInputs as Wishes, NetworkStateFn as NetworkLook,
            warn_unresolved_names as warn_of_names,
        };
    }

    /// Logging to stderr, formatted for a terminal or for the systemd journal.
    pub mod log {
        pub use peerage_host::log::{
            Filter, FilterError, begin, check_filter, log_fatal, recent_lines, to_journal,
        };

        #[doc(hidden)]
        pub use peerage_host::log::log_fatal as last_words;
    }

    /// A machine fingerprint, used to distinguish a cloned disk from a restarted host.
    pub mod machine {
        pub use peerage_host::machine::machine;
    }
}

/// Rate limiting of log lines that a peer could trigger indefinitely.
pub mod log_throttle {
    pub use peerage_base::log_throttle::KeyedLogThrottle;

    #[doc(hidden)]
    pub use peerage_base::log_throttle::KeyedLogThrottle as Lines;
}

/// The QUIC mesh: authenticated connections to the cluster's members over one UDP port.
pub mod mesh {
    pub use peerage_mesh::{
        Addresses, Bind, ClosedGate, Datagram, DialError, DisconnectReason, Event, Frame,
        FrameError, Gate, IDLE_TIMEOUT, IncomingJoin, Mesh, Message, OUTBOX_BYTES_MAX, Path,
        PeerStatus, PendingJoin, PerPeerLimits, QuicRuntime, Refusals, RosterAddrs, Router,
        RpcError, Session, Totals, Underlay, Verdict, joining_binding, read_frame, small_mtu_hint,
        small_mtu_problem, write_frame, write_response,
    };

    #[doc(hidden)]
    pub use peerage_mesh::{
        ClosedGate as Closed, PendingJoin as JoinDoor, PerPeerLimits as Shares,
        RosterAddrs as Places, RpcError as AskError, small_mtu_hint as too_narrow,
        small_mtu_problem as narrowness, write_response as write_answer,
    };
}

/// A caching resolver for the host names in node addresses.
pub mod resolver {
    pub use peerage_base::resolver::{
        Lookup, LookupFuture, LookupResult, Resolver, UnresolvedNameError,
    };

    #[doc(hidden)]
    pub use peerage_base::resolver::{
        LookupFuture as Looking, LookupResult as Found, UnresolvedNameError as Unresolved,
    };

    peerage_base::if_test_util! {
        /// An in-memory DNS zone for tests.
        pub mod testing {
            pub use peerage_base::resolver::testing::Zone;
        }
    }
}

/// Durable storage, from which an agent recovers its in-memory state after a restart.
pub mod store {
    pub use peerage_store::{
        ArchivedNodeData, BACKUPS_MAX, Backup, BackupReadError, Damage, DataDir, Disk, DiskOwner,
        Failure, Folder, GROUP_BYTES_MAX, Health, Journal, Label, META_NAME_BYTES_MAX, MemoryDisk,
        NewKey, NodeInfoFile, RecoveredCluster, RecoveredState, Report, Store, StoreError,
        VALUE_BYTES_MAX, Write, backup_upload_dir, forget_received, keep_received, receive,
        strip_received,
    };

    #[doc(hidden)]
    pub use peerage_store::{
        ArchivedNodeData as SetAside, BackupReadError as Unreadable, DataDir as Home,
        NodeInfoFile as About, RecoveredCluster as Trace, RecoveredState as Image,
        backup_upload_dir as received,
    };

    peerage_store::if_test_util! {
        /// Locates the records in a journal file, for tests that damage them.
        pub mod testing {
            pub use peerage_store::testing::{RecordLayout, record_layouts};
        }
    }
}
