//! Why a rule or a definition is invalid.

use crate::limits::{COMMENT_BYTES_MAX, DefinitionKind, ENTRIES_MAX, RULES_MAX};

/// Why a rule or a definition is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum FirewallError {
    #[error(
        "{0:.80?} is not a valid name: use at most 64 letters, digits, _ and -, and start with a letter"
    )]
    Name(String),
    #[error(
        "{0:.80?} is not a service: use a protocol with a port or a range, such as tcp/22 or \
         udp/5000-5100, or a name, such as ssh"
    )]
    Service(String),
    #[error("{0:.80?} is not an IP address or a network, such as 10.0.0.0/8")]
    Address(String),
    #[error("{0:.80?} is not an address, a guest, set:NAME, tag:NAME or pool:NAME")]
    Peer(String),
    #[error(
        "a rule can name at most {ENTRIES_MAX} services and {ENTRIES_MAX} peers: put them into a service or a set"
    )]
    TooManyEntries,
    #[error("a list can have at most {RULES_MAX} rules: move some into a group")]
    TooManyRules,
    #[error("a {0} can have at most {max} entries", max = .0.entries_max())]
    DefinitionTooLarge(DefinitionKind),
    #[error("a comment must be one line of at most {COMMENT_BYTES_MAX} bytes")]
    Comment,
    #[error("a network card is named net0 to net7")]
    Card,
    #[error("a rule that includes a group needs its name, and takes no services or peers")]
    GroupRule,
    #[error("a group cannot include another group, or name a network card")]
    NestedGroup,
    #[error("only a rule of the Data Center can select guests, by tag:NAME or pool:NAME")]
    Selector,
    #[error("there is no {0} {1}: `peerage firewall {verb}` lists them", verb = if *.0 == DefinitionKind::Service { "service" } else { "show" })]
    Missing(DefinitionKind, String),
    #[error("the list has no such rule: it may have changed, so look at it again")]
    NoSuchRule,
    #[error("the {0} has no entry {1:.80}: `peerage firewall show` lists them")]
    NoSuchEntry(DefinitionKind, String),
    #[error("the service {0} is built in, and cannot be changed: choose another name")]
    BuiltIn(String),
}
