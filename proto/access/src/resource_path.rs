//! Resource paths on which roles are granted. Nodes, users and pools are stored by ID, so
//! renaming them does not affect rights.

use std::fmt;

use peerage_cluster::roster::Roster;
use peerage_crdt::{self as replica, to_nfc};
use peerage_inventory::{Engine, PveHosts};
use peerage_types::id::{NodeId, PoolId, UserId};

/// Maximum path length in bytes: a setting's path plus its prefix.
const RESOURCE_PATH_BYTES_MAX: usize = replica::path::PATH_BYTES_MAX + 16;

/// How much of a malformed path an error quotes.
const QUOTED_CHARS_MAX: usize = 80;

/// The permission path of all pools.
pub const POOLS_PATH: &str = "/pools";

/// Returns the permission path of the pool with this name.
pub fn pool_path(name: &str) -> String {
    format!("{POOLS_PATH}/{name}")
}

/// An invalid resource path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResourcePathError {
    /// The path does not match any resource type.
    #[error(
        "{0:?} is not a valid permission path: use / for everything, or /nodes/NAME, \
         /nodes/NAME/guests/ENGINE/GUEST, /pools/NAME of an existing pool, /settings/PATH, \
         /access, /access/users/NAME, /certs/NAME"
    )]
    Malformed(String),
    /// The part after `/settings/` is not a valid settings path.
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
pub struct ResourcePath {
    /// `/`, or a sequence of slash-prefixed segments.
    text: Box<str>,
    /// The node, user or pool ID in the path.
    id: Option<Id>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Id {
    Node(NodeId),
    User(UserId),
    Pool(PoolId),
}

impl ResourcePath {
    /// Returns `/`, which covers everything.
    pub fn root() -> Self {
        Self { text: "/".into(), id: None }
    }

    /// Whether this is `/`.
    pub fn is_root(&self) -> bool {
        &*self.text == "/"
    }

    /// Parses the stored form, in which nodes and users are IDs.
    pub(super) fn parse_stored(text: &str) -> Option<Self> {
        let parts: Vec<&str> = text.split('/').skip(1).collect();
        let is_valid = text.starts_with('/')
            && text.len() <= RESOURCE_PATH_BYTES_MAX
            && (text == "/" || parts.iter().all(|part| !part.is_empty()));
        if !is_valid {
            return None;
        }
        let id = match parts[..] {
            ["nodes", node, ..] => Some(Id::Node(node.parse().ok()?)),
            ["access", "users", user] => Some(Id::User(user.parse().ok()?)),
            ["pools", pool] => pool.parse().ok().map(Id::Pool),
            _ => None,
        };
        Some(Self { text: text.into(), id })
    }

    /// Parses a user-supplied path, in which nodes, users and pools are names. `user` and `pool`
    /// look those up.
    ///
    /// # Errors
    /// [`ResourcePathError`], with a suggested correction.
    pub(super) fn parse_named(
        text: &str,
        roster: &Roster,
        user: impl Fn(&str) -> Option<UserId>,
        pool: impl Fn(&str) -> Option<PoolId>,
    ) -> Result<Self, ResourcePathError> {
        let malformed =
            || ResourcePathError::Malformed(text.chars().take(QUOTED_CHARS_MAX).collect());
        let whole = to_nfc(text.trim());
        let rest = whole.strip_prefix('/').ok_or_else(malformed)?;
        let mut parts: Vec<String> =
            rest.trim_end_matches('/').split('/').map(str::to_owned).collect();
        match parts.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            [""] => return Ok(Self::root()),
            ["nodes", node] | ["nodes", node, "guests", ..] => {
                parts[1] = roster.resolve(node)?.id.to_string();
            }
            ["access", "users", name] => {
                let id = user(name).ok_or_else(|| ResourcePathError::User(name.to_owned()))?;
                parts[2] = id.to_string();
            }
            ["pools", name] => parts[1] = pool(name).ok_or_else(malformed)?.to_string(),
            ["settings", _, ..] => {
                let path = parts[1..].join("/");
                replica::Path::setting(&path)?;
            }
            ["nodes" | "pools" | "settings" | "access"] | ["access", "users"] | ["certs", ..] => {}
            // Reject other paths: no resource exists there, so a deny rule on one would silently
            // have no effect.
            _ => return Err(malformed()),
        }
        Self::parse_stored(&format!("/{}", parts.join("/"))).ok_or_else(malformed)
    }

    /// Returns the stored form, with IDs.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the node in the path, if any.
    pub fn node(&self) -> Option<NodeId> {
        match self.id {
            Some(Id::Node(id)) => Some(id),
            _ => None,
        }
    }

    /// Returns the pool, if this is the path of one.
    pub fn pool(&self) -> Option<PoolId> {
        match self.id {
            Some(Id::Pool(id)) => Some(id),
            _ => None,
        }
    }

    /// Whether this is `/pools`, or the path of one pool.
    pub fn is_of_pools(&self) -> bool {
        self.pool().is_some() || &*self.text == POOLS_PATH
    }

    /// Whether a rule on this path applies to the guests of `pool` because they are in it.
    pub(super) fn reaches_pool(&self, pool: PoolId, propagates: bool) -> bool {
        match self.pool() {
            Some(own) => own == pool,
            None => propagates && self.is_of_pools(),
        }
    }

    /// Returns the engine and the key, if this is the path of one guest.
    pub fn guest(&self) -> Option<(Engine, &str)> {
        let segments: Vec<&str> = self.text.split('/').collect();
        let ["", "nodes", _, "guests", name, key] = segments[..] else { return None };
        let engine = Engine::ALL.into_iter().find(|engine| engine.as_str() == name)?;
        Some((engine, key))
    }

    /// Returns the UUID, if this is the path of one libvirt VM, or of a container that peerage has
    /// created.
    pub fn vm_uuid(&self) -> Option<&str> {
        let (engine, key) = self.guest()?;
        engine.is_manageable(key).then_some(key)
    }

    /// Returns the same path with its node replaced by `node`.
    pub(super) fn with_node(&self, node: NodeId) -> Self {
        match self.id {
            Some(Id::Node(id)) => {
                let text = self.text.replacen(&id.to_string(), &node.to_string(), 1);
                Self { text: text.into(), id: Some(Id::Node(node)) }
            }
            _ => self.clone(),
        }
    }

    /// Formats the path with names in place of IDs. `user` and `pool` return those names.
    pub(super) fn format_named(
        &self,
        roster: &Roster,
        user: impl Fn(&UserId) -> String,
        pool: impl Fn(&PoolId) -> String,
    ) -> String {
        match self.id {
            Some(Id::Node(id)) => self.text.replacen(&id.to_string(), &roster.name_of(&id), 1),
            Some(Id::User(id)) => self.text.replacen(&id.to_string(), &user(&id), 1),
            Some(Id::Pool(id)) => pool_path(&pool(&id)),
            None => self.text.to_string(),
        }
    }

    /// Whether this path equals `target` or, if `include_descendants` is set, is an ancestor of it.
    pub(super) fn covers(&self, target: ResolvedResource<'_>, include_descendants: bool) -> bool {
        let mut granted = self.segments();
        let mut requested = target.segments();
        loop {
            match (granted.next(), requested.next()) {
                (None, None) => return true,
                (None, Some(_)) => return include_descendants,
                (Some(granted), Some(requested)) if granted == requested => {}
                (Some(_), _) => return false,
            }
        }
    }

    /// Whether this path names the guest `target` on another node that has hosted it.
    pub(super) fn follows(&self, target: ResolvedResource<'_>, hosts: &PveHosts) -> bool {
        // `peerage user can` asks about a guest by its path.
        if let ResolvedResource::Place(path) = target {
            let guest = path.followed_guests(hosts).into_iter().next();
            return guest.is_some_and(|guest| self.follows(guest, hosts));
        }
        let ResolvedResource::Guest(Some(host), engine, key) = target else { return false };
        let Some(node) = self.node() else { return false };
        let include_descendants = false;
        self.covers(ResolvedResource::Guest(Some(node), engine, key), include_descendants)
            && hosts.has_moved_between([&node, &host], engine, key)
    }

    /// If this path names a guest that can migrate, returns that guest on each node that has hosted it.
    pub(super) fn followed_guests(&self, hosts: &PveHosts) -> Vec<ResolvedResource<'_>> {
        let named = self.text.split_once("/guests/").and_then(|(_, rest)| rest.split_once('/'));
        let Some((engine_name, key)) = named else { return Vec::new() };
        let Some(node) = self.node() else { return Vec::new() };
        let migrating_engines = [Engine::Pve, Engine::of_uuid(key)];
        let Some(engine) =
            migrating_engines.into_iter().find(|engine| engine.as_str() == engine_name)
        else {
            return Vec::new();
        };
        let hosts = hosts.hosts_of(&node, engine, key).into_iter();
        hosts.map(|host| ResolvedResource::Guest(Some(host), engine_name, key)).collect()
    }

    /// Returns the resource that this path denotes.
    pub(super) fn as_resource(&self) -> ResolvedResource<'_> {
        match self.id {
            Some(Id::User(id)) => ResolvedResource::Account(Some(id)),
            _ => ResolvedResource::Place(self),
        }
    }

    fn segments(&self) -> ResourceSegments<'_> {
        ResourceSegments { fixed: [None; 5], at: 0, rest: Some(&self.text[1..]), id: self.id }
    }
}

impl fmt::Display for ResourcePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A resource whose node or user name has been resolved to an ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResolvedResource<'a> {
    /// The root path `/`, which is the whole cluster.
    Root,
    /// A node, or `None` if the name is unknown.
    Node(Option<NodeId>),
    /// A guest: its node (`None` if unknown), its virtualization engine, and its container name or
    /// VM ID.
    Guest(Option<NodeId>, &'a str, &'a str),
    /// A setting.
    Setting(&'a str),
    /// A certificate; `/certs` for the empty name.
    Cert(&'a str),
    /// The path `/access`: groups, roles and the user list.
    Access,
    /// A user's account, or `None` if the name is unknown.
    Account(Option<UserId>),
    /// The path of a grant.
    Place(&'a ResourcePath),
}

impl<'a> ResolvedResource<'a> {
    fn segments(self) -> ResourceSegments<'a> {
        use ResourceSegment::Word;
        let (leading, rest): (&[_], _) = match self {
            Self::Root => (&[], None),
            Self::Node(id) => (&[Word("nodes"), id_segment(id.map(Id::Node))], None),
            Self::Guest(id, engine, key) => {
                let node = id_segment(id.map(Id::Node));
                (&[Word("nodes"), node, Word("guests"), Word(engine), Word(key)], None)
            }
            Self::Setting(path) => (&[Word("settings")], Some(path)),
            Self::Cert(name) => (&[Word("certs")], Some(name)),
            Self::Access => (&[Word("access")], None),
            Self::Account(id) => {
                (&[Word("access"), Word("users"), id_segment(id.map(Id::User))], None)
            }
            Self::Place(place) => return place.segments(),
        };
        let fixed = std::array::from_fn(|at| leading.get(at).copied());
        ResourceSegments { fixed, at: 0, rest, id: None }
    }
}

fn id_segment<'a>(id: Option<Id>) -> ResourceSegment<'a> {
    id.map_or(ResourceSegment::Unknown, ResourceSegment::Id)
}

/// One segment of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResourceSegment<'a> {
    Word(&'a str),
    Id(Id),
    /// An unknown name, which matches no path.
    Unknown,
}

/// A non-allocating iterator over the segments of a path.
struct ResourceSegments<'a> {
    /// The leading segments.
    fixed: [Option<ResourceSegment<'a>>; 5],
    /// The index of the next segment.
    at: usize,
    /// The remaining segments, unsplit.
    rest: Option<&'a str>,
    /// The ID contained in `rest`.
    id: Option<Id>,
}

impl<'a> Iterator for ResourceSegments<'a> {
    type Item = ResourceSegment<'a>;

    fn next(&mut self) -> Option<ResourceSegment<'a>> {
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
        // The ID's position is that in `/nodes/ID` or `/access/users/ID`.
        Some(match (at, self.id) {
            (1, Some(id @ Id::Node(_))) | (2, Some(id @ Id::User(_))) => ResourceSegment::Id(id),
            _ => ResourceSegment::Word(word),
        })
    }
}
