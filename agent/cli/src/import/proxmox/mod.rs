//! The import from Proxmox VE. Each mapper turns one of its files into drafts of documents.

mod access;
mod acme;
mod config_dir;
mod datacenter;
mod domains;
mod firewall;
mod guests;
mod jobs;
mod local_vm;
mod metrics;
mod notifications;
mod pools;
mod sdn;
mod storage;
mod syntax;
mod webhooks;

use std::collections::BTreeSet;

pub(super) use config_dir::ConfigDir;
pub(crate) use local_vm::read_local_vm;
use peerage_api::ApiError;
use peerage_api::cluster::members::ListMembers;

use super::documents::DocumentWriter;
use super::history::History;
use super::report::Report;
use crate::Client;

/// Why storage and networks are imported as disabled.
const MANAGED_BY_PVE: &str = "Proxmox VE manages it";

const ENABLE_STEP: &str = "Storage and networks are disabled. Once Proxmox VE no longer manages \
                           one on some nodes, enable it there: \
                           peerage settings set PATH nodes=NODE,... disable=false";

/// Imports everything in `dir`.
///
/// # Errors
/// The agent cannot be used. Problems with single items go to the report.
pub(super) async fn import(
    dir: &ConfigDir,
    client: &Client,
    report: &mut Report,
) -> Result<(), ApiError> {
    let mut history = History::read(client).await?;
    let outcome = import_items(dir, client, &mut history, report).await;
    // An aborted import has added items too.
    let stored = history.store(client, report).await;
    outcome.and(stored)
}

async fn import_items(
    dir: &ConfigDir,
    client: &Client,
    history: &mut History,
    report: &mut Report,
) -> Result<(), ApiError> {
    let members = client.call(&ListMembers {}).await?;
    let members = BTreeSet::from_iter(members.into_iter().map(|member| member.name));
    let mut writer = DocumentWriter::new(client, &members, history).await?;
    let users = access::UserConfig::parse(&dir.read_or_report("user.cfg", report), report);

    let mut managed = storage::map_storage(dir, report);
    managed.extend(sdn::map_networks(dir, report));
    let mut resources = Vec::new();
    for draft in managed {
        let path = draft.path.clone();
        let zone_types = ["simple", "vlan", "qinq", "vxlan", "evpn"];
        let is_zone = zone_types.iter().any(|kind| draft.fields["type"] == *kind);
        if writer.write(draft, report).await? {
            report.add_next_step(ENABLE_STEP);
        }
        if writer.is_imported(&path) && (is_zone || path.starts_with("storage/")) {
            resources.push(path);
        }
    }

    let mut drafts = vec![datacenter::map_options(dir, report)];
    drafts.extend(notifications::map_notifications(dir, &users, report));
    drafts.extend(metrics::map_metric_servers(dir, report));
    drafts.extend(acme::map_plugins(dir, report));
    for draft in drafts {
        writer.write(draft, report).await?;
    }

    let nodes = dir.guests_by_node(report);
    let mut pools = pools::PoolImport::add_pools(&users, client, history, report).await?;
    let copies = guests::list_guests(dir, &nodes, &members, &pools, client, report).await?;
    pools.add_guests(dir, &nodes, &members, &copies, report).await?;

    let copies = copies
        .into_iter()
        .map(|(id, copy)| (id, format!("/nodes/{}/guests/{}/{}", copy.node, copy.engine, copy.key)))
        .collect();
    let inventory = access::Inventory { nodes, members, resources, copies, pools: pools.imported };
    access::import_access(&users, &inventory, client, history, report).await?;
    domains::import_realms(dir, &users, client, report).await?;
    jobs::import_jobs(dir, &users, &inventory, client, report).await?;
    firewall::import_firewall(dir, client, history, report).await?;
    dir.report_unsupported_files(report);
    Ok(())
}
