//! Selectors that choose nodes or guests for a list or command, such as `tag:prod state:running`.
//!
//! All terms must match. A term `key:a,b` matches if any of its values does. Values are compared in
//! full, case-insensitively, and may contain `*` and `?`. A term without a key is a substring match
//! on names and addresses.

use peerage_backups::jobs::FILTER_BYTES_MAX as TEXT_BYTES_MAX;
use peerage_inventory::{Engine, State};
use wildmatch::WildMatch;

use crate::{ApiError, ErrorCode};

/// An error from parsing a selector.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum TargetError {
    #[error("a filter can be at most {TEXT_BYTES_MAX} bytes long")]
    TooLong,
    #[error("\"{name}\" is not a filter key; valid keys: {}", .choices.join(", "))]
    UnknownKey { name: String, choices: Vec<&'static str> },
    #[error("\"{word}\" needs a value")]
    MissingValue { word: String },
    #[error("unknown {key} \"{value}\"; valid values: {}", .choices.join(", "))]
    UnknownValue { key: &'static str, value: String, choices: Vec<&'static str> },
    #[error("{0}")]
    UnknownEngine(String),
    #[error(
        "{:?} is not a filter for a backup job: write one such as tag:prod or name:web,db, with \
         the keys {}",
        .excerpt,
        .keys.join(", ")
    )]
    NotForBackupJob { excerpt: String, keys: &'static [&'static str] },
}

impl From<TargetError> for ApiError {
    fn from(error: TargetError) -> Self {
        Self::new(ErrorCode::BadRequest, error.to_string())
    }
}

/// The attribute that a selector term matches on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is named by its word")]
pub enum Key {
    Address,
    Engine,
    Id,
    Image,
    Kind,
    Manager,
    Name,
    Node,
    NodeTag,
    Pool,
    State,
    Tag,
    Version,
}

const POOL_KEY: &str = "pool";

const GUEST_KEYS: &[(&str, Key)] = &[
    ("address", Key::Address),
    ("engine", Key::Engine),
    ("id", Key::Id),
    ("image", Key::Image),
    ("kind", Key::Kind),
    ("manager", Key::Manager),
    ("name", Key::Name),
    ("node", Key::Node),
    ("node-tag", Key::NodeTag),
    (POOL_KEY, Key::Pool),
    ("state", Key::State),
    ("tag", Key::Tag),
];

const NODE_KEYS: &[(&str, Key)] = &[
    ("id", Key::Id),
    ("name", Key::Name),
    ("node", Key::Node),
    ("state", Key::State),
    ("tag", Key::Tag),
    ("version", Key::Version),
];

const NODE_STATES: [&str; 6] = ["alive", "suspect", "down", "left", "removed", "maintenance"];

/// An item that a selector can match.
pub trait Subject {
    /// Returns whether any of the item's values for `key` satisfies the predicate. Without a key,
    /// tests the values used for free-text search.
    fn has(&self, key: Option<Key>, predicate: &dyn Fn(&str) -> bool) -> bool;

    /// Returns the names and IDs by which a selector can match the item's pool.
    fn pool_labels(&self, _reading: PoolReading) -> Vec<String> {
        Vec::new()
    }
}

/// Which pools count for a guest that a network partition has left in several, or in a removed one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PoolReading {
    /// None of them.
    Sure,
    /// All of them.
    Maybe,
}

/// Returns a selector with each value of its `pool:` terms replaced.
///
/// # Errors
/// The first error of `replace`.
pub fn replace_pools<E>(
    selector: &str,
    mut replace: impl FnMut(&str) -> Result<String, E>,
) -> Result<String, E> {
    let mut has_pools = false;
    let mut terms = Vec::new();
    for term in selector.split_whitespace() {
        match term.split_once(':') {
            Some((key, values)) if key.eq_ignore_ascii_case(POOL_KEY) => {
                let values: Result<Vec<_>, E> = values.split(',').map(&mut replace).collect();
                terms.push(format!("{POOL_KEY}:{}", values?.join(",")));
                has_pools = true;
            }
            _ => terms.push(term.to_owned()),
        }
    }
    Ok(if has_pools { terms.join(" ") } else { selector.to_owned() })
}

/// A parsed node or guest selector.
#[derive(Debug, Clone, Default)]
pub struct Target(Vec<Term>);

#[derive(Debug, Clone)]
struct Term {
    /// `None` for free text.
    key: Option<Key>,
    values: Vec<WildMatch>,
}

impl Target {
    /// Parses a guest selector.
    ///
    /// # Errors
    /// A key or value is misspelt, which would otherwise silently match nothing.
    pub fn of_guests(text: &str) -> Result<Self, TargetError> {
        Self::parse(text, GUEST_KEYS, |key, value| match key {
            Key::Engine => match value.parse::<Engine>() {
                Ok(engine) => Ok(engine.as_str().to_owned()),
                Err(error) => Err(TargetError::UnknownEngine(error.to_string())),
            },
            Key::State => require_one_of("state", value, &State::ALL.map(State::as_str)),
            Key::Kind => require_one_of("kind", value, &["vm", "container"]),
            _ => Ok(value.to_owned()),
        })
    }

    /// Returns whether a word is the key of a term in a guest selector.
    pub fn is_guest_key(word: &str) -> bool {
        GUEST_KEYS.iter().any(|(key, _)| key.eq_ignore_ascii_case(word))
    }

    /// Parses a node selector.
    ///
    /// # Errors
    /// A key or value is misspelt, which would otherwise silently match nothing.
    pub fn of_nodes(text: &str) -> Result<Self, TargetError> {
        Self::parse(text, NODE_KEYS, |key, value| match key {
            Key::State => require_one_of("state", value, &NODE_STATES),
            _ => Ok(value.to_owned()),
        })
    }

    /// Returns whether `subject` matches all terms.
    pub fn matches(&self, subject: &impl Subject) -> bool {
        self.matches_with(subject, PoolReading::Sure)
    }

    pub(crate) fn matches_with(&self, subject: &impl Subject, reading: PoolReading) -> bool {
        self.0.iter().all(|term| match term.key {
            Some(Key::Pool) => subject.pool_labels(reading).iter().any(|label| term.matches(label)),
            key => subject.has(key, &|text| term.matches(text)),
        })
    }

    /// Returns whether the selector could match any guest of the given node. If not, that node need
    /// not be queried.
    pub fn may_match_node(&self, name: &str, id: &str, tags: &[String]) -> bool {
        self.0.iter().all(|term| match term.key {
            Some(Key::Node) => term.matches(name) || term.matches(id),
            Some(Key::NodeTag) => tags.iter().any(|tag| term.matches(tag)),
            _ => true,
        })
    }

    /// Returns the nodes that the selector names without wildcards.
    pub fn named_nodes(&self) -> impl Iterator<Item = String> {
        self.literal_values(Key::Node)
    }

    /// Returns the pools that the selector names without wildcards.
    pub fn named_pools(&self) -> impl Iterator<Item = String> {
        self.literal_values(Key::Pool)
    }

    pub(crate) fn uses_pools(&self) -> bool {
        self.0.iter().any(|term| term.key == Some(Key::Pool))
    }

    fn literal_values(&self, key: Key) -> impl Iterator<Item = String> {
        let terms = self.0.iter().filter(move |term| term.key == Some(key));
        let names = terms.flat_map(|term| &term.values).map(WildMatch::pattern);
        names.filter(|name| !name.contains(['*', '?']))
    }

    /// Returns whether the selector is non-empty and every term has a key. Mutating commands
    /// require this, because a substring matches more than users expect.
    pub fn is_explicit(&self) -> bool {
        !self.0.is_empty() && self.0.iter().all(|term| term.key.is_some())
    }

    fn parse(
        text: &str,
        keys: &[(&'static str, Key)],
        validate_value: impl Fn(Key, &str) -> Result<String, TargetError>,
    ) -> Result<Self, TargetError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(TargetError::TooLong);
        }

        let mut terms = Vec::new();
        for word in text.to_lowercase().split_whitespace() {
            let Some((name, values)) = word.split_once(':').filter(|(name, _)| is_key(name)) else {
                terms.push(Term { key: None, values: vec![WildMatch::new(&format!("*{word}*"))] });
                continue;
            };
            let Some(&(_, key)) = keys.iter().find(|(known, _)| *known == name) else {
                let choices = keys.iter().map(|(known, _)| *known).collect();
                return Err(TargetError::UnknownKey { name: name.to_owned(), choices });
            };

            let mut patterns = Vec::new();
            for value in values.split(',') {
                if value.is_empty() {
                    return Err(TargetError::MissingValue { word: word.to_owned() });
                }
                patterns.push(WildMatch::new(&validate_value(key, value)?));
            }
            terms.push(Term { key: Some(key), values: patterns });
        }
        Ok(Self(terms))
    }
}

impl Term {
    fn matches(&self, text: &str) -> bool {
        let lowercase = text.chars().any(char::is_uppercase).then(|| text.to_lowercase());
        let text = lowercase.as_deref().unwrap_or(text);
        self.values.iter().any(|value| value.matches(text))
    }
}

/// Returns whether the text before a colon is meant as a key. MAC and IPv6 addresses contain colons
/// too, so a prefix of only hex digits is not.
fn is_key(prefix: &str) -> bool {
    prefix.bytes().all(|b| b.is_ascii_alphabetic() || b == b'-')
        && !prefix.bytes().all(|b| b.is_ascii_hexdigit())
}

fn require_one_of(
    key: &'static str,
    value: &str,
    choices: &[&'static str],
) -> Result<String, TargetError> {
    if choices.contains(&value) {
        return Ok(value.to_owned());
    }
    Err(TargetError::UnknownValue { key, value: value.to_owned(), choices: choices.to_vec() })
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Web;

    impl Subject for Web {
        fn has(&self, key: Option<Key>, predicate: &dyn Fn(&str) -> bool) -> bool {
            match key {
                Some(Key::Name) => predicate("Web-1"),
                Some(Key::State) => predicate("running"),
                Some(Key::Engine) => predicate("incus"),
                Some(Key::Tag) => predicate("prod") || predicate("edge"),
                None => predicate("Web-1") || predicate("fd00::7"),
                _ => false,
            }
        }
    }

    #[test]
    fn all_terms_and_any_value_must_match() {
        for text in [
            "",
            "eb",
            "name:web-*",
            "tag:prod tag:edge",
            "state:paused,running",
            "fd00::7",
            "engine:lxd",
        ] {
            assert!(Target::of_guests(text).unwrap().matches(&Web), "{text}");
        }
        for text in ["db", "name:web", "tag:pro", "tag:prod state:stopped", "image:*"] {
            assert!(!Target::of_guests(text).unwrap().matches(&Web), "{text}");
        }
    }

    #[test]
    fn misspelt_term_error_lists_valid_choices() {
        for (text, expected) in
            [("stat:running", "state, tag"), ("state:up", "running, "), ("tag:", "needs a value")]
        {
            let error = Target::of_guests(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        assert!(Target::of_nodes("engine:docker").is_err());
    }

    #[test]
    fn substring_term_is_not_explicit() {
        for (text, is_explicit) in [("tag:prod", true), ("tag:prod web", false), (" ", false)] {
            assert_eq!(Target::of_guests(text).unwrap().is_explicit(), is_explicit, "{text}");
        }
    }
}
