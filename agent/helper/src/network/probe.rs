//! Probes tunnels with full-size packets.
//!
//! A probe is an ARP request, padded to the tunnel's MTU and encapsulated like a guest's frame
//! (RFC 7348). The peer's kernel answers it through its own tunnel, so no program listens there, and
//! no IP firewall sees more than it sees of the guests' traffic. The frame goes to a link-local
//! multicast address, which bridges do not forward to guests, and has no sender address (RFC 5227),
//! so it leaves no neighbour entry. The answer is small: the peer's own probes test that direction.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use peerage_base::route::route_to;
use peerage_network::{Link, LinkKind, Plan, Probe, ProbeOutcome, vxlan_overhead};
use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery, Timeout};
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, eth, recv, socket_with};

use super::pass::Pass;
use super::tunnels::local_address;

/// The number of full-size packets, and then of small ones, that are sent while there is no answer.
const FULL_SIZE_ATTEMPTS: usize = 3;
const SMALL_ATTEMPTS: usize = 2;

/// Time between attempts. An answer may also arrive during a later one.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(300);

/// Maximum number of probes that are sent before their answers are read, which the socket buffers.
const BURST_MAX: usize = 32;

/// How long the answers to one burst are read before the next is sent.
const BURST_PAUSE: Duration = Duration::from_millis(2);

/// The first word of a VXLAN header, with only the flag for a valid VNI (RFC 7348, section 5).
const VXLAN_FLAGS: [u8; 4] = [0x08, 0, 0, 0];
const ETHERTYPE_ARP: [u8; 2] = [0x08, 0x06];

/// The "nearest bridge" group address of IEEE 802.1Q.
const NEAREST_BRIDGE: [u8; 6] = [0x01, 0x80, 0xc2, 0, 0, 0x0e];

/// The start of an ARP packet for IPv4 over Ethernet, without the low byte of the operation.
const ARP_HEADER: [u8; 7] = [0, 1, 8, 0, 6, 4, 0];
const ARP_REQUEST: u8 = 1;
const ARP_REPLY: u8 = 2;
const ARP_BYTES: usize = 28;

/// A probe that can be sent.
struct Sender<'p> {
    probe: &'p Probe,
    vni: u32,
    port: u16,
    mtu: u32,
    /// The MAC address of the tunnel, to which the answer is addressed.
    mac: [u8; 6],
    source: IpAddr,
    /// The index of the device whose link-local addresses it uses, or 0.
    scope: u32,
    /// The attempt during which the answer arrived.
    answered_in: Option<usize>,
}

/// Sends the probes, and returns their outcomes in the same order.
pub(super) fn send(probes: &[Probe], plan: &Plan, pass: &Pass<'_>) -> Vec<ProbeOutcome> {
    let sources = plan.links.iter().map(|link| local_address(link, &pass.host));
    let sources = Vec::from_iter(sources);
    let mut prepared =
        Vec::from_iter(probes.iter().map(|probe| prepare(probe, plan, &sources, pass)));
    let mut senders = Vec::from_iter(prepared.iter_mut().flatten());
    if !senders.is_empty() && exchange(&mut senders).is_err() {
        return vec![ProbeOutcome::Skipped; probes.len()];
    }
    prepared.into_iter().map(|probe| probe.map_or_else(|known| known, Sender::outcome)).collect()
}

/// Returns the sender of a probe, or as the error its outcome, if that is known without sending.
/// `sources` has the local address of each of the plan's links.
fn prepare<'p>(
    probe: &'p Probe,
    plan: &Plan,
    sources: &[Option<IpAddr>],
    pass: &Pass<'_>,
) -> Result<Sender<'p>, ProbeOutcome> {
    let found = plan.links.iter().zip(sources).find(|(link, _)| link.name == probe.device);
    let (link, source) = found.ok_or(ProbeOutcome::Skipped)?;
    let LinkKind::Vxlan { vni, port, is_ipv6, ref via, .. } = link.kind else {
        return Err(ProbeOutcome::Skipped);
    };
    let device = pass.host.owned(&link.name).ok_or(ProbeOutcome::Skipped)?;
    if pass.report.drift.contains_key(&link.document) {
        return Err(ProbeOutcome::Skipped);
    }
    let mac = Vec::from_iter(
        device.address.split(':').filter_map(|octet| u8::from_str_radix(octet, 16).ok()),
    );
    let mac = mac.try_into().map_err(|_| ProbeOutcome::Skipped)?;
    let mtu = device.mtu;
    let any = if is_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let source = source.unwrap_or(any);
    let sender = Sender { probe, vni, port, mtu, mac, source, scope: 0, answered_in: None };
    if let Some(via) = via {
        let is_settled =
            |link: &Link| link.name == *via && !pass.report.drift.contains_key(&link.document);
        let device = pass.host.owned(via).filter(|_| plan.links.iter().any(is_settled));
        return Ok(Sender { scope: device.ok_or(ProbeOutcome::Skipped)?.ifindex, ..sender });
    }

    let route = route_to(probe.address).ok_or(ProbeOutcome::NoRoute)?;
    let is_own_address = pass.host.holder_of(probe.address).is_some();
    if is_own_address {
        return Err(ProbeOutcome::NoRoute);
    }
    if route.mtu < mtu + vxlan_overhead(is_ipv6) {
        return Err(ProbeOutcome::TooLarge { mtu, route_mtu: Some(route.mtu) });
    }
    Ok(sender)
}

fn exchange(senders: &mut [&mut Sender<'_>]) -> io::Result<()> {
    let listener = socket_with(
        AddressFamily::PACKET,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(eth::ARP),
    )?;
    for attempt in 0..FULL_SIZE_ATTEMPTS + SMALL_ATTEMPTS {
        for at in 0..senders.len() {
            if senders[at].answered_in.is_none() {
                // A packet that this host's own firewall rejects is lost like any other.
                let _ = senders[at].send(attempt);
            }
            if at % BURST_MAX == BURST_MAX - 1 {
                receive(&listener, senders, attempt, BURST_PAUSE)?;
            }
        }
        receive(&listener, senders, attempt, ATTEMPT_TIMEOUT)?;
    }
    Ok(())
}

/// Reads answers until all have arrived, or the time is up and none is buffered.
fn receive(
    listener: &OwnedFd,
    senders: &mut [&mut Sender<'_>],
    attempt: usize,
    time: Duration,
) -> io::Result<()> {
    let deadline = Instant::now() + time;
    let mut packet = [0; ARP_BYTES];
    // The guests' own ARP traffic arrives too, and must not keep this busy.
    let mut late_reads = 0..senders.len() + BURST_MAX;
    while senders.iter().any(|sender| sender.answered_in.is_none()) {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() && late_reads.next().is_none() {
            break;
        }
        // A socket's timeout cannot be zero.
        sockopt::set_socket_timeout(
            listener,
            Timeout::Recv,
            Some(left.max(Duration::from_micros(1))),
        )?;
        match recv(listener, &mut packet[..], RecvFlags::empty()) {
            Ok((ARP_BYTES, _)) => {
                for sender in senders.iter_mut().filter(|sender| sender.is_answer(&packet)) {
                    sender.answered_in.get_or_insert(attempt);
                }
            }
            Err(_) if left.is_zero() => break,
            _ => {}
        }
    }
    Ok(())
}

impl Sender<'_> {
    fn outcome(self) -> ProbeOutcome {
        match self.answered_in {
            Some(..FULL_SIZE_ATTEMPTS) => ProbeOutcome::Answered,
            Some(_) => ProbeOutcome::TooLarge { mtu: self.mtu, route_mtu: None },
            None => ProbeOutcome::Lost,
        }
    }

    fn socket_address(&self, address: IpAddr, port: u16) -> SocketAddr {
        match address {
            IpAddr::V6(address) => SocketAddrV6::new(address, port, 0, self.scope).into(),
            address => SocketAddr::new(address, port),
        }
    }

    fn send(&self, attempt: usize) -> io::Result<()> {
        let socket = UdpSocket::bind(self.socket_address(self.source, 0))?;
        if self.source.is_ipv4() {
            // Like the kernel's tunnel, this lets routers fragment.
            sockopt::set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::DONT)?;
        }
        let size = if attempt < FULL_SIZE_ATTEMPTS { self.mtu as usize } else { ARP_BYTES };
        let targets_max = if attempt == 0 { 1 } else { 2 };
        for target in self.probe.targets.iter().take(targets_max) {
            let vxlan = [VXLAN_FLAGS, (self.vni << 8).to_be_bytes()].concat();
            let ethernet = [&NEAREST_BRIDGE[..], &self.mac, &ETHERTYPE_ARP].concat();
            // The zeros are the sender's IP address and the target's MAC address.
            let mut arp =
                [&ARP_HEADER[..], &[ARP_REQUEST], &self.mac, &[0; 10], &target.octets()].concat();
            arp.resize(size.max(ARP_BYTES), 0);
            let peer = self.socket_address(self.probe.address, self.port);
            socket.send_to(&[vxlan, ethernet, arp].concat(), peer)?;
        }
        Ok(())
    }

    fn is_answer(&self, arp: &[u8; ARP_BYTES]) -> bool {
        let sender_address = &arp[14..18];
        let target_mac = &arp[18..24];
        arp[..7] == ARP_HEADER
            && arp[7] == ARP_REPLY
            && target_mac == self.mac
            && self.probe.targets.iter().any(|target| target.octets() == sender_address)
    }
}
