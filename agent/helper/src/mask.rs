//! Masks known secrets in a command's output before it is logged.

use std::cmp::Reverse;

use data_encoding::BASE64_NOPAD;
use peerage_types::text::url_encoded;

/// Shorter values are not masked: they are settings such as a TTL, and would garble other text.
const SECRET_BYTES_MIN: usize = 4;

/// The strings that must not appear in a log, longest first.
#[derive(Debug, Clone)]
pub(super) struct SecretMask(Vec<String>);

impl SecretMask {
    /// Covers each line of each secret as it is, percent-encoded, escaped for JSON and in base64.
    pub(super) fn new<'a>(secrets: impl Iterator<Item = &'a String>) -> Self {
        let lines = secrets.flat_map(|secret| secret.lines()).map(str::trim);
        let spellings = lines.filter(|line| line.len() >= SECRET_BYTES_MIN).flat_map(|line| {
            let json = line.replace('\\', "\\\\").replace('"', "\\\"");
            [line.to_owned(), url_encoded(line, false), json, BASE64_NOPAD.encode(line.as_bytes())]
        });
        let mut spellings = Vec::from_iter(spellings);
        spellings.sort_by_key(|text| Reverse(text.len()));
        Self(spellings)
    }

    /// Returns a line with its secrets replaced. The rest of a line after `Authorization:` goes too,
    /// because it can hold a secret in an encoding that depends on other values.
    pub(super) fn apply(&self, line: &str) -> String {
        const HEADER: &str = "authorization:";
        let line = match line.to_ascii_lowercase().find(HEADER) {
            Some(at) => format!("{} ***", &line[..at + HEADER.len()]),
            None => line.to_owned(),
        };
        self.0.iter().fold(line, |line, secret| line.replace(secret, "***"))
    }
}

#[cfg(test)]
mod tests {
    use super::SecretMask;

    #[test]
    fn secrets_are_masked_in_their_usual_encodings() {
        let secrets = ["a/b\"c".to_owned(), "line one\nline two".to_owned(), "60".to_owned()];
        let mask = SecretMask::new(secrets.iter());
        let line = r#"a/b"c ?t=a%2Fb%22c {"t":"a/b\"c"} YS9iImM= line two ttl=60 > Authorization: Basic dTp4"#;
        assert_eq!(
            mask.apply(line),
            r#"*** ?t=*** {"t":"***"} ***= *** ttl=60 > Authorization: ***"#
        );
    }
}
