//! Detects guest-only bridges (rtnetlink(7), RTM_GETLINK).
//!
//! A bridge with no ports, or with only veth and tun ports, does not lead to other hosts regardless
//! of its name, and many hosts use the same addresses on such bridges. The kernel reports each
//! interface's kind and master. An interface that it does not describe is treated as a non-bridge,
//! so its address keeps the usual rank.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use peerage_model::network::VNET_GROUP;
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
const RTM_NEWLINK: u16 = 16;
const RTM_GETLINK: u16 = 18;
const REQUEST_DUMP: u16 = 0x301;

/// Layout and attributes of an interface message (`linux/if_link.h`).
const INTERFACE_LEN: usize = 16;
const IFLA_MASTER: u16 = 10;
const IFLA_LINKINFO: u16 = 18;
const IFLA_GROUP: u16 = 27;
const IFLA_INFO_KIND: u16 = 1;

/// The mask of an attribute's type: the two highest bits are flags and not part of the type.
const ATTRIBUTE_TYPE: u16 = 0x3fff;

/// Interface kinds that connect to a guest: veth for containers, tun for virtual machines.
const GUEST_KINDS: [&[u8]; 2] = [b"veth", b"tun"];

/// An interface as reported by the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Interface {
    index: u32,
    /// The index of the bridge or bond that the interface belongs to.
    master: Option<u32>,
    /// The link kind. `None` for a physical NIC.
    kind: Option<Vec<u8>>,
    /// Whether it is a device of a vnet.
    is_of_vnet: bool,
}

/// The indexes of the interfaces that exist for guests.
#[derive(Debug, Default)]
pub(super) struct GuestInterfaces {
    /// The bridges whose only ports lead to local VMs or containers.
    pub(super) guest_only_bridges: BTreeSet<u32>,
    /// The devices of the Data Center's vnets.
    pub(super) of_vnets: BTreeSet<u32>,
}

/// Asks the kernel for the interfaces that exist for guests.
///
/// # Errors
/// The netlink request failed.
pub(super) fn query_guest_interfaces() -> io::Result<GuestInterfaces> {
    let flags = SocketFlags::CLOEXEC;
    let socket = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, None)?;
    set_socket_timeout(&socket, Timeout::Recv, Some(RESPONSE_TIMEOUT))?;
    let mut request = Vec::with_capacity(HEADER_LEN + INTERFACE_LEN);
    request.extend(((HEADER_LEN + INTERFACE_LEN) as u32).to_ne_bytes());
    request.extend(RTM_GETLINK.to_ne_bytes());
    request.extend(REQUEST_DUMP.to_ne_bytes());
    // The rest is zero: the sequence number, the port id, and the filter (all interfaces).
    request.resize(HEADER_LEN + INTERFACE_LEN, 0);
    sendto(&socket, &request, SendFlags::empty(), &SocketAddrNetlink::new(0, 0))?;
    let mut response = vec![0; RESPONSE_BYTES];
    let mut interfaces = Vec::new();
    for _ in 0..RESPONSES_MAX {
        let (length, _) = recv(&socket, &mut response[..], RecvFlags::empty())?;
        if parse_response(&response[..length.min(RESPONSE_BYTES)], &mut interfaces)? {
            break;
        }
    }
    let of_vnets = interfaces.iter().filter(|it| it.is_of_vnet).map(|it| it.index).collect();
    Ok(GuestInterfaces { guest_only_bridges: guest_only_bridges(&interfaces), of_vnets })
}

fn guest_only_bridges(interfaces: &[Interface]) -> BTreeSet<u32> {
    let is_bridge = |interface: &&Interface| interface.kind.as_deref() == Some(b"bridge");
    let ends_in_a_guest =
        |port: &Interface| port.kind.as_deref().is_some_and(|kind| GUEST_KINDS.contains(&kind));
    let inner = |bridge: &&Interface| {
        interfaces.iter().filter(|port| port.master == Some(bridge.index)).all(ends_in_a_guest)
    };
    interfaces.iter().filter(is_bridge).filter(inner).map(|bridge| bridge.index).collect()
}

/// Parses one netlink response and appends its interfaces to `interfaces`. Returns whether it was
/// the last response.
fn parse_response(mut response: &[u8], interfaces: &mut Vec<Interface>) -> io::Result<bool> {
    while let Some((header, _)) = response.split_first_chunk::<HEADER_LEN>() {
        let length = u32::from_ne_bytes([header[0], header[1], header[2], header[3]]) as usize;
        let Some(message) = response.get(HEADER_LEN..length) else { break };
        match u16::from_ne_bytes([header[4], header[5]]) {
            NLMSG_DONE => return Ok(true),
            NLMSG_ERROR => return Err(io::Error::other("the kernel lists no interfaces")),
            RTM_NEWLINK => interfaces.extend(parse_interface(message)),
            _ => {}
        }
        response = response.get(netlink_aligned_len(length)..).unwrap_or_default();
    }
    Ok(false)
}

fn parse_interface(message: &[u8]) -> Option<Interface> {
    let (fixed, attributes) = message.split_first_chunk::<INTERFACE_LEN>()?;
    let number = |bytes: &[u8]| Some(u32::from_ne_bytes(bytes.try_into().ok()?));
    let info = find_attribute(attributes, IFLA_LINKINFO).unwrap_or_default();
    // Strings are NUL-terminated.
    let text = |bytes: &[u8]| bytes.split(|byte| *byte == 0).next().map(<[u8]>::to_vec);
    Some(Interface {
        index: number(&fixed[4..8])?,
        master: find_attribute(attributes, IFLA_MASTER).and_then(number),
        kind: find_attribute(info, IFLA_INFO_KIND).and_then(text),
        is_of_vnet: find_attribute(attributes, IFLA_GROUP).and_then(number) == Some(VNET_GROUP),
    })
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

    fn test_interface(index: u32, master: u32, kind: &str) -> Interface {
        let kind = (!kind.is_empty()).then(|| kind.into());
        Interface { index, master: (master > 0).then_some(master), kind, is_of_vnet: false }
    }

    #[test]
    fn bridge_without_an_uplink_is_guest_only() {
        let interfaces = [
            test_interface(2, 10, ""),
            test_interface(3, 11, "veth"),
            test_interface(4, 11, "tun"),
            test_interface(5, 12, "bond"),
            test_interface(6, 12, "veth"),
            test_interface(7, 13, "vlan"),
            test_interface(8, 14, "vxlan"),
            test_interface(10, 0, "bridge"),
            test_interface(11, 0, "bridge"),
            test_interface(12, 0, "bridge"),
            test_interface(13, 0, "bridge"),
            test_interface(14, 0, "bridge"),
            test_interface(15, 0, "bridge"),
            test_interface(16, 0, "veth"),
        ];
        assert_eq!(guest_only_bridges(&interfaces), BTreeSet::from([11, 15]));
    }

    #[test]
    fn netlink_query_works_on_this_host() {
        query_guest_interfaces().expect("the kernel answers");
    }

    proptest! {
        #[test]
        fn arbitrary_responses_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..256)) {
            let _ = parse_response(&bytes, &mut Vec::new());
            let mut framed = (bytes.len() as u32 + 16).to_ne_bytes().to_vec();
            framed.extend(RTM_NEWLINK.to_ne_bytes());
            framed.extend([0; 10]);
            framed.extend(&bytes);
            let _ = parse_response(&framed, &mut Vec::new());
            let _ = find_attribute(&bytes, IFLA_MASTER);
        }
    }
}
