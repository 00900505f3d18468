//! The addresses of one network card. This is the state machine of a neighbour cache: an address is
//! a *candidate* until the guest claims it, is then *confirmed*, and is dropped in either state
//! when the guest no longer answers for it.
//!
//! A guest can neither grow the state nor make it change quickly: a new address never replaces an
//! old one, but must wait until that has expired.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use ipnet::Ipv4Net;
use peerage_guest::vm::addresses::is_routable;

use super::frames::{ArpStyle, Evidence, Link, Mac, parse_frame};

/// Maximum number of confirmed addresses of each family, and of candidates.
const CONFIRMED_MAX: usize = 4;
const CANDIDATES_MAX: usize = 16;

/// The time without a claim after which the guest is asked for a confirmed address.
const CONFIRMATION_INTERVAL: Duration = Duration::from_secs(30);

/// An address is dropped after this many unanswered probes, which are this far apart.
const PROBES_MAX: u8 = 6;
const PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// While a card has no IPv4 address, the guest is asked for each address in its bridge's subnets.
/// That finds a guest that sends nothing by itself. The interval doubles after each such sweep.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_secs(15);
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(600);

/// Of a larger subnet, a sweep covers only the part around the host's address.
const SWEEP_PREFIX_MIN: u8 = 22;

/// Maximum number of addresses in a sweep, and in each of its steps.
const SWEEP_MAX: usize = 2048;
const SWEEP_STEP_MAX: usize = 128;

#[derive(Debug)]
struct Entry {
    is_confirmed: bool,
    unanswered_probes: u8,
    probe_at: Duration,
}

/// Tracks the addresses of one card. Times count from any fixed instant.
#[derive(Debug)]
pub struct AddressTracker {
    link: Link,
    entries: BTreeMap<IpAddr, Entry>,
    /// The VM's fixed addresses, which are candidates for as long as they are not confirmed.
    fixed: Vec<IpAddr>,
    /// The host's addresses on the card's bridge.
    subnets: Vec<Ipv4Net>,
    /// What is left of the current sweep.
    sweep: Vec<Ipv4Addr>,
    sweep_at: Duration,
    sweep_interval: Duration,
}

impl AddressTracker {
    /// Starts to track the card `guest`, whose tap device has the MAC address `host`. The guest is
    /// first asked for the `hints`.
    pub fn new(guest: Mac, host: Mac, hints: &[IpAddr], now: Duration) -> Self {
        let mut tracker = Self {
            link: Link { guest, host },
            entries: BTreeMap::new(),
            fixed: Vec::new(),
            subnets: Vec::new(),
            sweep: Vec::new(),
            sweep_at: now + PROBE_INTERVAL,
            sweep_interval: SWEEP_INTERVAL_MIN,
        };
        for &address in hints {
            tracker.add_candidate(address, now);
        }
        tracker
    }

    /// Sets where to look for a silent guest: at its fixed addresses, and in the host's subnets.
    pub fn set_search_space(&mut self, fixed: Vec<IpAddr>, subnets: Vec<Ipv4Net>) {
        self.fixed = fixed;
        self.subnets = subnets;
    }

    /// Returns the confirmed addresses, IPv4 first.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.entries.iter().filter(|(_, entry)| entry.is_confirmed).map(|(address, _)| *address)
    }

    /// Handles a frame that the guest has sent.
    pub fn on_frame(&mut self, frame: &[u8], now: Duration) {
        match parse_frame(frame, self.link.guest) {
            Some(Evidence::Claim(address)) => self.confirm(address, now),
            Some(Evidence::Candidate(address)) => self.add_candidate(address, now),
            None => {}
        }
    }

    /// Drops the addresses that have expired, and returns the frames to send to the guest. Call it
    /// about once a second, and only while the guest runs.
    pub fn poll_probes(&mut self, now: Duration) -> Vec<Vec<u8>> {
        self.entries
            .retain(|_, entry| entry.unanswered_probes < PROBES_MAX || now < entry.probe_at);
        for address in self.fixed.clone() {
            self.add_candidate(address, now);
        }

        let mut frames = self.poll_sweep(now);
        for (address, entry) in &mut self.entries {
            if now < entry.probe_at {
                continue;
            }
            let is_even = entry.unanswered_probes.is_multiple_of(2);
            let style = if is_even { ArpStyle::OwnProbe } else { ArpStyle::Request };
            frames.push(match *address {
                IpAddr::V4(address) => self.link.arp_request(address, style),
                IpAddr::V6(address) => self.link.neighbour_solicitation(address),
            });
            entry.unanswered_probes += 1;
            entry.probe_at = now + PROBE_INTERVAL;
        }
        frames
    }

    fn poll_sweep(&mut self, now: Duration) -> Vec<Vec<u8>> {
        if self.addresses().any(|address| address.is_ipv4()) {
            self.sweep = Vec::new();
            self.sweep_at = now;
            self.sweep_interval = SWEEP_INTERVAL_MIN;
        } else if self.sweep.is_empty() && now >= self.sweep_at {
            self.sweep = self.subnets.iter().flat_map(swept_addresses).take(SWEEP_MAX).collect();
            self.sweep_at = now + self.sweep_interval;
            self.sweep_interval = (self.sweep_interval * 2).min(SWEEP_INTERVAL_MAX);
        }

        let step = self.sweep.split_off(self.sweep.len().saturating_sub(SWEEP_STEP_MAX));
        step.into_iter().map(|address| self.link.arp_request(address, ArpStyle::OwnProbe)).collect()
    }

    fn add_candidate(&mut self, address: IpAddr, now: Duration) {
        let candidates = self.entries.values().filter(|entry| !entry.is_confirmed).count();
        if is_routable(address) && candidates < CANDIDATES_MAX {
            let candidate = Entry { is_confirmed: false, unanswered_probes: 0, probe_at: now };
            self.entries.entry(address).or_insert(candidate);
        }
    }

    fn confirm(&mut self, address: IpAddr, now: Duration) {
        let is_new = !self.addresses().any(|known| known == address);
        if is_new {
            let confirmed =
                self.addresses().filter(|other| other.is_ipv4() == address.is_ipv4()).count();
            if !is_routable(address) || confirmed >= CONFIRMED_MAX {
                return;
            }
            // The new address may have replaced an old one, so those are checked at once.
            for (other, entry) in &mut self.entries {
                if other.is_ipv4() == address.is_ipv4() && entry.unanswered_probes == 0 {
                    entry.probe_at = now;
                }
            }
        }
        let probe_at = now + CONFIRMATION_INTERVAL;
        self.entries.insert(address, Entry { is_confirmed: true, unanswered_probes: 0, probe_at });
    }
}

fn swept_addresses(subnet: &Ipv4Net) -> impl Iterator<Item = Ipv4Addr> + use<> {
    let prefix = subnet.prefix_len().max(SWEEP_PREFIX_MIN);
    Ipv4Net::new(subnet.addr(), prefix).unwrap_or(*subnet).hosts()
}
