//! Privileged certificate operations: deploying files and publishing challenge responses (RFC 8555,
//! section 8).
//!
//! Parts of these requests become file names and arguments of scripts run as root, so each is
//! restricted to a narrow character set.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Maximum number of digits in a serial number. RFC 5280 allows 40, but not all CAs comply.
const SERIAL_DIGITS_MAX: usize = 128;

/// Maximum combined size of a key and its chain, in bytes.
const PEM_BYTES_MAX: usize = 256 * 1024;

/// Maximum length of a token, thumbprint or record value, in bytes.
const TOKEN_BYTES_MAX: usize = 200;

/// Maximum length of a domain name, in bytes (RFC 1035).
const DOMAIN_BYTES_MAX: usize = 253;

/// Maximum length of a hook's environment variable value, in bytes.
const VARIABLE_BYTES_MAX: usize = 16 * 1024;

/// Why a request about a certificate is invalid. No message quotes a key or a variable's value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertRequestError {
    /// The serial number is not hexadecimal, or too long.
    #[error("a serial number has 1 to {SERIAL_DIGITS_MAX} hex digits")]
    Serial,
    /// The mode has special bits, or gives access to all users.
    #[error("a private key cannot have the mode {:04o}: use 0600, or 0640 with a group", .0)]
    Mode(u32),
    /// The PEM texts are too long.
    #[error("the key and the chain are longer than {PEM_BYTES_MAX} bytes")]
    TooLong,
    /// A domain is not safe as an argument.
    #[error("a DNS hook only accepts domains of letters, digits and . _ -")]
    Domain,
    /// A part of a challenge is not base64url.
    #[error("{what} must have 1 to {TOKEN_BYTES_MAX} letters, digits, - or _")]
    Token {
        /// The parts that were checked.
        what: &'static str,
    },
    /// A value cannot be passed in the environment.
    #[error(
        "a value in the plugin's data has a zero byte, or is longer than {VARIABLE_BYTES_MAX} bytes"
    )]
    Variable,
}

/// A certificate with its key, as files in `FOLDER/current`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertFiles {
    /// The target directory. It must be, or be inside, a directory that is allowlisted for secrets.
    pub folder: PathBuf,
    /// The serial number of the leaf, in hex.
    pub serial: String,
    /// The private key, as PEM.
    pub key: String,
    /// The certificates, as PEM, the leaf first.
    pub chain: String,
    /// The permission bits of the files that contain the key, as for `chmod`.
    pub mode: u32,
    /// The owning user; defaults to root.
    pub owner: Option<String>,
    /// The owning group; defaults to root's group.
    pub group: Option<String>,
    /// Whether to move aside an existing `current` entry that peerage did not create.
    pub adopt: bool,
}

impl CertFiles {
    /// Validates the serial number, the mode and the size.
    pub fn check(&self) -> Result<(), CertRequestError> {
        if !is_bounded_and_consists_of(&self.serial, SERIAL_DIGITS_MAX, |c| c.is_ascii_hexdigit()) {
            return Err(CertRequestError::Serial);
        }
        if self.mode & !0o770 != 0 {
            return Err(CertRequestError::Mode(self.mode));
        }
        if self.key.len() + self.chain.len() > PEM_BYTES_MAX {
            return Err(CertRequestError::TooLong);
        }
        Ok(())
    }
}

impl fmt::Debug for CertFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CertFiles({:?} in {:?})", self.serial, self.folder)
    }
}

/// One value of a TXT record that a hook adds or removes.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsChange {
    /// The name of the hook in `helper.toml`.
    pub hook: String,
    /// Whether the value is added rather than removed.
    pub is_added: bool,
    /// The domain being validated, without `*.`.
    pub domain: String,
    /// The name of the record after any alias, without the final dot.
    pub fqdn: String,
    /// The token of the challenge.
    pub token: String,
    /// The value, in base64url.
    pub value: String,
    /// The plugin's data, passed as environment variables. Secret.
    pub environment: BTreeMap<String, String>,
}

impl DnsChange {
    /// Checks that no hook argument contains shell metacharacters, and that the variables are
    /// within their size limit.
    pub fn check(&self) -> Result<(), CertRequestError> {
        for name in [&self.domain, &self.fqdn] {
            if name.len() > DOMAIN_BYTES_MAX || !name.split('.').all(is_label) {
                return Err(CertRequestError::Domain);
            }
        }
        if !is_token(&self.token) || !is_token(&self.value) {
            let what = "the token and the value of an ACME challenge";
            return Err(CertRequestError::Token { what });
        }
        let mut values = self.environment.values();
        if values.any(|value| value.len() > VARIABLE_BYTES_MAX || value.contains('\0')) {
            return Err(CertRequestError::Variable);
        }
        Ok(())
    }
}

impl fmt::Debug for DnsChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DnsChange({:?} by {:?}, is_added: {})", self.fqdn, self.hook, self.is_added)
    }
}

/// Validates the name and contents of a challenge file, so that it can neither escape the webroot
/// nor be a web page or script.
///
/// # Errors
/// `token` is not a valid token, or `text` is not a valid key authorization.
pub fn check_webroot_file(token: &str, text: Option<&str>) -> Result<(), CertRequestError> {
    if is_token(token) && text.is_none_or(|text| text.splitn(2, '.').all(is_token)) {
        return Ok(());
    }
    let what = "the token of an ACME challenge and both parts of its response";
    Err(CertRequestError::Token { what })
}

fn is_label(label: &str) -> bool {
    is_token(label) && !label.starts_with('-')
}

fn is_token(text: &str) -> bool {
    is_bounded_and_consists_of(text, TOKEN_BYTES_MAX, |c| {
        c.is_ascii_alphanumeric() || "-_".contains(c)
    })
}

fn is_bounded_and_consists_of(text: &str, bytes_max: usize, is_allowed: fn(char) -> bool) -> bool {
    (1..=bytes_max).contains(&text.len()) && text.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_reject_paths_and_shell_metacharacters() {
        let files = CertFiles { serial: "0a".into(), mode: 0o640, ..CertFiles::default() };
        let change = DnsChange {
            domain: "a.example".into(),
            fqdn: "_acme-challenge.a.example".into(),
            token: "t_0".into(),
            value: "-v".into(),
            ..DnsChange::default()
        };
        assert_eq!(files.check().and(change.check()), Ok(()));
        assert_eq!(check_webroot_file("t", Some("t.k")), Ok(()));
        for bad in ["", "..", "a/b", "a b", "a\n", "$(a)", "*.a", "<a>", &"a".repeat(300)] {
            let outcomes = [
                CertFiles { serial: bad.into(), ..files.clone() }.check(),
                DnsChange { domain: bad.into(), ..change.clone() }.check(),
                DnsChange { fqdn: bad.into(), ..change.clone() }.check(),
                DnsChange { token: bad.into(), ..change.clone() }.check(),
                DnsChange { value: bad.into(), ..change.clone() }.check(),
                check_webroot_file(bad, None),
                check_webroot_file("t", Some(bad)),
            ];
            assert!(outcomes.iter().all(Result::is_err), "{bad:?}: {outcomes:?}");
        }
        assert!(DnsChange { domain: "-f.example".into(), ..change }.check().is_err());
        assert!(CertFiles { mode: 0o644, ..files }.check().is_err());
    }
}
