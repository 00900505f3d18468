//! Lists the guests, each with the command that imports it or with its obstacle, and records the
//! identities by which `guest import` gives a copy the permissions and the pool of its original.

use std::collections::{BTreeMap, BTreeSet};

use peerage_api::ApiError;
use peerage_api::guests::import::pve_config::PveConfig;
use peerage_api::guests::import::{PveVm, RECORDED_VMS_MAX, RecordPveVms, VMID_TAG_PREFIX};
use peerage_api::guests::vms::VmId;
use peerage_api::guests::{Guest, ListGuests};

use super::ConfigDir;
use super::local_vm::Storages;
use super::pools::PoolImport;
use crate::Client;
use crate::import::report::{Outcome, Report};

const IMPORT_STEP: &str = "A VM's command runs as root on a node that is set up for VMs, and has its \
    disks. For any other node, import its vzdump archive. See: peerage guide move-from-proxmox";

/// Returns each VM that is already imported, by its VMID.
pub(super) async fn list_guests(
    dir: &ConfigDir,
    nodes: &BTreeMap<String, BTreeSet<String>>,
    members: &BTreeSet<String>,
    pools: &PoolImport<'_>,
    client: &Client,
    report: &mut Report,
) -> Result<BTreeMap<String, Guest>, ApiError> {
    let request = ListGuests { target: format!("engine:libvirt,incus tag:{VMID_TAG_PREFIX}*") };
    let tagged = match client.call(&request).await {
        Ok(guests) => guests,
        Err(error) => return report.reject("guests", error).map(|()| BTreeMap::new()),
    };
    let storages = Storages::read(dir);
    let mut copies = BTreeMap::new();
    let mut identities = Vec::new();
    for (node, id) in nodes.iter().flat_map(|(node, ids)| ids.iter().map(move |id| (node, id))) {
        let is_container = dir.is_container(node, id);
        let kind = if is_container { "lxc" } else { "qemu-server" };
        let file = format!("nodes/{node}/{kind}/{id}.conf");
        let config = match read_config(dir, &file) {
            Ok(config) => config,
            Err(why) => {
                report.skip(&format!("guest {id} on {node}"), &why);
                continue;
            }
        };
        let identity = PveVm {
            node: members.get(node).cloned(),
            pool: pools.name_for(id).map(str::to_owned),
            vmid: id.parse().unwrap_or_default(),
            uuid: config.uuid(),
            macs: config.macs(),
        };

        let name = config.get("name").or(config.get("hostname")).unwrap_or("no name");
        let item = format!("guest {id} on {node} ({name})");
        if let Some(copy) = find_copy(&tagged, &identity) {
            copies.insert(id.clone(), copy.clone());
            report.record(Outcome::Unchanged, &item, "");
        } else if is_container {
            report.skip(&item, "back the container up with vzdump; peerage guest import ARCHIVE");
            report.add_next_step(IMPORT_STEP);
        } else {
            let path = dir.0.join(file);
            report.skip(&item, &describe_import(&config, &storages, &path.to_string_lossy()));
            report.add_next_step(IMPORT_STEP);
        }
        if (identity.node.is_some() || identity.pool.is_some()) && !report.is_dry_run() {
            identities.push(identity);
        }
    }

    for vms in identities.chunks(RECORDED_VMS_MAX) {
        if let Err(error) = client.call(&RecordPveVms { vms: vms.to_vec() }).await {
            let reason = format!(
                "their copies get their permissions only from another import: {}",
                error.message
            );
            report.skip("guests", &reason);
        }
    }
    Ok(copies)
}

fn read_config(dir: &ConfigDir, file: &str) -> Result<PveConfig, String> {
    match dir.read(file) {
        Ok(text) if text.is_empty() => Err(format!("{file} is missing or empty")),
        Ok(text) => PveConfig::parse_any(&text).map_err(|why| why.message),
        Err(error) => Err(format!("cannot read {file}: {error}")),
    }
}

/// Returns the VM with the original's VMID and UUID, or else one that has only got a new UUID.
fn find_copy<'a>(guests: &'a [Guest], original: &PveVm) -> Option<&'a Guest> {
    let tag = format!("{VMID_TAG_PREFIX}{}", original.vmid);
    let mut tagged =
        guests.iter().filter(|guest| guest.is_manageable() && guest.tags.contains(&tag));
    let uuid = original.uuid.as_ref().map(VmId::as_str);
    let with_uuid = tagged.clone().find(|guest| uuid == Some(&guest.key));
    with_uuid
        .or_else(|| tagged.find(|guest| guest.macs.iter().any(|mac| original.macs.contains(mac))))
}

fn describe_import(config: &PveConfig, storages: &Storages, path: &str) -> String {
    let mut parts = Vec::new();
    let is_plain = path.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
    let mut source =
        if is_plain { path.to_owned() } else { format!("'{}'", path.replace('\'', r"'\''")) };
    if let Some(volume) =
        config.volumes().values().find(|volume| storages.path_of(volume).is_none())
    {
        parts.push(format!("peerage cannot read {volume}, so back the VM up with vzdump"));
        "ARCHIVE".clone_into(&mut source);
    }

    let mut command = format!("peerage guest import {source}");
    for (key, why) in config.obstacles() {
        parts.push(why);
        command += &format!(" --drop {key}");
    }
    parts.push(command);
    parts.join("; ")
}
