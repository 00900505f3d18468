//! API tokens: their string format, stored record and scopes.

use std::fmt;

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use peerage_crdt::Edit;
use peerage_types::id::{TokenId, UserId};
use peerage_types::time::is_in_future;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::names::{Name, Named, impl_named};
use super::record::{AuditStamp, NAME, Record, parse_field, set_field_edit};
use super::resource_path::ResourcePath;
use super::role::RoleRef;

/// Prefix of every token, so that people and secret scanners recognise it.
pub const TOKEN_PREFIX: &str = "peerage_";

/// Length of a token's secret, in bytes.
const SECRET_LEN: usize = 24;

/// Checksum length, in bytes. The checksum distinguishes a mistyped token from a wrong one.
const CHECKSUM_LEN: usize = 4;

/// Maximum number of scopes per token.
pub const SCOPES_MAX: usize = 16;

/// Granularity with which a token's last use is recorded, in milliseconds (one hour).
pub const LAST_USED_INTERVAL_MS: u64 = 3_600_000;

/// Field names in a token's record.
pub(super) const TOKEN: &str = "token";
const REVOKED: &str = "revoked";
const USED: &str = "used_ms";

/// Why a string is not a valid token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The prefix is missing.
    #[error("this is not a peerage API token: it must start with {TOKEN_PREFIX}")]
    Foreign,
    /// A character is missing or wrong.
    #[error("the token is incomplete or mistyped: its checksum does not match")]
    Altered,
}

/// An API token, with its secret.
#[derive(Clone, PartialEq, Eq)]
pub struct ApiToken {
    /// The token ID.
    pub id: TokenId,
    secret: [u8; SECRET_LEN],
}

impl ApiToken {
    /// Creates a token from a random ID and secret.
    pub fn new(id: TokenId, secret: [u8; SECRET_LEN]) -> Self {
        Self { id, secret }
    }

    /// Returns the string that a client sends.
    pub fn text(&self) -> String {
        format!("{TOKEN_PREFIX}{}", BASE64URL_NOPAD.encode(&self.to_bytes()))
    }

    /// Returns the same in hexadecimal, for the clients of the Proxmox API that take no underscore.
    pub fn hex_text(&self) -> String {
        HEXLOWER.encode(&self.to_bytes())
    }

    /// Converts [`hex_text`](Self::hex_text) to [`text`](Self::text).
    pub fn text_from_hex(hex: &str) -> Option<String> {
        let bytes = HEXLOWER.decode(hex.as_bytes()).ok()?;
        Some(format!("{TOKEN_PREFIX}{}", BASE64URL_NOPAD.encode(&bytes)))
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = [self.id.as_bytes().as_slice(), &self.secret].concat();
        bytes.extend(&Sha256::digest(&bytes)[..CHECKSUM_LEN]);
        bytes
    }

    /// Parses a token and verifies its checksum.
    pub fn read(text: &str) -> Result<Self, TokenError> {
        let text = text.trim().strip_prefix(TOKEN_PREFIX).ok_or(TokenError::Foreign)?;
        let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).map_err(|_| TokenError::Altered)?;
        let (id, rest) = bytes.split_first_chunk().ok_or(TokenError::Altered)?;
        let (secret, checksum) = rest.split_first_chunk().ok_or(TokenError::Altered)?;
        let hash = Sha256::digest(&bytes[..TokenId::LEN + SECRET_LEN]);
        if checksum != &hash[..CHECKSUM_LEN] {
            return Err(TokenError::Altered);
        }
        Ok(Self { id: TokenId(*id), secret: *secret })
    }

    /// Returns the hash that is stored in place of the secret. 192 random bits need no slow hash.
    pub fn hash(&self) -> String {
        HEXLOWER.encode(&Sha256::digest(self.secret))
    }
}

/// Omits the secret.
impl fmt::Debug for ApiToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ApiToken({}, ..)", self.id.short())
    }
}

/// The subset of its user's rights that a token may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scope {
    /// Read-only access, excluding secrets.
    Read,
    /// All of the user's rights, except inviting nodes, managing permissions and opening consoles.
    All,
    /// The privileges of a role, on a path and below it.
    Role(RoleRef, ResourcePath),
    /// Reading settings with their secrets.
    Secrets,
}

impl Scope {
    /// Parses the stored form, with IDs.
    fn parse_stored(text: &str) -> Option<Self> {
        match text {
            "read" => Some(Self::Read),
            "all" => Some(Self::All),
            "secrets" => Some(Self::Secrets),
            _ => {
                let (role, place) = text.split_once('@')?;
                Some(Self::Role(role.parse().ok()?, ResourcePath::parse_stored(place)?))
            }
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read => f.write_str("read"),
            Self::All => f.write_str("all"),
            Self::Secrets => f.write_str("secrets"),
            Self::Role(role, place) => write!(f, "{role}@{place}"),
        }
    }
}

/// The stored record of an API token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    /// The token ID.
    pub id: TokenId,
    /// The token name.
    pub name: Name,
    /// The user whose rights the token has.
    pub user: UserId,
    /// The hash of its secret.
    pub hash: String,
    /// The token's scopes; it can do whatever any of them allows. Scopes that only a newer version
    /// can parse are omitted.
    pub scopes: Vec<Scope>,
    /// Creation time, in milliseconds since the Unix epoch.
    pub made_ms: u64,
    /// Expiry time, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
    /// Time of last use, rounded down to the hour, in milliseconds since the Unix epoch.
    pub used_ms: Option<u64>,
    /// Whether the token was revoked.
    pub revoked: bool,
}

impl Token {
    pub(super) fn from_record(id: TokenId, record: &Record) -> Option<Self> {
        let stored = record.value(TOKEN)?;
        let scopes = stored.get("scopes").and_then(Value::as_array).into_iter().flatten();
        Some(Self {
            id,
            name: Name::new(record.text(NAME).unwrap_or_default(), record.written_at(NAME)),
            user: stored["user"].as_str()?.parse().ok()?,
            hash: stored["hash"].as_str()?.to_owned(),
            scopes: scopes.filter_map(|scope| Scope::parse_stored(scope.as_str()?)).collect(),
            made_ms: stored["at_ms"].as_u64().unwrap_or(0),
            // Fail closed: an unreadable expiry counts as expired.
            expires_ms: stored.get("expires_ms").map(|at| at.as_u64().unwrap_or(0)),
            used_ms: record.latest_time(USED),
            revoked: record.is_set_by_any(REVOKED),
        })
    }

    /// Whether the token is valid at `now_ms`.
    pub fn is_valid_at(&self, now_ms: u64) -> bool {
        !self.revoked && self.expires_ms.is_none_or(|expires| now_ms < expires)
    }

    /// Whether a use at `now_ms` should be recorded, because the last recorded one is old enough.
    pub fn should_record_use(&self, now_ms: u64) -> bool {
        self.used_ms.is_none_or(|used| {
            now_ms >= used.saturating_add(LAST_USED_INTERVAL_MS) || is_in_future(used, now_ms)
        })
    }

    /// Returns the edit that creates a token, for [`Subject::Token`](super::Subject::Token).
    pub fn create_edit(
        name: &str,
        user: UserId,
        token: &ApiToken,
        scopes: &[Scope],
        expires_ms: Option<u64>,
        stamp: &AuditStamp,
    ) -> Edit {
        let mut stored = stamp.to_json();
        stored["user"] = json!(user);
        stored["hash"] = json!(token.hash());
        stored["scopes"] = scopes.iter().map(Scope::to_string).collect();
        if let Some(expires_ms) = expires_ms {
            stored["expires_ms"] = json!(expires_ms);
        }
        Edit {
            set: [(parse_field(NAME), json!(name)), (parse_field(TOKEN), stored)].into(),
            ..Edit::default()
        }
    }

    /// Returns the edit that records a use at `now_ms`.
    pub fn record_use_edit(now_ms: u64) -> Edit {
        let hour = now_ms - now_ms % LAST_USED_INTERVAL_MS;
        set_field_edit(USED, json!(hour))
    }

    /// Returns the edit that revokes a token.
    pub fn revoke_edit(stamp: &AuditStamp) -> Edit {
        set_field_edit(REVOKED, stamp.to_json())
    }
}

impl_named!(Token, revoked);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_and_typos_are_detected() {
        let token = ApiToken::new(TokenId([7; 16]), [9; SECRET_LEN]);
        let text = token.text();
        assert_eq!(text.len(), 67);
        assert_eq!(ApiToken::read(&format!(" {text}\n")), Ok(token));
        assert_eq!(ApiToken::read("ghp_x"), Err(TokenError::Foreign));
        for at in TOKEN_PREFIX.len()..text.len() {
            let mut other = text.clone().into_bytes();
            other[at] = if other[at] == b'A' { b'B' } else { b'A' };
            assert!(ApiToken::read(std::str::from_utf8(&other).unwrap()).is_err(), "{at}");
            assert!(ApiToken::read(&text[..at]).is_err(), "{at}");
        }
    }
}
