//! One-time codes (RFC 6238), which a user's app shows, and recovery codes for when the app is gone.
//!
//! The key that the app has is kept sealed in the record of the user. Of recovery codes only hashes are
//! kept. Each code counts once. The node that takes one claims it in the record, with a text that no other
//! claim has. It lets the user in only after the members that are alive hold this claim, and only where
//! nobody else has claimed the same code. Of two nodes that reach each other and take one code at the
//! same moment, at least one then sees the claim of the other.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::{BASE32_NOPAD, HEXLOWER};
use peerage_crdt::{Edit, Field};
use peerage_types::id::UserId;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use totp_rs::{Builder, Totp};

use super::record::{Record, field};

/// How many bytes a key has: RFC 4226, section 4, recommends 160 bits.
pub const CODE_KEY_BYTES: usize = 20;

/// How many recovery codes a user gets.
pub const RECOVERY_CODES: usize = 10;

/// How many random bytes a recovery code has. Its hash does not tell it: to try all takes 2^80 attempts.
pub const RECOVERY_BYTES: usize = 10;

/// For how long one code is shown, in milliseconds. The code before and the one after it are taken, too.
const STEP_MS: u64 = 30_000;

/// After how many steps it is forgotten which codes were taken. No clock with which a node still writes is
/// so wrong that it would take them again.
const REMEMBERED_STEPS: u64 = 60;

/// The field with the sealed key.
const KEY: &str = "totp";

/// What the fields begin with that tell of codes: of recovery codes by their hash, of others by their step.
const RECOVERY: &str = "recovery:";
const STEP: &str = "step:";

/// The key that a user's app has, too.
#[derive(Clone)]
pub struct CodeKey([u8; CODE_KEY_BYTES]);

impl CodeKey {
    /// The key of these random bytes.
    pub fn new(bytes: [u8; CODE_KEY_BYTES]) -> Self {
        Self(bytes)
    }

    /// Reads what [`text`](Self::text) gives. People may type it in lower case, and with spaces.
    pub fn read(text: &str) -> Option<Self> {
        let text = text.replace(' ', "").to_ascii_uppercase();
        BASE32_NOPAD.decode(text.as_bytes()).ok()?.try_into().ok().map(Self)
    }

    /// The key in Base32, as apps take it.
    pub fn text(&self) -> String {
        BASE32_NOPAD.encode(&self.0)
    }

    /// What an app reads as a QR code: the key, with the names under which it shows the codes.
    pub fn url(&self, user: &str, datacenter: &str) -> String {
        // The format parts names by colons.
        let [user, issuer] = [user, datacenter].map(|name| name.replace(':', " "));
        let builder = self.builder().with_account_name(user).with_issuer(Some(issuer));
        builder.build().and_then(|totp| totp.to_url()).expect("a user has a name")
    }

    /// The code that the app shows at a time, in milliseconds since 1970.
    pub fn code_at(&self, now_ms: u64) -> String {
        self.totp().generate(now_ms / 1000).to_string()
    }

    /// The code, if the app shows it about now.
    pub fn shown(&self, code: &str, now_ms: u64) -> Option<ShownCode> {
        let step = self.totp().check(&tidied(code), now_ms / 1000)?;
        Some(ShownCode { field: format!("{STEP}{step}"), step: Some(step) })
    }

    fn builder(&self) -> Builder {
        Builder::new().with_secret(self.0.to_vec()).with_step_duration(STEP_MS / 1000)
    }

    fn totp(&self) -> Totp {
        self.builder().build().expect("the key has as many bytes as the standard wants")
    }
}

/// The recovery code of these random bytes.
pub fn recovery_code(bytes: [u8; RECOVERY_BYTES]) -> String {
    let text = BASE32_NOPAD.encode(&bytes).to_ascii_lowercase();
    let parts: Vec<&str> = (0..text.len()).step_by(4).map(|at| &text[at..at + 4]).collect();
    parts.join("-")
}

/// Whether this can only be a recovery code. Nobody finds one by trying.
pub fn is_recovery_code(code: &str) -> bool {
    tidied(code).len() > 8
}

/// A code without what people put between its parts.
fn tidied(code: &str) -> String {
    code.chars().filter(|c| !c.is_whitespace() && *c != '-').collect()
}

fn recovery_field(user: &UserId, code: &str) -> String {
    let code = tidied(code).to_ascii_lowercase();
    let hash = Sha256::new().chain_update(user.0).chain_update(code.as_bytes()).finalize();
    format!("{RECOVERY}{}", HEXLOWER.encode(&hash[..16]))
}

/// A code that a user has shown, and that is right.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShownCode {
    /// The field that tells whether it was taken.
    field: String,
    step: Option<u64>,
}

impl ShownCode {
    /// Whether it is a recovery code.
    pub fn is_recovery(&self) -> bool {
        self.step.is_none()
    }
}

/// The codes that a user shows beside its password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Codes {
    /// The sealed key. There is none where two were set on both sides of a partition: one of them may be a
    /// thief's.
    pub key: Option<Value>,
    /// What the record says of each code: the texts of those that claimed it.
    told: BTreeMap<String, BTreeSet<String>>,
}

impl Codes {
    pub(super) fn read(record: &Record) -> Option<Self> {
        let told = |prefix| record.claims(prefix);
        let told = told(RECOVERY).chain(told(STEP)).collect();
        record.maybe(KEY).then(|| Self { key: record.agreed_value(KEY).cloned(), told })
    }

    /// The field with the sealed key.
    pub fn key_field() -> Field {
        field(KEY)
    }

    /// How many recovery codes are left.
    pub fn recovery_left(&self) -> usize {
        let recovery = self.told.iter().filter(|(field, _)| field.starts_with(RECOVERY));
        recovery.filter(|(_, by)| by.is_empty()).count()
    }

    /// The code that a user has shown, if it is right and was not taken yet. `key` is the opened key.
    pub fn find(
        &self,
        user: &UserId,
        key: Option<&CodeKey>,
        code: &str,
        now_ms: u64,
    ) -> Option<ShownCode> {
        // Where it is not known whose key counts, the recovery codes may be a thief's as well.
        self.key.as_ref()?;
        let recovery = || ShownCode { field: recovery_field(user, code), step: None };
        let shown = key.and_then(|key| key.shown(code, now_ms)).unwrap_or_else(recovery);
        Some(shown).filter(|shown| self.has(shown))
    }

    /// Whether a code can still be taken.
    pub fn has(&self, shown: &ShownCode) -> bool {
        match self.told.get(&shown.field) {
            Some(by) => by.is_empty(),
            None => shown.step.is_some(),
        }
    }

    /// The edit that claims a code with a text that no other claim has. It forgets the codes of long ago.
    pub fn claiming(&self, shown: &ShownCode, by: &str) -> Edit {
        let is_old = |field: &&String| {
            let step = field.strip_prefix(STEP).and_then(|step| step.parse::<u64>().ok());
            step.zip(shown.step).is_some_and(|(step, now)| step + REMEMBERED_STEPS < now)
        };
        Edit {
            set: [(field(&shown.field), json!(by))].into(),
            unset: self.told.keys().filter(is_old).map(|old| field(old)).collect(),
            ..Edit::default()
        }
    }

    /// Whether a code was claimed with this text, and with no other.
    pub fn is_only_by(&self, shown: &ShownCode, by: &str) -> bool {
        self.told.get(&shown.field).is_some_and(|all| all.iter().eq([by]))
    }

    /// The edit that gives a user a key, which is sealed, and these recovery codes, in the place of all that
    /// it had. The code by which it showed that its app has the key is used then.
    pub fn anew(
        before: Option<&Self>,
        user: &UserId,
        key: Value,
        shown: &ShownCode,
        recovery: &[String],
    ) -> Edit {
        let mut edit = before.map(Self::ending).unwrap_or_default();
        edit.set.insert(Self::key_field(), key);
        edit.set.insert(field(&shown.field), json!(""));
        for code in recovery {
            edit.set.insert(field(&recovery_field(user, code)), json!(true));
        }
        edit.unset.retain(|field| !edit.set.contains_key(field));
        edit
    }

    /// The same codes in the record of a new Data Center. It cannot open the key, so there only the recovery
    /// codes count until the user gets a new key.
    pub(super) fn taken_over(&self) -> Edit {
        // Where it was not known whose key counts, the recovery codes may be a thief's as well.
        let told = self.told.iter().filter(|_| self.key.is_some()).map(|(name, by)| {
            let by = by.iter().next().map_or(json!(true), |by| json!(by));
            (field(name), by)
        });
        let key = self.key.clone().unwrap_or_default();
        Edit { set: told.chain([(Self::key_field(), key)]).collect(), ..Edit::default() }
    }

    /// The edit after which the password is enough.
    pub fn ending(&self) -> Edit {
        let told = self.told.keys().map(|told| field(told));
        Edit { unset: told.chain([Self::key_field()]).collect(), ..Edit::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 6238, appendix B: its key, and the last six of its eight digits.
    #[test]
    fn the_codes_are_those_of_the_standard_and_count_for_a_minute_and_a_half() {
        let key = CodeKey::new(*b"12345678901234567890");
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
            assert!(key.shown(&typed, (seconds + 30) * 1000).is_some());
            assert!(key.shown(code, (seconds + 60) * 1000).is_none());
        }
        for wrong in ["", "28708", "x87082"] {
            assert!(key.shown(wrong, 59_000).is_none(), "{wrong}");
        }
    }

    #[test]
    fn an_app_reads_the_key_with_its_names() {
        let key = CodeKey::new(*b"12345678901234567890");
        let url = key.url("ada", "north: 2");
        assert!(url.starts_with("otpauth://totp/north%20%202:ada?"), "{url}");
        assert!(url.contains("secret=GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ"), "{url}");
        let read = CodeKey::read("gezd gnbv gy3t qojq gezd gnbv gy3t qojq").expect("it is the key");
        assert_eq!(read.text(), key.text());
        assert!(CodeKey::read("GEZDGNBV").is_none());
    }

    #[test]
    fn a_recovery_code_is_read_however_it_is_typed_and_is_its_users_alone() {
        let code = recovery_code([0xab; RECOVERY_BYTES]);
        assert_eq!(code.len(), 19);
        let typed = code.replace('-', " ").to_uppercase();
        let (ada, eve) = (UserId([1; 16]), UserId([2; 16]));
        assert_eq!(recovery_field(&ada, &typed), recovery_field(&ada, &code));
        assert_ne!(recovery_field(&eve, &code), recovery_field(&ada, &code));
    }
}
