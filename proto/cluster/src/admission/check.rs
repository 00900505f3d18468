//! What must hold before a node is let in, in the order in which the member that is asked looks at it.

use super::refusal::Refusal;

/// One thing that must hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// A seed answers.
    Seed,
    /// The joiner knows the secret, may be a member, and speaks the same version.
    Proof,
    /// The clocks agree.
    Clock,
    /// The invitation is valid, and has uses left.
    Invitation,
    /// The name is free.
    Name,
    /// The member reaches the joiner.
    WayBack,
}

impl Check {
    /// All checks, in their order.
    pub const ALL: [Self; 6] =
        [Self::Seed, Self::Proof, Self::Clock, Self::Invitation, Self::Name, Self::WayBack];

    /// The word for programs.
    pub const fn word(self) -> &'static str {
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
    /// The check that failed.
    pub fn check(&self) -> Check {
        match self {
            Self::Busy(_) | Self::SeedUnaccepted { .. } => Check::Seed,
            Self::Malformed(_)
            | Self::NotProven
            | Self::WrongDataCenter { .. }
            | Self::Version { .. }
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
