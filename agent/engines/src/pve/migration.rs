//! Migrates Proxmox VE guests within their cluster, with `qm migrate` and `pct migrate`.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_guest::EngineMigration;
use peerage_guest::vm::{CheckKind, MigrationChecks};
use peerage_model::guests::Kind;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::{VmList, kind_of, read_files};
use crate::command::run_command_within;
use crate::discovery::EngineSite;
use crate::driver::EngineError;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a guest may stay on its node without a lock. For an HA guest the command only records a
/// request, which the manager takes up within some of its rounds of ten seconds.
const START_TIMEOUT: Duration = Duration::from_secs(90);

/// The file `.members` of the cluster file system.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Members {
    nodelist: BTreeMap<String, Member>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Member {
    online: u8,
}

pub(super) async fn migrate(
    site: &EngineSite,
    migration: &EngineMigration,
) -> Result<MigrationChecks, EngineError> {
    let id = migration.guest.id.as_str();
    let name = &migration.target;
    let kind = kind_of(site, id).await?;
    let members = read_files(site, |pve| pve.read_file(".members")).await?;
    let Members { nodelist } = serde_json::from_str(&members).unwrap_or_default();
    let Some(target) = migration.find_member(nodelist.keys().map(String::as_str)) else {
        return Ok(CheckKind::State
            .failed(format!("{name} is not in the guest's Proxmox VE cluster"))
            .into());
    };
    if nodelist[target].online == 0 {
        return Ok(CheckKind::State.failed(format!("Proxmox VE sees {name} as offline")).into());
    }
    let mut checks =
        MigrationChecks::from(CheckKind::State.ok(format!(
            "{name} is in the guest's Proxmox VE cluster, which makes the other checks"
        )));
    let (mut argv, storage_option) = match kind {
        Kind::Vm => (vec!["qm", "migrate", id, target], "--targetstorage"),
        Kind::Container => (vec!["pct", "migrate", id, target], "--target-storage"),
    };
    if migration.is_running && kind == Kind::Vm {
        argv.extend(["--online", "1", "--with-local-disks", "1"]);
    } else if migration.is_running {
        argv.extend(["--restart", "1"]);
        checks.checks.push(
            CheckKind::State.warning("the container is shut down, and started on the target"),
        );
    }
    let bwlimit = migration.bwlimit.map(|limit| limit.to_string());
    argv.extend(migration.storage.iter().flat_map(|storage| [storage_option, storage]));
    argv.extend(bwlimit.iter().flat_map(|limit| ["--bwlimit", limit]));
    if !migration.is_dry_run {
        run_command_within(None, &argv, EngineMigration::TIMEOUT).await?;
        wait_for_arrival(site, id, kind, target).await?;
    }
    Ok(checks)
}

/// Waits until the guest's configuration is on the target, and no longer locked.
async fn wait_for_arrival(
    site: &EngineSite,
    id: &str,
    kind: Kind,
    target: &str,
) -> Result<(), EngineError> {
    let mut deadline = Instant::now() + START_TIMEOUT;
    loop {
        let id = id.to_owned();
        let folder = if kind == Kind::Vm { "qemu-server" } else { "lxc" };
        let locate = move |pve: super::Pve| {
            let list = serde_json::from_str::<VmList>(&pve.read_file(".vmlist")?).ok();
            let node = list
                .and_then(|mut list| list.ids.remove(&id))
                .map(|entry| entry.node)
                .unwrap_or_default();
            let config =
                pve.read_file(&format!("nodes/{node}/{folder}/{id}.conf")).unwrap_or_default();
            Ok((node, config.lines().any(|line| line.trim() == "lock: migrate")))
        };
        match read_files(site, locate).await? {
            (_, true) => deadline = Instant::now() + START_TIMEOUT,
            (node, false) if node == target => return Ok(()),
            _ if Instant::now() < deadline => {}
            _ => {
                return Err(EngineError::failed(format!(
                    "the guest has not arrived on {target}: see the tasks of Proxmox VE"
                )));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
