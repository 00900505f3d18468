//! An entry of a directory, and the attributes that say whether an account is in use.

use std::collections::BTreeMap;

use ldap3::SearchEntry;
use peerage_host::clock::rfc3339;

/// The attributes that describe a user in the standard schema, Active Directory and FreeIPA.
pub(super) const USER_ATTRIBUTES: &[&str] = &[
    "uid",
    "mail",
    "gidNumber",
    "objectSid",
    "primaryGroupID",
    "userAccountControl",
    "accountExpires",
    "nsAccountLock",
    "pwdAccountLockedTime",
    "pwdEndTime",
    "shadowExpire",
    "krbPrincipalExpiration",
    "krbPasswordExpiration",
    "pwdReset",
];

/// The flag `ADS_UF_ACCOUNT_DISABLE` (MS-ADTS, section 2.2.16).
const ACCOUNT_DISABLED: u64 = 2;

/// Active Directory counts time in units of 100 ns since 1601.
const TICKS_PER_SECOND: u64 = 10_000_000;
const SECONDS_BEFORE_1970: u64 = 11_644_473_600;

const SECONDS_PER_DAY: u64 = 86_400;

/// Marks a lock by an administrator (slapo-ppolicy(5)). Any other value is a lockout after wrong
/// passwords, which anyone can cause.
const LOCKED_FOR_GOOD: &str = "000001010000Z";

/// The time 0, which in Kerberos means that a password never expires.
const KERBEROS_NEVER: &str = "19700101000000Z";

pub(super) struct Entry {
    pub(super) dn: String,
    /// The values by lowercase name. Whether a GUID happens to be valid UTF-8 must not matter.
    attributes: BTreeMap<String, Vec<Vec<u8>>>,
}

impl From<SearchEntry> for Entry {
    fn from(entry: SearchEntry) -> Self {
        let mut attributes = BTreeMap::new();
        for (name, texts) in entry.attrs {
            let values: Vec<_> = texts.into_iter().map(String::into_bytes).collect();
            attributes.insert(name.to_ascii_lowercase(), values);
        }
        for (name, values) in entry.bin_attrs {
            attributes.insert(name.to_ascii_lowercase(), values);
        }
        Self { dn: entry.dn, attributes }
    }
}

impl Entry {
    pub(super) fn values(&self, name: &str) -> impl Iterator<Item = &[u8]> + use<'_> {
        self.attributes.get(&name.to_ascii_lowercase()).into_iter().flatten().map(Vec::as_slice)
    }

    pub(super) fn texts(&self, name: &str) -> impl Iterator<Item = &str> + use<'_> {
        self.values(name).filter_map(|value| str::from_utf8(value).ok())
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.texts(name).next()?.parse().ok()
    }

    /// Whether the account is disabled, or has expired at `now_s`.
    pub(super) fn is_disabled(&self, now_s: u64) -> bool {
        self.is_locked_by_administrator() || self.has_expired(now_s)
    }

    fn is_locked_by_administrator(&self) -> bool {
        self.number("userAccountControl").is_some_and(|flags| flags & ACCOUNT_DISABLED != 0)
            || self.texts("nsAccountLock").any(|value| value.eq_ignore_ascii_case("true"))
            || self.texts("pwdAccountLockedTime").any(|time| time == LOCKED_FOR_GOOD)
    }

    fn has_expired(&self, now_s: u64) -> bool {
        // In both numeric attributes, 0 counts as "never".
        if let Some(ticks) = self.number("accountExpires")
            && ticks != 0
            && ticks / TICKS_PER_SECOND <= now_s + SECONDS_BEFORE_1970
        {
            return true;
        }
        if let Some(day) = self.number("shadowExpire")
            && day != 0
            && day <= now_s / SECONDS_PER_DAY
        {
            return true;
        }

        ["pwdEndTime", "krbPrincipalExpiration", "account_expire"]
            .into_iter()
            .flat_map(|name| self.texts(name))
            .any(|end| has_passed(end, now_s))
    }

    /// Whether the password has expired, or is a temporary one from an administrator. FreeIPA and
    /// OpenLDAP accept a bind with such a password, so that the user can change it.
    pub(super) fn must_change_password(&self, now_s: u64) -> bool {
        let mut expiry_times = self.texts("krbPasswordExpiration");
        expiry_times.any(|end| end != KERBEROS_NEVER && has_passed(end, now_s))
            || self.texts("pwdReset").any(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Returns the `uid` under which a `posixGroup` lists the user. If there are several, only the
    /// `uid` in the DN counts, since users may be able to add others to their own entries.
    pub(super) fn posix_name(&self) -> Option<&str> {
        let dn = self.dn.to_lowercase();
        let is_single = self.values("uid").count() == 1;
        self.texts("uid")
            .find(|uid| is_single || dn.starts_with(&format!("uid={},", uid.to_lowercase())))
    }

    /// Returns the SID of the primary group, which does not list the user as a member. It is the
    /// user's own SID with another last part.
    pub(super) fn primary_group_sid(&self) -> Option<Vec<u8>> {
        let (domain, _) = self.values("objectSid").next()?.split_last_chunk::<4>()?;
        let group_id = u32::try_from(self.number("primaryGroupID")?).ok()?;
        Some([domain, &group_id.to_le_bytes()].concat())
    }
}

/// Returns whether a time in UTC has come. It is a generalized time or, from Kanidm, in RFC 3339.
fn has_passed(time: &str, now_s: u64) -> bool {
    // Without their separators, both forms sort as text.
    const SEPARATORS: [char; 3] = ['-', ':', 'T'];
    // The first 19 characters are the date and the time in whole seconds.
    let now = format!("{:.19}Z", rfc3339(now_s * 1000));
    time.replace(SEPARATORS, "") <= now.replace(SEPARATORS, "")
}

/// Escapes a value for a filter (RFC 4515, section 3). Stored subjects have this form.
pub(super) fn escape(value: impl AsRef<[u8]>) -> String {
    let mut escaped = String::new();
    for &byte in value.as_ref() {
        if byte.is_ascii_alphanumeric() || byte == b'-' {
            escaped.push(char::from(byte));
        } else {
            escaped += &format!("\\{byte:02x}");
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_is_disabled_by_an_administrator_but_not_by_wrong_passwords() {
        for (name, value, expected) in [
            ("userAccountControl", "514", true),
            ("userAccountControl", "528", false),
            ("accountExpires", "133000000000000000", true),
            ("accountExpires", "9223372036854775807", false),
            ("accountExpires", "0", false),
            ("shadowExpire", "1", true),
            ("shadowExpire", "-1", false),
            ("shadowExpire", "99999", false),
            ("pwdEndTime", "20270115075959Z", true),
            ("krbPrincipalExpiration", "20270115080001Z", false),
            ("krbPasswordExpiration", "20200101000000Z", false),
            ("account_expire", "2027-01-15T07:59:59.5Z", true),
            ("account_expire", "2027-01-15T08:00:01Z", false),
            ("nsaccountlock", "TRUE", true),
            ("pwdAccountLockedTime", "000001010000Z", true),
            ("pwdAccountLockedTime", "20270101000000Z", false),
        ] {
            let attrs = [(name.to_owned(), vec![value.to_owned()])].into();
            let entry = Entry::from(SearchEntry { dn: String::new(), attrs, bin_attrs: [].into() });
            assert_eq!(entry.is_disabled(1_800_000_000), expected, "{name} {value}");
        }
    }
}
