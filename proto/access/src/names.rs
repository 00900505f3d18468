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
pub fn access_name(text: &str) -> Result<String, BadName> {
    let name = to_nfc(text);
    let looks_like_id = name.len() == ID_DIGITS && name.bytes().all(|b| b.is_ascii_hexdigit());
    let is_valid = name.chars().count() <= ACCESS_NAME_CHARS_MAX
        && name.chars().next().is_some_and(char::is_alphanumeric)
        && name.chars().all(|c| c.is_alphanumeric() || "._-+@".contains(c))
        && !looks_like_id;
    if is_valid { Ok(name.into_owned()) } else { Err(BadName(text.chars().take(80).collect())) }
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

/// Implements [`Named`] for a type with a field `name`, and a flag that is set once it is gone.
macro_rules! impl_named {
    ($type:ty, $is_gone:ident) => {
        impl Named for $type {
            fn name(&self) -> &Name {
                &self.name
            }

            fn name_mut(&mut self) -> &mut Name {
                &mut self.name
            }

            fn exists(&self) -> bool {
                !self.$is_gone
            }
        }
    };
}
pub(super) use impl_named;

/// Gives each name to the entry that took it first, and a suffix to the others.
pub(super) fn resolve_name_conflicts<I: Copy + Ord + Display, T: Named>(
    entries: &mut BTreeMap<I, Arc<T>>,
) {
    let mut holders: BTreeMap<String, (Hlc, I)> = BTreeMap::new();
    for (id, entry) in entries.iter().filter(|(_, entry)| entry.exists()) {
        let claim = (entry.name().since, *id);
        let holder = holders.entry(fold_name(&entry.name().given)).or_insert(claim);
        *holder = (*holder).min(claim);
    }
    for (id, entry) in entries {
        let given = &entry.name().given;
        let holder = holders.get(&fold_name(given)).filter(|_| entry.exists());
        let shown = match holder {
            // Valid names never contain '~', so this one cannot collide.
            Some((_, holder_id)) if holder_id != id => format!("{given}~{:.8}", id.to_string()),
            _ => given.clone(),
        };
        if entry.name().shown != shown {
            Arc::make_mut(entry).name_mut().shown = shown;
        }
    }
}

/// Finds an entry by exact ID, then by display name, then by unique ID prefix.
pub(super) fn find_by_name_or_id<'a, T: Named + 'a, I: Display>(
    entries: impl Iterator<Item = &'a T>,
    id: impl Fn(&T) -> I,
    text: &str,
) -> Option<&'a T> {
    let text = fold_name(text.trim());
    let mut by_name = None;
    let mut by_prefix = None;
    let mut prefix_matches = 0;
    for entry in entries {
        if fold_name(&entry.name().shown) == text {
            by_name = Some(entry);
        }
        if text.len() >= ID_PREFIX_MIN {
            let id = id(entry).to_string();
            if id == text {
                return Some(entry);
            }
            if id.starts_with(&text) {
                by_prefix = Some(entry);
                prefix_matches += 1;
            }
        }
    }
    by_name.or(by_prefix.filter(|_| prefix_matches == 1))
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
