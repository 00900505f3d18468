//! The checksums that vendors publish: SHA-256 or SHA-512, alone or in a checksum file.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use peerage_types::text::strip_bom;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum size of a checksum file, in bytes.
pub const CHECKSUM_FILE_BYTES_MAX: usize = 1 << 20;

const SHA256_HEX_DIGITS: usize = 64;
const SHA512_HEX_DIGITS: usize = 128;

/// A SHA-256 or SHA-512 checksum, in lowercase hex.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(inline)]
pub struct Checksum(String);

/// Why there is no usable checksum.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChecksumError {
    /// The text is not a checksum.
    #[error(
        "a checksum has 64 hexadecimal digits (SHA-256) or 128 (SHA-512): MD5 and SHA-1 cannot be \
         used"
    )]
    Syntax,
    /// A checksum file does not list the file.
    #[error(
        "the checksum file has no SHA-256 or SHA-512 for {0}: check that it belongs to this file, or \
         give the checksum itself"
    )]
    NotListed(String),
    /// A checksum file lists several files with the name.
    #[error("the checksum file has different checksums for {0}: give the right one itself")]
    Ambiguous(String),
}

impl Checksum {
    /// Returns the hex digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether it is a SHA-512.
    pub fn is_sha512(&self) -> bool {
        self.0.len() == SHA512_HEX_DIGITS
    }

    /// Returns the name of its algorithm.
    pub fn algorithm(&self) -> &'static str {
        if self.is_sha512() { "SHA-512" } else { "SHA-256" }
    }

    /// Returns the checksum of `file_name` in a checksum file, which has lines in the style of GNU or
    /// BSD, or a bare checksum. Other lines, such as those of a PGP signature, are skipped. A file
    /// that lists only one name applies to any, since the image may have been renamed.
    ///
    /// # Errors
    /// The file has no checksum for the name, or several.
    pub fn find_in_file(text: &str, file_name: &str) -> Result<Self, ChecksumError> {
        let lines = strip_bom(text).lines();
        let mut entries: Vec<(&str, Self)> = lines.filter_map(parse_line).collect();
        let lists_one_file = entries.iter().all(|(name, _)| *name == entries[0].0);
        if !lists_one_file {
            entries.retain(|(name, _)| name.rsplit(['/', '\\']).next() == Some(file_name));
        }

        let has_sha512 = entries.iter().any(|(_, checksum)| checksum.is_sha512());
        let checksums = entries.into_iter().map(|(_, checksum)| checksum);
        let mut strongest: BTreeSet<Self> =
            checksums.filter(|checksum| checksum.is_sha512() == has_sha512).collect();
        let shortened_name = format!("{file_name:.140}");
        match strongest.pop_first() {
            None => Err(ChecksumError::NotListed(shortened_name)),
            Some(_) if !strongest.is_empty() => Err(ChecksumError::Ambiguous(shortened_name)),
            Some(checksum) => Ok(checksum),
        }
    }
}

/// Parses `SHA256 (NAME) = HEX`, `HEX  NAME`, `HEX *NAME` or `HEX`. The last has an empty name.
fn parse_line(line: &str) -> Option<(&str, Checksum)> {
    let line = line.trim();
    if let Some((algorithm, rest)) = line.split_once('(')
        && ["SHA256", "SHA512", "SHA2-256", "SHA2-512"].contains(&algorithm.trim_end())
    {
        let (name, digits) = rest.rsplit_once('=')?;
        return Some((name.trim_end().strip_suffix(')')?, digits.parse().ok()?));
    }
    let (digits, name) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    Some((name.trim_start().trim_start_matches('*'), digits.parse().ok()?))
}

impl FromStr for Checksum {
    type Err = ChecksumError;

    /// Accepts either case, and a prefix such as `sha256:`.
    fn from_str(text: &str) -> Result<Self, ChecksumError> {
        let text = text.trim().to_ascii_lowercase();
        let digits = text.strip_prefix("sha256:").or(text.strip_prefix("sha512:")).unwrap_or(&text);
        let is_valid = [SHA256_HEX_DIGITS, SHA512_HEX_DIGITS].contains(&digits.len())
            && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_valid { Ok(Self(digits.to_owned())) } else { Err(ChecksumError::Syntax) }
    }
}

impl TryFrom<String> for Checksum {
    type Error = ChecksumError;

    fn try_from(text: String) -> Result<Self, ChecksumError> {
        text.parse()
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Expands `{A}`, `{B}` and `{LONG}` to checksums, and returns the one for `a (1).img`.
    fn find(text: &str) -> Result<char, ChecksumError> {
        let text = text.replace("{A}", &"A".repeat(64)).replace("{B}", &"b".repeat(64));
        let text = text.replace("{LONG}", &"c".repeat(128));
        let checksum = Checksum::find_in_file(&text, "a (1).img")?;
        Ok(checksum.as_str().chars().next().unwrap())
    }

    /// See hashicorp/packer#10423 for signatures and comments, #3383 for the missing newline, and
    /// #5578 for directories.
    #[test]
    fn checksum_is_found_in_each_style_of_file() {
        for text in [
            "{B}  a (1).img.xz\n{B}  xa (1).img\n{A}  a (1).img",
            "\u{feff}{A} *a (1).img\r\n{B} *b.img\r\n",
            "{B}  ./b.img\n{A}  ./netboot/a (1).img\n",
            "-----BEGIN PGP SIGNED MESSAGE-----\nHash: SHA256\n\n# a (1).img: 5 bytes\n\
             SHA256 (b.img) = {B}\nSHA256 (a (1).img) = {A}\n-----BEGIN PGP SIGNATURE-----\n",
            "SHA2-256(a (1).img)= {A}\nSHA3-256 (a (1).img) = {B}\nSHA256(b.img)= {B}",
            "{A}\n",
            "sha256:{A}",
            "{A}  renamed.img\n",
        ] {
            assert_eq!(find(text), Ok('a'), "{text}");
        }
        assert_eq!(find("SHA256 (a (1).img) = {A}\nSHA512 (a (1).img) = {LONG}"), Ok('c'));
    }

    #[test]
    fn missing_or_ambiguous_checksum_is_an_error() {
        let md5 = "d41d8cd98f00b204e9800998ecf8427e  a (1).img";
        for text in ["", "<html>Not Found</html>", "{A}  b.img\n{B}  c.img", md5] {
            assert!(matches!(find(text), Err(ChecksumError::NotListed(_))), "{text}");
        }
        let twice = find("{A}  x/a (1).img\n{B}  y/a (1).img");
        assert!(matches!(twice, Err(ChecksumError::Ambiguous(_))));
    }
}
