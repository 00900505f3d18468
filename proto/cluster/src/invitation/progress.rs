//! Detects when a token that is entered line by line is complete.

use data_encoding::BASE64URL_NOPAD;
use peerage_types::identity::SIGNATURE_LEN;
use peerage_types::text;

use super::header::{HEADER_LEN, TokenFormat};
use super::secret::SECRET_LEN;
use super::{CHECK_LEN, PREFIX, TOKEN_CHARS_MAX, strip_valid_checksum};

/// The completeness of a partially entered token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// The token is complete, according to its length and checksum.
    Whole,
    /// A valid prefix; more input is needed.
    More,
    /// Invalid: no further input can make it a token of this version.
    Wrong,
}

/// Returns whether `text` is a complete token, a prefix of one, or invalid.
pub fn progress(text: &str) -> Progress {
    let text = text::join_wrapped_token(super::without_command(text));
    let Some(encoded) = text.strip_prefix(PREFIX) else {
        return if PREFIX.starts_with(&text) { Progress::More } else { Progress::Wrong };
    };
    if text.len() > TOKEN_CHARS_MAX
        || !encoded.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    {
        return Progress::Wrong;
    }
    // Four characters decode to three bytes, of which the first two are the header.
    let Some(Ok(header)) = encoded.get(..4).map(|four| BASE64URL_NOPAD.decode(four.as_bytes()))
    else {
        return Progress::More;
    };
    let lengths = match TokenFormat::from_header([header[0], header[1]]) {
        Some(TokenFormat::Short { content }) => content..=content,
        Some(TokenFormat::Long { terms }) => {
            let bare = terms + SIGNATURE_LEN;
            bare..=bare + SECRET_LEN
        }
        None => return Progress::Wrong,
    };

    let shortest = BASE64URL_NOPAD.encode_len(HEADER_LEN + lengths.start() + CHECK_LEN);
    let longest = BASE64URL_NOPAD.encode_len(HEADER_LEN + lengths.end() + CHECK_LEN);
    if [shortest, longest].contains(&encoded.len())
        && let Ok(bytes) = BASE64URL_NOPAD.decode(encoded.as_bytes())
        && strip_valid_checksum(&bytes).is_some()
    {
        return Progress::Whole;
    }
    if encoded.len() < longest { Progress::More } else { Progress::Wrong }
}
