//! The released paths of items that have been renamed, each as `New as Old`.
//!
//! An alias must be in the same module as its item. So each module here re-exports all of its
//! counterpart in `modules`, and shadows it. See `docs/compatibility.md`.

#[doc(hidden)]
pub use self::{
    black_hole as bulk, helper as hands, leave_check as departure, log_throttle as repeats,
    node_meta as vitals, preauth as door, token_bucket as allowance,
};
pub use crate::modules::*;

/// Role-based access control (RBAC).
pub mod access {
    pub use crate::modules::access::*;
    #[doc(hidden)]
    pub use crate::modules::access::{
        AccessRestorePlan as Anew, AccountUpdate as Wish, AllowReason as Ground,
        AuditStamp as Touch, AuthMethod as Proof, CustomRole as OwnRole, DenyReason as Cause,
        LAST_USED_INTERVAL_MS as USE_TOLD_EVERY_MS, OriginalCaller as Asker,
        ParseVerbError as NoVerb, PasswordError as Weak, ResourcePath as Place,
        ResourcePathError as PlaceError, SESSION_LIFETIME_MAX as LASTS_MAX,
        TOTP_KEY_BYTES as CODE_KEY_BYTES, TooManyAttempts as TooMany, TotpKey as CodeKey,
        TotpState as Codes, VerbAction as Deed, VerifiedCode as ShownCode,
        is_allowed_everywhere as holds_everywhere,
    };
}

/// A node's advertised address: an IP address or a DNS name, with a port.
pub mod address {
    #[doc(hidden)]
    pub use crate::modules::address::deserialize_known_addresses as known;
    pub use crate::modules::address::*;
}

/// Admission of a node that presents Join Information (`crate::invitation`): the join protocol's
/// frames (`exchange`), request validation (`verdict`) and rejection reasons (`refusal`).
pub mod admission {
    #[doc(hidden)]
    pub use crate::invitation;
    pub use crate::modules::admission::*;

    /// Frames of the join protocol.
    pub mod exchange {
        pub use crate::modules::admission::exchange::*;
        #[doc(hidden)]
        pub use crate::modules::admission::exchange::{
            InviteUsageRequest as UsesQuestion, InviteUsageResponse as UsesAnswer,
            join_batch_delay as wait_for_joiners,
        };
    }

    /// Reasons for rejecting a join, each with a machine-readable code and a hint for the operator.
    pub mod refusal {
        #[doc(hidden)]
        pub use crate::modules::admission::refusal::RefusalFallback as Told;
        pub use crate::modules::admission::refusal::*;
    }

    /// The join request, and its validation by the *seed*: the existing member that the joining node
    /// contacts.
    pub mod verdict {
        pub use crate::modules::admission::verdict::*;
        #[doc(hidden)]
        pub use crate::modules::admission::verdict::{
            JoinValidator as Judge, ValidatedJoin as Judged, check_uses_left as uses_left,
            validate_join as judge,
        };
    }
}

/// The agent's HTTP API: one type per operation, shared by the server and its clients.
pub mod api {
    #[doc(hidden)]
    pub use self::{
        apply_status as effects, audit as deeds, commit_confirm as trial, rollback as going_back,
    };
    pub use crate::modules::api::*;
    #[doc(hidden)]
    pub use crate::modules::api::{
        FiniteResponse as Ends, HumanDuration as HowLong, JsonResponse as Whole,
        ParamLocation as Place, READ_TIMEOUT as LOOKING_MAX, WRITE_TIMEOUT as WRITING_MAX,
        to_nfc as composed,
    };

    /// Access control operations: users, groups, roles, grants, tokens and sessions.
    pub mod access {
        pub use crate::modules::api::access::*;
        #[doc(hidden)]
        pub use crate::modules::api::access::{
            CallerInfo as Myself, HeldPrivilege as Held, SetTotp as SetCodes,
            TotpStatus as CodesOfUser,
        };
    }

    /// Apply status: whether a settings document has taken effect on each node.
    pub mod apply_status {
        pub use crate::modules::api::apply_status::*;
        #[doc(hidden)]
        pub use crate::modules::api::apply_status::{
            ListApplyStatus as ListEffects, NodeApplyStatus as Effect,
        };
    }

    /// The per-node audit log: lists and reverts the changes that one node has signed.
    pub mod audit {
        pub use crate::modules::api::audit::*;
        #[doc(hidden)]
        pub use crate::modules::api::audit::{
            AuditEntry as Deed, AuditEntryKind as DeedKind, ListAuditEntries as ListDeeds,
            NodeRevertOutcome as TakenBack, RevertNodeChanges as RevertDeeds,
            RevertedDocument as DocumentBack,
        };
    }

    /// Backup and restore: saves a node's copy of the cluster state to one file, and creates a new
    /// cluster from such a file.
    pub mod backup {
        #[doc(hidden)]
        pub use crate::modules::api::backup::RestoredIdentity as BroughtBack;
        pub use crate::modules::api::backup::*;
    }

    /// Certificate operations: ACME accounts, plugins, orders and the internal CA.
    pub mod certs {
        #[doc(hidden)]
        pub use crate::modules::api::certs::CA_TIMEOUT as CA_PATIENCE;
        pub use crate::modules::api::certs::*;
    }

    /// Confirmed commit for settings: trial changes are reverted automatically unless they are
    /// confirmed.
    pub mod commit_confirm {
        #[doc(hidden)]
        pub use crate::modules::api::commit_confirm::UnconfirmedChange as Tried;
        pub use crate::modules::api::commit_confirm::*;
    }

    /// Event and change streams.
    pub mod events {
        #[doc(hidden)]
        pub use crate::modules::api::events::StreamEntry as Told;
        pub use crate::modules::api::events::*;
    }

    /// Guest operations: queries, power actions, tags and node maintenance.
    pub mod guests {
        #[doc(hidden)]
        pub use crate::modules::api::guests::PowerRequirement as Need;
        pub use crate::modules::api::guests::*;
    }

    /// Links: the addresses of this node, and the addresses at which it reaches other members.
    pub mod links {
        #[doc(hidden)]
        pub use crate::modules::api::links::RequestedLink as LinkWish;
        pub use crate::modules::api::links::*;
    }

    /// Operations on this node: its status, and creating, joining and leaving a cluster.
    pub mod node {
        pub use crate::modules::api::node::*;
        #[doc(hidden)]
        pub use crate::modules::api::node::{ReconnectOutcome as Met, UnreachedSeed as Missed};
    }

    /// Point-in-time rollback of the settings, and signature verification of their history.
    pub mod rollback {
        #[doc(hidden)]
        pub use crate::modules::api::rollback::RollbackOutcome as WentBack;
        pub use crate::modules::api::rollback::*;
    }

    /// Exposed secrets, which must be rotated.
    pub mod secrets {
        #[doc(hidden)]
        pub use crate::modules::api::secrets::USER_PATH_PREFIX as OF_USERS;
        pub use crate::modules::api::secrets::*;
    }

    /// Settings operations.
    pub mod settings {
        #[doc(hidden)]
        pub use crate::modules::api::settings::SettingsUsage as Room;
        pub use crate::modules::api::settings::*;
    }

    /// Normalizes user-supplied text: byte order marks, foreign line endings, comment lines and
    /// invisible characters.
    pub mod text {
        pub use crate::modules::api::text::*;
        #[doc(hidden)]
        pub use crate::modules::api::text::{
            decode_text as decoded, is_blank_or_comment as says_nothing,
            join_wrapped_token as one_word, strip_bom as without_mark,
        };
    }

    /// Lossless parsing of JSON values: input is accepted exactly or rejected, never altered.
    pub mod values {
        pub use crate::modules::api::values::*;
        #[doc(hidden)]
        pub use crate::modules::api::values::{
            CliValueError as TypedError, JsonInputError as SentError, LossyNumber as Altered,
            find_lossy_number as altered, parse_cli_value as typed, parse_json_strict as sent,
        };
    }
}

/// MTU black-hole detection: finds out whether large packets reach a responsive peer.
pub mod black_hole {
    pub use crate::modules::black_hole::*;
    #[doc(hidden)]
    pub use crate::modules::black_hole::{
        BlackHoleDetector as Watch, BlackHoleProbes as Trials, UnackedPeriod as Wait,
    };
}

/// Certificate management: which node needs a certificate and when, which node orders it, and how
/// orders are scheduled at the CA.
pub mod certs {
    pub use crate::modules::certs::*;
    #[doc(hidden)]
    pub use crate::modules::certs::{
        CaRequestKind as Errand, CertCase as Case, FailedAttempt as Trouble, NextAction as Duty,
        OrderBlocker as Hold, OrderBlockers as Holds, QueuedOrder as Turn, RateLimitUsage as Spent,
    };

    /// ACME challenge responses (RFC 8555, section 8), and the messages by which members ask each other
    /// to serve and check them.
    pub mod challenge {
        pub use crate::modules::certs::challenge::*;
        #[doc(hidden)]
        pub use crate::modules::certs::challenge::{
            ChallengeObservation as Sighting, ChallengeRequest as Question,
        };
    }
}

/// The binary encoding of everything that is signed, stored and sent: MessagePack maps with named
/// fields.
pub mod codec {
    #[doc(hidden)]
    pub use crate::modules::codec::encodes_to as is_form_of;
    pub use crate::modules::codec::*;
}

/// Guests: the VMs and containers on the nodes, across all engines.
pub mod guests {
    pub use crate::modules::guests::*;
    #[doc(hidden)]
    pub use crate::modules::guests::{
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
    pub use crate::modules::helper::*;
    #[doc(hidden)]
    pub use crate::modules::helper::{
        HelperResponse as Answer, HostConfigKind as Followed,
        RESPONSE_BYTES_MAX as ANSWER_BYTES_MAX,
    };
}

/// Node keys and Ed25519 signatures (RFC 8032).
pub mod identity {
    #[doc(hidden)]
    pub use crate::modules::identity::SignatureError as BadSignature;
    pub use crate::modules::identity::*;
}

/// Detects that this node itself is isolated when most other members stop responding at once.
pub mod isolation {
    pub use crate::modules::isolation::*;
    #[doc(hidden)]
    pub use crate::modules::isolation::{
        Connectivity as Sight, NetworkCard as Card, RECONNECT_HINT as MEET,
    };
}

/// Data-loss check before a node leaves: finds changes that no other node has stored.
pub mod leave_check {
    #[doc(hidden)]
    pub use crate::modules::leave_check::DataLossReason as Lacking;
    pub use crate::modules::leave_check::*;
}

/// Links: a node's addresses, and the order in which other nodes try them.
pub mod links {
    pub use crate::modules::links::*;
    #[doc(hidden)]
    pub use crate::modules::links::{
        FlapDamper as Steadiness, LinkAddress as Place, is_dialable as leads_to_a_host,
        move_to_front as promoted, validate_and_sort as in_order,
    };
}

/// The failure detector: tracks which members of the roster are alive.
pub mod liveness {
    pub use crate::modules::liveness::*;
    #[doc(hidden)]
    pub use crate::modules::liveness::{
        LivenessError as Refused, MemberStatus as Standing, ProbeAttempts as Tried,
        RecoveryKind as Return, StateReason as Why,
    };
}

/// Log throttling: a repeating line is logged at once, and then with a count at growing intervals.
pub mod log_throttle {
    pub use crate::modules::log_throttle::*;
    #[doc(hidden)]
    pub use crate::modules::log_throttle::{
        LogThrottle as Repeats, RepeatSchedule as Again, SuppressedCount as Repeated,
    };
}

/// Connection policy of the mesh.
pub mod mesh {
    pub use crate::modules::mesh::*;
    #[doc(hidden)]
    pub use crate::modules::mesh::{
        AckCheck as Look, AckOutcome as Finding, AdaptiveTimeout as Patience,
        ConnectionRank as Standing, DialDelay as Held, ExistingConnection as Present,
        PathAction as Want, RosterAddrs as Places, UPGRADE_DELAY_MAX as BETTERMENT_WAIT_MAX,
        permits_per_dial as places_of_a_dial,
    };
}

/// Node metadata: the current state that each node gossips about itself, such as its version, load
/// and replica digest.
pub mod node_meta {
    pub use crate::modules::node_meta::*;
    #[doc(hidden)]
    pub use crate::modules::node_meta::{
        ChangeCount as Held, InvalidMessage as Unfit, MetaExchangeOutcome as Heard,
        NodeMeta as Vitals, NodeMetaTable as Book, RECORD_BYTES_MAX as WORD_BYTES_MAX,
        RETENTION as KEPT,
    };
}

/// Notices: conditions that need an operator, such as a full disk, a skewed clock or an isolated
/// host.
pub mod notice {
    pub use crate::modules::notice::*;
    #[doc(hidden)]
    pub use crate::modules::notice::{
        ActiveNotices as Board, NoticeReport as Said, NoticeText as State,
        SHARED_MESSAGE_BYTES_MAX as TOLD_MESSAGE_MAX, SHARED_NOTICES_MAX as TOLD_MAX,
        SharedNotice as Told,
    };
}

/// Notifications: which events go to which targets, and which node sends them.
pub mod notify {
    pub use crate::modules::notify::*;
    #[doc(hidden)]
    pub use crate::modules::notify::{
        Deduplicator as Witness, NotificationMessage as Letter, rank_senders as ranked,
    };
}

/// The overlay network: chooses the *active view*, the members that a node stays connected to.
pub mod overlay {
    pub use crate::modules::overlay::*;
    #[doc(hidden)]
    pub use crate::modules::overlay::{
        ACTIVE_VIEW_MAX as KEPT_MAX, ACTIVE_VIEW_MIN as KEPT_MIN, ActiveView as Kept,
        IDLE_TIMEOUT as IDLE, OpenConnection as Held, RingIndex as Seat,
    };
}

/// Pre-authentication limits, with capacity reserved for members and for new sources.
pub mod preauth {
    pub use crate::modules::preauth::*;
    #[doc(hidden)]
    pub use crate::modules::preauth::{
        AcquiredSlot as Taken, HandshakeLimiter as Handshakes, PreauthPool as Among,
        PreauthSlots as Places,
    };
}

/// The replicated settings store: a CRDT of documents that any node can write and on which all
/// nodes converge.
pub mod replica {
    #[doc(hidden)]
    pub use self::{
        gc_watermark as floor, pipeline as desk, quota as room, sync_trigger as occasions,
    };
    pub use crate::modules::replica::*;
    #[doc(hidden)]
    pub use crate::modules::replica::{
        ActiveTrial as Tried, AuditScope as Deeds, ConflictSide as Side, DIFF_BUCKETS as PARTS,
        EVICTIONS_MAX as FORGOTTEN_MAX, EditOutcome as Written, GcAck as Consent,
        GcCertificate as Agreed, GcProposal as Cut, GcRejection as Objection, GcWatermark as Floor,
        PendingConfirm as Trial, QuotaExceeded as Full, QuotaUsage as Room,
        ReplicaSnapshot as Holdings, Resync as Return, SignatureCache as Checked,
        SignedHead as Tally, TrialMode as Trials, UndoPlan as Undoing, UnverifiedHeader as Glance,
        VersionVector as Vector, take_one_commit as for_one_commit, to_nfc as composed,
    };

    /// A change: one signed write to one document, and the unit of storage, replication and history.
    pub mod change {
        pub use crate::modules::replica::change::*;
        #[doc(hidden)]
        pub use crate::modules::replica::change::{
            PendingConfirm as Trial, RECORD_REFERENCES_MAX as RECORD_NAMED_MAX,
            REFERENCES_MAX as NAMED_MAX, SignatureCache as Checked, SignedHead as Tally,
            UnverifiedHeader as Glance,
        };
    }

    /// The document CRDT: a map of multi-value registers with a last-writer-wins view.
    pub mod document {
        pub use crate::modules::replica::document::*;
        #[doc(hidden)]
        pub use crate::modules::replica::document::{
            ActiveTrial as Tried, ConflictSide as Side, TrialMode as Trials, UndoPlan as Undoing,
        };
    }

    /// The garbage-collection watermark: changes that every member has stored.
    pub mod gc_watermark {
        pub use crate::modules::replica::gc_watermark::*;
        #[doc(hidden)]
        pub use crate::modules::replica::gc_watermark::{
            CERTIFICATE_BYTES_MAX as AGREED_BYTES_MAX, ClosedWriter as Closing, GcAck as Consent,
            GcCertificate as Agreed, GcProposal as Cut, GcVersion as FloorMark,
            GcWatermark as Floor, RECENT_ROUNDS_MAX as LATEST_MAX, TOMBSTONES_MAX as MARKERS_MAX,
            WATERMARK_BYTES_MAX as FLOOR_BYTES_MAX,
        };
    }

    /// Document paths and field names.
    pub mod path {
        #[doc(hidden)]
        pub use crate::modules::replica::path::to_nfc as composed;
        pub use crate::modules::replica::path::*;
    }

    /// The write pipeline: group commit for a replica.
    pub mod pipeline {
        pub use crate::modules::replica::pipeline::*;
        #[doc(hidden)]
        pub use crate::modules::replica::pipeline::{
            AcceptedWrite as Accepted, PipelineAction as Next, PostCommit as Speech,
            PushBatcher as Bundle, WritePipeline as Desk,
        };
    }

    /// Quotas: storage accounting, history eviction and the rejection of writes.
    pub mod quota {
        pub use crate::modules::replica::quota::*;
        #[doc(hidden)]
        pub use crate::modules::replica::quota::{
            EVICTIONS_MAX as FORGOTTEN_MAX, QuotaUsage as Room,
        };
    }

    /// The replication protocol: pushes of new changes, and anti-entropy sessions that repair whatever
    /// was missed.
    pub mod sync {
        pub use crate::modules::replica::sync::*;
        #[doc(hidden)]
        pub use crate::modules::replica::sync::{
            FRAGMENTS_MAX as PARTS_MAX, GcRequest as CutQuestion, GcResponse as CutAnswer,
            ProvenVector as Seen, SyncSummary as Have, push_targets as targets,
            verify_changes as verified, verify_changes_cached as verified_after,
            watermark_fragments as floor_parts,
        };
    }

    /// Anti-entropy scheduling.
    pub mod sync_trigger {
        pub use crate::modules::replica::sync_trigger::*;
        #[doc(hidden)]
        pub use crate::modules::replica::sync_trigger::{
            ConnectSyncTrigger as Meetings, DigestMismatches as Differences,
            PeerConnected as Meeting, SyncTarget as Partner,
        };
    }

    /// Version vectors (Parker et al., 1983): for each writer, the sequence number up to which its
    /// changes were seen.
    pub mod vector {
        #[doc(hidden)]
        pub use crate::modules::replica::vector::VersionVector as Vector;
        pub use crate::modules::replica::vector::*;
    }
}

/// The roster: cluster membership, derived from the replica's member records.
pub mod roster {
    pub use crate::modules::roster::*;
    #[doc(hidden)]
    pub use crate::modules::roster::{
        MembershipStamp as Ending, MembershipState as Standing, VIA_JOIN as JOIN_DOOR,
        departure_proof as ending_of, filter_departure_proof as endings_in,
        is_refutation as is_objection, is_same_name as one_name, refutation_of as objection_of,
        sealing_key_edit as publishing, unadmitted_signers as strangers,
    };
}

/// Sealing: encrypts a value bound to its location, and wraps the encryption key for individual
/// nodes.
pub mod sealing {
    #[doc(hidden)]
    pub use crate::modules::sealing::SecretLocation as Place;
    pub use crate::modules::sealing::*;
}

/// Secrets: values that are always stored encrypted ("sealed") and that only members can decrypt.
pub mod secrets {
    pub use crate::modules::secrets::*;
    #[doc(hidden)]
    pub use crate::modules::secrets::{
        DecryptError as Unopened, KeyWrapJob as Wrapping, SecretExposure as Exposed,
        exposed_secrets as exposed, has_secrets as are_used, missing_keys as missing,
        prepare_wrap_jobs as wrapping, repair_own_keys as mending,
    };
}

/// The settings schema: the sections, the fields of their documents, and the values that each field
/// accepts.
pub mod settings {
    pub use crate::modules::settings::*;
    #[doc(hidden)]
    pub use crate::modules::settings::{
        Violation as Fault, ViolationKind as Wrong, applies_to_node as is_for,
        custom_violations as own_faults, deserialize_document as typed,
        display_value as for_readers, effective_fields as for_programs,
        effective_fields_for_node as for_node, is_violation_list_complete as are_all,
        last_valid_state as in_force, map_node_refs as renamed, new_violations as hardened,
        schema_violations as schema_faults, section_violations as faults,
        validate_by_custom_schema as by_own_schema,
    };
}

/// Clock skew detection: compares this node's wall clock with those of its peers.
pub mod skew {
    pub use crate::modules::skew::*;
    #[doc(hidden)]
    pub use crate::modules::skew::{ClockOffset as Off, could_be_network_delay as may_have_waited};
}

/// Normalizes user-supplied text: byte order marks, foreign line endings, comment lines and
/// invisible characters.
pub mod text {
    pub use crate::modules::text::*;
    #[doc(hidden)]
    pub use crate::modules::text::{
        decode_text as decoded, is_blank_or_comment as says_nothing,
        join_wrapped_token as one_word, strip_bom as without_mark,
    };
}

/// The current time as passed to the sans-IO core, and the hybrid logical clock (HLC) that
/// timestamps changes.
pub mod time {
    #[doc(hidden)]
    pub use crate::modules::time::HumanDuration as HowLong;
    pub use crate::modules::time::*;
}

/// Token-bucket rate limiting (compare RFC 2697, section 3).
pub mod token_bucket {
    pub use crate::modules::token_bucket::*;
    #[doc(hidden)]
    pub use crate::modules::token_bucket::{RateLimit as Allowance, TokenBucket as Bucket};
}

/// Lossless parsing of JSON values: input is accepted exactly or rejected, never altered.
pub mod values {
    pub use crate::modules::values::*;
    #[doc(hidden)]
    pub use crate::modules::values::{
        CliValueError as TypedError, JsonInputError as SentError, LossyNumber as Altered,
        find_lossy_number as altered, parse_cli_value as typed, parse_json_strict as sent,
    };
}

/// The QUIC wire protocol shared by all modules: protocol negotiation, the hello exchange, stream
/// kinds, and close and reset codes.
pub mod wire {
    pub use crate::modules::wire::*;
    #[doc(hidden)]
    pub use crate::modules::wire::{
        BootId as Start, DuplicateIdentityProof as TwinWord, HelloResponse as Answer,
        RELAY_PACKET_BYTES_MAX as DETOUR_PACKET_BYTES_MAX, RelayMessage as Detour,
        encode_proof as proof, truncate_message as cut,
    };
}
