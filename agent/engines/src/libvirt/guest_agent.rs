//! Asks the QEMU guest agent in a domain for its addresses, and in `session` for commands and files.
//! The guest controls that agent, so its response is only a claim, and may never come.

pub(super) mod client;
mod pipes;
pub(super) mod session;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use peerage_inventory::mac;
use tokio::time::timeout;

use super::{
    Access, GET_XML, close_connection, list_domains, open_connection, open_domain, parse_devices,
};
use crate::discovery::EngineSite;
use crate::driver::EngineError;
use crate::xdr::XdrReader;

/// Procedure numbers from libvirt's remote_protocol.x.
const INTERFACE_ADDRESSES: u32 = 353;
const SET_AGENT_TIMEOUT: u32 = 420;

/// `VIR_DOMAIN_INTERFACE_ADDRESSES_SRC_AGENT`.
const FROM_AGENT: u32 = 1;

/// How long libvirt waits for each response of the guest agent. Its default is [`NO_TIMEOUT`], with
/// which a silent agent would keep one of libvirt's threads, and block the domain's shutdown.
const AGENT_TIMEOUT_SECONDS: i32 = 2;

/// The timeout value with which libvirt waits forever.
const NO_TIMEOUT: i32 = -2;

/// Timeout for the call, which also waits for other clients of the guest agent.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of addresses. It leaves room in a guest's list for those that the host has seen.
const ADDRESSES_MAX: usize = 6;

/// What the XML of a domain contains while its guest agent is connected.
const CONNECTED_CHANNEL: &str = r"name='org.qemu.guest_agent.0' state='connected'";

/// Returns the UUIDs in `ids` whose domains have a running guest agent. The connection is
/// read-only, so it needs no privileges. The caller must apply a timeout.
///
/// # Errors
/// libvirt cannot be reached.
pub async fn domains_with_guest_agent(
    site: &EngineSite,
    ids: &BTreeSet<String>,
) -> Result<BTreeSet<String>, EngineError> {
    let mut rpc = open_connection(&site.place, Access::ReadOnly).await?;

    let mut with_agent = BTreeSet::new();
    for domain in list_domains(&mut rpc, 0).await? {
        let uuid = domain.uuid_string();
        if !ids.contains(&uuid) {
            continue;
        }
        let arguments = domain.encode().put_u32(0);
        // An error about one domain does not end the scan.
        let Ok(mut reply) = rpc.call_procedure(GET_XML, arguments).await? else { continue };
        let xml = reply.read_string()?;
        if xml.contains(CONNECTED_CHANNEL) {
            with_agent.insert(uuid);
        }
    }

    close_connection(rpc).await;
    Ok(with_agent)
}

/// Returns the routable addresses that the guest agent reports for the domain's network cards.
pub(super) async fn list_addresses(
    site: &EngineSite,
    id: &str,
) -> Result<Vec<IpAddr>, EngineError> {
    let (mut rpc, domain) = open_domain(site, id).await?;
    let mut xml_reply = rpc.call_procedure(GET_XML, domain.encode().put_u32(0)).await??;
    let xml = xml_reply.read_string()?;

    let timeout_arguments = |seconds: i32| domain.encode().put_u32(seconds as u32).put_u32(0);
    rpc.call_procedure(SET_AGENT_TIMEOUT, timeout_arguments(AGENT_TIMEOUT_SECONDS)).await??;
    let arguments = domain.encode().put_u32(FROM_AGENT).put_u32(0);
    let reply = timeout(CALL_TIMEOUT, rpc.call_procedure(INTERFACE_ADDRESSES, arguments)).await;

    // Restore the default timeout even if the call has failed. Other clients of the guest agent
    // need longer, for example to freeze the file systems.
    let _ = rpc.call_procedure(SET_AGENT_TIMEOUT, timeout_arguments(NO_TIMEOUT)).await;
    close_connection(rpc).await;

    let reply = reply.map_err(|_| EngineError::failed("it does not answer"))?;
    let interfaces = reply??;
    let macs = parse_devices(&xml).0;
    decode_addresses(interfaces, &macs)
}

/// Decodes a list of `remote_domain_interface`. Returns the routable addresses of the interfaces
/// whose MAC address is in `macs`.
fn decode_addresses(mut reply: XdrReader, macs: &[String]) -> Result<Vec<IpAddr>, EngineError> {
    let mut addresses = BTreeSet::new();
    let interface_count = reply.read_u32()?;
    for _ in 0..interface_count {
        let _name = reply.read_string()?;
        let has_mac = reply.read_u32()? != 0;
        let interface_mac = if has_mac { mac(&reply.read_string()?) } else { None };
        let is_domain_nic = interface_mac.is_some_and(|address| macs.contains(&address));

        // The addresses of other interfaces must be read too, to reach the next interface.
        let address_count = reply.read_u32()?;
        for _ in 0..address_count {
            let _family = reply.read_u32()?;
            let text = reply.read_string()?;
            let _prefix = reply.read_u32()?;

            let Ok(address) = text.parse::<IpAddr>() else { continue };
            let address = address.to_canonical();
            if is_domain_nic && is_routable(&address) {
                addresses.insert(address);
            }
        }
    }
    Ok(addresses.into_iter().take(ADDRESSES_MAX).collect())
}

fn is_routable(address: &IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(is_link_local || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}
