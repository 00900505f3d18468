//! Names of users, groups, roles and tokens: validation, and resolution of conflicts after a
//! partition.
//!
//! A name belongs to whichever entry took it first, with ties going to the lower ID. The others
//! display it with a suffix, identically on every node. Names are case-insensitive.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use peerage_crdt::to_nfc;
use peerage_types::time::Hlc;

/// Maximum length of a name, in characters.
pub const ACCESS_NAME_CHARS_MAX: usize = 64;

/// Number of hexadecimal digits in an ID.
const ID_DIGITS: usize = 32;

/// Minimum length of an ID prefix. Shorter input is treated as a name.
pub(super) const ID_PREFIX_MIN: usize = 8;

/// An invalid name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid name: use 1 to 64 letters, digits, '.', '_', '-', '+' or '@', starting \
     with a letter or digit; 32 hexadecimal digits are reserved for IDs"
)]
pub struct BadName(pub String);

/// Validates the name of a user, group, role or token, and normalizes it to NFC.
///
/// # Errors
/// [`BadName`].
pub fn access_name(text: &str) -> Result<String, BadName> {
    let name = to_nfc(text);
    let fits = name.chars().count() <= ACCESS_NAME_CHARS_MAX
        && name.chars().next().is_some_and(char::is_alphanumeric)
        && name.chars().all(|c| c.is_alphanumeric() || "._-+@".contains(c))
        && !(name.len() == ID_DIGITS && name.bytes().all(|b| b.is_ascii_hexdigit()));
    if fits { Ok(name.into_owned()) } else { Err(BadName(text.chars().take(80).collect())) }
}

/// Compares two names, ignoring case and Unicode normalization.
pub fn same_name(one: &str, other: &str) -> bool {
    fold_name(one) == fold_name(other)
}

/// Returns the form in which names are compared: NFC, lowercase.
pub(super) fn fold_name(name: &str) -> String {
    to_nfc(name).to_lowercase()
}

/// An assigned name and its display form.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Name {
    /// The display name: the assigned one, with a suffix if another entry took it first.
    pub shown: String,
    /// The assigned name.
    pub given: String,
    /// When the name was assigned.
    pub(super) since: Hlc,
}

impl Name {
    pub(super) fn new(assigned: String, since: Hlc) -> Self {
        Self { shown: assigned.clone(), given: assigned, since }
    }

    /// Whether another entry took the name first.
    pub(super) fn has_suffix(&self) -> bool {
        self.shown != self.given
    }
}

/// A user, group, role or token, whose display name must be unique among entries of the same type.
pub(super) trait Named: Clone {
    fn name(&self) -> &Name;
    fn name_mut(&mut self) -> &mut Name;
    /// Whether the entry still exists. A removed one gives up its name.
    fn exists(&self) -> bool;
}

/// Gives each name to the entry that took it first, and a suffix to the others.
pub(super) fn resolve_name_conflicts<I: Copy + Ord + Display, T: Named>(
    all: &mut BTreeMap<I, Arc<T>>,
) {
    let mut holders: BTreeMap<String, (Hlc, I)> = BTreeMap::new();
    for (id, one) in all.iter().filter(|(_, one)| one.exists()) {
        let claim = (one.name().since, *id);
        let holder = holders.entry(fold_name(&one.name().given)).or_insert(claim);
        *holder = (*holder).min(claim);
    }
    for (id, one) in all {
        let given = &one.name().given;
        let holder = holders.get(&fold_name(given)).filter(|_| one.exists());
        let shown = match holder {
            // Valid names never contain '~', so this one cannot collide.
            Some((_, holder)) if holder != id => format!("{given}~{:.8}", id.to_string()),
            _ => given.clone(),
        };
        if one.name().shown != shown {
            Arc::make_mut(one).name_mut().shown = shown;
        }
    }
}

/// Finds an entry by exact ID, then by display name, then by unique ID prefix.
pub(super) fn find_by_name_or_id<'a, T: Named + 'a, I: Display>(
    all: impl Iterator<Item = &'a T>,
    id: impl Fn(&T) -> I,
    text: &str,
) -> Option<&'a T> {
    let text = fold_name(text.trim());
    let mut by_name = None;
    let mut by_digits = None;
    let mut alike = 0;
    for one in all {
        if fold_name(&one.name().shown) == text {
            by_name = Some(one);
        }
        if text.len() >= ID_PREFIX_MIN {
            let id = id(one).to_string();
            if id == text {
                return Some(one);
            }
            if id.starts_with(&text) {
                (by_digits, alike) = (Some(one), alike + 1);
            }
        }
    }
    by_name.or(by_digits.filter(|_| alike == 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_allow_any_script_but_no_special_characters() {
        for good in ["alice", "alice@example.org", "王小明", "ci-1", "José"] {
            assert!(access_name(good).is_ok(), "{good}");
        }
        for bad in ["", "-x", "a b", "a/b", "a:b", "a~b", "a*", &"x".repeat(65), &"aB".repeat(16)] {
            assert!(access_name(bad).is_err(), "{bad}");
        }
        assert!(same_name("Jose\u{301}", "josé"));
    }
}
