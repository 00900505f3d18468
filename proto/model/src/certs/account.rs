//! An account at a CA, which all nodes share.

use serde::Deserialize;
use serde_json::Value;

/// The CAs that are known by name, each with its directory.
pub const DIRECTORIES: [(&str, &str); 5] = [
    ("letsencrypt", "https://acme-v02.api.letsencrypt.org/directory"),
    ("letsencrypt-staging", "https://acme-staging-v02.api.letsencrypt.org/directory"),
    ("zerossl", "https://acme.zerossl.com/v2/DV90"),
    ("google", "https://dv.acme-v02.api.pki.goog/directory"),
    ("buypass", "https://api.buypass.com/acme/directory"),
];

/// A document below `acme/accounts/`. Secrets are as they are stored: sealed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Account {
    /// The URL of the CA's directory.
    pub directory: String,
    /// The roots that the CA's server is verified with, in PEM; those of the host where there are none.
    pub ca: Option<String>,
    /// Mail addresses.
    pub contact: Vec<String>,
    /// The terms that were agreed to.
    #[serde(rename = "tos_url")]
    pub terms: Option<String>,
    /// The key id for external account binding (RFC 8555, section 7.3.4).
    pub eab_kid: Option<String>,
    /// The key for it.
    pub eab_hmac_key: Option<Value>,
    /// The account key. It is committed before the CA hears of it.
    pub key: Option<Value>,
    /// The key that replaces it, during a rollover.
    pub next_key: Option<Value>,
    /// The URL of the account, once it is registered.
    pub url: Option<String>,
    /// Whether the account is closed for good.
    pub deactivated: bool,
    limits: Option<Limits>,
}

/// The rate limits that the fleet keeps to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Limits {
    /// Those of Let's Encrypt.
    LetsEncrypt,
    /// None but that on failed validations.
    None,
}

impl Account {
    /// The limits that are set, or those that the directory is known to have.
    pub fn limits(&self) -> Limits {
        let is_known = self.directory == DIRECTORIES[0].1;
        self.limits.unwrap_or(if is_known { Limits::LetsEncrypt } else { Limits::None })
    }

    /// Whether a registration or a rollover is yet to be finished.
    pub fn is_unsettled(&self) -> bool {
        !self.deactivated && (self.key.is_none() || self.url.is_none() || self.next_key.is_some())
    }
}
