//! The state and the addresses of guests.

use std::net::IpAddr;

use peerage_api::guests::{Kind, State};
use peerage_api::{ApiError, ErrorCode};
use peerage_server::api::NumberedGuest;
use serde_json::{Value, json};

use crate::call::{Call, Data, reply, without_nulls};
use crate::error::{Error, Result};
use crate::resources::GuestRow;

/// Fails if it is not known whether a guest runs. Only the list of the whole cluster can say "unknown".
fn require_state(NumberedGuest { vmid, guest, .. }: &NumberedGuest) -> Result<()> {
    if guest.state != State::Unknown {
        return Ok(());
    }
    let message =
        format!("the state of {vmid} is unknown, because {} does not report it", guest.node);
    Err(ApiError::new(ErrorCode::NodeUnreachable, message).into())
}

pub(crate) async fn list(mut call: Call) -> Result<Data> {
    let node = call.node()?;
    let kind = call.kind();
    let mut guests = call.guests().await?;
    // One without a name is being created. Its VMID shows in the list of the whole cluster.
    guests.retain(|numbered| numbered.guest.node_id == node.id && numbered.guest.kind == kind);
    guests.retain(|numbered| !numbered.guest.name.is_empty());
    guests.iter().try_for_each(require_state)?;
    reply(Vec::from_iter(guests.iter().map(|guest| GuestRow::new(guest, call.agent.now_ms()))))
}

pub(crate) async fn show(mut call: Call) -> Result<Data> {
    let numbered = call.guest().await?;
    require_state(&numbered)?;
    let mut status = json!(GuestRow::new(&numbered, call.agent.now_ms()));
    status["ha"] = json!({"managed": 0});
    if numbered.guest.kind == Kind::Vm {
        let is_paused = numbered.guest.state == State::Paused;
        status["qmpstatus"] = if is_paused { json!("paused") } else { status["status"].clone() };
    }
    reply(status)
}

/// Returns the addresses of a running guest as those of its first card, because peerage does not record
/// which card has which. For the same reason, each has the prefix of a single host.
fn interface(NumberedGuest { guest, .. }: &NumberedGuest, families: [&str; 2]) -> Option<Value> {
    let addresses =
        Vec::from_iter(guest.addresses.iter().filter_map(|address| address.parse::<IpAddr>().ok()));
    let networks = Vec::from_iter(addresses.into_iter().map(ipnet::IpNet::from));
    let first = |is_ipv4| {
        networks.iter().find(|network| network.addr().is_ipv4() == is_ipv4).map(ToString::to_string)
    };
    let entries = networks.iter().map(|network| {
        let family = families[usize::from(network.addr().is_ipv6())];
        json!({"ip-address": network.addr(), "ip-address-type": family, "prefix": network.prefix_len()})
    });
    let mac = guest.macs.first().cloned().unwrap_or_default();
    let row = json!({
        "name": "eth0", "hardware-address": mac, "hwaddr": mac, "ip-addresses": Vec::from_iter(entries),
        "inet": first(true), "inet6": first(false),
    });
    (!networks.is_empty() && !guest.state.is_off()).then(|| without_nulls(row))
}

async fn vm_interface(call: &mut Call) -> Result<Value> {
    let numbered = call.guest().await?;
    require_state(&numbered)?;
    if numbered.guest.state.is_off() {
        return Err(Error::failed(format!("VM {} is not running", numbered.vmid)));
    }
    interface(&numbered, ["ipv4", "ipv6"])
        .ok_or_else(|| Error::failed("QEMU guest agent is not running"))
}

pub(crate) async fn list_vm_interfaces(mut call: Call) -> Result<Data> {
    reply(json!({"result": [vm_interface(&mut call).await?]}))
}

pub(crate) async fn ping_agent(mut call: Call) -> Result<Data> {
    vm_interface(&mut call).await?;
    reply(json!({"result": {}}))
}

pub(crate) async fn list_container_interfaces(mut call: Call) -> Result<Data> {
    let numbered = call.guest().await?;
    require_state(&numbered)?;
    reply(Vec::from_iter(interface(&numbered, ["inet", "inet6"])))
}
