//! TOTP second factor (RFC 6238), with recovery codes in case the authenticator app is lost.
//!
//! The TOTP key is stored sealed in the user's record; recovery codes are stored only as hashes.
//! Each code is single-use. A node that receives one writes a claim with a unique string to the
//! record. It signs the user in only after the online members have stored the claim, and only if
//! there is no other claim to that code. If two connected nodes receive the same code at once, at
//! least one therefore sees the other's claim.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::{BASE32_NOPAD, HEXLOWER};
use peerage_crdt::{Edit, Field};
use peerage_types::id::UserId;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use totp_rs::{Builder, Totp};

use crate::record::{Record, parse_field};

/// Key length in bytes. RFC 4226, section 4, recommends 160 bits.
pub const TOTP_KEY_BYTES: usize = 20;

/// Number of recovery codes per user.
pub const RECOVERY_CODES: usize = 10;

/// Random bytes per recovery code. Brute-forcing its hash takes 2^80 attempts.
pub const RECOVERY_BYTES: usize = 10;

/// The most digits that a TOTP code can have.
const TOTP_CODE_DIGITS_MAX: usize = 8;

/// The TOTP time step, in milliseconds. The previous and next codes are accepted too.
const STEP_MS: u64 = 30_000;

/// Number of 30-second steps for which used TOTP codes are remembered. Older codes cannot be
/// replayed: a node whose clock is far enough off to accept one also refuses writes, so it cannot
/// record the sign-in.
const REMEMBERED_STEPS: u64 = 60;

/// The user record field that holds the encrypted TOTP key.
const KEY: &str = "totp";

/// Prefixes of the fields that track code use: by hash for recovery codes, by time step for TOTP
/// codes.
const RECOVERY: &str = "recovery:";
const STEP: &str = "step:";

/// The TOTP secret shared with the user's authenticator app.
#[derive(Clone)]
pub struct TotpKey([u8; TOTP_KEY_BYTES]);

impl TotpKey {
    /// Creates a key from random bytes.
    pub fn new(bytes: [u8; TOTP_KEY_BYTES]) -> Self {
        Self(bytes)
    }

    /// Parses the output of [`text`](Self::text), ignoring case and spaces.
    pub fn read(text: &str) -> Option<Self> {
        let text = text.replace(' ', "").to_ascii_uppercase();
        BASE32_NOPAD.decode(text.as_bytes()).ok()?.try_into().ok().map(Self)
    }

    /// Returns the key in Base32, as authenticator apps expect it.
    pub fn text(&self) -> String {
        BASE32_NOPAD.encode(&self.0)
    }

    /// Returns the `otpauth://` URL for the QR code, with the user and cluster names as labels.
    pub fn url(&self, user: &str, datacenter: &str) -> String {
        // The URL format separates the names with a colon.
        let [user, issuer] = [user, datacenter].map(|name| name.replace(':', " "));
        let builder = self.totp_builder().with_account_name(user).with_issuer(Some(issuer));
        builder.build().and_then(|totp| totp.to_url()).expect("a user has a name")
    }

    /// Returns the code for a time in milliseconds since the Unix epoch.
    pub fn code_at(&self, now_ms: u64) -> String {
        self.totp_generator().generate(now_ms / 1000).to_string()
    }

    /// Verifies a code against the current time, allowing one step of drift.
    pub fn verify(&self, code: &str, now_ms: u64) -> Option<VerifiedCode> {
        let step = self.totp_generator().check(&strip_separators(code), now_ms / 1000)?;
        Some(VerifiedCode { field: format!("{STEP}{step}"), step: Some(step) })
    }

    fn totp_builder(&self) -> Builder {
        Builder::new().with_secret(self.0.to_vec()).with_step_duration(STEP_MS / 1000)
    }

    fn totp_generator(&self) -> Totp {
        self.totp_builder().build().expect("the key has as many bytes as the standard wants")
    }
}

/// Formats random bytes as a recovery code.
pub fn recovery_code(bytes: [u8; RECOVERY_BYTES]) -> String {
    let text = BASE32_NOPAD.encode(&bytes).to_ascii_lowercase();
    let parts: Vec<&str> = (0..text.len()).step_by(4).map(|at| &text[at..at + 4]).collect();
    parts.join("-")
}

/// Whether `code` is a recovery code, judging by its length. Recovery codes are too long to be
/// guessed.
pub fn is_recovery_code(code: &str) -> bool {
    strip_separators(code).len() > TOTP_CODE_DIGITS_MAX
}

/// Strips whitespace and hyphens from a code.
fn strip_separators(code: &str) -> String {
    code.chars().filter(|c| !c.is_whitespace() && *c != '-').collect()
}

fn recovery_field(user: &UserId, code: &str) -> String {
    let code = strip_separators(code).to_ascii_lowercase();
    let hash = Sha256::new().chain_update(user.0).chain_update(code.as_bytes()).finalize();
    format!("{RECOVERY}{}", HEXLOWER.encode(&hash[..16]))
}

/// A correct code presented by a user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedCode {
    /// The record field that tracks whether it has been used.
    field: String,
    /// The time step of a TOTP code, or `None` for a recovery code.
    step: Option<u64>,
}

impl VerifiedCode {
    /// Whether it is a recovery code.
    pub fn is_recovery(&self) -> bool {
        self.step.is_none()
    }
}

/// A user's TOTP key and the state of their codes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TotpState {
    /// The encrypted TOTP key. `None` if two keys were set concurrently, because one of them could
    /// be an attacker's.
    pub key: Option<Value>,
    /// The recorded uses of each code, by field name. Each sign-in with a code writes a unique
    /// string, called a claim. An unused recovery code is stored as `true`, and so has no claims.
    claims: BTreeMap<String, BTreeSet<String>>,
}

impl TotpState {
    pub(crate) fn from_record(record: &Record) -> Option<Self> {
        let claims = record
            .concurrent_strings_by_field(RECOVERY)
            .chain(record.concurrent_strings_by_field(STEP))
            .collect();
        record.is_set_by_any(KEY).then(|| Self { key: record.agreed_value(KEY).cloned(), claims })
    }

    /// Returns the field that holds the sealed key.
    pub fn key_field() -> Field {
        parse_field(KEY)
    }

    /// Returns the number of unused recovery codes.
    pub fn recovery_left(&self) -> usize {
        let recovery = self.claims.iter().filter(|(field, _)| field.starts_with(RECOVERY));
        recovery.filter(|(_, claim_ids)| claim_ids.is_empty()).count()
    }

    /// Verifies that `code` is correct and unused. `key` is the decrypted key.
    pub fn find(
        &self,
        user: &UserId,
        key: Option<&TotpKey>,
        code: &str,
        now_ms: u64,
    ) -> Option<VerifiedCode> {
        // Accept no code if two keys were set concurrently, because the recovery codes could then
        // be an attacker's too.
        self.key.as_ref()?;
        let verified = match key.and_then(|key| key.verify(code, now_ms)) {
            Some(totp_code) => totp_code,
            // Anything else is tried as a recovery code. `is_unused` rejects an unknown one.
            None => VerifiedCode { field: recovery_field(user, code), step: None },
        };
        self.is_unused(&verified).then_some(verified)
    }

    /// Whether a code is still unused.
    pub fn is_unused(&self, verified: &VerifiedCode) -> bool {
        match self.claims.get(&verified.field) {
            Some(claim_ids) => claim_ids.is_empty(),
            // A TOTP code has no field until it is used, but every real recovery code has one.
            None => !verified.is_recovery(),
        }
    }

    /// Returns the edit that marks a code as used by writing the unique string `claim_id`. Also
    /// prunes the entries of old codes.
    pub fn claim_edit(&self, verified: &VerifiedCode, claim_id: &str) -> Edit {
        let old_fields = self.claims.keys().filter(|field| {
            let step = field.strip_prefix(STEP).and_then(|step| step.parse::<u64>().ok());
            step.zip(verified.step)
                .is_some_and(|(step, current_step)| step + REMEMBERED_STEPS < current_step)
        });
        Edit {
            set: [(parse_field(&verified.field), json!(claim_id))].into(),
            unset: old_fields.map(|old| parse_field(old)).collect(),
            ..Edit::default()
        }
    }

    /// Whether `claim_id` is the only recorded use of this code. If there is another, the code was
    /// used concurrently on another node.
    pub fn is_sole_claim(&self, verified: &VerifiedCode, claim_id: &str) -> bool {
        self.claims.get(&verified.field).is_some_and(|claim_ids| claim_ids.iter().eq([claim_id]))
    }

    /// Returns the edit that enrols a user with a sealed key and recovery codes, replacing any
    /// previous ones. The code that confirmed the enrolment is marked as used.
    pub fn enroll_edit(
        before: Option<&Self>,
        user: &UserId,
        key: Value,
        verified: &VerifiedCode,
        recovery: &[String],
    ) -> Edit {
        let mut edit = before.map(Self::disable_edit).unwrap_or_default();
        edit.set.insert(Self::key_field(), key);
        // Any string counts as a claim, even an empty one.
        edit.set.insert(parse_field(&verified.field), json!(""));
        for code in recovery {
            edit.set.insert(parse_field(&recovery_field(user, code)), json!(true));
        }
        edit.unset.retain(|field| !edit.set.contains_key(field));
        edit
    }

    /// Returns the edit that restores this state in a new cluster. That cluster cannot decrypt the
    /// key, so only the recovery codes work until the user enrols again.
    pub(crate) fn restore_edit(&self) -> Edit {
        // Do not restore the codes if two keys were set concurrently, because the recovery codes
        // could be an attacker's too.
        let claims = self.claims.iter().filter(|_| self.key.is_some()).map(|(name, claim_ids)| {
            let value = claim_ids.iter().next().map_or(json!(true), |id| json!(id));
            (parse_field(name), value)
        });
        let key = self.key.clone().unwrap_or_default();
        Edit { set: claims.chain([(Self::key_field(), key)]).collect(), ..Edit::default() }
    }

    /// Returns the edit that disables TOTP.
    pub fn disable_edit(&self) -> Edit {
        let claims = self.claims.keys().map(|name| parse_field(name));
        Edit { unset: claims.chain([Self::key_field()]).collect(), ..Edit::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test vectors of RFC 6238, appendix B, truncated from eight digits to the last six.
    #[test]
    fn codes_match_rfc_6238_and_allow_one_step_of_drift() {
        let key = TotpKey::new(*b"12345678901234567890");
        for (seconds, code) in [
            (59, "287082"),
            (1_111_111_109, "081804"),
            (1_111_111_111, "050471"),
            (1_234_567_890, "005924"),
            (2_000_000_000, "279037"),
            (20_000_000_000, "353130"),
        ] {
            assert_eq!(key.code_at(seconds * 1000), code);
            let typed = format!("{} {}", &code[..3], &code[3..]);
            assert!(key.verify(&typed, (seconds + 30) * 1000).is_some());
            assert!(key.verify(code, (seconds + 60) * 1000).is_none());
        }
        for wrong in ["", "28708", "x87082"] {
            assert!(key.verify(wrong, 59_000).is_none(), "{wrong}");
        }
    }

    #[test]
    fn otpauth_url_has_key_and_labels() {
        let key = TotpKey::new(*b"12345678901234567890");
        let url = key.url("ada", "north: 2");
        assert!(url.starts_with("otpauth://totp/north%20%202:ada?"), "{url}");
        assert!(url.contains("secret=GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ"), "{url}");
        let read = TotpKey::read("gezd gnbv gy3t qojq gezd gnbv gy3t qojq").expect("it is the key");
        assert_eq!(read.text(), key.text());
        assert!(TotpKey::read("GEZDGNBV").is_none());
    }

    #[test]
    fn recovery_code_is_normalized_and_bound_to_its_user() {
        let code = recovery_code([0xab; RECOVERY_BYTES]);
        assert_eq!(code.len(), 19);
        let typed = code.replace('-', " ").to_uppercase();
        let ada = UserId([1; 16]);
        let eve = UserId([2; 16]);
        assert_eq!(recovery_field(&ada, &typed), recovery_field(&ada, &code));
        assert_ne!(recovery_field(&eve, &code), recovery_field(&ada, &code));
    }
}
