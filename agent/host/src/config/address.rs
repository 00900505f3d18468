//! Listen addresses for the mesh and the web UI.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use peerage_types::links::{LinkError, is_reserved};

use super::{PORT, ValueError};

/// Where the agent listens for other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listen {
    /// All addresses, with one dual-stack socket. Falls back to IPv4 if the host has no IPv6.
    Default,
    /// On this address and no other.
    At(SocketAddr),
}

impl Listen {
    /// The default as written in the configuration.
    pub const DEFAULT: &str = "[::]:4747";

    /// Returns the addresses to try to bind, in order. `[::]` also covers IPv4.
    pub fn candidates(self) -> Vec<SocketAddr> {
        match self {
            Self::Default => vec![
                SocketAddr::from((Ipv6Addr::UNSPECIFIED, PORT)),
                SocketAddr::from((Ipv4Addr::UNSPECIFIED, PORT)),
            ],
            Self::At(address) => vec![address],
        }
    }
}

impl FromStr for Listen {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let address: SocketAddr =
            text.parse().map_err(|_| ValueError::Listen { text: text.to_owned() })?;
        if is_reserved(address.ip()) {
            return Err(LinkError::Reserved(text.to_owned()).into());
        }
        Ok(Self::At(address))
    }
}

/// Where the agent serves the web UI.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WebListen {
    /// On the same IP address as the node-to-node listener, with the next higher port.
    BesideMesh,
    /// On this TCP address.
    At(SocketAddr),
    /// The web UI is disabled.
    Off,
}

impl WebListen {
    /// The default as written in the configuration.
    pub const DEFAULT: &str = "auto";

    /// Returns the TCP address of the web UI. `listen` is the configured node-to-node address, and
    /// `mesh` the one actually bound. If the configured port is 0 (ephemeral), the web UI's is too.
    pub fn address(self, listen: Listen, mesh: SocketAddr) -> Option<SocketAddr> {
        match self {
            Self::Off => None,
            Self::At(address) => Some(address),
            Self::BesideMesh => {
                let is_any = matches!(listen, Listen::At(address) if address.port() == 0);
                let port = if is_any { 0 } else { mesh.port().checked_add(1).unwrap_or(0) };
                Some((mesh.ip(), port).into())
            }
        }
    }
}

impl FromStr for WebListen {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        match text {
            "off" => Ok(Self::Off),
            Self::DEFAULT => Ok(Self::BesideMesh),
            _ => text
                .parse()
                .map(Self::At)
                .map_err(|_| ValueError::WebListen { text: text.to_owned() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_falls_back_to_ipv4() {
        assert_eq!(Listen::Default.candidates()[0].to_string(), Listen::DEFAULT);
        assert_eq!(Listen::Default.candidates()[1].to_string(), "0.0.0.0:4747");
        assert!("4747".parse::<Listen>().is_err());
        let reserved = "240.0.0.1:4747".parse::<Listen>().unwrap_err();
        assert!(reserved.to_string().contains("240.0.0.0/4"));
    }

    #[test]
    fn web_ui_defaults_to_the_port_after_the_mesh() {
        let at = |web: &str, listen: Listen, mesh: &str| {
            let address = web.parse::<WebListen>().unwrap().address(listen, mesh.parse().unwrap());
            address.map(|address| address.to_string())
        };
        assert_eq!(at("auto", Listen::Default, "0.0.0.0:4747").as_deref(), Some("0.0.0.0:4748"));
        let any = Listen::At("127.0.0.1:0".parse().unwrap());
        assert_eq!(at("auto", any, "127.0.0.1:40123").as_deref(), Some("127.0.0.1:0"));
        assert_eq!(at("[::1]:443", Listen::Default, "[::]:4747").as_deref(), Some("[::1]:443"));
        assert_eq!(at("off", Listen::Default, "[::]:4747"), None);
        assert!("4748".parse::<WebListen>().is_err());
    }
}
