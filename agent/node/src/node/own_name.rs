//! A node's default name.

use peerage_cluster::roster::{NameError, NodeName};

/// The hint for a host name that is not a valid node name.
pub const NAMELESS_HINT: &str = "set a unique host name (`hostnamectl set-hostname NAME`), or \
     name the node: use `peerage join --name NAME ...`, or set name = \"NAME\" in \
     /etc/peerage/peerage.toml and restart the agent";

/// The source of a node's default name.
#[derive(Debug, Clone)]
pub enum OwnName {
    /// A name set in the configuration file.
    Given(NodeName),
    /// The host name. It is read on demand, since it may change while the agent runs, and may be
    /// invalid as a node name, such as `localhost`.
    OfHost(fn() -> String),
}

impl OwnName {
    /// Returns the current name.
    ///
    /// # Errors
    /// [`NameError`] if the host name is not a valid node name.
    pub fn read(&self) -> Result<NodeName, NameError> {
        match self {
            Self::Given(name) => Ok(name.clone()),
            Self::OfHost(read) => read().parse(),
        }
    }

    /// Returns the name for display, even if it is invalid.
    pub fn display_name(&self) -> String {
        match self {
            Self::Given(name) => name.to_string(),
            Self::OfHost(read) => read(),
        }
    }
}

impl From<NodeName> for OwnName {
    fn from(name: NodeName) -> Self {
        Self::Given(name)
    }
}
