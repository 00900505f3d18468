//! The stable items of `peerage-api`.

/// The agent's HTTP API: one type per operation, shared by the server and its clients.
pub mod api {
    pub use crate::{text, values};
    pub use peerage_api::{
        ApiError, BODY_BYTES_MAX, ByteSize, ErrorCode, Exit, FiniteResponse, HumanDuration,
        IF_MATCH, Item, JsonResponse, Kind, LAST_EVENT_ID, Large, Listed, Method, Named, Operation,
        Outline, Output, ParamLocation, Part, READ_TIMEOUT, ROOT, Raw, SOCKET_PATH_BYTES_MAX,
        Shape, Since, Span, Streamed, WAIT_DEFAULT, WRITE_TIMEOUT, Wait, WaitOutcome, is_sealed,
        operations, to_nfc,
    };

    #[doc(hidden)]
    pub use self::{
        apply_status as effects, audit as deeds, commit_confirm as trial, rollback as going_back,
    };
    #[doc(hidden)]
    pub use peerage_api::{
        FiniteResponse as Ends, HumanDuration as HowLong, JsonResponse as Whole,
        ParamLocation as Place, READ_TIMEOUT as LOOKING_MAX, WRITE_TIMEOUT as WRITING_MAX,
        to_nfc as composed,
    };

    /// Access control operations: users, groups, roles, grants, tokens and sessions.
    pub mod access {
        pub use peerage_api::access::{
            AddGrant, AddGroup, AddRole, AddUser, CallerInfo, CanUser, ChangePassword, CreateToken,
            CreatedToken, EndSession, GetSelf, Gone, Grant, Group, HeldPrivilege, LinkMade,
            ListGrants, ListGroups, ListRoles, ListSessions, ListTokens, ListUsers, MakeLink,
            PasswordChanged, RemoveGrant, RemoveGroup, RemoveRole, RemoveUser, RevokeToken, Role,
            Session, SetGroup, SetPassword, SetRole, SetTotp, SetUser, SignOut, SignedOut, Token,
            TotpStatus, User, Verdict,
        };

        #[doc(hidden)]
        pub use peerage_api::access::{
            CallerInfo as Myself, HeldPrivilege as Held, SetTotp as SetCodes,
            TotpStatus as CodesOfUser,
        };
    }

    /// Bulk apply: writes the documents of a file in one commit.
    pub mod apply {
        pub use peerage_api::apply::{APPLY_BYTES_MAX, Applied, ApplyDocuments, PlannedChange};
    }

    /// Splits documents that are too large for one `ApplyDocuments` into parts that can be written
    /// one after the other.
    pub mod apply_parts {
        pub use peerage_api::apply_parts::split;
    }

    /// Apply status: whether a settings document has taken effect on each node.
    pub mod apply_status {
        pub use peerage_api::apply_status::{
            ListApplyStatus, NodeApplyStatus, TestTarget, Tested, Use,
        };

        #[doc(hidden)]
        pub use peerage_api::apply_status::{
            ListApplyStatus as ListEffects, NodeApplyStatus as Effect,
        };
    }

    /// Approval of the destinations that stored secrets are sent to.
    pub mod approvals {
        pub use peerage_api::approvals::{
            ApproveDestination, ListPendingApprovals, PendingApproval,
        };
    }

    /// The per-node audit log: lists and reverts the changes that one node has signed.
    pub mod audit {
        pub use peerage_api::audit::{
            AuditEntry, AuditEntryKind, ListAuditEntries, LostField, NodeRevertOutcome,
            RevertNodeChanges, RevertedDocument,
        };

        #[doc(hidden)]
        pub use peerage_api::audit::{
            AuditEntry as Deed, AuditEntryKind as DeedKind, ListAuditEntries as ListDeeds,
            NodeRevertOutcome as TakenBack, RevertNodeChanges as RevertDeeds,
            RevertedDocument as DocumentBack,
        };
    }

    /// Backup and restore: saves a node's copy of the cluster state to one file, and creates a new
    /// cluster from such a file.
    pub mod backup {
        pub use peerage_api::backup::{
            BackupContents, BackupSent, MakeBackup, MakeEncryptedBackup, PART_BYTES_MAX, Restore,
            Restored, RestoredIdentity, SendBackup,
        };

        #[doc(hidden)]
        pub use peerage_api::backup::RestoredIdentity as BroughtBack;
    }

    /// Scheduled, encrypted backups of the cluster's configuration.
    pub mod backup_schedule {
        pub use peerage_api::backup_schedule::{
            GetBackupSchedule, RemoveBackupSchedule, ScheduledBackups, SetBackupSchedule,
            StoredBackup,
        };
    }

    /// Certificate operations: ACME accounts, plugins, orders and the internal CA.
    pub mod certs {
        pub use peerage_api::certs::{
            API_URL, AccountState, AcmeAccount, AcmePlugin, AddAccount, CA_TIMEOUT, Ca, CaRoot,
            Cert, CertInstance, CertState, Cost, DIRECTORIES, DeactivateAccount, Deployment,
            DnsProvider, Dropped, Finding, GetAccount, GetCa, GetCert, ImportCert, InitCa, Leaf,
            Limit, ListAccounts, ListCerts, ListPlugins, OrderCert, PLUGINS, Plan, PlanCert,
            PluginTest, RemoveAccount, RemoveCert, RemovePlugin, RevocationReason, RevokeCert,
            RolloverAccount, RotateCa, SetCert, SetPlugin, Step, TestPlugin, UpdateAccount,
            check_provider_fields, is_provider_variable, open_directories,
        };

        #[doc(hidden)]
        pub use peerage_api::certs::CA_TIMEOUT as CA_PATIENCE;
    }

    /// Confirmed commit for settings: trial changes are reverted automatically unless they are
    /// confirmed.
    pub mod commit_confirm {
        pub use peerage_api::commit_confirm::{ConfirmTrial, UnconfirmedChange};

        #[doc(hidden)]
        pub use peerage_api::commit_confirm::UnconfirmedChange as Tried;
    }

    /// Descriptions and JSON Schemas of all API operations, for documentation and OpenAPI.
    pub mod description {
        pub use peerage_api::compat::{Description, Descriptions};
        pub use peerage_api::description::Field;
    }

    /// The checks that `peerage doctor` asks a node to run.
    pub mod doctor {
        pub use peerage_api::doctor::{CheckNode, Finding, Level};
    }

    /// The API's error type, with the HTTP status and exit code of each error.
    pub mod error {
        pub use peerage_api::error::{ApiError, ErrorCode, Exit};
    }

    /// Event and change streams.
    pub mod events {
        pub use peerage_api::events::{
            Event, FollowEvents, Gap, HEARTBEAT, StreamEntry, WatchSettings, WatchedChange,
        };

        #[doc(hidden)]
        pub use peerage_api::events::StreamEntry as Told;
    }

    #[doc(hidden)]
    pub mod formats {
        pub use peerage_api::formats::{
            DocumentFileFormat, parse_detecting_format, parse_toml_fields,
        };
    }

    /// Guest operations: queries, power actions, tags and node maintenance.
    pub mod guests {
        pub use peerage_api::guests::{
            Action, Branch, DrainNode, DrainReport, DrainStep, Engine, EngineStatus, GetGuest,
            GetTree, Guest, GuestChange, GuestDetail, GuestName, Health, Holder, Host, Kind,
            ListGuests, Maintenance, Manager, ManagerKind, Moment, Phase, PowerGuest,
            PowerRequirement, Powered, ResumeNode, Sample, State, StepOutcome, Summary, TagGuest,
            TagNode, Tagged, WatchGuests, WhoHas,
        };

        #[doc(hidden)]
        pub use peerage_api::guests::PowerRequirement as Need;
    }

    /// Invitations to the cluster, and the Join Information that carries them.
    pub mod invites {
        pub use peerage_api::invites::{
            CreateInvite, CreatedInvite, Inspect, Inspection, Invite, ListInvites, Progress,
            RevokeInvite, Seed, Uses, UsesError, progress,
        };
    }

    /// Links: the addresses of this node, and the addresses at which it reaches other members.
    pub mod links {
        pub use peerage_api::links::{
            ConfirmLinks, GetLinks, GetNodeLinks, Links, ListReach, OwnLink, PeerLinks, Reach,
            Reached, RequestedLink, ResetLinks, SetLinks,
        };

        #[doc(hidden)]
        pub use peerage_api::links::RequestedLink as LinkWish;
    }

    /// The logs of guests and agents.
    pub mod logs {
        pub use peerage_api::logs::{GetAgentLog, GetGuestLog, LINES_MAX, LogLine, LogPage};
    }

    /// Operations on cluster members.
    pub mod members {
        pub use peerage_api::members::{
            AcceptMember, Accepted, Lag, ListLag, ListMembers, Member, MemberState, RemoveMember,
            Removed, RenameMember, Renamed,
        };
    }

    /// Operations on this node: its status, and creating, joining and leaving a cluster.
    pub mod node {
        pub use peerage_api::node::{
            CheckJoin, ClockStatus, Create, CreateDataCenter, Created, Departure, GetStatus,
            IdentityReset, Join, JoinCheck, JoinChecks, JoinStep, Joined, Leave, Meet,
            MemberCounts, Node, Notice, ReconnectOutcome, RenameDataCenter, RenamedDataCenter,
            ResetIdentity, SettingsSummary, Status, Traffic, UnreachedSeed, Web,
        };

        #[doc(hidden)]
        pub use peerage_api::node::{ReconnectOutcome as Met, UnreachedSeed as Missed};
    }

    /// The agent's OpenAPI 3.1 document, served at `GET /api/v1/openapi.json`.
    pub mod openapi {
        pub use peerage_api::openapi::{OPENAPI, document};
    }

    /// The resources of nodes, and their history.
    pub mod resources {
        pub use peerage_api::resources::{
            Disk, DiskReport, FileSystem, GetClusterHistory, GetGuestHistory, GetHost,
            GetNodeHistory, GetStorageHistory, Health, Host, ListUsage, NodeUsage, Pool, Range,
            System, UsageHistory,
        };
    }

    /// Point-in-time rollback of the settings, and signature verification of their history.
    pub mod rollback {
        pub use peerage_api::rollback::{
            RevertSettings, RollbackOutcome, Verified, VerifyHistory, WrongChange,
        };

        #[doc(hidden)]
        pub use peerage_api::rollback::RollbackOutcome as WentBack;
    }

    /// Rollouts: a command that runs on one node at a time.
    pub mod rollout {
        pub use peerage_api::rollout::{
            CancelRollout, ContinueRollout, GetRollout, PauseRollout, RolloutState, RolloutStatus,
            RolloutStep, StartRollout, StepPhase,
        };
    }

    /// Exposes the settings schema of `peerage_model::settings` through the API.
    pub mod schema {
        pub use peerage_api::schema::{
            FieldInfo, ListSections, SectionInfo, TypeInfo, is_text_field, sections_help,
        };
    }

    /// Exposed secrets, which must be rotated.
    pub mod secrets {
        pub use peerage_api::secrets::{
            BACKUP_SCHEDULE_PATH, ExposedSecret, ListExposed, USER_PATH_PREFIX,
        };

        #[doc(hidden)]
        pub use peerage_api::secrets::USER_PATH_PREFIX as OF_USERS;
    }

    /// A summary of where the documents of one section are in effect.
    pub mod section_status {
        pub use peerage_api::section_status::{
            DocumentOnNode, DocumentState, DocumentStatus, ListSectionStatus,
        };
    }

    /// Settings operations.
    pub mod settings {
        pub use peerage_api::settings::{
            CompactSettings, Compacted, Conflict, Document, Edit, FieldMeta, Fields, GetDocument,
            GetHistory, HistoryEntry, ListConflicts, ListDocuments, LosingEdit, RemoveDocument,
            Revert, SetFields, SettingsUsage, SettleConflict, StampedDocument, UnconfirmedChange,
            WriteOutcome, WrittenChange,
        };

        #[doc(hidden)]
        pub use peerage_api::settings::SettingsUsage as Room;
    }

    /// The start of a time range, given as a duration ago or as a timestamp.
    pub mod since {
        pub use peerage_api::since::{Since, SinceError};
    }

    /// Human-readable durations: `90s`, `15m`, `24h`, `7d`, `1h30m`, `500ms`.
    pub mod span {
        pub use peerage_api::span::{Span, SpanError};
    }

    /// The state and usage of each storage on each node.
    pub mod storage {
        pub use peerage_api::storage::{ListStorage, StorageOnNode, StorageState, StorageStatus};
    }

    /// Selectors that choose nodes or guests for a list or command, such as `tag:prod
    /// state:running`.
    pub mod target {
        pub use peerage_api::target::{Key, Subject, Target};
    }

    /// The task log: who did what on which node, and with which result.
    pub mod tasks {
        pub use peerage_api::tasks::{
            GetTask, ListTasks, MissingNode, Task, TaskPage, TaskRecord, TaskStatus,
        };
    }

    /// The pending package updates of the nodes.
    pub mod updates {
        pub use peerage_api::updates::{
            GetUpdates, ListUpdates, NODES_TIMEOUT, NodeUpdates, PackageUpdate,
        };
    }

    /// Write concern: how many nodes a write waits for, and how many it reached.
    pub mod wait {
        pub use peerage_api::wait::{Wait, WaitError, WaitOutcome};
    }
}
