//! The stable items of `peerage-model`.

/// Role-based access control (RBAC).
pub mod access {
    pub use peerage_model::access::compat::{
        Area, BuiltIn, DenyReason, Right, Verb, VerbAction, decide, is_allowed_everywhere,
    };
    pub use peerage_model::access::{
        ACCESS_NAME_CHARS_MAX, Access, AccessRestorePlan, Account, AccountUpdate, AllowReason,
        ApiToken, Attempt, Attempts, AuditStamp, AuthMethod, BadName, Bearer, COMMENT_CHARS_MAX,
        COOKIE_NAME, CallHead, Caller, CustomRole, Decision, Forwarded, Grant, Grantee, Group,
        Groups, Host, IDLE_MAX, LAST_USED_INTERVAL_MS, Local, NESTING_MAX, Name, OriginalCaller,
        PASSWORD_CHARS_MAX, PASSWORD_CHARS_MIN, ParsePrivilegeError as ParseVerbError,
        PasswordError, Policy, PrivilegeSet as Verbs, Process, REASON_CHARS_MAX, RECOVERY_BYTES,
        RECOVERY_CODES, Rank, Refusal, Resource, ResourcePath, ResourcePathError, RoleRef,
        SCOPES_MAX, SESSION_LIFETIME_MAX, Scope, Subject, TOKEN_PREFIX, TOTP_KEY_BYTES, Ticket,
        TicketError, Times, Token, TokenError, TooManyAttempts, TotpKey, TotpState, User,
        VerifiedCode, access_name, check_password, is_recovery_code, recovery_code, same_name,
    };

    #[doc(hidden)]
    pub use peerage_model::access::compat::{
        DenyReason as Cause, VerbAction as Deed, is_allowed_everywhere as holds_everywhere,
    };
    #[doc(hidden)]
    pub use peerage_model::access::{
        AccessRestorePlan as Anew, AccountUpdate as Wish, AllowReason as Ground,
        AuditStamp as Touch, AuthMethod as Proof, CustomRole as OwnRole,
        LAST_USED_INTERVAL_MS as USE_TOLD_EVERY_MS, OriginalCaller as Asker,
        ParsePrivilegeError as NoVerb, PasswordError as Weak, ResourcePath as Place,
        ResourcePathError as PlaceError, SESSION_LIFETIME_MAX as LASTS_MAX,
        TOTP_KEY_BYTES as CODE_KEY_BYTES, TooManyAttempts as TooMany, TotpKey as CodeKey,
        TotpState as Codes, VerifiedCode as ShownCode,
    };
}

/// Approvals: a stored secret goes only to a destination that was approved by someone who may read
/// the secret, or who supplied it.
pub mod approval {
    pub use peerage_model::approval::{
        Author, DeniedError, Pending, Secret, UnapprovedError, approval_record_edits,
        approved_document_path, approved_secret_prefixes, check, export_approval_records,
        export_resealed_approval_records, is_approval_record, truncate_to_fit_commit,
    };
}

/// Certificate management: which node needs a certificate and when, which node orders it, and how
/// orders are scheduled at the CA.
pub mod certs {
    pub use peerage_model::certs::{
        ACCOUNTS, API_URL, AUTHORITY, Account, Authority, Bucket, CERTS, CaRequestKind, Caa,
        Catalog, CertCase, Challenge, Cost, DIRECTORIES, Deployed, DnsProvider, Entry,
        FailedAttempt, Files, Finding, Fleet, FollowCname, Issued, Issuer, Key, KeyType, Leaf,
        Limit, Limits, Material, Method, NextAction, Order, OrderBlocker, OrderBlockers, Outcome,
        PLUGINS, Pauses, Permit, Plan, Plugin, ProviderDataError, ProviderVariable, QueuedOrder,
        RateLimitUsage, Reason, Record, Revocation, SelfCheck, Setting, Shape, Slot, Source, Spec,
        Step, StoredCertificate, Window, check_ca_is_open, digest, open_directories,
        retry_delay_ms,
    };

    #[doc(hidden)]
    pub use peerage_model::certs::{
        CaRequestKind as Errand, CertCase as Case, FailedAttempt as Trouble, NextAction as Duty,
        OrderBlocker as Hold, OrderBlockers as Holds, QueuedOrder as Turn, RateLimitUsage as Spent,
    };

    /// ACME challenge responses (RFC 8555, section 8), and the messages by which members ask each
    /// other to serve and check them.
    pub mod challenge {
        pub use peerage_model::certs::challenge::{
            ChallengeObservation, ChallengeRequest, Claim, FINDINGS_MAX, NAMES_MAX, Reply,
            WELL_KNOWN, findings, is_token, key_authorization, txt_value,
        };

        #[doc(hidden)]
        pub use peerage_model::certs::challenge::{
            ChallengeObservation as Sighting, ChallengeRequest as Question,
        };
    }

    peerage_model::if_test_util! {
        /// A test fixture: a cluster with an ACME account, on one replica that all members share.
        pub mod testing {
            pub use peerage_model::certs::testing::{CertFixture, node};
        }
    }
}

/// Guests: the VMs and containers on the nodes, across all engines.
pub mod guests {
    pub use peerage_model::guests::{
        Action, DEADLINE, DEADLINE_MAX, Delta, Detail, DrainedGuest, Engine, GUESTS_MAX, Guest,
        GuestCollector, GuestKey, GuestRpcRequest, GuestRpcResponse, HISTORY_MAX, Health,
        HeldInventory, Inventory, InventoryPlacement, Kind, Labels, Load, Maintenance, Manager,
        ManagerKind, Moment, Network, Offer, PVE_CONTAINER_PAUSE_REFUSAL, Phase, Plan, PowerOrder,
        PowerOutcome, PowerRequirement, PveDetails, PveHosts, QUERY_FANOUT, REPLICA_COUNT, Report,
        SAMPLES_MAX, SignedInventory, Source, SourceStatus, State, Summary, TAGS_MAX, TagRules,
        Update, first_wait, hosts, mac, machine_id_hash, plan, replica_holders,
    };

    #[doc(hidden)]
    pub use peerage_model::guests::{
        DrainedGuest as Stopped, GuestCollector as Census, GuestRpcRequest as Question,
        GuestRpcResponse as Answer, HeldInventory as Holding, InventoryPlacement as Keeping,
        Labels as Marks, PowerOrder as Order, PowerOutcome as Taken, PowerRequirement as Need,
        QUERY_FANOUT as ASKED, REPLICA_COUNT as KEEPERS, SignedInventory as Signed,
        machine_id_hash as machine_mark, replica_holders as keepers,
    };
}

/// The protocol between the agent and its privileged helper: one JSON line in each direction per
/// connection.
pub mod helper {
    pub use peerage_model::helper::{
        BackupUpload, CertFiles, DnsChange, FileAttributes, FilesOutcome, FilesRequest,
        GeneratedFile, HelperResponse, HostConfigKind, HostRequest, HostResponse, Layout,
        MOUNT_SECONDS, MountUnit, NewFile, REPORT_BYTES_MAX, REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX,
        Request, Storage, Text, Usage, Volume, ceph_key, check_webroot_file,
    };

    #[doc(hidden)]
    pub use peerage_model::helper::{
        HelperResponse as Answer, HostConfigKind as Followed,
        RESPONSE_BYTES_MAX as ANSWER_BYTES_MAX,
    };
}

/// Encodes node metrics for metric servers: the Graphite plaintext protocol, the InfluxDB line
/// protocol, and OTLP over HTTP in JSON (OpenTelemetry Protocol 1.x, "JSON Protobuf Encoding").
pub mod metrics {
    pub use peerage_model::metrics::{Payload, Report, SECTION, Sample, Schedule, Target};
}

/// Node metadata: the current state that each node gossips about itself, such as its version, load
/// and replica digest.
pub mod node_meta {
    pub use peerage_model::node_meta::{
        ChangeCount, FACT_LEN_MAX, FACTS_MAX, InvalidMessage, MESSAGE_MAX, MetaExchangeOutcome,
        NodeMeta, NodeMetaTable, OBJECTORS_MAX, RECORD_BYTES_MAX, RETENTION, is_version_0_1,
    };

    #[doc(hidden)]
    pub use peerage_model::node_meta::{
        ChangeCount as Held, InvalidMessage as Unfit, MetaExchangeOutcome as Heard,
        NodeMeta as Vitals, NodeMetaTable as Book, RECORD_BYTES_MAX as WORD_BYTES_MAX,
        RETENTION as KEPT,
    };
}

/// Notifications: which events go to which targets, and which node sends them.
pub mod notify {
    pub use peerage_model::notify::{
        ChatTarget, Deduplicator, Dispatch, EVENT_KINDS, EventId, FailureKind, Gotify, Mail,
        Matcher, Notification, NotificationMessage, Outbox, Pause, SECTION, Security, Severity,
        Smtp, Step, Target, Webhook, is_expected_in_maintenance, rank_senders,
    };

    #[doc(hidden)]
    pub use peerage_model::notify::{
        Deduplicator as Witness, NotificationMessage as Letter, rank_senders as ranked,
    };
}

/// The settings schema: the sections, the fields of their documents, and the values that each field
/// accepts.
pub mod settings {
    #[allow(deprecated)]
    pub use peerage_model::settings::secrets_given;
    pub use peerage_model::settings::{
        Condition, FieldGroup, Fields, Form, Help, Kind, Reference, Rule, SCHEMA, SECTIONS,
        Section, TYPE, Type, Violation, ViolationKind, Widget, applies_to_node, custom_violations,
        deserialize_document, display_value, effective_fields, effective_fields_for_node,
        is_provider_variable, is_secret, is_tag, is_violation_list_complete, json_schema,
        last_valid_state, map_node_refs, may_hold_schema, new_violations, nodes, normalize_fields,
        references, schema_violations, schemas_above, section_violations,
        validate_by_custom_schema,
    };

    #[doc(hidden)]
    pub use peerage_model::settings::{
        Violation as Fault, ViolationKind as Wrong, applies_to_node as is_for,
        custom_violations as own_faults, deserialize_document as typed,
        display_value as for_readers, effective_fields as for_programs,
        effective_fields_for_node as for_node, is_violation_list_complete as are_all,
        last_valid_state as in_force, map_node_refs as renamed, new_violations as hardened,
        schema_violations as schema_faults, section_violations as faults,
        validate_by_custom_schema as by_own_schema,
    };
}

/// Finds what would keep a node from using a document that matches its schema.
pub mod validation {
    pub use peerage_model::validation::usability_problems;
}
