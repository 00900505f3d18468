//! A rule, as users write it and as it is stored.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use peerage_settings::is_tag;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::error::FirewallError;
use crate::limits::{COMMENT_BYTES_MAX, ENTRIES_MAX};
use crate::name::{Name, convert_as_text};
use crate::service::Service;
use crate::short_hash;

const CARDS_MAX: u8 = 8;

convert_as_text!(Peer);

/// Parses an address, or a network whose host bits are ignored.
///
/// # Errors
/// It is neither.
pub fn parse_network(text: &str) -> Result<IpNet, FirewallError> {
    let network = text.parse::<IpAddr>().map(IpNet::from).or_else(|_| text.parse::<IpNet>());
    network.map(|network| network.trunc()).map_err(|_| FirewallError::Address(text.to_owned()))
}

/// Parses the name of a network card, and returns its number.
///
/// # Errors
/// It is not from `net0` to `net7`.
pub fn parse_card(text: &str) -> Result<u8, FirewallError> {
    let number = text.strip_prefix("net").unwrap_or(text).parse().ok();
    number.filter(|number| *number < CARDS_MAX).ok_or(FirewallError::Card)
}

/// Formats a network, and a single address without its prefix.
pub fn network_text(network: &IpNet) -> String {
    let is_single = network.prefix_len() == network.max_prefix_len();
    if is_single { network.addr().to_string() } else { network.to_string() }
}

/// The other end of a connection: an address, a network, `set:NAME`, `guest:NAME`, `pool:NAME`,
/// `tag:NAME`, or `pool-tag:NAME` for the guests with that tag in the same pool as the filtered one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(rename = "FirewallPeer", with = "String")]
pub enum Peer {
    /// An address or a network.
    Network(IpNet),
    /// An address set.
    Set(Name),
    /// A guest, which is stored by its UUID.
    Guest(String),
    /// The guests of a pool, which is stored by its ID.
    Pool(String),
    /// The guests with a tag.
    Tag(String),
    /// Those among them that are in the same pool, or likewise in none.
    PoolTag(String),
}

impl FromStr for Peer {
    type Err = FirewallError;

    fn from_str(text: &str) -> Result<Self, FirewallError> {
        let not_an_address = match parse_network(text) {
            Ok(network) => return Ok(Self::Network(network)),
            Err(error) => error,
        };
        let (kind, name) = text.split_once(':').unwrap_or(("", text));
        let is_word = (1..=255).contains(&name.len())
            && !name.contains(|c: char| c.is_whitespace() || c.is_control());
        let looks_numeric = text.chars().all(|c| c.is_ascii_digit() || "./-".contains(c));
        match kind {
            "" if looks_numeric && text.contains('.') => Err(not_an_address),
            "" | "guest" if is_word => Ok(Self::Guest(name.to_owned())),
            "set" => name.parse().map(Self::Set),
            "pool" if is_word => Ok(Self::Pool(name.to_owned())),
            "tag" if is_word && is_tag(name) => Ok(Self::Tag(name.to_owned())),
            "pool-tag" if is_word && is_tag(name) => Ok(Self::PoolTag(name.to_owned())),
            _ => Err(FirewallError::Peer(text.to_owned())),
        }
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Network(network) => f.write_str(&network_text(network)),
            Self::Set(name) => write!(f, "set:{name}"),
            Self::Guest(guest) => write!(f, "guest:{guest}"),
            Self::Pool(pool) => write!(f, "pool:{pool}"),
            Self::Tag(tag) => write!(f, "tag:{tag}"),
            Self::PoolTag(tag) => write!(f, "pool-tag:{tag}"),
        }
    }
}

/// What a rule does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "FirewallAction")]
pub enum Action {
    /// It lets a connection through.
    Allow,
    /// It drops a connection's packets.
    Drop,
    /// It stands for the rules of a group.
    Include,
}

impl Action {
    /// Returns its name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Drop => "drop",
            Self::Include => "include",
        }
    }
}

/// Who opens a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "FirewallDirection")]
pub enum Direction {
    /// The peer.
    #[default]
    In,
    /// The guest.
    Out,
}

impl Direction {
    /// Returns its name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::In => "in",
            Self::Out => "out",
        }
    }
}

/// A rule about new connections. The first rule that matches decides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "FirewallRule")]
pub struct Rule {
    /// What it does.
    pub action: Action,
    /// The direction of the connections.
    #[serde(default)]
    pub direction: Direction,
    /// The protocols and destination ports. An empty list means all.
    #[serde(default)]
    pub services: Vec<Service>,
    /// The sources of what comes in, or the destinations of what goes out. An empty list means all.
    #[serde(default)]
    pub peers: Vec<Peer>,
    /// The number of the only network card that it applies to, such as 1 for `net1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub net: Option<u8>,
    /// The group that the action `include` stands for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<Name>,
    /// The guests that a rule of the Data Center applies to, as `tag:NAME` or `pool:NAME`. Null means all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guests: Option<Peer>,
    /// A comment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
}

impl Rule {
    /// Returns a rule that matches all connections in one direction.
    pub fn new(action: Action, direction: Direction) -> Self {
        let (services, peers) = Default::default();
        Self {
            action,
            direction,
            services,
            peers,
            net: None,
            group: None,
            guests: None,
            comment: None,
        }
    }

    /// Returns the rule that includes a group. Without a group it drops everything, like one whose
    /// group is missing.
    pub fn include(group: Option<Name>) -> Self {
        Self { group, ..Self::new(Action::Include, Direction::In) }
    }

    /// Returns what identifies it in its list. The comment does not count.
    pub fn id(&self) -> String {
        short_hash(&format!("{self} {}", self.guests.clone().map(String::from).unwrap_or_default()))
    }

    /// Returns whether no later rule of its direction can match for its guests.
    pub(crate) fn is_catch_all(&self) -> bool {
        self.action != Action::Include
            && self.services.is_empty()
            && self.peers.is_empty()
            && self.net.is_none()
    }

    /// Returns all that it names besides services: its peers, and its guests.
    pub fn references(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().chain(&self.guests)
    }

    /// Like [`references`](Self::references), to translate between names and IDs.
    pub fn references_mut(&mut self) -> impl Iterator<Item = &mut Peer> {
        self.peers.iter_mut().chain(&mut self.guests)
    }

    /// Limits its tags to the guest's own pool. Anywhere else, they could be another team's.
    pub fn confine_tags(&mut self) {
        for peer in &mut self.peers {
            if let Peer::Tag(tag) = peer {
                *peer = Peer::PoolTag(std::mem::take(tag));
            }
        }
    }

    /// Checks what can be checked without its list.
    ///
    /// # Errors
    /// It is too large, or mixes what belongs to different kinds of rules.
    pub fn validate(&self) -> Result<(), FirewallError> {
        if self.services.len().max(self.peers.len()) > ENTRIES_MAX {
            return Err(FirewallError::TooManyEntries);
        }
        if self.net.is_some_and(|number| number >= CARDS_MAX) {
            return Err(FirewallError::Card);
        }
        let comment = self.comment.as_deref().unwrap_or_default();
        if comment.len() > COMMENT_BYTES_MAX || comment.contains(char::is_control) {
            return Err(FirewallError::Comment);
        }
        let is_include = self.action == Action::Include;
        let has_matches = !self.services.is_empty() || !self.peers.is_empty();
        if is_include != self.group.is_some() || (is_include && has_matches) {
            return Err(FirewallError::GroupRule);
        }
        match self.guests {
            None | Some(Peer::Tag(_) | Peer::Pool(_)) => Ok(()),
            Some(_) => Err(FirewallError::Selector),
        }
    }
}

/// Writes it like `allow in tcp/22 from 10.0.0.0/8`, without its guests and its comment.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.action.as_str())?;
        if self.action == Action::Include {
            write!(f, " group:{}", self.group.as_ref().map_or("?", Name::as_str))?;
        } else {
            let services =
                if self.services.is_empty() { "any".into() } else { join(&self.services) };
            write!(f, " {} {services}", self.direction.as_str())?;
        }
        if !self.peers.is_empty() {
            let preposition = if self.direction == Direction::In { "from" } else { "to" };
            write!(f, " {preposition} {}", join(&self.peers))?;
        }
        match self.net {
            Some(index) => write!(f, " on net{index}"),
            None => Ok(()),
        }
    }
}

pub(crate) fn join(items: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(",")
}
