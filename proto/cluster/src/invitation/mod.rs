//! Join Information: the join token that an operator pastes.
//!
//! The token is `peerage1-` followed by the base64url (RFC 4648 section 5) of
//! `header (2 bytes) | content | checksum (4)`. Its terms are signed by the issuing node, so any
//! member can verify them without prior registration. The secret derives an Ed25519 key whose
//! public half is in the terms: a joiner proves that it holds that key, and never sends the secret.
//!
//! The header is big-endian, and its top two bits select the format. `10` is the short format
//! (`short`), and the other bits are the content length. Such a token has at most 300 characters
//! for one seed with one IPv4 address, names of up to 16 bytes and no pattern, plus 60 for each
//! further such seed. `00` is the long format, `terms (MessagePack) | signature (64) | secret (16
//! bytes or none)`, and the other bits are the length of the terms. This version reads it, and
//! writes it if the terms were signed in an encoding other than its own.

mod error;
mod header;
pub mod progress;
mod secret;
mod short;
mod terms;
#[cfg(test)]
mod tests;

use std::fmt;

use data_encoding::BASE64URL_NOPAD;
use peerage_types::{codec, text};
use sha2::{Digest, Sha256};

pub use self::error::TokenError;
use self::header::TokenFormat;
pub use self::progress::{Progress, progress};
pub use self::secret::Secret;
pub use self::terms::{Invitation, SEEDS_MAX, Seed, TERMS_BYTES_MAX, Terms};

/// Prefix of this version's tokens.
const PREFIX: &str = "peerage1-";

/// Returns what follows the command in a pasted line such as `sudo peerage join TOKEN`, or else all
/// of `text`.
pub fn without_command(text: &str) -> &str {
    let mut starts = text.match_indices(PREFIX).take(COMMAND_STARTS_MAX);
    starts.find(|(at, _)| ends_with_join_command(&text[..*at])).map_or(text, |(at, _)| &text[at..])
}

fn ends_with_join_command(text: &str) -> bool {
    let mut words = text.split_whitespace().rev();
    words.next() == Some("join") && words.next().is_some_and(|word| word.ends_with("peerage"))
}

/// How often the prefix may appear before the token, such as in the host name of a shell prompt.
const COMMAND_STARTS_MAX: usize = 4;

/// Prefix shared by the tokens of all versions.
const ANY_PREFIX: &str = "peerage";

/// Maximum token length, in characters.
const TOKEN_CHARS_MAX: usize = 8 * 1024;

/// Checksum length, in bytes.
const CHECK_LEN: usize = 4;

/// A join token: an invitation and, optionally, its secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinInformation {
    /// The signed invitation, which a joining node presents to an existing member.
    pub invitation: Invitation,
    /// The secret whose possession a joining node must prove, or `None` if the token was issued
    /// without it.
    pub secret: Option<Secret>,
}

impl JoinInformation {
    /// Parses a token, ignoring what terminals, editors and mail clients insert: whitespace, line
    /// breaks, a byte order mark, comment lines.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let text = text::join_wrapped_token(without_command(text));
        let Some(encoded) = text.strip_prefix(PREFIX) else {
            let is_other_version = version_of(&text).is_some();
            return Err(if is_other_version {
                TokenError::Version
            } else {
                TokenError::NotJoinInformation
            });
        };
        if text.len() > TOKEN_CHARS_MAX {
            return Err(TokenError::Damaged);
        }
        let bytes = BASE64URL_NOPAD.decode(encoded.as_bytes()).map_err(|_| TokenError::Damaged)?;
        let content = strip_valid_checksum(&bytes).ok_or(TokenError::Damaged)?;
        let (header, content) = content.split_first_chunk().ok_or(TokenError::Damaged)?;
        let (invitation, secret) = match TokenFormat::from_header(*header) {
            Some(TokenFormat::Short { content: length }) if length == content.len() => {
                let short::Content { terms, signature, secret } = short::decode_content(content)?;
                (Invitation::verify(&codec::encode(&terms), &signature)?, secret)
            }
            Some(TokenFormat::Long { terms: terms_len }) => parse_long_format(content, terms_len)?,
            Some(TokenFormat::Short { .. }) => return Err(TokenError::Damaged),
            None => return Err(TokenError::Version),
        };
        let token = Self { invitation, secret };
        match &token.secret {
            Some(secret) if !token.matches_secret(secret) => Err(TokenError::Forged),
            _ => Ok(token),
        }
    }

    /// Returns whether `secret` belongs to this invitation.
    pub fn matches_secret(&self, secret: &Secret) -> bool {
        secret.key().invite_id() == self.invitation.terms.invite
    }
}

impl fmt::Display for JoinInformation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Invitation { terms, body, signature } = &self.invitation;
        // The short format works only if re-encoding the terms reproduces the signed bytes, because
        // its parser verifies the signature over that re-encoding.
        let is_canonical = codec::encode(terms)[..] == body[..];
        let content = short::encode_content(terms, signature, self.secret.as_ref());
        let short_header = TokenFormat::Short { content: content.len() }.to_header();
        let (header, content) = match short_header {
            Some(header) if is_canonical => (header, content),
            _ => {
                let header = TokenFormat::Long { terms: body.len() }.to_header();
                let secret = self.secret.iter().flat_map(|Secret(secret)| secret);
                let content = body.iter().chain(signature).chain(secret).copied().collect();
                (header.expect("terms that do not fit are neither read nor issued"), content)
            }
        };
        let mut bytes = header.to_vec();
        bytes.extend(content);
        bytes.extend(checksum(&bytes));
        write!(f, "{PREFIX}{}", BASE64URL_NOPAD.encode(&bytes))
    }
}

/// Returns the version number in the prefix of any version's token.
fn version_of(token: &str) -> Option<&str> {
    let (version, _) = token.strip_prefix(ANY_PREFIX)?.split_once('-')?;
    (!version.is_empty() && version.bytes().all(|byte| byte.is_ascii_digit())).then_some(version)
}

/// Parses the content of a long-format token.
fn parse_long_format(
    content: &[u8],
    terms_len: usize,
) -> Result<(Invitation, Option<Secret>), TokenError> {
    let (body, rest) = content.split_at_checked(terms_len).ok_or(TokenError::Damaged)?;
    let (signature, secret) = rest.split_first_chunk().ok_or(TokenError::Damaged)?;
    let secret = match secret.len() {
        0 => None,
        _ => Some(Secret::new(secret.try_into().map_err(|_| TokenError::Damaged)?)),
    };
    Ok((Invitation::verify(body, signature)?, secret))
}

/// Strips the trailing checksum. Returns `None` if it does not match.
fn strip_valid_checksum(bytes: &[u8]) -> Option<&[u8]> {
    let (content, check) = bytes.split_last_chunk()?;
    (*check == checksum(content)).then_some(content)
}

fn checksum(bytes: &[u8]) -> [u8; CHECK_LEN] {
    let hash = Sha256::digest(bytes);
    [hash[0], hash[1], hash[2], hash[3]]
}
