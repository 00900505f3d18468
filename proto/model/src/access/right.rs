//! What can be allowed: verbs on resources.

use std::fmt;
use std::str::FromStr;

/// What a verb is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Area {
    /// The Data Center as a whole.
    DataCenter,
    /// A node's own affairs: its identity, its links, its disk.
    Node,
    /// Who belongs to the Data Center, and under which name.
    Member,
    /// The settings.
    Settings,
    /// The settings that are secret, in the clear.
    Secrets,
    /// Users, groups, roles, grants and tokens.
    Access,
    /// Guests: virtual machines and containers.
    Guest,
    /// Certificates.
    Cert,
    /// What happened.
    Events,
}

impl Area {
    /// Its word, as rights begin with it.
    pub const fn word(self) -> &'static str {
        match self {
            Self::DataCenter => "dc",
            Self::Node => "node",
            Self::Member => "member",
            Self::Settings => "settings",
            Self::Secrets => "secrets",
            Self::Access => "access",
            Self::Guest => "guest",
            Self::Cert => "cert",
            Self::Events => "events",
        }
    }
}

/// What a verb does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deed {
    /// Looks.
    Audit,
    /// Changes.
    Modify,
    /// Invites nodes into the Data Center.
    Invite,
    /// Starts and stops.
    Power,
    /// Handles what a user signs in with: its password, its tokens, its sessions.
    Keys,
}

impl Deed {
    const fn word(self) -> &'static str {
        match self {
            Self::Audit => "audit",
            Self::Modify => "modify",
            Self::Invite => "invite",
            Self::Power => "power",
            Self::Keys => "keys",
        }
    }
}

/// What is done, such as `settings.modify`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verb {
    /// What it is about.
    pub area: Area,
    /// What it does.
    pub deed: Deed,
}

/// No verb has this name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("there is no right {0:?}; there are: {all}", all = Verb::ALL.map(|verb| verb.to_string()).join(", "))]
pub struct NoVerb(pub String);

impl Verb {
    /// Invites nodes into the Data Center.
    pub const INVITE: Self = Self { area: Area::Member, deed: Deed::Invite };

    /// Starts and stops guests.
    pub const POWER: Self = Self { area: Area::Guest, deed: Deed::Power };

    /// Handles what a user signs in with.
    pub const KEYS: Self = Self { area: Area::Access, deed: Deed::Keys };

    /// All verbs that there are.
    pub const ALL: [Self; 18] = [
        Self::audit(Area::DataCenter),
        Self::modify(Area::DataCenter),
        Self::audit(Area::Node),
        Self::modify(Area::Node),
        Self::audit(Area::Member),
        Self::modify(Area::Member),
        Self::INVITE,
        Self::audit(Area::Settings),
        Self::modify(Area::Settings),
        Self::audit(Area::Secrets),
        Self::audit(Area::Access),
        Self::modify(Area::Access),
        Self::KEYS,
        Self::audit(Area::Guest),
        Self::POWER,
        Self::audit(Area::Cert),
        Self::modify(Area::Cert),
        Self::audit(Area::Events),
    ];

    /// Looks at something.
    pub const fn audit(area: Area) -> Self {
        Self { area, deed: Deed::Audit }
    }

    /// Changes something.
    pub const fn modify(area: Area) -> Self {
        Self { area, deed: Deed::Modify }
    }

    /// The right to use this verb on a resource.
    pub const fn on(self, on: Resource<'_>) -> Right<'_> {
        Right { verb: self, on }
    }
}

impl FromStr for Verb {
    type Err = NoVerb;

    fn from_str(text: &str) -> Result<Self, NoVerb> {
        let named = Self::ALL.into_iter().find(|verb| verb.to_string().eq_ignore_ascii_case(text));
        named.ok_or_else(|| NoVerb(text.chars().take(80).collect()))
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.area.word(), self.deed.word())
    }
}

/// What a verb is used on: a place in the tree of paths. It borrows the name from the request or
/// the item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    /// `/`: the Data Center.
    Root,
    /// `/nodes/ID`, with the text that the request names the node by: its name, its id or the
    /// beginning of its id.
    Node(&'a str),
    /// `/nodes/ID` of the node that received the request.
    ThisNode,
    /// `/nodes/ID/guests/ENGINE/KEY`.
    Guest {
        /// Its node, as for [`Resource::Node`].
        node: &'a str,
        /// The word of its engine.
        engine: &'a str,
        /// The name of a container, the id of a VM.
        key: &'a str,
    },
    /// `/settings/PATH`.
    Setting(&'a str),
    /// `/certs/NAME`. The empty name means `/certs`: all certificates, with accounts, plugins and the CA.
    Cert(&'a str),
    /// `/access`: groups, roles, and who there is.
    Access,
    /// `/access/users/ID`, with the text that the request names the user by: its name or its id.
    Account(&'a str),
    /// The caller's own account. Everyone may look at it and handle its keys.
    Own,
    /// A path as a person writes it, such as `/nodes/pve-1`.
    Path(&'a str),
    /// The path of the grant with this id.
    Grant(&'a str),
    /// The account of the user whose token has this name or id.
    Token(&'a str),
    /// Any place where the caller has the verb. An agent asks this before it answers with a list or
    /// a stream, whose items it then checks one by one, and before it reads a body that names the
    /// resource.
    Anywhere,
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root => f.write_str("/"),
            Self::Node(name) => write!(f, "/nodes/{name}"),
            Self::ThisNode => f.write_str("/nodes/self"),
            Self::Guest { node, engine, key } => write!(f, "/nodes/{node}/guests/{engine}/{key}"),
            Self::Setting(path) => write!(f, "/settings/{path}"),
            Self::Cert("") => f.write_str("/certs"),
            Self::Cert(name) => write!(f, "/certs/{name}"),
            Self::Access => f.write_str("/access"),
            Self::Account(name) => write!(f, "/access/users/{name}"),
            Self::Own => f.write_str("/access/users/self"),
            Self::Path(path) => f.write_str(path),
            Self::Grant(id) => write!(f, "the path of the grant {id}"),
            Self::Token(name) => write!(f, "the user of the token {name}"),
            Self::Anywhere => f.write_str("some path"),
        }
    }
}

/// A verb on a resource. A caller needs it for an operation, or to be shown an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Right<'a> {
    /// What the caller wants to do.
    pub verb: Verb,
    /// What the caller wants to do it to.
    pub on: Resource<'a>,
}

impl fmt::Display for Right<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.verb, self.on)
    }
}
