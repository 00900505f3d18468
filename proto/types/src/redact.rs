//! Redaction of secrets from text that leaves the agent: status, tasks, events, logs and bundles.
//!
//! This is the second line of defense. The code that handles a secret must still not quote it.

use std::cmp::Reverse;
use std::ops::Range;

use data_encoding::BASE64_NOPAD;
use percent_encoding::percent_decode_str;

use crate::text::url_encoded;

const MASK: &str = "***";

/// The secret part of Join Information, an API token or a sign-in link is at least this long.
const TOKEN_CHARS_MIN: usize = 32;

/// Shorter values are not masked: they are settings such as a TTL, and would garble other text.
const SECRET_BYTES_MIN: usize = 4;

/// A lowercase word of at least this length is taken for a key rather than for prose.
const KEY_BYTES_MIN: usize = 12;

/// Given the text after a marker, returns where in it the secret is, if there is one.
type Locator = fn(&str) -> Option<Range<usize>>;

/// The markers that precede secrets.
const PATTERNS: [(&str, Locator); 8] = [
    ("peerage1-", token),
    ("peerage_", token),
    ("/sign-in#", token),
    ("://", url_password),
    ("Authorization:", header_value),
    ("AUTHORIZATION:", header_value),
    ("authorization:", |rest| header_value(rest).filter(|_| !is_prose(rest))),
    ("PRIVATE KEY-----", pem_body),
];

/// Masks the secrets that can be recognized by their form: Join Information, API tokens, sign-in
/// links, passwords in URLs, `Authorization` headers and private keys.
pub fn redact(text: &str) -> String {
    let mut text = text.to_owned();
    for (marker, locate) in PATTERNS {
        let mut from = 0;
        while let Some(at) = text[from..].find(marker) {
            from += at + marker.len();
            if let Some(secret) = locate(&text[from..]) {
                text.replace_range(from + secret.start..from + secret.end, MASK);
            }
        }
    }
    text
}

/// Returns a proxy's URL without its password, and the decoded password, if it has one.
pub fn split_proxy_password(url: &str) -> Option<(String, String)> {
    let (before_host, host) = url.rsplit_once('@')?;
    let (scheme, credentials) = before_host.split_once("://")?;
    let (user, password) = credentials.split_once(':')?;
    let password = percent_decode_str(password).decode_utf8_lossy().into_owned();
    Some((format!("{scheme}://{user}@{host}"), password))
}

/// Random base64url has capitals, unlike the name of a metric or a file.
fn token(rest: &str) -> Option<Range<usize>> {
    let length = rest
        .bytes()
        .take_while(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte))
        .count();
    (length >= TOKEN_CHARS_MIN && rest[..length].contains(char::is_uppercase)).then_some(0..length)
}

fn url_password(rest: &str) -> Option<Range<usize>> {
    let authority = rest
        .split(|character: char| character == '/' || character == '?' || character.is_whitespace())
        .next()?;
    let (user, password) = authority.rsplit_once('@')?.0.split_once(':')?;
    let start = user.len() + 1;
    // Messages show the syntax with this placeholder.
    (password != "PASSWORD").then_some(start..start + password.len())
}

fn header_value(rest: &str) -> Option<Range<usize>> {
    let after_space = usize::from(rest.starts_with(' '));
    let line_end = rest.find('\n').unwrap_or(rest.len());
    Some(after_space..line_end)
}

/// Returns whether a text begins with an ordinary word, and not with an authentication scheme or a key.
fn is_prose(text: &str) -> bool {
    let word = text.split_whitespace().next().unwrap_or_default().trim_end_matches([',', '.']);
    word.len() < KEY_BYTES_MIN
        && word.bytes().all(|byte| byte.is_ascii_lowercase())
        && !["basic", "bearer", "token"].contains(&word)
}

fn pem_body(rest: &str) -> Option<Range<usize>> {
    let body = &rest[..rest.find("-----").unwrap_or(rest.len())];
    let is_key = body.split_whitespace().next()?.len() >= TOKEN_CHARS_MIN;
    is_key.then_some(0..body.len())
}

/// Known secrets that must not appear in a program's output, longest first.
#[derive(Clone)]
pub struct SecretMask(Vec<String>);

impl SecretMask {
    /// Covers each line of each secret as it is, percent-encoded, escaped for JSON and in base64.
    pub fn new<'a>(secrets: impl Iterator<Item = &'a String>) -> Self {
        let lines = secrets.flat_map(|secret| secret.lines()).map(str::trim);
        let spellings = lines.filter(|line| line.len() >= SECRET_BYTES_MIN).flat_map(|line| {
            let json = line.replace('\\', "\\\\").replace('"', "\\\"");
            let keep_slashes = false;
            let percent_encoded = url_encoded(line, keep_slashes);
            [line.to_owned(), percent_encoded, json, BASE64_NOPAD.encode(line.as_bytes())]
        });
        let mut spellings = Vec::from_iter(spellings);
        spellings.sort_by_key(|text| Reverse(text.len()));
        Self(spellings)
    }

    /// Returns a text with these secrets masked, and those that [`redact`] recognizes.
    pub fn apply(&self, text: &str) -> String {
        redact(&self.0.iter().fold(text.to_owned(), |text, secret| text.replace(secret, MASK)))
    }
}

impl std::fmt::Debug for SecretMask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecretMask(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_recognized_by_their_form() {
        for (text, expected) in [
            ("join = peerage1-§ é, peerage_§.", "join = peerage1-*** é, peerage_***."),
            ("https://n:1/sign-in#§", "https://n:1/sign-in#***"),
            ("via http://me:p@ß@proxy:3128/a@b", "via http://me:***@proxy:3128/a@b"),
            ("AUTHORIZATION: k", "AUTHORIZATION: ***"),
            ("> authorization: Basic dTp4\nnext", "> authorization: ***\nnext"),
            (
                "-----BEGIN PRIVATE KEY-----\n§\n-----END PRIVATE KEY----- is bad",
                "-----BEGIN PRIVATE KEY-----***-----END PRIVATE KEY----- is bad",
            ),
        ] {
            assert_eq!(redact(&text.replace('§', &"aB3-".repeat(10))), expected);
        }
    }

    #[test]
    fn ordinary_text_is_unchanged() {
        let text = "peerage_host_network_bytes_per_second_and_more, peerage1-…, https://a:8/b:c@d, \
                    ssh://me@host, http://a:8?to=b@c, the key authorization: another, http://[USER:PASSWORD@]HOST:PORT";
        assert_eq!(redact(text), text);
    }

    #[test]
    fn known_secrets_are_masked_in_their_usual_encodings() {
        let secrets = ["a/b\"c".to_owned(), "line one\nline two".to_owned(), "60".to_owned()];
        let mask = SecretMask::new(secrets.iter());
        let line = r#"a/b"c ?t=a%2Fb%22c {"t":"a/b\"c"} YS9iImM= line two ttl=60 > Authorization: Basic dTp4"#;
        assert_eq!(
            mask.apply(line),
            r#"*** ?t=*** {"t":"***"} ***= *** ttl=60 > Authorization: ***"#
        );
    }
}
