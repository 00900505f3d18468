//! The resources that requests and items name.

use std::fmt;

/// The target of a privilege: a path in the resource tree. Borrows its names from the request or
/// item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    /// `/`: the whole cluster.
    Root,
    /// `/nodes/ID`, with the node as given in the request: a name, ID or ID prefix.
    Node(&'a str),
    /// `/nodes/ID` of the node that received the request.
    ThisNode,
    /// `/nodes/ID/guests/ENGINE/KEY`.
    Guest {
        /// The guest's node, as given in the request: a name, ID or ID prefix.
        node: &'a str,
        /// The name of the guest's virtualization engine.
        engine: &'a str,
        /// The container name or VM ID.
        key: &'a str,
    },
    /// `/settings/PATH`.
    Setting(&'a str),
    /// `/certs/NAME`. The empty name means `/certs`: all certificates, with accounts, plugins and the CA.
    Cert(&'a str),
    /// `/access`: groups, roles and the user list.
    Access,
    /// `/access/users/ID`, with the user as given in the request: a name or ID.
    Account(&'a str),
    /// The caller's own account. Every user may view it and manage its credentials.
    Own,
    /// A user-supplied path, such as `/nodes/pve-1`.
    Path(&'a str),
    /// The path of the grant with this id.
    Grant(&'a str),
    /// The account of the user whose token has this name or id.
    Token(&'a str),
    /// Any path on which the caller has the privilege. This is a preliminary check. It runs before
    /// a list or stream is returned, whose items are then checked individually, and before reading
    /// a request body that names the actual resource.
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
            Self::Grant(id) => write!(f, "the path of the permission {id}"),
            Self::Token(name) => write!(f, "the user of the token {name}"),
            Self::Anywhere => f.write_str("some path"),
        }
    }
}
