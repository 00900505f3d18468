//! Finds the host's bridge to the LAN, or plans and creates one.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::change::{Change, ORIGINAL_DIR, RECORD, Transaction, join};
use crate::client::{Session, check_idle};
use crate::command::is_installed;
use crate::devices::{Device, Network, device_towards, is_plain_name};
use crate::files::{self, FileChange};
use crate::managers::{self, Conversion, Uplink};
use crate::probe::find_peers;
use crate::snapshot::Snapshot;
use crate::{DEFAULT_BRIDGE, Interaction, Obstacle, Request, UplinkError, obstacles};

/// How the host's VMs can get onto the LAN.
#[derive(Debug)]
pub enum Finding {
    /// The host has a bridge to the LAN, or the one that the user named.
    Existing {
        /// Its name.
        bridge: String,
        /// Whether the host's own connection uses it.
        carries_uplink: bool,
    },
    /// A bridge can be made on the uplink.
    Create(BridgePlan),
    /// No bridge can be made safely.
    Unsuitable(Obstacle),
}

/// A plan to move the uplink's configuration onto a new bridge.
#[derive(Debug, Clone)]
pub struct BridgePlan {
    conversion: Box<Conversion>,
    snapshot: Box<Snapshot>,
    peers: BTreeSet<IpAddr>,
    members: Vec<IpAddr>,
}

impl BridgePlan {
    /// Returns the name of the bridge.
    pub fn bridge(&self) -> &str {
        &self.conversion.change.new.interface
    }

    /// Returns the name of the card, bond or VLAN that becomes its port.
    pub fn uplink(&self) -> &str {
        &self.conversion.change.card
    }

    /// Returns the missing Debian packages that must be installed before [`apply`].
    pub fn packages(&self) -> Vec<&'static str> {
        let tools = self.conversion.tools.iter();
        tools.filter(|tool| !is_installed(tool.program)).map(|tool| tool.package).collect()
    }

    /// Returns the plan as lines for the user. The first is a summary.
    pub fn describe(&self) -> Vec<String> {
        let Conversion { change, notes, .. } = &*self.conversion;
        let expected = self.expectation(&self.snapshot);
        let addresses = expected.addresses.iter().filter(|address| address.vlan.is_none());
        let is_dynamic = addresses.clone().any(|address| address.lifetime.is_some());

        let mut lines = vec![
            format!(
                "create the bridge {} on {}, with {}",
                self.bridge(),
                self.uplink(),
                change.manager
            ),
            format!(
                "keep {}, the MAC address {}, {}the routes and DNS",
                join(addresses),
                expected.mac,
                if is_dynamic { "the DHCP identity, " } else { "" }
            ),
        ];
        lines.extend(change.configuration_files().map(FileChange::describe));
        if change.configuration_files().any(|file| file.before.is_some()) {
            lines.push(format!("save the present files in {ORIGINAL_DIR}"));
        }
        lines.extend(notes.iter().cloned());
        lines.push(format!("roll back unless the bridge reaches {}", join(&self.peers)));
        lines
    }

    /// Returns the state that the bridge must reach, given the card's state `before`.
    fn expectation(&self, before: &Snapshot) -> Snapshot {
        let mut expected = before.clone();
        expected.addresses.retain(|address| !self.conversion.replaced.contains(&address.ip));
        expected
    }
}

/// Finds out how the host's VMs can get onto the LAN. It changes nothing, but pings the gateway and
/// some members.
///
/// # Errors
/// If the name is invalid, the host's state cannot be read, or another change is under way.
pub fn inspect(request: &Request) -> Result<Finding, UplinkError> {
    check_idle()?;
    let network = Network::read()?;
    let uplink = find_uplink(&network, &request.members);

    let existing = match &request.bridge {
        Some(name) => network.device(name),
        None => find_bridge(&network, uplink, recorded_bridge()?.as_deref()),
    };
    match existing {
        Some(device) if device.is_bridge() => {
            let carries_uplink = carries_uplink(device, uplink);
            return Ok(Finding::Existing { bridge: device.name.clone(), carries_uplink });
        }
        Some(device) => return Err(UplinkError::NotABridge(device.name.clone())),
        None => {}
    }

    match plan(request, &network, uplink) {
        Ok(plan) => Ok(Finding::Create(plan)),
        Err(UplinkError::Obstacle(obstacle)) => Ok(Finding::Unsuitable(obstacle)),
        Err(error) => Err(error),
    }
}

/// Creates the bridge, under the guard.
///
/// # Errors
/// [`UplinkError::RolledBack`] if the bridge did not work or was not confirmed. With any error but
/// [`UplinkError::RollbackIncomplete`] and [`UplinkError::GuardLost`], the host is as before.
pub fn apply(plan: &BridgePlan, ui: &mut dyn Interaction) -> Result<(), UplinkError> {
    if let Some(&package) = plan.packages().first() {
        return Err(UplinkError::MissingPackage(package));
    }
    let session = Session::begin()?;

    // The user may have looked at the plan for a long time.
    let network = Network::read()?;
    if network.device(plan.bridge()).is_some() {
        return Err(Obstacle::NameTaken { bridge: plan.bridge().to_owned() }.into());
    }
    let card = network.device(plan.uplink()).ok_or(Obstacle::NoUplink)?;
    obstacles::check_device(&network, card)?;
    obstacles::check_host(&card.name)?;
    let peers = find_peers(&network, card, &plan.members)?;
    let before = Snapshot::take(&network, &card.name, &card.name).ok_or(Obstacle::NoUplink)?;
    let before = before.without_silent_routers(&peers);

    let mut change = plan.conversion.change.clone();
    let record_files = change.record_files()?;
    change.files.extend(record_files);
    session.run(&Transaction { change, expected: plan.expectation(&before), before, peers }, ui)
}

fn recorded_bridge() -> Result<Option<String>, UplinkError> {
    Ok(files::read_json::<Change>(RECORD)?.map(|change| change.new.interface))
}

fn plan(
    request: &Request,
    network: &Network,
    uplink: Option<&Device>,
) -> Result<BridgePlan, UplinkError> {
    let bridge = request.bridge.as_deref().unwrap_or(DEFAULT_BRIDGE);
    // ifupdown takes a name with a dot for a VLAN.
    if !is_plain_name(bridge) || bridge.contains('.') || !bridge.starts_with(char::is_alphabetic) {
        return Err(UplinkError::InvalidName(bridge.to_owned()));
    }
    let card = uplink.ok_or(Obstacle::NoUplink)?;
    if network.device(bridge).is_some() {
        return Err(Obstacle::NameTaken { bridge: bridge.to_owned() }.into());
    }
    obstacles::check_device(network, card)?;
    // On a rented host, a user who names the bridge gets a warning instead of a refusal.
    let hosting_evidence = match obstacles::check_hosting(network, card) {
        Ok(()) => None,
        Err(Obstacle::Hosted { evidence }) if request.bridge.is_some() => Some(evidence),
        Err(obstacle) => return Err(obstacle.into()),
    };
    obstacles::check_host(&card.name)?;

    let snapshot = Snapshot::take(network, &card.name, &card.name).ok_or(Obstacle::NoUplink)?;
    let mut conversion = managers::convert(&Uplink { network, card, snapshot: &snapshot, bridge })?;
    conversion.notes.extend(hosting_evidence.map(|evidence| {
        format!(
            "WARNING: this host seems to be rented ({evidence}), and a provider may lock it once a \
             VM uses the bridge"
        )
    }));
    let peers = find_peers(network, card, &request.members)?;
    Ok(BridgePlan {
        conversion: Box::new(conversion),
        snapshot: Box::new(snapshot),
        peers,
        members: request.members.clone(),
    })
}

/// Returns the device of the default route, or else the one that leads to a member.
fn find_uplink<'n>(network: &'n Network, members: &[IpAddr]) -> Option<&'n Device> {
    let name = match network.default_routes().first() {
        Some(route) => route.dev.clone(),
        None => members.iter().find_map(|member| device_towards(*member))?,
    };
    network.device(&name)
}

fn carries_uplink(bridge: &Device, uplink: Option<&Device>) -> bool {
    uplink.is_some_and(|uplink| uplink.name == bridge.name || uplink.is_stacked_on(&bridge.name))
}

/// Returns a bridge that leads to other hosts: the one that carries the uplink, or else preferably
/// the default one. `recorded` is the bridge that setup has made.
fn find_bridge<'n>(
    network: &'n Network,
    uplink: Option<&Device>,
    recorded: Option<&str>,
) -> Option<&'n Device> {
    let bridges = network.devices.iter().filter(|device| device.is_bridge());
    let usable = bridges.filter(|bridge| {
        recorded == Some(bridge.name.as_str())
            || carries_uplink(bridge, uplink)
            || has_external_port(network, bridge)
    });
    usable.min_by_key(|bridge| (!carries_uplink(bridge, uplink), bridge.name != DEFAULT_BRIDGE))
}

fn has_external_port(network: &Network, bridge: &Device) -> bool {
    // The bridge of a vnet has a VLAN as its port, too.
    let is_managed = bridge.alias.starts_with("peerage:");
    let mut ports = network.ports(&bridge.name).filter(|port| port.operstate != "DOWN");
    ports.any(|port| match port.kind() {
        // A physical card has no kind.
        None | Some("bond" | "team") => true,
        Some("vlan") => !is_managed,
        Some(_) => false,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each device is `NAME KIND MASTER`, with `-` for none.
    fn chosen_bridge(devices: &[&str], uplink: &str) -> Option<String> {
        let devices = devices.iter().map(|line| {
            let words = Vec::from_iter(line.split(' ').map(|word| (word != "-").then_some(word)));
            let name = words[0].unwrap().to_owned();
            Device {
                alias: if name == "vnet" { "peerage: bridge".into() } else { String::new() },
                operstate: if name == "unplugged" { "DOWN".into() } else { "UP".into() },
                name,
                linkinfo: json!({ "info_kind": words[1] }),
                master: words[2].map(str::to_owned),
                ..Device::default()
            }
        });
        let network = Network { devices: devices.collect(), routes: vec![] };
        find_bridge(&network, network.device(uplink), None).map(|bridge| bridge.name.clone())
    }

    #[test]
    fn bridges_for_local_guests_and_vnets_are_not_used() {
        let devices = [
            "eth0 - -",
            "docker0 bridge -",
            "veth1 veth docker0",
            "virbr0 bridge -",
            "tap0 tun virbr0",
            "vnet bridge -",
            "eth0.7 vlan vnet",
            "br-lab bridge -",
            "unplugged - br-lab",
        ];
        assert_eq!(chosen_bridge(&devices, "eth0"), None);
    }

    #[test]
    fn bridge_of_the_default_route_comes_before_one_on_another_card() {
        let devices = ["eth1 - vmbr0", "vmbr0 bridge -", "eth0 - br0", "br0 bridge -", "eth2 - -"];
        assert_eq!(chosen_bridge(&devices, "br0").as_deref(), Some("br0"));
        assert_eq!(chosen_bridge(&devices, "eth2").as_deref(), Some("vmbr0"));
    }

    #[test]
    fn invalid_names_are_refused_before_anything_else() {
        for name in ["", "-x", "0br", "a b", "a\nb", "br.5", "../x", "橋", "sixteen-letters0"] {
            let request = Request { bridge: Some(name.to_owned()), members: vec![] };
            let outcome = plan(&request, &Network::default(), None);
            assert!(matches!(outcome, Err(UplinkError::InvalidName(_))), "{name:?}");
        }
    }
}
