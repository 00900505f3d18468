//! The places on which roles are granted: paths in the tree of resources, with nodes and users by
//! their ids, so that another name changes no right.

use std::fmt;

use peerage_cluster::roster::Roster;
use peerage_crdt::{self as replica, composed};
use peerage_types::id::{NodeId, UserId};

/// How long a path may be, in bytes: a setting's, with its folder.
const PLACE_BYTES_MAX: usize = replica::path::PATH_BYTES_MAX + 16;

/// Why a text is no place that a role can be granted on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlaceError {
    /// It does not begin as a path does.
    #[error(
        "{0:?} is no path to grant on: write / for everything, or /nodes/NAME, /settings/PATH, \
         /access, /access/users/NAME, /certs/NAME"
    )]
    Malformed(String),
    /// What follows `/settings/` can be no path of a setting.
    #[error(transparent)]
    Setting(#[from] replica::NameError),
    /// There is no such node.
    #[error(transparent)]
    Node(#[from] peerage_cluster::roster::ResolveError),
    /// There is no such user.
    #[error("there is no user {0:?}; `peerage user list` shows them")]
    User(String),
}

/// A path that a role is granted on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// `/`, or parts that each follow a slash.
    text: Box<str>,
    /// The id that the path names.
    id: Option<Id>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Id {
    Node(NodeId),
    User(UserId),
}

impl Place {
    /// `/`: everything.
    pub fn root() -> Self {
        Self { text: "/".into(), id: None }
    }

    /// Whether it is everything.
    pub fn is_root(&self) -> bool {
        &*self.text == "/"
    }

    /// Reads a path in which nodes and users stand by their ids, as it is kept.
    pub(super) fn read(text: &str) -> Option<Self> {
        let parts: Vec<&str> = text.split('/').skip(1).collect();
        let fits = text.starts_with('/')
            && text.len() <= PLACE_BYTES_MAX
            && (text == "/" || parts.iter().all(|part| !part.is_empty()));
        if !fits {
            return None;
        }
        let id = match parts[..] {
            ["nodes", node, ..] => Some(Id::Node(node.parse().ok()?)),
            ["access", "users", user] => Some(Id::User(user.parse().ok()?)),
            _ => None,
        };
        Some(Self { text: text.into(), id })
    }

    /// The place that a person means by a path, in which nodes and users stand by their names. `user`
    /// finds a user by its name.
    ///
    /// # Errors
    /// [`PlaceError`], with what to write instead.
    pub(super) fn meant(
        text: &str,
        roster: &Roster,
        user: impl Fn(&str) -> Option<UserId>,
    ) -> Result<Self, PlaceError> {
        let malformed = || PlaceError::Malformed(text.chars().take(80).collect());
        let whole = composed(text.trim());
        let rest = whole.strip_prefix('/').ok_or_else(malformed)?;
        let mut parts: Vec<String> =
            rest.trim_end_matches('/').split('/').map(str::to_owned).collect();
        match parts.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            [""] => return Ok(Self::root()),
            ["nodes", node] | ["nodes", node, "guests", ..] => {
                parts[1] = roster.resolve(node)?.id.to_string();
            }
            ["access", "users", name] => {
                let id = user(name).ok_or_else(|| PlaceError::User(name.to_owned()))?;
                parts[2] = id.to_string();
            }
            ["settings", _, ..] => {
                let path = parts[1..].join("/");
                replica::Path::setting(&path)?;
            }
            ["nodes" | "settings" | "access"] | ["access", "users"] | ["certs", ..] => {}
            // Nothing lies there, so a forbid there would take nothing away.
            _ => return Err(malformed()),
        }
        Self::read(&format!("/{}", parts.join("/"))).ok_or_else(malformed)
    }

    /// The path as it is kept, with ids.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The node that the path names.
    pub(super) fn node(&self) -> Option<NodeId> {
        match self.id {
            Some(Id::Node(id)) => Some(id),
            _ => None,
        }
    }

    /// The same path, with this node in place of the one that it names.
    pub(super) fn on_node(&self, node: NodeId) -> Self {
        match self.id {
            Some(Id::Node(id)) => {
                let text = self.text.replacen(&id.to_string(), &node.to_string(), 1);
                Self { text: text.into(), id: Some(Id::Node(node)) }
            }
            _ => self.clone(),
        }
    }

    /// The path as people write it, with names. `user` names a user.
    pub(super) fn shown(&self, roster: &Roster, user: impl Fn(&UserId) -> String) -> String {
        match self.id {
            Some(Id::Node(id)) => self.text.replacen(&id.to_string(), &roster.name_of(&id), 1),
            Some(Id::User(id)) => self.text.replacen(&id.to_string(), &user(&id), 1),
            None => self.text.to_string(),
        }
    }

    /// Whether this place is `spot` or, where `below` is set, lies above it.
    pub(super) fn covers(&self, spot: Spot<'_>, below: bool) -> bool {
        let (mut granted, mut own) = (self.parts(), spot.parts());
        loop {
            match (granted.next(), own.next()) {
                (None, None) => return true,
                (None, Some(_)) => return below,
                (Some(granted), Some(own)) if granted == own => {}
                (Some(_), _) => return false,
            }
        }
    }

    /// This place as that of a right.
    pub(super) fn spot(&self) -> Spot<'_> {
        match self.id {
            Some(Id::User(id)) => Spot::Account(Some(id)),
            _ => Spot::Place(self),
        }
    }

    fn parts(&self) -> Parts<'_> {
        Parts { fixed: [None; 5], at: 0, rest: Some(&self.text[1..]), id: self.id }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A resource with an id in place of the name that a request gives it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Spot<'a> {
    /// `/`.
    Root,
    /// A node; `None` where there is no node of that name.
    Node(Option<NodeId>),
    /// A guest: its node, as above, the word of its engine, and its key.
    Guest(Option<NodeId>, &'a str, &'a str),
    /// A setting.
    Setting(&'a str),
    /// A certificate; `/certs` for the empty name.
    Cert(&'a str),
    /// `/access`.
    Access,
    /// A user's account; `None` where there is no user of that name.
    Account(Option<UserId>),
    /// The place of a grant.
    Place(&'a Place),
}

impl<'a> Spot<'a> {
    fn parts(self) -> Parts<'a> {
        use Part::{Nobody, Word};
        let fixed = |first: &[Part<'a>]| {
            let fixed = std::array::from_fn(|at| first.get(at).copied());
            Parts { fixed, at: 0, rest: None, id: None }
        };
        match self {
            Self::Root => fixed(&[]),
            Self::Node(id) => {
                fixed(&[Word("nodes"), id.map_or(Nobody, |id| Part::Id(Id::Node(id)))])
            }
            Self::Guest(id, engine, key) => {
                let node = id.map_or(Nobody, |id| Part::Id(Id::Node(id)));
                fixed(&[Word("nodes"), node, Word("guests"), Word(engine), Word(key)])
            }
            Self::Setting(path) => Parts { rest: Some(path), ..fixed(&[Word("settings")]) },
            Self::Cert(name) => Parts { rest: Some(name), ..fixed(&[Word("certs")]) },
            Self::Access => fixed(&[Word("access")]),
            Self::Account(id) => fixed(&[
                Word("access"),
                Word("users"),
                id.map_or(Nobody, |id| Part::Id(Id::User(id))),
            ]),
            Self::Place(place) => place.parts(),
        }
    }
}

/// A part of a path, between two slashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part<'a> {
    Word(&'a str),
    Id(Id),
    /// A name that nobody has. No place names it.
    Nobody,
}

/// The parts of a path, made without a copy of them.
struct Parts<'a> {
    /// The parts that stand first.
    fixed: [Option<Part<'a>>; 5],
    at: usize,
    /// The text of the parts that follow.
    rest: Option<&'a str>,
    /// The id that stands in `rest`.
    id: Option<Id>,
}

impl<'a> Iterator for Parts<'a> {
    type Item = Part<'a>;

    fn next(&mut self) -> Option<Part<'a>> {
        let at = self.at;
        self.at += 1;
        if let Some(part) = self.fixed.get(at).copied().flatten() {
            return Some(part);
        }
        let rest = self.rest.filter(|rest| !rest.is_empty())?;
        let (word, rest) = match rest.split_once('/') {
            Some((word, rest)) => (word, Some(rest)),
            None => (rest, None),
        };
        self.rest = rest;
        Some(match (at, self.id) {
            (1, Some(id @ Id::Node(_))) | (2, Some(id @ Id::User(_))) => Part::Id(id),
            _ => Part::Word(word),
        })
    }
}
