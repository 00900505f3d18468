//! A VM's place in the order in which its host starts and shuts down its VMs.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// When a VM starts at its host's boot, and shuts down with it. It is Proxmox VE's `startup`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Startup {
    /// A lower number starts earlier, and shuts down later. VMs without a number start last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<u32>,
    /// The seconds between its start and that of the next VM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub up: Option<u16>,
    /// The seconds that it may take to shut down, before it is forced off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub down: Option<u16>,
}

/// A text is not a [`Startup`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a start order is order=NUMBER,up=SECONDS,down=SECONDS or some of those, or none; the limit \
     for the seconds is 65535"
)]
pub struct ParseStartupError;

impl Startup {
    /// Returns whether nothing is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether it changes how the host starts its VMs.
    pub fn affects_boot(&self) -> bool {
        self.order.is_some() || self.up.is_some_and(|seconds| seconds > 0)
    }

    /// Returns the key by which VMs are sorted for their start.
    pub fn rank(&self) -> u64 {
        self.order.map_or(u64::MAX, u64::from)
    }
}

impl FromStr for Startup {
    type Err = ParseStartupError;

    fn from_str(text: &str) -> Result<Self, ParseStartupError> {
        let mut startup = Self::default();
        if text.trim() == "none" {
            return Ok(startup);
        }
        for part in text.split(',').map(str::trim) {
            // As in Proxmox VE, the order needs no key.
            let (key, number) = part.split_once('=').unwrap_or(("order", part));
            let is_repeated = match key {
                "order" => startup.order.replace(parse_number(number)?).is_some(),
                "up" => startup.up.replace(parse_number(number)?).is_some(),
                "down" => startup.down.replace(parse_number(number)?).is_some(),
                _ => return Err(ParseStartupError),
            };
            if is_repeated {
                return Err(ParseStartupError);
            }
        }
        Ok(startup)
    }
}

fn parse_number<T: FromStr>(text: &str) -> Result<T, ParseStartupError> {
    text.parse().map_err(|_| ParseStartupError)
}

impl fmt::Display for Startup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        parts.extend(self.order.map(|order| format!("order={order}")));
        parts.extend(self.up.map(|seconds| format!("up={seconds}")));
        parts.extend(self.down.map(|seconds| format!("down={seconds}")));
        if parts.is_empty() { f.write_str("none") } else { f.write_str(&parts.join(",")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn startup_is_read_as_proxmox_ve_writes_it() {
        for (text, normalized) in [
            ("order=2,up=30,down=60", "order=2,up=30,down=60"),
            ("down=60, 1", "order=1,down=60"),
            ("up=0", "up=0"),
            ("none", "none"),
        ] {
            assert_eq!(text.parse::<Startup>().unwrap().to_string(), normalized);
        }
    }

    #[test]
    fn invalid_startup_is_refused() {
        for text in ["", "first", "order=-1", "up=65536", "up=1m", "1,order=2", "delay=5"] {
            assert_eq!(text.parse::<Startup>(), Err(ParseStartupError), "{text}");
        }
    }
}
