//! The rows with which lists describe guests, nodes and storages.

use std::collections::BTreeMap;

use peerage_api::cluster::members::MemberState;
use peerage_api::guests::State;
use peerage_api::guests::statistics::{ListVmStatistics, VmTransfers};
use peerage_api::guests::vms::TEMPLATE_STATUS;
use peerage_api::monitor::resources::ListUsage;
use peerage_api::settings::ListDocuments;
use peerage_api::storage::{ListStorage, StorageState};
use peerage_inventory::GuestSize;
use peerage_inventory::imports::pve_origins::VMID_TAG_PREFIX;
use peerage_server::api::NumberedGuest;
use serde::Serialize;
use serde_json::{Value, json};

use crate::call::{Call, type_name, without_nulls};
use crate::error::{Result, unless_forbidden};

/// The types of storages that all nodes share.
const SHARED_TYPES: [&str; 7] = ["cephfs", "cifs", "glusterfs", "iscsi", "nfs", "pbs", "rbd"];

/// A struct and not a map, because a list can have thousands.
#[derive(Serialize)]
pub(crate) struct GuestRow<'g> {
    id: String,
    #[serde(rename = "type")]
    kind: &'static str,
    vmid: u32,
    name: String,
    node: &'g str,
    status: &'static str,
    template: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    pool: Option<&'g str>,
    #[serde(skip_serializing_if = "String::is_empty")]
    tags: String,
    #[serde(flatten)]
    size: Option<SizeColumns>,
    #[serde(flatten)]
    usage: Option<UsageColumns>,
    #[serde(flatten)]
    transfers: Option<TransferColumns>,
}

#[derive(Serialize)]
struct SizeColumns {
    cpus: u32,
    maxcpu: u32,
    maxmem: u64,
}

#[derive(Serialize)]
struct UsageColumns {
    /// The share of its own cores that it uses.
    cpu: f64,
    mem: u64,
    uptime: u64,
}

#[derive(Serialize)]
struct TransferColumns {
    diskread: u64,
    diskwrite: u64,
    netin: u64,
    netout: u64,
}

impl<'g> GuestRow<'g> {
    pub(crate) fn new(numbered: &'g NumberedGuest, now_ms: u64) -> Self {
        let NumberedGuest { vmid, guest, pool, size, since_ms } = numbered;
        let is_known = guest.state != State::Unknown;
        let is_running = is_known && !guest.state.is_off();
        let cores = size.map_or(1, |GuestSize(cores, _)| cores.max(1));
        let started_ms = since_ms.filter(|_| is_running).unwrap_or(now_ms);
        let kind = type_name(guest.kind);
        Self {
            id: format!("{kind}/{vmid}"),
            kind,
            vmid: *vmid,
            name: if guest.name.is_empty() { format!("VM {vmid}") } else { guest.name.clone() },
            node: &guest.node,
            status: match (is_known, is_running) {
                (false, _) => "unknown",
                (true, true) => "running",
                (true, false) => "stopped",
            },
            template: u8::from(guest.engine_state == TEMPLATE_STATUS),
            pool: pool.as_deref(),
            tags: visible_tags(&guest.tags).join(";"),
            size: size.map(|GuestSize(cores, memory)| SizeColumns {
                cpus: cores,
                maxcpu: cores,
                maxmem: memory,
            }),
            usage: is_known.then(|| UsageColumns {
                cpu: guest.cpu_percent.unwrap_or_default() / 100.0 / f64::from(cores),
                mem: guest.memory_bytes.unwrap_or_default(),
                uptime: now_ms.saturating_sub(started_ms) / 1000,
            }),
            transfers: None,
        }
    }

    pub(crate) fn with_transfers(self, totals: Option<&VmTransfers<u64>>) -> Self {
        let transfers = totals.map(|totals| TransferColumns {
            diskread: totals.disk_read,
            diskwrite: totals.disk_write,
            netin: totals.net_in,
            netout: totals.net_out,
        });
        Self { transfers, ..self }
    }
}

/// Leaves out the tag with an imported guest's VMID, which a client would remove.
pub(crate) fn visible_tags(tags: &[String]) -> Vec<String> {
    let mut tags =
        Vec::from_iter(tags.iter().filter(|tag| !tag.starts_with(VMID_TAG_PREFIX)).cloned());
    tags.sort_unstable();
    tags
}

/// Returns the counters of the running VMs, by UUID.
pub(crate) async fn transfers(call: &Call) -> Result<BTreeMap<String, VmTransfers<u64>>> {
    let statistics = unless_forbidden(call.list(ListVmStatistics::default()).await)?;
    Ok(statistics.into_iter().filter_map(|vm| Some((vm.uuid.to_string(), vm.totals?))).collect())
}

pub(crate) fn is_online(state: &MemberState) -> bool {
    matches!(state, MemberState::Alive | MemberState::Suspect)
}

pub(crate) async fn node_rows(call: &Call) -> Result<Vec<Value>> {
    let usages = unless_forbidden(call.list(ListUsage::default()).await)?;
    let usages = BTreeMap::from_iter(usages.iter().map(|usage| (&usage.id, usage)));
    let mut rows = Vec::new();
    for node in call.agent.permitted_nodes(&call.caller) {
        let usage = usages.get(&node.id).filter(|_| is_online(&node.state));
        let figure = |name: &str| usage.and_then(|usage| usage.figures.get(name).copied());
        let whole = |name: &str| figure(name).map(|value| value as u64);
        rows.push(without_nulls(json!({
            "id": format!("node/{}", node.name),
            "type": "node",
            "node": node.name,
            "status": if is_online(&node.state) { "online" } else { "offline" },
            "level": "",
            "cpu": figure("cpu").map(|percent| percent / 100.0),
            "maxcpu": whole("cpus"),
            "mem": whole("memory_used"),
            "maxmem": whole("memory_total"),
            "uptime": usage.and_then(|usage| usage.uptime_s),
        })));
    }
    Ok(rows)
}

/// A storage as the settings describe it.
pub(crate) struct StorageConfig {
    pub(crate) kind: String,
    pub(crate) content: String,
    pub(crate) is_shared: bool,
    pub(crate) is_disabled: bool,
    pub(crate) path: Option<String>,
}

pub(crate) async fn storage_configs(call: &Call) -> Result<BTreeMap<String, StorageConfig>> {
    let request = ListDocuments { prefix: "storage/".to_owned(), ..ListDocuments::default() };
    let mut configs = BTreeMap::new();
    for document in unless_forbidden(call.list(request).await)? {
        let fields = json!(document.fields);
        let kind = fields["type"].as_str().unwrap_or_default().to_owned();
        let content = fields["content"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let config = StorageConfig {
            content: Vec::from_iter(content).join(","),
            is_shared: fields["shared"] == true || SHARED_TYPES.contains(&kind.as_str()),
            is_disabled: fields["disable"] == true,
            path: fields["path"].as_str().map(str::to_owned),
            kind,
        };
        configs.insert(document.path.trim_start_matches("storage/").to_owned(), config);
    }
    Ok(configs)
}

/// Returns a row for each storage on each of its nodes, with the fields of all routes that list them.
pub(crate) async fn storage_rows(call: &Call) -> Result<Vec<Value>> {
    let configs = storage_configs(call).await?;
    let mut rows = Vec::new();
    for storage in unless_forbidden(call.list(ListStorage { cached: true }).await)? {
        let config = configs.get(&storage.id);
        for status in storage.nodes {
            let is_active = status.state.is_readable();
            let space = status.total.zip(status.used);
            rows.push(without_nulls(json!({
                "id": format!("storage/{}/{}", status.node, storage.id),
                "type": "storage",
                "storage": storage.id,
                "node": status.node,
                "plugintype": storage.type_name,
                "content": config.map_or("", |config| &config.content),
                "shared": config.map(|config| u8::from(config.is_shared)),
                "status": if is_active { "available" } else { "unknown" },
                "active": u8::from(is_active),
                "enabled": u8::from(status.state != StorageState::Disabled),
                "maxdisk": status.total,
                "disk": status.used,
                "total": status.total,
                "used": status.used,
                "avail": space.map(|(total, used)| total.saturating_sub(used)),
                "used_fraction": space.map(|(total, used)| used as f64 / total.max(1) as f64),
            })));
        }
    }
    Ok(rows)
}
