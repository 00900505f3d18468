//! Reads and builds Ethernet frames of ARP (RFC 826), neighbour discovery (RFC 4861) and DHCP
//! (RFC 2131). The guest controls every byte that is read.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A MAC address.
pub type Mac = [u8; 6];

/// The number of bytes that are read of a frame. It covers a DHCP message of the minimum size.
pub const FRAME_BYTES_MAX: usize = 640;

const SOURCE_MAC_OFFSET: usize = 6;
const ETHERTYPE_OFFSET: usize = 12;
const ETHERNET_HEADER_BYTES: usize = 14;
const ETHERNET_FRAME_BYTES_MIN: usize = 60;
const ETHERTYPE_IPV4: u16 = 0x0800;
const ETHERTYPE_ARP: u16 = 0x0806;
const ETHERTYPE_IPV6: u16 = 0x86dd;

/// The start of an ARP packet for IPv4 over Ethernet, up to the operation.
const ARP_HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];

/// The sender of an ordinary ARP request. RFC 3927 keeps hosts from choosing this address.
const ARP_SENDER: Ipv4Addr = Ipv4Addr::new(169, 254, 0, 254);

const PROTOCOL_UDP: u8 = 17;
const PROTOCOL_ICMPV6: u8 = 58;
const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;

const DHCP_SERVER_PORT: u16 = 67;
const DHCP_OPTIONS_OFFSET: usize = 240;
const DHCP_OPTION_PAD: u8 = 0;
const DHCP_OPTION_REQUESTED_ADDRESS: u8 = 50;
const DHCP_OPTION_END: u8 = 255;

/// What a frame says about the guest's addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Evidence {
    /// The guest uses the address.
    Claim(IpAddr),
    /// The guest is about to use the address, unless it is refused or taken.
    Candidate(IpAddr),
}

/// Parses a frame that the card with this MAC address has sent. Frames of other senders, such as
/// the containers behind a bridge in the guest, say nothing.
pub(super) fn parse_frame(frame: &[u8], mac: Mac) -> Option<Evidence> {
    if bytes_at(frame, SOURCE_MAC_OFFSET)? != mac {
        return None;
    }
    let packet = frame.get(ETHERNET_HEADER_BYTES..)?;
    match u16::from_be_bytes(bytes_at(frame, ETHERTYPE_OFFSET)?) {
        ETHERTYPE_ARP => parse_arp(packet, mac),
        ETHERTYPE_IPV4 => parse_dhcp(packet, mac),
        ETHERTYPE_IPV6 => parse_neighbour_discovery(packet),
        _ => None,
    }
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn parse_arp(packet: &[u8], mac: Mac) -> Option<Evidence> {
    let sender_mac: Mac = bytes_at(packet, 8)?;
    if !packet.starts_with(&ARP_HEADER) || sender_mac != mac {
        return None;
    }
    let sender = IpAddr::from(bytes_at::<4>(packet, 14)?);
    let target = IpAddr::from(bytes_at::<4>(packet, 24)?);
    // Without a sender, the guest asks whether its future address is free (RFC 5227).
    Some(if sender.is_unspecified() {
        Evidence::Candidate(target)
    } else {
        Evidence::Claim(sender)
    })
}

fn parse_neighbour_discovery(packet: &[u8]) -> Option<Evidence> {
    let next_header = *packet.get(6)?;
    if next_header != PROTOCOL_ICMPV6 {
        return None;
    }
    let source = IpAddr::from(bytes_at::<16>(packet, 8)?);
    let target = IpAddr::from(bytes_at::<16>(packet, 48)?);
    let icmp_type = *packet.get(40)?;
    match icmp_type {
        NEIGHBOUR_ADVERTISEMENT => Some(Evidence::Claim(target)),
        // This is duplicate address detection (RFC 4862).
        NEIGHBOUR_SOLICITATION if source.is_unspecified() => Some(Evidence::Candidate(target)),
        NEIGHBOUR_SOLICITATION => Some(Evidence::Claim(source)),
        _ => None,
    }
}

/// Returns the address that a DHCP client requests or renews.
fn parse_dhcp(packet: &[u8], mac: Mac) -> Option<Evidence> {
    let ip_header_bytes = usize::from(packet.first()? & 0x0f) * 4;
    let protocol = *packet.get(9)?;
    let datagram = packet.get(ip_header_bytes..)?;
    let destination_port = u16::from_be_bytes(bytes_at(datagram, 2)?);
    let message = datagram.get(8..)?;
    let client_mac: Mac = bytes_at(message, 28)?;
    // A relay in the guest sends the requests of other clients.
    if protocol != PROTOCOL_UDP || destination_port != DHCP_SERVER_PORT || client_mac != mac {
        return None;
    }
    let renewed = IpAddr::from(bytes_at::<4>(message, 12)?);
    if !renewed.is_unspecified() {
        return Some(Evidence::Candidate(renewed));
    }

    let mut options = message.get(DHCP_OPTIONS_OFFSET..)?;
    loop {
        let length = match *options.first()? {
            DHCP_OPTION_END => return None,
            DHCP_OPTION_REQUESTED_ADDRESS => {
                return Some(Evidence::Candidate(bytes_at::<4>(options, 2)?.into()));
            }
            DHCP_OPTION_PAD => 1,
            _ => 2 + usize::from(*options.get(1)?),
        };
        options = options.get(length..)?;
    }
}

/// The two ways to ask for an IPv4 address. A probe of RFC 5227 from the host's MAC address is not
/// among them: a guest that is just testing that address would see a conflict, and give it up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ArpStyle {
    /// A probe that names the guest's own MAC address as its sender. Linux answers it whatever its
    /// routes are, never as a proxy, and makes no neighbour entry.
    OwnProbe,
    /// An ordinary request, for the systems that ignore their own MAC address.
    Request,
}

/// The two ends of a tap device. Frames between them pass no bridge.
#[derive(Debug, Clone, Copy)]
pub(super) struct Link {
    pub(super) guest: Mac,
    pub(super) host: Mac,
}

impl Link {
    pub(super) fn arp_request(self, target: Ipv4Addr, style: ArpStyle) -> Vec<u8> {
        let (sender_mac, sender) = match style {
            ArpStyle::OwnProbe => (self.guest, Ipv4Addr::UNSPECIFIED),
            ArpStyle::Request => (self.host, ARP_SENDER),
        };
        let parts: [&[u8]; 6] =
            [&ARP_HEADER, &ARP_REQUEST, &sender_mac, &sender.octets(), &[0; 6], &target.octets()];
        self.frame(ETHERTYPE_ARP, &parts.concat())
    }

    pub(super) fn neighbour_solicitation(self, target: Ipv6Addr) -> Vec<u8> {
        const HOP_LIMIT: u8 = 255;
        const SOURCE_MAC_OPTION: [u8; 2] = [1, 1];

        // The source is the link-local address that follows from the host's MAC address (EUI-64).
        let [a, b, c, d, e, f] = self.host;
        let source = [0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f];
        // A guest that routes would forward a packet for an address that it no longer has, so the
        // destination is the solicited-node group.
        let target = target.octets();
        let [.., x, y, z] = target;
        let destination = [0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, x, y, z];

        let start = [NEIGHBOUR_SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
        let mut message = [&start[..], &target, &SOURCE_MAC_OPTION, &self.host].concat();
        let length = message.len() as u8;
        let pseudo_header = [&source[..], &destination, &[0, length, 0, PROTOCOL_ICMPV6]].concat();
        let checksum = internet_checksum(&[&pseudo_header[..], &message].concat());
        message[2..4].copy_from_slice(&checksum.to_be_bytes());

        let header = [0x60, 0, 0, 0, 0, length, PROTOCOL_ICMPV6, HOP_LIMIT];
        self.frame(ETHERTYPE_IPV6, &[&header[..], &source, &destination, &message].concat())
    }

    fn frame(self, ethertype: u16, packet: &[u8]) -> Vec<u8> {
        let mut frame = [&self.guest[..], &self.host, &ethertype.to_be_bytes(), packet].concat();
        frame.resize(frame.len().max(ETHERNET_FRAME_BYTES_MIN), 0);
        frame
    }
}

/// Returns the checksum of RFC 1071 for an even number of bytes.
fn internet_checksum(bytes: &[u8]) -> u16 {
    let mut sum: u32 =
        bytes.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1])).sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}

/// An instruction of classic BPF, as in `linux/filter.h`.
#[derive(Debug, Clone, Copy)]
pub struct FilterInstruction {
    /// The operation.
    pub code: u16,
    /// How many instructions are skipped if a comparison holds.
    pub if_true: u8,
    /// How many are skipped if it does not.
    pub if_false: u8,
    /// The operand.
    pub operand: u32,
}

/// Returns the filter for a packet socket on a tap device. It passes only ARP, neighbour discovery
/// and DHCP requests that come out of the guest, so that no other traffic leaves the kernel, and no
/// other sender can speak for this guest by forging its MAC address.
pub fn socket_filter(mac: Mac) -> Vec<FilterInstruction> {
    const LOAD_WORD: u16 = 0x20;
    const LOAD_HALF: u16 = 0x28;
    const LOAD_BYTE: u16 = 0x30;
    const RETURN: u16 = 0x06;
    /// `SKF_AD_OFF + SKF_AD_PKTTYPE`, and its value for a frame on its way into the guest.
    const PACKET_TYPE: u32 = 0xffff_f004;
    const PACKET_OUTGOING: u32 = 4;
    /// Offsets in the frame. The port's offset assumes an IPv4 header without options.
    const IPV6_NEXT_HEADER: u32 = 20;
    const ICMPV6_TYPE: u32 = 54;
    const IPV4_PROTOCOL: u32 = 23;
    const UDP_DESTINATION_PORT: u32 = 36;
    /// The indexes in `program` that jumps lead to. `NEXT` stands for the following instruction.
    const NEXT: u8 = 0;
    const IPV4: u8 = 14;
    const PASS: u8 = 19;
    const DROP: u8 = 20;

    let [a, b, c, d, e, f] = mac;
    let mut program = vec![
        statement(LOAD_WORD, PACKET_TYPE),
        compare(PACKET_OUTGOING, DROP, NEXT),
        statement(LOAD_WORD, SOURCE_MAC_OFFSET as u32),
        compare(u32::from_be_bytes([a, b, c, d]), NEXT, DROP),
        statement(LOAD_HALF, SOURCE_MAC_OFFSET as u32 + 4),
        compare(u32::from_be_bytes([0, 0, e, f]), NEXT, DROP),
        statement(LOAD_HALF, ETHERTYPE_OFFSET as u32),
        compare(ETHERTYPE_ARP.into(), PASS, NEXT),
        compare(ETHERTYPE_IPV6.into(), NEXT, IPV4),
        statement(LOAD_BYTE, IPV6_NEXT_HEADER),
        compare(PROTOCOL_ICMPV6.into(), NEXT, DROP),
        statement(LOAD_BYTE, ICMPV6_TYPE),
        compare(NEIGHBOUR_SOLICITATION.into(), PASS, NEXT),
        compare(NEIGHBOUR_ADVERTISEMENT.into(), PASS, DROP),
        compare(ETHERTYPE_IPV4.into(), NEXT, DROP),
        statement(LOAD_BYTE, IPV4_PROTOCOL),
        compare(PROTOCOL_UDP.into(), NEXT, DROP),
        statement(LOAD_HALF, UDP_DESTINATION_PORT),
        compare(DHCP_SERVER_PORT.into(), PASS, DROP),
        statement(RETURN, FRAME_BYTES_MAX as u32),
        statement(RETURN, 0),
    ];

    // The kernel counts a jump from the following instruction.
    for (following, instruction) in (1..).zip(&mut program) {
        instruction.if_true = instruction.if_true.saturating_sub(following);
        instruction.if_false = instruction.if_false.saturating_sub(following);
    }
    program
}

fn statement(code: u16, operand: u32) -> FilterInstruction {
    FilterInstruction { code, if_true: 0, if_false: 0, operand }
}

fn compare(operand: u32, if_true: u8, if_false: u8) -> FilterInstruction {
    const JUMP_IF_EQUAL: u16 = 0x15;
    FilterInstruction { code: JUMP_IF_EQUAL, if_true, if_false, operand }
}
