//! The stable items of `peerage-types`.

/// A node's advertised address: an IP address or a DNS name, with a port.
pub mod address {
    pub use peerage_types::address::{
        Address, AddressError, HOST_NAME_BYTES_MAX, Host, HostName, HostNameError, bracketed,
        deserialize_known_addresses,
    };

    #[doc(hidden)]
    pub use peerage_types::address::deserialize_known_addresses as known;
}

/// Exponential backoff with a cap.
pub mod backoff {
    pub use peerage_types::backoff::Backoff;
}

/// The binary encoding of everything that is signed, stored and sent: MessagePack maps with named
/// fields.
pub mod codec {
    pub use peerage_types::codec::{
        DecodeError, JSON_DEPTH_MAX, append, decode, encode, encodes_to, fits, json_bytes,
        json_depth,
    };

    #[doc(hidden)]
    pub use peerage_types::codec::encodes_to as is_form_of;

    peerage_types::if_test_util! {
        /// Golden files: samples of the wire format as the first version encoded it.
        pub mod golden {
            pub use peerage_types::codec::golden::{Sample, assert_golden};
        }
    }
}

/// SHA-256 (FIPS 180-4), which every node computes for every change.
pub mod hash {
    pub use peerage_types::hash::sha256;
}

/// Newtypes for byte-array IDs, so that one kind of ID cannot be passed as another.
pub mod id {
    pub use peerage_types::id::{
        DataCenterId, GrantId, GroupId, IdError, InviteId, NodeId, RoleId, SessionId, TokenId,
        UserId,
    };
}

/// Node keys and Ed25519 signatures (RFC 8032).
pub mod identity {
    pub use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN, SignatureError};

    #[doc(hidden)]
    pub use peerage_types::identity::SignatureError as BadSignature;
}

/// Links: a node's addresses, and the order in which other nodes try them.
pub mod links {
    pub use peerage_types::links::{
        ADDRESSES_MAX, FlapDamper, HOLD_MAX, HOLD_MIN, LINK_NAME_BYTES_MAX, Link, LinkAddress,
        LinkError, NAMES_MAX, Priority, best_of, canonical, is_dialable, is_reserved,
        move_to_front, validate_and_sort,
    };

    #[doc(hidden)]
    pub use peerage_types::links::{
        FlapDamper as Steadiness, LinkAddress as Place, is_dialable as leads_to_a_host,
        move_to_front as promoted, validate_and_sort as in_order,
    };
}

/// Log throttling: a repeating line is logged at once, and then with a count at growing intervals.
pub mod log_throttle {
    pub use peerage_types::log_throttle::{KEYS_MAX, LogThrottle, RepeatSchedule, SuppressedCount};

    #[doc(hidden)]
    pub use peerage_types::log_throttle::{
        LogThrottle as Repeats, RepeatSchedule as Again, SuppressedCount as Repeated,
    };
}

/// Notices: conditions that need an operator, such as a full disk, a skewed clock or an isolated
/// host.
pub mod notice {
    pub use peerage_types::notice::{
        ActiveNotices, Notice, NoticeKind, NoticeReport, NoticeText, SHARED_MESSAGE_BYTES_MAX,
        SHARED_NOTICES_MAX, SharedNotice,
    };

    #[doc(hidden)]
    pub use peerage_types::notice::{
        ActiveNotices as Board, NoticeReport as Said, NoticeText as State,
        SHARED_MESSAGE_BYTES_MAX as TOLD_MESSAGE_MAX, SHARED_NOTICES_MAX as TOLD_MAX,
        SharedNotice as Told,
    };
}

/// Sealing: encrypts a value bound to its location, and wraps the encryption key for individual
/// nodes.
pub mod sealing {
    pub use peerage_types::sealing::{
        Envelope, EpochId, EpochKey, Keyring, MARK, SealingId, SealingKey, SecretLocation,
        epoch_of, is_sealed,
    };

    #[doc(hidden)]
    pub use peerage_types::sealing::SecretLocation as Place;
}

/// Human-readable formatting of sizes.
pub mod size {
    pub use peerage_types::size::ByteSize;
}

/// Clock skew detection: compares this node's wall clock with those of its peers.
pub mod skew {
    pub use peerage_types::skew::{
        ClockOff, ClockOffset, Estimate, Level, MEASURED_FOR, REFUSE_AT, REFUSE_BELOW, Skew,
        WARN_AT, WARN_BELOW, could_be_network_delay,
    };

    #[doc(hidden)]
    pub use peerage_types::skew::{ClockOffset as Off, could_be_network_delay as may_have_waited};
}

/// Normalizes user-supplied text: byte order marks, foreign line endings, comment lines and
/// invisible characters.
pub mod text {
    pub use peerage_types::text::{
        NotText, decode_text, is_blank_or_comment, join_wrapped_token, strip_bom, url_decoded,
        url_encoded, without_comments,
    };

    #[doc(hidden)]
    pub use peerage_types::text::{
        decode_text as decoded, is_blank_or_comment as says_nothing,
        join_wrapped_token as one_word, strip_bom as without_mark,
    };
}

/// The current time as passed to the sans-IO core, and the hybrid logical clock (HLC) that
/// timestamps changes.
pub mod time {
    pub use peerage_types::time::{DRIFT_MAX, Hlc, HumanDuration, HybridClock, Now};

    #[doc(hidden)]
    pub use peerage_types::time::HumanDuration as HowLong;
}

/// Token-bucket rate limiting (compare RFC 2697, section 3).
pub mod token_bucket {
    pub use peerage_types::token_bucket::{RateLimit, TokenBucket};

    #[doc(hidden)]
    pub use peerage_types::token_bucket::{RateLimit as Allowance, TokenBucket as Bucket};
}

/// Lossless parsing of JSON values: input is accepted exactly or rejected, never altered.
pub mod values {
    pub use peerage_types::values::{
        CliValueError, JsonInputError, LossyNumber, find_lossy_number, parse_cli_value,
        parse_json_strict,
    };

    #[doc(hidden)]
    pub use peerage_types::values::{
        CliValueError as TypedError, JsonInputError as SentError, LossyNumber as Altered,
        find_lossy_number as altered, parse_cli_value as typed, parse_json_strict as sent,
    };
}

/// An outbound HTTP request, built by the sans-IO core and sent by the agent.
pub mod web_request {
    pub use peerage_types::web_request::WebRequest;
}
