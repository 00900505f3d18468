//! The preconditions for admitting a node, in the order in which they are checked. The checks are
//! made by the *seed*: the existing member that the joining node contacts.

use super::refusal::Refusal;

/// A precondition for admission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// One of the members listed in the join token responds.
    Seed,
    /// The joining node knows the invitation's secret, is eligible for membership, and has a
    /// compatible protocol version.
    Proof,
    /// The clocks of the joining node and of the member that it contacts agree.
    Clock,
    /// The invitation is valid, and has uses left.
    Invitation,
    /// The requested node name is available.
    Name,
    /// The contacted member can connect back to the joining node.
    WayBack,
}

impl Check {
    /// All checks, in their order.
    pub const ALL: [Self; 6] =
        [Self::Seed, Self::Proof, Self::Clock, Self::Invitation, Self::Name, Self::WayBack];

    /// Returns the machine-readable name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Seed => "seed",
            Self::Proof => "proof",
            Self::Clock => "clock",
            Self::Invitation => "invitation",
            Self::Name => "name",
            Self::WayBack => "way_back",
        }
    }
}

impl Refusal {
    /// Returns the check that failed.
    pub fn check(&self) -> Check {
        match self {
            Self::Busy(_) | Self::SeedUnaccepted { .. } => Check::Seed,
            Self::Malformed(_)
            | Self::NotProven
            | Self::WrongDataCenter { .. }
            | Self::Version { .. }
            | Self::UnsupportedVersion(_)
            | Self::Removed { .. }
            | Self::Copy { .. }
            | Self::Other(_) => Check::Proof,
            Self::ClockOff { .. } | Self::SeedClockOff { .. } => Check::Clock,
            Self::Issuer { .. }
            | Self::IssuerUnaccepted { .. }
            | Self::IssuerSilent { .. }
            | Self::Expired { .. }
            | Self::Revoked
            | Self::UsedUp { .. } => Check::Invitation,
            Self::NameTaken { .. }
            | Self::NotGone { .. }
            | Self::MaybeGone { .. }
            | Self::NamePattern { .. }
            | Self::BadName(_) => Check::Name,
            Self::Unreachable { .. } => Check::WayBack,
        }
    }
}
