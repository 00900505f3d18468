//! Normalizes user-supplied text: byte order marks, foreign line endings, comment lines and
//! invisible characters.
//!
//! None of these carries meaning. They are stripped from single-token input (Join Information, a
//! password). Multi-line input (a configuration, a list of documents) keeps its line count, so that
//! errors report the right line.

use std::io;

use encoding_rs::Encoding;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The byte order mark, which some editors put before a text.
const BOM: char = '\u{feff}';

/// The character that begins a comment line.
const COMMENT: char = '#';

/// The input is not valid text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    /// It has bytes that the named encoding does not allow.
    #[error("it is not {0} text")]
    Invalid(&'static str),
    /// It declares an encoding that is not known.
    #[error("it declares an unknown encoding: save it as UTF-8")]
    UnknownEncoding,
}

impl From<NotText> for io::Error {
    fn from(error: NotText) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Decodes file contents as UTF-8, or as UTF-16 if a byte order mark indicates it. The mark is
/// stripped.
pub fn decode_text(bytes: &[u8]) -> Result<String, NotText> {
    decode_text_as(bytes, "UTF-8")
}

/// Like [`decode_text`], for a file that declares its encoding.
pub fn decode_text_as(bytes: &[u8], declared: &str) -> Result<String, NotText> {
    let encoding = Encoding::for_label(declared.as_bytes()).ok_or(NotText::UnknownEncoding)?;
    // A declaration that could be read as ASCII is not in UTF-16, whatever it says.
    match encoding.output_encoding().decode(bytes) {
        (text, _, false) => Ok(text.into_owned()),
        (_, used, true) => Err(NotText::Invalid(used.name())),
    }
}

/// Strips a leading byte order mark, if any.
pub fn strip_bom(text: &str) -> &str {
    text.strip_prefix(BOM).unwrap_or(text)
}

/// Returns whether a line is blank or a comment.
pub fn is_blank_or_comment(line: &str) -> bool {
    let line = line.trim_start_matches(is_blank);
    line.is_empty() || line.starts_with(COMMENT)
}

/// Replaces comment lines with empty lines, preserving line numbers.
pub fn without_comments(text: &str) -> String {
    let lines =
        strip_bom(text).lines().map(|line| if is_blank_or_comment(line) { "" } else { line });
    lines.collect::<Vec<_>>().join("\n")
}

/// Joins a token that was wrapped across lines, dropping comments, whitespace and invisible
/// characters.
pub fn join_wrapped_token(text: &str) -> String {
    let lines = text.lines().filter(|line| !is_blank_or_comment(line));
    lines.flat_map(str::chars).filter(|c| !is_blank(*c)).collect()
}

/// Returns whether a character is whitespace or invisible. Chat windows and web pages insert
/// invisible characters into pasted text.
fn is_blank(c: char) -> bool {
    let unseen = ['\u{ad}', '\u{200b}', '\u{200c}', '\u{200d}', '\u{2060}', BOM];
    c.is_whitespace() || unseen.contains(&c)
}

/// Percent-encodes all but the unreserved characters (RFC 3986, section 2.3). With
/// `keep_slashes`, `/` is kept too, so that the result can span path segments.
pub fn url_encoded(text: &str, keep_slashes: bool) -> String {
    const SEGMENT: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    const PATH: &AsciiSet = &SEGMENT.remove(b'/');
    utf8_percent_encode(text, if keep_slashes { PATH } else { SEGMENT }).to_string()
}

/// Decodes percent escapes and `+` in a query component. Returns `None` for an invalid escape or
/// invalid UTF-8.
pub fn url_decoded(text: &str) -> Option<String> {
    // Reject invalid escapes first, because `percent_decode_str` would pass them through unchanged.
    let mut escapes = text.split('%').skip(1);
    if escapes.any(|rest| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() < 2) {
        return None;
    }
    Some(percent_decode_str(&text.replace('+', " ")).decode_utf8().ok()?.into_owned())
}

/// Sorts names and joins the first five, followed by the number of the others.
pub fn list_names(names: impl IntoIterator<Item = String>) -> String {
    const NAMED_MAX: usize = 5;
    let mut names = Vec::from_iter(names);
    names.sort();
    match names.len().saturating_sub(NAMED_MAX) {
        0 => names.join(", "),
        more => format!("{} (+{more})", names[..NAMED_MAX].join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn token_ignores_bom_line_endings_and_comments() {
        let text = "\u{feff}# for pve-7\r\nabc-\u{200b}de\r\n  # the rest\r\n f\u{a0}g\u{ad}\r\n";
        assert_eq!(join_wrapped_token(text), "abc-defg");
        assert_eq!(join_wrapped_token(" \r\n\u{feff}\n# nothing\n"), "");
    }

    #[test]
    fn stripping_comments_preserves_line_numbers() {
        assert_eq!(without_comments("\u{feff}a\r\n # b\r\n#c\n\nd#e"), "a\n\n\n\nd#e");
    }

    #[test]
    fn utf16_and_bom_files_are_decoded() {
        let wide = |text: &str, unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
            format!("{BOM}{text}").encode_utf16().flat_map(unit).collect()
        };
        assert_eq!(decode_text(&wide("é\r\n", u16::to_le_bytes)).unwrap(), "é\r\n");
        assert_eq!(decode_text(&wide("é\r\n", u16::to_be_bytes)).unwrap(), "é\r\n");
        assert_eq!(decode_text("\u{feff}é".as_bytes()).unwrap(), "é");
        for no_text in [&b"\xff"[..], b"\xff\xfea", b"\xff\xfe\x00\xd8", b"\x80"] {
            assert!(decode_text(no_text).is_err());
        }
    }

    proptest! {
        #[test]
        fn wrapped_token_is_rejoined(word in "[A-Za-z0-9_-]{1,60}", every in 1..20usize) {
            let parts: Vec<&str> =
                word.as_bytes().chunks(every).map(|part| std::str::from_utf8(part).unwrap()).collect();
            prop_assert_eq!(join_wrapped_token(&parts.join("\r\n ")), word);
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            let _ = decode_text(&bytes).map(|text| (join_wrapped_token(&text), without_comments(&text)));
        }
    }
}
