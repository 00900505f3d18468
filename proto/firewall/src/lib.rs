//! The stateful firewall of guests, and the check of their source addresses.
//!
//! A guest's [`Switches`] are in its spec, so they go wherever the guest goes. The [`Settings`] and
//! the guests' [`AddressClaims`] are in the replica. From those, each agent builds the [`Policy`],
//! which root's side stores, and turns into the [`nft::Ruleset`] of its host without the agent.
//!
//! [`Policy::resolve`] is the one definition of what a rule matches. Both the ruleset and
//! [`Policy::test`] are derived from it.

mod claims;
mod error;
mod evaluation;
mod limits;
mod local_guest;
mod name;
pub mod nft;
mod ownership;
mod policy;
mod protocol;
pub mod pve;
mod rule;
mod service;
mod settings;
mod switches;
#[cfg(test)]
mod tests;

pub use claims::{AddressClaims, Claim, ClaimKind, is_link_local, link_local_address};
pub use error::FirewallError;
pub use evaluation::{Decision, Endpoint, Reason};
pub use limits::DefinitionKind;
pub use local_guest::{LocalCard, LocalGuest};
pub use name::Name;
pub use ownership::{Networks, Ownership};
pub use policy::{EffectiveRule, Member, Origin, Policy};
pub use protocol::{DropReason, FirewallReport, FirewallRequest, GuestCounters, RecentDrop};
pub use rule::{Action, Direction, Peer, Rule, network_text, parse_card, parse_network};
pub use service::{Ports, Service, built_in_services, parse_services};
pub use settings::{
    List, RECORDS, RuleChange, Scope, Settings, removed_guest_edits, restore_edits, untrusted_rules,
};
pub use switches::Switches;

/// Returns a short name for a text, which is the same on all nodes.
fn short_hash(text: &str) -> String {
    use sha2::Digest as _;
    data_encoding::HEXLOWER.encode(&sha2::Sha256::digest(text)[..8])
}
