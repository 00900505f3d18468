//! Migrates Proxmox VE guests within their cluster, with `qm migrate` and `pct migrate`.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_guest::EngineMigration;
use peerage_guest::vm::{CheckKind, MigrationChecks};
use peerage_inventory::Kind;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::migration_log::MigrationLog;
use super::{VmList, config_folder, kind_of, read_files};
use crate::command::{run_command_within, stream_command};
use crate::discovery::EngineSite;
use crate::driver::EngineError;
use crate::output::OutputSink;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a guest may stay on its node without a lock. For an HA guest the command only records a
/// request, which the manager takes up within some of its rounds of ten seconds.
const START_TIMEOUT: Duration = Duration::from_secs(90);

/// Timeout for asking a node about its capabilities.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The file `.members` of the cluster file system.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Members {
    /// The name of this host.
    nodename: String,
    nodelist: BTreeMap<String, Member>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Member {
    online: u8,
}

/// The node that has a guest's configuration.
struct Location {
    node: String,
    is_locked_for_migration: bool,
}

pub(super) async fn migrate(
    site: &EngineSite,
    migration: &EngineMigration,
    output: &OutputSink,
) -> Result<MigrationChecks, EngineError> {
    let id = migration.guest.id.as_str();
    let name = &migration.target;
    let kind = kind_of(site, id).await?;
    let members = read_files(site, |pve| pve.read_file(".members")).await?;
    let Members { nodename: source, nodelist } = serde_json::from_str(&members).unwrap_or_default();
    let Some(target) = migration.find_member(nodelist.keys().map(String::as_str)) else {
        let why = format!("{name} is not in the guest's Proxmox VE cluster");
        return Ok(CheckKind::State.failed(why).into());
    };
    if nodelist[target].online == 0 {
        return Ok(CheckKind::State.failed(format!("Proxmox VE sees {name} as offline")).into());
    }

    let ha_guests = read_files(site, |pve| Ok(pve.ha_guests())).await?;
    let is_ha_managed = ha_guests.contains(&migration.guest.id);
    let checks = check_options(migration, kind, is_ha_managed);
    if migration.is_dry_run || checks.failure().is_some() {
        return Ok(checks);
    }

    let (mut argv, storage_option) = match kind {
        Kind::Vm => (vec!["qm", "migrate", id, target], "--targetstorage"),
        Kind::Container => (vec!["pct", "migrate", id, target], "--target-storage"),
    };
    if migration.is_running && kind == Kind::Vm {
        argv.extend(["--online", "1", "--with-local-disks", "1"]);
        if !is_ha_managed
            && moves_conntrack_state(&source).await
            && moves_conntrack_state(target).await
        {
            argv.extend(["--with-conntrack-state", "1"]);
        }
    } else if migration.is_running {
        argv.extend(["--restart", "1"]);
    }
    if let Some(storage) = &migration.storage {
        argv.extend([storage_option, storage]);
    }
    let bwlimit = migration.bwlimit.map(|limit| limit.to_string());
    if let Some(limit) = &bwlimit {
        argv.extend(["--bwlimit", limit]);
    }

    if let Some(cause) = run_migration(&argv, output).await? {
        return Err(describe_failure(locate(site, id, kind).await, target, &cause));
    }
    wait_for_arrival(site, id, kind, target).await?;
    Ok(checks)
}

/// Returns the checks of a migration to a node that is online.
fn check_options(migration: &EngineMigration, kind: Kind, is_ha_managed: bool) -> MigrationChecks {
    let name = &migration.target;
    let mut checks =
        vec![CheckKind::State.ok(format!(
            "{name} is in the guest's Proxmox VE cluster, which makes the other checks"
        ))];
    if migration.is_running && kind == Kind::Container {
        checks.push(
            CheckKind::State.warning("the container is shut down, and started on the target"),
        );
    }

    // For an HA guest, both commands pass only the target on to `ha-manager migrate`.
    if is_ha_managed && migration.storage.is_some() {
        let resource = if kind == Kind::Vm { "vm" } else { "ct" };
        let id = &migration.guest.id;
        let refusal = CheckKind::Storage.failed(format!(
            "Proxmox VE's HA manager cannot move a guest to another storage: omit the storage, or \
             first run `ha-manager set {resource}:{id} --state ignored`"
        ));
        checks.push(refusal.for_any_target());
    }
    if is_ha_managed && migration.bwlimit.is_some() {
        checks.push(CheckKind::Connection.warning(
            "Proxmox VE's HA manager ignores this bandwidth limit, and uses that of its own cluster",
        ));
    }
    MigrationChecks { checks, ..MigrationChecks::default() }
}

/// Returns whether a node can hand over the connections that its firewall tracks for a VM. Before
/// Proxmox VE 9 the query fails, and so would a migration with the option.
async fn moves_conntrack_state(node: &str) -> bool {
    let path = format!("/nodes/{node}/capabilities/qemu/migration");
    let query = ["pvesh", "get", &path, "--output-format", "json"];
    let Ok(answer) = run_command_within(None, &query, QUERY_TIMEOUT).await else { return false };
    let capabilities: Value = serde_json::from_str(&answer).unwrap_or_default();
    // Perl encodes a boolean in either way.
    let is_supported = &capabilities["has-dbus-vmstate"];
    is_supported == true || is_supported == 1
}

/// Runs the command, and sends its log to `output`. Returns the cause if it fails.
async fn run_migration(argv: &[&str], output: &OutputSink) -> Result<Option<String>, EngineError> {
    let (log_writer, log) = watch::channel(MigrationLog::default());
    let output = output.clone();
    let status = stream_command(argv, EngineMigration::TIMEOUT, move |line: &str| {
        output.send(line);
        log_writer.send_modify(|log| log.add_line(line));
    })
    .await?;
    if status.success() {
        return Ok(None);
    }

    let cause = log.borrow().cause();
    Ok(Some(if cause.is_empty() { status.to_string() } else { cause }))
}

/// Says where a failed migration has left the guest. The command also fails after the guest has
/// moved, if the target cannot resume it or the cleanup fails.
fn describe_failure(
    location: Result<Location, EngineError>,
    target: &str,
    cause: &str,
) -> EngineError {
    EngineError::failed(match location {
        Ok(Location { node, .. }) if node == target => format!(
            "the guest has moved to {target}, but check its state, because Proxmox VE reports: \
             {cause}"
        ),
        Ok(Location { node, .. }) if !node.is_empty() => {
            format!("the guest is still on {node}, because Proxmox VE could not move it: {cause}")
        }
        _ => format!("the guest's node is unknown, and Proxmox VE reports: {cause}"),
    })
}

/// Returns where a guest is. The node is empty if the cluster does not list the guest.
async fn locate(site: &EngineSite, id: &str, kind: Kind) -> Result<Location, EngineError> {
    let id = id.to_owned();
    let folder = config_folder(kind);
    read_files(site, move |pve| {
        let list = serde_json::from_str::<VmList>(&pve.read_file(".vmlist")?).ok();
        let entry = list.and_then(|mut list| list.ids.remove(&id));
        let node = entry.map(|entry| entry.node).unwrap_or_default();
        let config = pve.read_file(&format!("nodes/{node}/{folder}/{id}.conf")).unwrap_or_default();
        let is_locked_for_migration = config.lines().any(|line| line.trim() == "lock: migrate");
        Ok(Location { node, is_locked_for_migration })
    })
    .await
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
        let location = locate(site, id, kind).await?;
        if location.is_locked_for_migration {
            deadline = Instant::now() + START_TIMEOUT;
        } else if location.node == target {
            return Ok(());
        } else if Instant::now() >= deadline {
            return Err(EngineError::failed(format!(
                "the guest has not arrived on {target}: see the tasks of Proxmox VE"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}
