//! The secret of an invitation: sixteen random bytes, embedded in the token or passed separately as
//! a password.

use std::fmt;

use data_encoding::BASE32_NOPAD;
use peerage_types::identity::Keypair;
use peerage_types::text;
use sha2::{Digest, Sha256};

use super::TokenError;

/// Secret length, in bytes.
pub(super) const SECRET_LEN: usize = 16;

/// The secret part of an invitation.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub(super) [u8; SECRET_LEN]);

impl Secret {
    /// Creates a secret from sixteen random bytes.
    pub fn new(random: [u8; SECRET_LEN]) -> Self {
        Self(random)
    }

    /// Derives the key that proves possession of the secret.
    pub fn key(&self) -> Keypair {
        let seed = Sha256::new().chain_update(b"peerage invite key 1").chain_update(self.0);
        Keypair::from_seed(seed.finalize().into())
    }

    /// Formats the secret as a password (six groups of letters and digits), for a token issued
    /// without it.
    pub fn password(&self) -> String {
        let text = BASE32_NOPAD.encode(&self.0).to_lowercase();
        let groups: Vec<_> = text.as_bytes().chunks(5).map(String::from_utf8_lossy).collect();
        groups.join("-")
    }

    /// Parses a password, ignoring case, whitespace and hyphens.
    pub fn from_password(text: &str) -> Result<Self, TokenError> {
        let compact = text::join_wrapped_token(text).replace('-', "");
        let bytes = BASE32_NOPAD.decode(compact.to_uppercase().as_bytes());
        let bytes = bytes.map_err(|_| TokenError::Password)?;
        Ok(Self(bytes.try_into().map_err(|_| TokenError::Password)?))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}
