//! The stable items of `peerage-cluster`.

/// Admission of a node that presents Join Information (`crate::invitation`): the join protocol's
/// frames (`exchange`), request validation (`verdict`) and rejection reasons (`refusal`).
pub mod admission {
    #[doc(hidden)]
    pub use crate::invitation;

    /// The preconditions for admitting a node, in the order in which they are checked.
    pub mod check {
        pub use peerage_cluster::admission::check::Check;
    }

    /// Frames of the join protocol.
    pub mod exchange {
        pub use peerage_cluster::admission::exchange::{
            InviteUsageRequest, InviteUsageResponse, JoinerFrame, LISTED_MAX, MemberFrame,
            join_batch_delay,
        };

        #[doc(hidden)]
        pub use peerage_cluster::admission::exchange::{
            InviteUsageRequest as UsesQuestion, InviteUsageResponse as UsesAnswer,
            join_batch_delay as wait_for_joiners,
        };
    }

    /// Reasons for rejecting a join, each with a machine-readable code and a hint for the operator.
    pub mod refusal {
        pub use peerage_cluster::admission::refusal::{Refusal, RefusalFallback};

        #[doc(hidden)]
        pub use peerage_cluster::admission::refusal::RefusalFallback as Told;
    }

    /// The join request, and its validation by the *seed*: the existing member that the joining
    /// node contacts.
    pub mod verdict {
        pub use peerage_cluster::admission::verdict::{
            Binding, CLOCK_SKEW_MAX, JoinRequest, JoinValidator, REQUEST_BYTES_MAX, ValidatedJoin,
            check_uses_left, prove, validate_join,
        };

        #[doc(hidden)]
        pub use peerage_cluster::admission::verdict::{
            JoinValidator as Judge, ValidatedJoin as Judged, check_uses_left as uses_left,
            validate_join as judge,
        };
    }
}

/// MTU black-hole detection: finds out whether large packets reach a responsive peer.
pub mod black_hole {
    pub use peerage_cluster::black_hole::{
        BlackHoleDetector, BlackHoleProbes, LARGE_BYTES, UnackedPeriod,
    };

    #[doc(hidden)]
    pub use peerage_cluster::black_hole::{
        BlackHoleDetector as Watch, BlackHoleProbes as Trials, UnackedPeriod as Wait,
    };
}

/// Join Information: the join token that an operator pastes.
pub mod invitation {
    pub use peerage_cluster::invitation::{
        Invitation, JoinInformation, Progress, SEEDS_MAX, Secret, Seed, TERMS_BYTES_MAX, Terms,
        TokenError, progress,
    };
}

/// Data-loss check before a node leaves: finds changes that no other node has stored.
pub mod leave_check {
    pub use peerage_cluster::leave_check::{DataLossReason, Loss};

    #[doc(hidden)]
    pub use peerage_cluster::leave_check::DataLossReason as Lacking;
}

/// Connection policy of the mesh.
pub mod mesh {
    pub use peerage_cluster::mesh::{
        AckCheck, AckOutcome, AdaptiveTimeout, Attempts, BACKOFF_MAX, BACKOFF_MIN, Condition,
        ConnectionRank, Counts, DIAL_TIMEOUT, DialDelay, ExistingConnection, Failure, Path,
        PathAction, Precedence, RosterAddrs, Routes, UPGRADE_DELAY_MAX, permits_per_dial,
    };

    #[doc(hidden)]
    pub use peerage_cluster::mesh::{
        AckCheck as Look, AckOutcome as Finding, AdaptiveTimeout as Patience,
        ConnectionRank as Standing, DialDelay as Held, ExistingConnection as Present,
        PathAction as Want, RosterAddrs as Places, UPGRADE_DELAY_MAX as BETTERMENT_WAIT_MAX,
        permits_per_dial as places_of_a_dial,
    };
}

/// Pre-authentication limits, with capacity reserved for members and for new sources.
pub mod preauth {
    pub use peerage_cluster::preauth::{
        AcquiredSlot, FIRST_IN_ALL, FIRST_PER_SOURCE, HandshakeLimiter, IN_ALL, OPEN_CROWDED,
        OPEN_EACH_MAX, OPEN_FOR_FIRST, OPEN_MAX, OPEN_OF_MEMBERS_MAX, PER_SOURCE, PreauthPool,
        PreauthSlots, SOURCES_MAX, Source,
    };

    #[doc(hidden)]
    pub use peerage_cluster::preauth::{
        AcquiredSlot as Taken, HandshakeLimiter as Handshakes, PreauthPool as Among,
        PreauthSlots as Places,
    };
}

/// The roster: cluster membership, derived from the replica's member records.
pub mod roster {
    pub use peerage_cluster::roster::{
        ADDRESSES_MAX, ALONE_MAX, DATACENTER_NAME_CHARS_MAX, HostKey, InviteRecord, Member,
        MembershipStamp, MembershipState, NODE_NAME_BYTES_MAX, NameError, NodeName, Removal,
        ResolveError, Roster, RosterEvent, SEEN_MAX, USED_MAX, Unaccepted, VIA_JOIN,
        admission_chain, admissions_by, datacenter_name, datacenter_path, departure_proof,
        filter_departure_proof, invite_path, is_admission, is_refutation, is_same_name,
        member_path, refutation_of, sealing_key_edit, unadmitted_signers,
    };

    #[doc(hidden)]
    pub use peerage_cluster::roster::{
        MembershipStamp as Ending, MembershipState as Standing, VIA_JOIN as JOIN_DOOR,
        departure_proof as ending_of, filter_departure_proof as endings_in,
        is_refutation as is_objection, is_same_name as one_name, refutation_of as objection_of,
        sealing_key_edit as publishing, unadmitted_signers as strangers,
    };
}

/// Secrets: values that are always stored encrypted ("sealed") and that only members can decrypt.
pub mod secrets {
    pub use peerage_cluster::secrets::{
        DecryptError, Epochs, KeyWrapJob, Sealer, SecretExposure, Wrap, exposed_secrets,
        has_secrets, is_epoch, missing_keys, prepare_wrap_jobs, repair_own_keys,
    };

    #[doc(hidden)]
    pub use peerage_cluster::secrets::{
        DecryptError as Unopened, KeyWrapJob as Wrapping, SecretExposure as Exposed,
        exposed_secrets as exposed, has_secrets as are_used, missing_keys as missing,
        prepare_wrap_jobs as wrapping, repair_own_keys as mending,
    };
}

/// The QUIC wire protocol shared by all modules: protocol negotiation, the hello exchange, stream
/// kinds, and close and reset codes.
pub mod wire {
    pub use peerage_cluster::wire::{
        ALPN_JOIN, ALPN_MEMBER, BootId, ClockReading, CloseCode, DIGEST_BYTES_MAX,
        DuplicateIdentityProof, HELLO_BYTES_MAX, Hello, HelloResponse, MACHINE_BYTES_MAX,
        MESSAGE_BYTES_MAX, NAME_BYTES_MAX, PROOF_BYTES_MAX, RELAY_PACKET_BYTES_MAX, Refusal,
        RefusalCode, RelayMessage, StreamCode, StreamKind, VERSION_BYTES_MAX, WIRE_VERSION,
        WIRE_VERSION_OLDEST, encode_proof, truncate_message,
    };

    #[doc(hidden)]
    pub use peerage_cluster::wire::{
        BootId as Start, DuplicateIdentityProof as TwinWord, HelloResponse as Answer,
        RELAY_PACKET_BYTES_MAX as DETOUR_PACKET_BYTES_MAX, RelayMessage as Detour,
        encode_proof as proof, truncate_message as cut,
    };
}
