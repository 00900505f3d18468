//! An ACME account, shared by all nodes.

use peerage_settings::FieldProblem;
use serde::Deserialize;
use serde_json::Value;

/// Well-known CAs: name and ACME directory URL.
pub const DIRECTORIES: [(&str, &str); 5] = [
    ("letsencrypt", "https://acme-v02.api.letsencrypt.org/directory"),
    ("letsencrypt-staging", "https://acme-staging-v02.api.letsencrypt.org/directory"),
    ("zerossl", "https://acme.zerossl.com/v2/DV90"),
    ("google", "https://dv.acme-v02.api.pki.goog/directory"),
    ("buypass", "https://api.buypass.com/acme/directory"),
];

/// Returns the names of the well-known CAs that still issue certificates.
pub fn open_directories() -> impl Iterator<Item = &'static str> {
    DIRECTORIES.into_iter().filter(|(_, url)| check_ca_is_open(url).is_ok()).map(|(name, _)| name)
}

/// Checks that a directory URL is not that of a CA which is known to have closed.
///
/// # Errors
/// A message that names the alternatives.
pub fn check_ca_is_open(directory: &str) -> Result<(), FieldProblem> {
    if directory.starts_with("https://api.buypass.com/") {
        return Err(FieldProblem::at(
            "directory",
            "Buypass stopped issuing certificates in October 2025: add an account at letsencrypt, \
             zerossl or google",
        ));
    }
    Ok(())
}

/// An ACME account, parsed from a document under `acme/accounts/`. Its secret fields stay
/// encrypted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Account {
    /// The URL of the CA's directory.
    pub directory: String,
    /// PEM roots for verifying the CA's server, or `None` for the host's trust store.
    pub ca: Option<String>,
    /// Contact email addresses.
    pub contact: Vec<String>,
    /// The URL of the accepted terms of service.
    #[serde(rename = "tos_url")]
    pub terms: Option<String>,
    /// The key id for external account binding (RFC 8555, section 7.3.4).
    pub eab_kid: Option<String>,
    /// The HMAC key for external account binding.
    pub eab_hmac_key: Option<Value>,
    /// The account key. It is stored in the settings before it is registered with the CA.
    pub key: Option<Value>,
    /// The new key, during a rollover.
    pub next_key: Option<Value>,
    /// The URL of the account, once it is registered.
    pub url: Option<String>,
    /// Whether the account is permanently deactivated.
    pub deactivated: bool,
    limits: Option<Limits>,
}

/// The CA rate limits that the cluster observes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Limits {
    /// The limits of Let's Encrypt.
    LetsEncrypt,
    /// Only the limit on failed validations.
    None,
}

impl Account {
    /// Returns the configured limits, or else those that the directory is known to have.
    pub fn limits(&self) -> Limits {
        let is_known = self.directory == DIRECTORIES[0].1;
        self.limits.unwrap_or(if is_known { Limits::LetsEncrypt } else { Limits::None })
    }

    /// Whether the CA is Let's Encrypt, or its staging environment.
    pub(super) fn is_lets_encrypt(&self) -> bool {
        self.limits() == Limits::LetsEncrypt
            || DIRECTORIES[..2].iter().any(|(_, url)| self.directory == *url)
    }

    /// Whether a registration or key rollover is still pending.
    pub fn has_pending_setup(&self) -> bool {
        !self.deactivated && (self.key.is_none() || self.url.is_none() || self.next_key.is_some())
    }
}
