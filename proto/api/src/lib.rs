//! The agent's HTTP API: one type per operation, shared by the server and its clients.
//!
//! An operation is a struct whose fields are its parameters. Its constants define where each field
//! goes in the request, so client and server cannot disagree:
//!
//! - a field named in [`Operation::PATH`] is part of the URL, percent-encoded;
//! - `if_match` and `last_event_id` are the HTTP headers of those names;
//! - with GET and DELETE, or if [`Operation::QUERY`] names it, a field is a query parameter;
//! - every other field is a member of the JSON body.
//!
//! In responses, ids, stamps and times are strings, and an unknown value is `null`. Clients ignore
//! unknown response fields, so an older CLI works with a newer agent. The server rejects unknown
//! request fields, so that typos are noticed.

pub mod access;
pub mod certs;
pub mod cluster;
pub mod cluster_backups;
pub mod description;
mod deserializers;
pub mod diagnosis;
pub mod duplex;
pub mod encoding;
pub mod error;
pub mod firewall;
pub mod forwards;
pub mod guests;
pub mod host;
pub mod monitor;
pub mod network;
pub mod openapi;
mod operation;
mod params;
mod recording;
pub mod rollout;
pub mod settings;
pub mod since;
pub mod span;
pub mod storage;
mod table;
pub mod target;
mod vm_warnings;
pub mod wait;

use std::time::Duration;

use deserializers::{
    default_true, deserialize_flag, deserialize_parsed, deserialize_positive_count,
};
pub use error::{ApiError, ApiResult, AtField, ErrorCause, ErrorCode, Exit};
pub use operation::{
    FiniteResponse, JsonResponse, Kind, Large, Listed, Method, Operation, Output, Part, Raw,
    Restricted, Shape, Streamed,
};
pub use params::{Outline, ParamLocation};
pub use peerage_crdt::to_nfc;
pub use peerage_types::sealing::is_sealed;
pub use peerage_types::size::ByteSize;
pub use peerage_types::time::HumanDuration;
pub use peerage_types::{redact, text, values};
pub use recording::{Recording, TaskSpec};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use since::Since;
pub use span::Span;
pub use vm_warnings::WithVmWarnings;
pub use wait::{Wait, WaitOutcome};

/// The path prefix of this API version.
pub const ROOT: &str = "/api/v1/";

/// The field, and HTTP header `If-Match`, that makes a write conditional.
pub const IF_MATCH: &str = "if_match";

/// The field, and HTTP header `Last-Event-ID`, from which a stream resumes.
pub const LAST_EVENT_ID: &str = "last_event_id";

/// Timeout for read-only operations, which the agent serves from memory.
pub const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for write operations. It is long because a faulty disk can block a write for 30 seconds
/// before it fails.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Default time that a write waits for replication to other nodes.
pub const WAIT_DEFAULT: Duration = Duration::from_secs(10);

/// Maximum size of a request body, in bytes: twice the largest document.
pub const BODY_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Maximum length of a socket path, in bytes: Linux allows 108, including the terminating NUL
/// (unix(7)).
pub const SOCKET_PATH_BYTES_MAX: usize = 107;

/// A name with its id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Named {
    /// The display name, which can change.
    pub name: String,
    /// The full id, which never changes.
    pub id: String,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::settings::{ListDocuments, SetFields};

    #[test]
    fn flag_parses_from_body_and_query() {
        for (value, expected) in [(json!(true), true), (json!(""), true), (json!("0"), false)] {
            let read: ListDocuments = serde_json::from_value(json!({"full": value})).unwrap();
            assert_eq!(read.full, expected);
        }
        assert!(serde_json::from_value::<ListDocuments>(json!({"full": "maybe"})).is_err());
    }

    #[test]
    fn unknown_field_is_named_in_the_error() {
        let request = json!({"path": "a", "sett": {}});
        let error = serde_json::from_value::<SetFields>(request).unwrap_err().to_string();
        assert!(error.contains("`sett`") && error.contains("`set`"), "{error}");
    }
}
