//! What is filtered for one guest.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The firewall options of a guest. The Data Center's rules apply whatever they are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "FirewallSwitches")]
pub struct Switches {
    /// Whether its own rules apply, and what they do not allow to come in is dropped.
    pub enabled: bool,
    /// Whether its source addresses are checked even while `enabled` is false.
    pub anti_spoofing: bool,
    /// Whether it may send from any address, and serve DHCP and router advertisements.
    pub router: bool,
}

impl Switches {
    /// Returns whether all are off, as for a guest of release 0.4.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether the guest's source addresses are checked.
    pub fn checks_sources(self) -> bool {
        (self.enabled || self.anti_spoofing) && !self.router
    }

    /// Returns those of a clone. It is no router, since making one needs a privilege.
    #[must_use]
    pub fn of_clone(self) -> Self {
        Self { router: false, ..self }
    }
}

impl fmt::Display for Switches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.enabled { "on" } else { "off" })?;
        f.write_str(match (self.router, self.checks_sources()) {
            (true, _) => ", router",
            (false, true) => ", source addresses are checked",
            (false, false) => "",
        })
    }
}
