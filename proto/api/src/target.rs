//! Targets: which nodes or guests a list or a command is about, such as `tag:prod state:running`.
//!
//! All terms must fit. A term `key:a,b` fits where one of its values does; a value is compared whole, without regard to
//! case, and may have `*` and `?`. A term without a key fits where it is a part of a name or an address.

use peerage_model::guests::{Engine, State};
use wildmatch::WildMatch;

/// How long a target may be, in bytes.
const TEXT_BYTES_MAX: usize = 1024;

/// What a term is about.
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
    State,
    Tag,
    Version,
}

const OF_GUESTS: &[(&str, Key)] = &[
    ("address", Key::Address),
    ("engine", Key::Engine),
    ("id", Key::Id),
    ("image", Key::Image),
    ("kind", Key::Kind),
    ("manager", Key::Manager),
    ("name", Key::Name),
    ("node", Key::Node),
    ("node-tag", Key::NodeTag),
    ("state", Key::State),
    ("tag", Key::Tag),
];

const OF_NODES: &[(&str, Key)] = &[
    ("id", Key::Id),
    ("name", Key::Name),
    ("node", Key::Node),
    ("state", Key::State),
    ("tag", Key::Tag),
    ("version", Key::Version),
];

const NODE_STATES: [&str; 6] = ["alive", "suspect", "down", "left", "removed", "maintenance"];

/// What a target can pick.
pub trait Subject {
    /// Whether one of its values for a key fits; without a key, one of the texts by which people look for it.
    fn has(&self, key: Option<Key>, fits: &dyn Fn(&str) -> bool) -> bool;
}

/// A choice of nodes or of guests.
#[derive(Debug, Clone, Default)]
pub struct Target(Vec<Term>);

#[derive(Debug, Clone)]
struct Term {
    key: Option<Key>,
    values: Vec<WildMatch>,
}

impl Target {
    /// Reads a choice of guests.
    ///
    /// # Errors
    /// A key or a value is misspelt. It would silently pick nothing otherwise.
    pub fn of_guests(text: &str) -> Result<Self, String> {
        Self::read(text, OF_GUESTS, |key, value| match key {
            Key::Engine => value.parse().map(|engine: Engine| engine.word().to_owned()),
            Key::State => one_of("state", value, &State::ALL.map(State::word)),
            Key::Kind => one_of("kind", value, &["vm", "container"]),
            _ => Ok(value.to_owned()),
        })
    }

    /// Reads a choice of nodes.
    ///
    /// # Errors
    /// As [`of_guests`](Self::of_guests).
    pub fn of_nodes(text: &str) -> Result<Self, String> {
        Self::read(text, OF_NODES, |key, value| match key {
            Key::State => one_of("state", value, &NODE_STATES),
            _ => Ok(value.to_owned()),
        })
    }

    /// Whether all terms fit.
    pub fn picks(&self, subject: &impl Subject) -> bool {
        self.0.iter().all(|term| subject.has(term.key, &|text| term.fits(text)))
    }

    /// Whether guests of this node can fit, so that the node is worth asking.
    pub fn may_pick_on(&self, name: &str, id: &str, tags: &[String]) -> bool {
        self.0.iter().all(|term| match term.key {
            Some(Key::Node) => term.fits(name) || term.fits(id),
            Some(Key::NodeTag) => tags.iter().any(|tag| term.fits(tag)),
            _ => true,
        })
    }

    /// The nodes that it names without `*` and `?`.
    pub fn named_nodes(&self) -> impl Iterator<Item = String> {
        let terms = self.0.iter().filter(|term| term.key == Some(Key::Node));
        let names = terms.flat_map(|term| &term.values).map(WildMatch::pattern);
        names.filter(|name| !name.contains(['*', '?']))
    }

    /// Whether it has terms, and each has a key. A command that changes things takes no other: a part of a name fits
    /// more than people expect.
    pub fn is_explicit(&self) -> bool {
        !self.0.is_empty() && self.0.iter().all(|term| term.key.is_some())
    }

    fn read(
        text: &str,
        keys: &[(&str, Key)],
        checked: impl Fn(Key, &str) -> Result<String, String>,
    ) -> Result<Self, String> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!("a target has at most {TEXT_BYTES_MAX} bytes"));
        }
        let term = |word: &str| {
            // A MAC address and an IPv6 address have colons, too, but only hex digits before them.
            let is_key = |(key, _): &(&str, &str)| {
                key.bytes().all(|b| b.is_ascii_alphabetic() || b == b'-')
                    && !key.bytes().all(|b| b.is_ascii_hexdigit())
            };
            let Some((name, values)) = word.split_once(':').filter(is_key) else {
                return Ok(Term { key: None, values: vec![WildMatch::new(&format!("*{word}*"))] });
            };
            let Some(&(_, key)) = keys.iter().find(|(known, _)| *known == name) else {
                let all: Vec<&str> = keys.iter().map(|(known, _)| *known).collect();
                return Err(format!("a target has no key \"{name}\"; it has: {}", all.join(", ")));
            };
            let value = |value: &str| match value {
                "" => Err(format!("\"{word}\" lacks a value")),
                value => checked(key, value).map(|value| WildMatch::new(&value)),
            };
            Ok(Term {
                key: Some(key),
                values: values.split(',').map(value).collect::<Result<_, _>>()?,
            })
        };
        text.to_lowercase().split_whitespace().map(term).collect::<Result<_, _>>().map(Self)
    }
}

impl Term {
    fn fits(&self, text: &str) -> bool {
        let fits = |text: &str| self.values.iter().any(|value| value.matches(text));
        if text.chars().any(char::is_uppercase) { fits(&text.to_lowercase()) } else { fits(text) }
    }
}

fn one_of(key: &str, value: &str, all: &[&str]) -> Result<String, String> {
    match all.contains(&value) {
        true => Ok(value.to_owned()),
        false => Err(format!("there is no {key} \"{value}\"; there are: {}", all.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Web;

    impl Subject for Web {
        fn has(&self, key: Option<Key>, fits: &dyn Fn(&str) -> bool) -> bool {
            match key {
                Some(Key::Name) => fits("Web-1"),
                Some(Key::State) => fits("running"),
                Some(Key::Engine) => fits("incus"),
                Some(Key::Tag) => fits("prod") || fits("edge"),
                None => fits("Web-1") || fits("fd00::7"),
                _ => false,
            }
        }
    }

    #[test]
    fn all_terms_must_fit_and_one_value_of_each() {
        let picks = |text: &str| Target::of_guests(text).unwrap().picks(&Web);
        for text in [
            "",
            "eb",
            "name:web-*",
            "tag:prod tag:edge",
            "state:paused,running",
            "fd00::7",
            "engine:lxd",
        ] {
            assert!(picks(text), "{text}");
        }
        for text in ["db", "name:web", "tag:pro", "tag:prod state:stopped", "image:*"] {
            assert!(!picks(text), "{text}");
        }
    }

    #[test]
    fn what_is_misspelt_is_told_with_what_there_is() {
        for (text, words) in
            [("stat:running", "state, tag"), ("state:up", "running, "), ("tag:", "lacks")]
        {
            let error = Target::of_guests(text).unwrap_err();
            assert!(error.contains(words), "{error}");
        }
        assert!(Target::of_nodes("engine:docker").is_err());
    }

    #[test]
    fn a_part_of_a_name_is_not_explicit() {
        let is = |text: &str| Target::of_guests(text).unwrap().is_explicit();
        assert!(is("tag:prod") && !is("tag:prod web") && !is(" "));
    }
}
