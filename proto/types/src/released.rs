//! Recognizes what the releases 0.1 to 0.3 say only in words or by their version number.
//!
//! No other module may decide by the text of one of peerage's messages, or by a version. The texts
//! here are copies of what those releases send, and stay as they are when a message is reworded.

/// Returns whether the hint of a `not_found` error is that of an unknown route, which suggests
/// other routes.
pub fn is_unknown_route(hint: &str) -> bool {
    hint.contains("/api/v1/")
}

/// Returns whether the message of a refusal says that peerage does not manage a VM.
pub fn is_unmanaged_vm(message: &str) -> bool {
    message.contains(r"peerage guest adopt")
}
