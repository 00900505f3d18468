//! Errors from parsing a join token, worded for the person who pasted it.

use super::PREFIX;

/// The reason that a string is not a valid join token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The string is not a token at all.
    #[error(
        "this is not Join Information: it must start with `{PREFIX}`, as `peerage invite` prints it"
    )]
    NotJoinInformation,
    /// The token was made by an incompatible version of peerage.
    #[error(
        "this Join Information is from another version of peerage: upgrade this node, or create \
         it on a node that runs this version"
    )]
    Version,
    /// A character is missing, added or altered.
    #[error(
        "this Join Information is damaged (a character is missing or altered): copy the whole string again"
    )]
    Damaged,
    /// The token's checksum is valid, but the issuer's signature does not match.
    #[error(
        "this Join Information is not signed by the node that it names as its issuer: do not \
         trust its source"
    )]
    Forged,
    /// The password does not belong to the token.
    #[error(
        "this is not the password that `peerage invite --no-secret` printed with this Join Information"
    )]
    Password,
}
