//! Lists the host's network devices and the MAC addresses that its bridges have learned
//! (rtnetlink(7)). Neither needs privileges.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use peerage_network::{HOST_GROUP, VNET_GROUP};
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, sendto, socket_with,
};

/// Timeout for a netlink response. The kernel normally responds immediately.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Receive buffer size. Exceeds one netlink response (`NLMSG_GOODSIZE` is a page, or 8 KiB).
const RESPONSE_BYTES: usize = 64 * 1024;

/// Maximum number of responses to read, enough for several thousand interfaces.
const RESPONSES_MAX: usize = 1024;

/// Netlink message constants (`linux/netlink.h`, `linux/rtnetlink.h`).
const HEADER_LEN: usize = 16;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const RTM_GETLINK: u16 = 18;
const RTM_GETNEIGH: u16 = 30;
const REQUEST_DUMP: u16 = 0x301;

/// Layout and attributes of an interface message (`linux/if_link.h`).
const INTERFACE_LEN: usize = 16;
const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_MASTER: u16 = 10;
const IFLA_LINKINFO: u16 = 18;
const IFLA_GROUP: u16 = 27;
const IFLA_INFO_KIND: u16 = 1;

/// Flags of an interface (`linux/if.h`).
const IFF_UP: u32 = 0x1;
const IFF_LOOPBACK: u32 = 0x8;
const IFF_RUNNING: u32 = 0x40;

/// Layout and attributes of a neighbour message (`linux/neighbour.h`).
const NEIGHBOUR_LEN: usize = 12;
const NDA_LLADDR: u16 = 2;

/// The mask of an attribute's type: the two highest bits are flags and not part of the type.
const ATTRIBUTE_TYPE: u16 = 0x3fff;

/// Interface kinds that connect to a guest: veth for containers, tun for virtual machines.
const GUEST_KINDS: [&str; 2] = ["veth", "tun"];

/// A network device as reported by the kernel.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Device {
    /// The interface index.
    pub index: u32,
    /// The name.
    pub name: String,
    /// The index of the bridge or bond that it belongs to.
    pub master: Option<u32>,
    /// The link kind. `None` for a physical NIC.
    pub kind: Option<String>,
    /// The MTU, in bytes.
    pub mtu: u32,
    /// The MAC address.
    pub mac: Option<String>,
    /// The IP addresses, with their prefixes.
    pub addresses: Vec<String>,
    /// Whether it is enabled.
    pub is_up: bool,
    /// Whether it has a link.
    pub has_carrier: bool,
    /// Whether it is the loopback device.
    pub is_loopback: bool,
    /// The device group.
    pub group: u32,
}

impl Device {
    /// Returns whether peerage created it.
    pub fn is_managed(&self) -> bool {
        [HOST_GROUP, VNET_GROUP].contains(&self.group)
    }

    pub(super) fn is_bridge(&self) -> bool {
        self.kind.as_deref() == Some("bridge")
    }

    /// Returns whether it connects a local VM or container to its `master`.
    pub fn is_guest_port_of(&self, master: &Self) -> bool {
        master.is_bridge() && self.kind.as_deref().is_some_and(|kind| GUEST_KINDS.contains(&kind))
    }
}

/// Returns the host's devices with their addresses.
pub fn list_devices() -> io::Result<Vec<Device>> {
    let mut devices = query_devices()?;
    for interface in if_addrs::get_if_addrs()? {
        let prefix_len = match &interface.addr {
            if_addrs::IfAddr::V4(address) => address.prefixlen,
            if_addrs::IfAddr::V6(address) => address.prefixlen,
        };
        // An address with a label, such as `eth0:1`, has no index.
        let name = interface.name.split(':').next().unwrap_or_default();
        if let Some(device) = devices.iter_mut().find(|device| device.name == name) {
            device.addresses.push(format!("{}/{prefix_len}", interface.ip()));
        }
    }
    Ok(devices)
}

/// Returns the host's devices without their addresses.
pub(super) fn query_devices() -> io::Result<Vec<Device>> {
    dump(RTM_GETLINK, AddressFamily::UNSPEC, parse_device)
}

/// Returns the MAC addresses that bridges have seen, each after the index of its port.
pub fn learned_macs() -> io::Result<BTreeSet<(u32, String)>> {
    Ok(dump(RTM_GETNEIGH, AddressFamily::BRIDGE, parse_neighbour)?.into_iter().collect())
}

fn parse_neighbour(message: &[u8]) -> Option<(u32, String)> {
    let (fixed, attributes) = message.split_first_chunk::<NEIGHBOUR_LEN>()?;
    let port_index = parse_number(&fixed[4..8])?;
    let mac = format_mac(find_attribute(attributes, NDA_LLADDR)?)?;
    Some((port_index, mac))
}

/// Requests all objects of one kind, and parses each.
fn dump<T>(
    request_type: u16,
    family: AddressFamily,
    parse: fn(&[u8]) -> Option<T>,
) -> io::Result<Vec<T>> {
    let flags = SocketFlags::CLOEXEC;
    let socket = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, None)?;
    set_socket_timeout(&socket, Timeout::Recv, Some(RESPONSE_TIMEOUT))?;
    let mut request = Vec::with_capacity(HEADER_LEN + INTERFACE_LEN);
    request.extend(((HEADER_LEN + INTERFACE_LEN) as u32).to_ne_bytes());
    request.extend(request_type.to_ne_bytes());
    request.extend(REQUEST_DUMP.to_ne_bytes());
    // The rest is zero, except for the family: the sequence number, the port id, and the filter.
    request.resize(HEADER_LEN + INTERFACE_LEN, 0);
    request[HEADER_LEN] = family.as_raw() as u8;
    sendto(&socket, &request, SendFlags::empty(), &SocketAddrNetlink::new(0, 0))?;
    let mut response = vec![0; RESPONSE_BYTES];
    let mut objects = Vec::new();
    for _ in 0..RESPONSES_MAX {
        let (length, _) = recv(&socket, &mut response[..], RecvFlags::empty())?;
        let received = &response[..length.min(RESPONSE_BYTES)];
        let is_last = parse_response(received, |message| objects.extend(parse(message)))?;
        if is_last {
            break;
        }
    }
    Ok(objects)
}

/// Passes each message of one netlink response to `add`. Returns whether it was the last response.
fn parse_response(mut response: &[u8], mut add: impl FnMut(&[u8])) -> io::Result<bool> {
    while let Some((header, _)) = response.split_first_chunk::<HEADER_LEN>() {
        let length = u32::from_ne_bytes([header[0], header[1], header[2], header[3]]) as usize;
        let Some(message) = response.get(HEADER_LEN..length) else { break };
        match u16::from_ne_bytes([header[4], header[5]]) {
            NLMSG_DONE => return Ok(true),
            NLMSG_ERROR => return Err(io::Error::other("the kernel lists no interfaces")),
            _ => add(message),
        }
        response = response.get(netlink_aligned_len(length)..).unwrap_or_default();
    }
    Ok(false)
}

fn parse_device(message: &[u8]) -> Option<Device> {
    let (fixed, attributes) = message.split_first_chunk::<INTERFACE_LEN>()?;
    let flags = parse_number(&fixed[8..12])?;
    let info = find_attribute(attributes, IFLA_LINKINFO).unwrap_or_default();
    Some(Device {
        index: parse_number(&fixed[4..8])?,
        name: find_attribute(attributes, IFLA_IFNAME).and_then(parse_c_string).unwrap_or_default(),
        master: find_attribute(attributes, IFLA_MASTER).and_then(parse_number),
        kind: find_attribute(info, IFLA_INFO_KIND).and_then(parse_c_string),
        mtu: find_attribute(attributes, IFLA_MTU).and_then(parse_number).unwrap_or_default(),
        mac: find_attribute(attributes, IFLA_ADDRESS).and_then(format_mac),
        addresses: Vec::new(),
        is_up: flags & IFF_UP != 0,
        has_carrier: flags & IFF_RUNNING != 0,
        is_loopback: flags & IFF_LOOPBACK != 0,
        group: find_attribute(attributes, IFLA_GROUP).and_then(parse_number).unwrap_or_default(),
    })
}

fn parse_c_string(bytes: &[u8]) -> Option<String> {
    Some(String::from_utf8_lossy(bytes.split(|byte| *byte == 0).next()?).into_owned())
}

fn parse_number(bytes: &[u8]) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.try_into().ok()?))
}

fn format_mac(bytes: &[u8]) -> Option<String> {
    Some(<[u8; 6]>::try_from(bytes).ok()?.map(|byte| format!("{byte:02x}")).join(":"))
}

/// Returns the payload of the first netlink attribute of the given type. Attributes are encoded as
/// length, type, payload.
fn find_attribute(mut attributes: &[u8], attribute_type: u16) -> Option<&[u8]> {
    loop {
        let (header, _) = attributes.split_first_chunk::<4>()?;
        let length = usize::from(u16::from_ne_bytes([header[0], header[1]]));
        let content = attributes.get(header.len()..length)?;
        if u16::from_ne_bytes([header[2], header[3]]) & ATTRIBUTE_TYPE == attribute_type {
            return Some(content);
        }
        attributes = attributes.get(netlink_aligned_len(length)..)?;
    }
}

/// Rounds `length` up to the 4-byte netlink alignment.
fn netlink_aligned_len(length: usize) -> usize {
    length.next_multiple_of(4)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn netlink_query_works_on_this_host() {
        let devices = list_devices().expect("the kernel answers");
        assert!(devices.iter().any(|device| device.is_loopback && device.name == "lo"));
    }

    proptest! {
        #[test]
        fn arbitrary_responses_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..256)) {
            let _ = parse_response(&bytes, |message| drop(parse_device(message)));
            let mut framed = (bytes.len() as u32 + 16).to_ne_bytes().to_vec();
            framed.extend(RTM_GETLINK.to_ne_bytes());
            framed.extend([0; 10]);
            framed.extend(&bytes);
            let _ = parse_response(&framed, |message| drop(parse_device(message)));
            let _ = find_attribute(&bytes, IFLA_MASTER);
        }
    }
}
