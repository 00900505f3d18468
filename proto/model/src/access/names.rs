//! The names of users, groups, roles and tokens: what may be one, and who shows it where a
//! partition let two take it.
//!
//! A name belongs to the one that took it first; of two that took it at one moment, to the lower id.
//! All others show it with a suffix, on every node the same. Letters count without their case.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use peerage_crdt::composed;
use peerage_types::time::Hlc;

/// How long a name may be, in characters.
pub const ACCESS_NAME_CHARS_MAX: usize = 64;

/// How many hexadecimal digits an id has.
const ID_DIGITS: usize = 32;

/// A text that cannot be a name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} cannot be a name: take 1 to 64 letters, digits, '.', '_', '-', '+' or '@', the first a \
     letter or digit, and not 32 hexadecimal digits, which would be an id"
)]
pub struct BadName(pub String);

/// Checks the name of a user, a group, a role or a token, and composes it (NFC).
///
/// # Errors
/// [`BadName`].
pub fn access_name(text: &str) -> Result<String, BadName> {
    let name = composed(text);
    let fits = name.chars().count() <= ACCESS_NAME_CHARS_MAX
        && name.chars().next().is_some_and(char::is_alphanumeric)
        && name.chars().all(|c| c.is_alphanumeric() || "._-+@".contains(c))
        && !(name.len() == ID_DIGITS && name.bytes().all(|b| b.is_ascii_hexdigit()));
    if fits { Ok(name.into_owned()) } else { Err(BadName(text.chars().take(80).collect())) }
}

/// Whether two texts are one name.
pub fn same_name(one: &str, other: &str) -> bool {
    folded(one) == folded(other)
}

/// The form in which names are compared: composed (NFC), in lower case.
pub(super) fn folded(name: &str) -> String {
    composed(name).to_lowercase()
}

/// A name, as it was given and as it shows.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Name {
    /// The name that shows: the given one, with a suffix where another has that.
    pub shown: String,
    /// The name that was given.
    pub given: String,
    /// When it was given.
    pub(super) since: Hlc,
}

impl Name {
    pub(super) fn new(given: String, since: Hlc) -> Self {
        Self { shown: given.clone(), given, since }
    }
}

/// Something with a name that nobody else of its kind shows.
pub(super) trait Named: Clone {
    fn name(&self) -> &Name;
    fn name_mut(&mut self) -> &mut Name;
    /// Whether it is still there: what was removed has given up its name.
    fn is_there(&self) -> bool;
}

/// Gives each name to the one that took it first.
pub(super) fn settle<I: Copy + Ord + Display, T: Named>(all: &mut BTreeMap<I, Arc<T>>) {
    let mut holders: BTreeMap<String, (Hlc, I)> = BTreeMap::new();
    for (id, one) in all.iter().filter(|(_, one)| one.is_there()) {
        let claim = (one.name().since, *id);
        let holder = holders.entry(folded(&one.name().given)).or_insert(claim);
        *holder = (*holder).min(claim);
    }
    for (id, one) in all {
        let given = &one.name().given;
        let holder = holders.get(&folded(given)).filter(|_| one.is_there());
        let shown = match holder {
            // No name has a '~', so this one is nobody else's.
            Some((_, holder)) if holder != id => format!("{given}~{:.8}", id.to_string()),
            _ => given.clone(),
        };
        if one.name().shown != shown {
            Arc::make_mut(one).name_mut().shown = shown;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_letters_of_any_script_and_no_sign_that_means_something() {
        for good in ["alice", "alice@example.org", "王小明", "ci-1", "José"] {
            assert!(access_name(good).is_ok(), "{good}");
        }
        for bad in ["", "-x", "a b", "a/b", "a:b", "a~b", "a*", &"x".repeat(65), &"aB".repeat(16)] {
            assert!(access_name(bad).is_err(), "{bad}");
        }
        assert!(same_name("Jose\u{301}", "josé"));
    }
}
