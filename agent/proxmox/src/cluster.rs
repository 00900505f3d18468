//! The routes about the cluster and its nodes.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ipnet::IpNet;
use peerage_api::cluster::members::ListMembers;
use peerage_api::guests::backups::GetBackupCoverage;
use peerage_api::network::{LinkState, ListInterfaces};
use serde::Serialize;
use serde_json::{Value, json};

use crate::call::{Call, Data, reply, type_name, without_nulls};
use crate::error::{Error, Result, unless_forbidden};
use crate::resources::{GuestRow, is_online, node_rows, storage_rows, transfers};

/// Clients choose their requests by the version of Proxmox VE.
pub(crate) async fn version(_: Call) -> Result<Data> {
    let repoid = concat!("peerage-", env!("CARGO_PKG_VERSION"));
    reply(json!({"version": "9.0.0", "release": "9.0", "repoid": repoid}))
}

pub(crate) async fn list_resources(mut call: Call) -> Result<Data> {
    #[derive(Serialize)]
    #[serde(untagged)]
    #[expect(clippy::large_enum_variant, reason = "nearly all rows are guests")]
    enum Row<'g> {
        Guest(GuestRow<'g>),
        Other(Value),
    }

    let now_ms = call.agent.now_ms();
    match call.params.text("type").as_deref() {
        None => {}
        Some("vm") => {
            let guests = call.guests().await?;
            return reply(Vec::from_iter(guests.iter().map(|guest| GuestRow::new(guest, now_ms))));
        }
        Some("node") => return reply(node_rows(&call).await?),
        Some("storage") => return reply(storage_rows(&call).await?),
        Some(_) => return Err(Error::at("type", "peerage supports only vm, node, storage")),
    }

    let guests = async { unless_forbidden(call.guests().await) };
    let (guests, transfers, nodes, storages) =
        tokio::try_join!(guests, transfers(&call), node_rows(&call), storage_rows(&call))?;
    let guests = guests.iter().map(|guest| {
        Row::Guest(GuestRow::new(guest, now_ms).with_transfers(transfers.get(&guest.guest.key)))
    });
    reply(Vec::from_iter(guests.chain(nodes.into_iter().chain(storages).map(Row::Other))))
}

pub(crate) async fn status(call: Call) -> Result<Data> {
    let mut members = call.list(ListMembers {}).await?;
    members.retain(|member| !member.state.is_gone());
    let (_, name) = call.agent.names();
    // peerage needs no quorum.
    let cluster = json!({
        "type": "cluster", "id": "cluster", "name": name.unwrap_or_default(), "nodes": members.len(),
        "quorate": 1, "version": 1,
    });
    let nodes = members.iter().map(|member| {
        let address =
            member.addresses.iter().find_map(|address| address.parse::<SocketAddr>().ok());
        without_nulls(json!({
            "type": "node",
            "id": format!("node/{}", member.name),
            "name": member.name,
            "nodeid": u32::from_str_radix(&format!("{:.7}", member.id), 16).unwrap_or_default(),
            "ip": address.map(|address| address.ip()),
            "level": "",
            "online": u8::from(is_online(&member.state)),
            "local": u8::from(member.is_self),
        }))
    });
    reply(Vec::from_iter([cluster].into_iter().chain(nodes)))
}

pub(crate) async fn next_id(mut call: Call) -> Result<Data> {
    // The list numbers the guests of nodes that cannot do that themselves.
    call.agent.numbered_guests(&call.caller).await?;
    let vms = call.agent.vms();
    let vmid = match call.params.parse("vmid")? {
        None => vms.next_vmid().ok_or_else(|| Error::failed("this node has no free VMID"))?,
        Some(vmid) => {
            check_vmid(&call, "vmid", vmid)?;
            vmid
        }
    };
    reply(vmid.to_string())
}

pub(crate) fn check_vmid(call: &Call, parameter: &str, vmid: u32) -> Result<()> {
    call.agent.vms().check_vmid(vmid).map_err(|error| match error.code {
        peerage_api::ErrorCode::Refused => {
            Error::at(parameter, format!("VM {vmid} already exists"))
        }
        _ => Error::at(parameter, error.message),
    })
}

pub(crate) async fn list_not_backed_up(call: Call) -> Result<Data> {
    let coverage = call.run(GetBackupCoverage { brief: true, recheck: false }).await?;
    let uncovered = coverage.vms.iter().filter(|vm| vm.jobs.is_empty());
    let uncovered = BTreeSet::from_iter(uncovered.map(|vm| vm.uuid.as_str()));
    let mut guests = call.guests().await?;
    guests.retain(|numbered| uncovered.contains(numbered.guest.key.as_str()));
    reply(Vec::from_iter(guests.iter().map(|numbered| {
        json!({"vmid": numbered.vmid, "name": numbered.guest.name, "type": type_name(numbered.guest.kind)})
    })))
}

pub(crate) async fn list_nodes(call: Call) -> Result<Data> {
    reply(node_rows(&call).await?)
}

pub(crate) async fn list_interfaces(mut call: Call) -> Result<Data> {
    let node = call.node()?;
    let wanted = call.params.text("type");
    let mut rows = Vec::new();
    for link in unless_forbidden(call.run(ListInterfaces { node: node.id }).await)? {
        let kind = match link.kind.as_deref() {
            None if link.name != "lo" => "eth",
            Some(kind @ ("bridge" | "bond" | "vlan")) => kind,
            _ => "unknown",
        };
        let networks = Vec::from_iter(
            link.addresses.iter().filter_map(|address| address.parse::<IpNet>().ok()),
        );
        let ipv4 = networks.iter().find(|network| network.addr().is_ipv4());
        let is_listed = link.name != "lo" && (kind != "unknown" || ipv4.is_some());
        if is_listed
            && wanted.as_deref().is_none_or(|wanted| wanted.trim_start_matches("any_") == kind)
        {
            rows.push(without_nulls(json!({
                "iface": link.name,
                "type": kind,
                "active": u8::from(link.state == LinkState::Up),
                "mtu": link.mtu,
                "address": ipv4.map(IpNet::addr),
                "cidr": ipv4.map(ToString::to_string),
            })));
        }
    }
    reply(rows)
}

pub(crate) async fn subscription(_: Call) -> Result<Data> {
    reply(json!({"status": "notfound", "message": "peerage has no subscriptions"}))
}

pub(crate) async fn empty_list(_: Call) -> Result<Data> {
    reply(json!([]))
}

pub(crate) async fn empty_object(_: Call) -> Result<Data> {
    reply(json!({}))
}

pub(crate) async fn no_such_resource(_: Call) -> Result<Data> {
    Err(Error::failed("no such resource: peerage has its own failover and replication"))
}
