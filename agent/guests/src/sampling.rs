//! Samples the load and addresses of running guests from the host.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use peerage_engines::{Neighbours, Usage, network_of, usage_of};
use peerage_inventory::{Engine, Guest, GuestKey, Inventory, Kind, Load, Network};
use tokio::time::Instant;

/// Minimum interval over which CPU usage is measured.
const CPU_INTERVAL_MIN: Duration = Duration::from_millis(500);

/// The latest sample of each running guest.
#[derive(Debug, Clone, Default)]
pub(super) struct Samples(BTreeMap<GuestKey, Sample>);

#[derive(Debug, Clone)]
struct Sample {
    pid: Option<u32>,
    at: Instant,
    usage: Usage,
    load: Load,
    network: Network,
    /// Whether this is the first sample of the process. CPU usage can only be computed from two
    /// samples.
    is_first: bool,
}

impl Samples {
    /// Takes new samples of all running guests if `covers_all` is set, otherwise only of those that
    /// have just started. Blocks on file reads.
    pub(super) fn resample(mut self, inventory: &Inventory, covers_all: bool) -> Self {
        let neighbours = Neighbours::read();
        let mut samples = Self::default();
        for guest in inventory.guests.iter().filter(|guest| !guest.state.is_off()) {
            let key = guest.full_key();
            let sample = match self.0.remove(&key).filter(|before| before.pid == guest.pid) {
                Some(before) if !covers_all && !before.is_first => before,
                Some(before) if before.at.elapsed() < CPU_INTERVAL_MIN => before,
                before => Sample::measure(guest, before, &neighbours),
            };
            samples.0.insert(key, sample);
        }
        samples
    }

    /// Returns whether any running guest has no load measurement yet.
    pub(super) fn is_incomplete(&self, inventory: &Inventory) -> bool {
        let mut running = inventory.guests.iter().filter(|guest| !guest.state.is_off());
        running.any(|guest| self.sample_of_guest(guest).is_none_or(|sample| sample.is_first))
    }

    /// Returns the load of each guest, in the order of the inventory.
    pub(super) fn loads(&self, inventory: &Inventory) -> Arc<[Load]> {
        let samples = inventory.guests.iter().map(|guest| self.sample_of_guest(guest));
        samples.map(|sample| sample.map(|sample| sample.load).unwrap_or_default()).collect()
    }

    pub(super) fn networks(&self) -> BTreeMap<GuestKey, Network> {
        let known = self.0.iter().filter(|(_, sample)| sample.network != Network::default());
        known.map(|(key, sample)| (key.clone(), sample.network.clone())).collect()
    }

    fn sample_of_guest(&self, guest: &Guest) -> Option<&Sample> {
        self.0
            .get(&guest.full_key())
            .filter(|sample| sample.pid == guest.pid && !guest.state.is_off())
    }
}

impl Sample {
    fn measure(guest: &Guest, before: Option<Self>, neighbours: &Neighbours) -> Self {
        let at = Instant::now();
        let usage = guest.pid.map(|pid| usage_of(pid, guest.kind)).unwrap_or_default();
        let cpu_permille = before.as_ref().and_then(|before| {
            let used = usage.cpu?.checked_sub(before.usage.cpu?)?;
            Some((used.div_duration_f64(at - before.at) * 1000.0).round() as u32)
        });
        let is_first = before.is_none();
        let network = match (guest.kind, guest.engine, guest.pid) {
            // Docker and Podman list the addresses themselves.
            (Kind::Container, Engine::Docker | Engine::Podman, _) | (Kind::Container, _, None) => {
                Network::default()
            }
            (Kind::Container, _, Some(pid)) => network_of(pid),
            // Fall back to the previous addresses: the ARP entry of an idle VM expires although the
            // VM keeps its address.
            (Kind::Vm, ..) => match neighbours.addresses_of(&guest.macs) {
                addresses if addresses.is_empty() => {
                    before.map(|before| before.network).unwrap_or_default()
                }
                addresses => Network { addresses, macs: Vec::new() },
            },
        };
        Self {
            pid: guest.pid,
            at,
            usage,
            load: Load(cpu_permille, usage.memory_kib),
            network,
            is_first,
        }
    }
}
