//! Finds the network manager of the uplink, and converts its configuration.

mod ifupdown;
mod netplan;
mod network_manager;
mod networkd;
#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::path::Path;

use crate::change::{Change, Side};
use crate::command::{Step, is_active, is_installed};
use crate::devices::{Device, Network};
use crate::files::{self, FileChange, HEADER, PUBLIC};
use crate::snapshot::Snapshot;
use crate::{Obstacle, UplinkError};

const DEFAULT_MTU: u32 = 1500;

const CLOUD_INIT_DIR: &str = "/etc/cloud/cloud.cfg.d";

/// The card whose configuration moves, and the name of its future bridge.
#[derive(Clone, Copy)]
pub(crate) struct Uplink<'n> {
    pub(crate) network: &'n Network,
    pub(crate) card: &'n Device,
    pub(crate) snapshot: &'n Snapshot,
    pub(crate) bridge: &'n str,
}

/// A program that the new configuration needs.
#[derive(Debug, Clone)]
pub(crate) struct Tool {
    pub(crate) program: &'static str,
    pub(crate) package: &'static str,
}

/// How one manager moves the configuration onto the bridge.
#[derive(Debug, Clone)]
pub(crate) struct Conversion {
    pub(crate) change: Change,
    pub(crate) tools: Vec<Tool>,
    /// Further lines for the plan.
    pub(crate) notes: Vec<String>,
    /// The autoconfigured addresses that the bridge cannot keep. It gets new ones.
    pub(crate) replaced: Vec<IpAddr>,
}

impl Uplink<'_> {
    /// Returns the MTU, if it must be configured on the bridge and its port.
    fn special_mtu(&self) -> Option<u32> {
        (self.card.mtu != DEFAULT_MTU).then_some(self.card.mtu)
    }

    /// Returns the first steps of stopping an interface. With its link down, the DHCP client cannot
    /// release the lease, so the server keeps the address for the other interface, or for a rollback.
    fn disconnect(&self, interface: &str) -> Vec<Step> {
        vec![
            Step::optional(&format!("ip link set dev {interface} down")),
            Step::optional(&format!("ip address flush dev {interface}")),
        ]
    }

    fn delete_bridge(&self) -> Step {
        Step::optional(&format!("ip link delete dev {} type bridge", self.bridge))
    }
}

impl Conversion {
    /// Creates a conversion without files.
    fn new(manager: &str, old: Side, new: Side) -> Self {
        let change = Change {
            manager: manager.to_owned(),
            card: old.interface.clone(),
            files: Vec::new(),
            old,
            new,
            generate: None,
            is_slaac_by_name: false,
        };
        Self { change, tools: Vec::new(), notes: Vec::new(), replaced: Vec::new() }
    }

    fn write(
        &mut self,
        path: impl AsRef<Path>,
        text: String,
        mode: u32,
    ) -> Result<(), UplinkError> {
        self.change.files.push(FileChange::new(path, Some(text), mode)?);
        Ok(())
    }
}

pub(crate) fn convert(uplink: &Uplink<'_>) -> Result<Conversion, UplinkError> {
    let card = uplink.card.name.clone();
    let has_ifupdown = ifupdown::manages(&card);
    let link = networkd::Link::find(uplink.card)?;
    let profile = network_manager::Profile::find(&card)?;

    let candidates = [
        ("ifupdown", has_ifupdown),
        ("systemd-networkd", link.is_some()),
        ("NetworkManager", profile.is_some()),
        // As a service, it would also ask for a lease on the bridge's port.
        ("dhcpcd.service", is_active("dhcpcd.service")),
    ];
    let mut active =
        candidates.into_iter().filter_map(|(name, is_active)| is_active.then_some(name));
    if let (Some(first), Some(second)) = (active.next(), active.next()) {
        return Err(Obstacle::SeveralManagers { card, first, second }.into());
    }

    let mut conversion = match (link, profile) {
        (Some(link), _) => match netplan::id_in(&link.file, "10-netplan-") {
            Some(id) => netplan::convert_for_networkd(uplink, id, &link)?,
            None => networkd::convert(uplink, &link)?,
        },
        (_, Some(profile)) => match netplan::id_in(&profile.file, "netplan-") {
            Some(id) => netplan::convert_for_network_manager(uplink, id, &profile)?,
            None => network_manager::convert(uplink, &profile)?,
        },
        // Only ifupdown2 has `ifreload`.
        _ if is_installed("ifreload") => return Err(Obstacle::Ifupdown2 { card }.into()),
        _ if has_ifupdown => ifupdown::convert(uplink)?,
        _ => return Err(Obstacle::NoManager { card }.into()),
    };
    disable_cloud_init(&mut conversion)?;
    Ok(conversion)
}

/// Keeps cloud-init from writing its version of a changed file again.
fn disable_cloud_init(conversion: &mut Conversion) -> Result<(), UplinkError> {
    let has_generated_file = conversion.change.files.iter().any(|file| {
        files::file_name(&file.path).contains("cloud-init")
            || file.before.as_ref().is_some_and(|text| text.contains("cloud-init"))
    });
    if has_generated_file && Path::new(CLOUD_INIT_DIR).is_dir() {
        let path = Path::new(CLOUD_INIT_DIR).join("99-peerage-network.cfg");
        conversion.write(path, format!("{HEADER}network: {{config: disabled}}\n"), PUBLIC)?;
        conversion
            .notes
            .push("stop cloud-init from rewriting the network configuration".to_owned());
    }
    Ok(())
}

/// Returns whether a list of words, separated by spaces, contains `word`.
fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|listed| listed == word)
}
