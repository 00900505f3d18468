//! Activates iSCSI, LVM and ZFS storages at boot, before guests start and without the agent.
//!
//! Shares have mount units for that. Each other storage gets a record, and one generated unit
//! activates all records.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use peerage_base::transient_unit::installed_binary;
use peerage_storage::{GUEST_UNITS, Volume};
use tokio::sync::Mutex;
use tracing::info;

use crate::FILE;
use crate::allowlist::Allowlist;
use crate::allowlist_error::AllowlistError;
use crate::storage::mount::{UNIT_DIR, run_systemctl};
use crate::storage::records::{STATE_DIR, recorded_ids, write_or_remove};
use crate::storage::{StorageError, volume};

/// The first argument with which the unit activates the storages.
pub const RESTORE_STORAGE: &str = "@restore-storage";

const UNIT: &str = "peerage-storage.service";
const EXTENSION: &str = ".volume";

/// How long the iSCSI logins may take, and then the other storages. Both fit in the unit's timeout.
const PHASE_TIMEOUT: Duration = Duration::from_secs(55);

/// Held while the records or the unit change.
static LOCK: Mutex<()> = Mutex::const_new(());

/// Returns whether the helper with this allowlist is the one of a host that boots with systemd.
pub(crate) fn is_supported(config: &Path) -> bool {
    config == Path::new(FILE) && Path::new("/run/systemd/system").exists()
}

/// Records what the storage `id` needs at boot, which is nothing for `None` or a remote type.
pub(crate) async fn record(id: &str, volume: Option<&Volume>) -> Result<(), StorageError> {
    let local = volume
        .filter(|volume| matches!(volume.type_name(), "iscsi" | "lvm" | "lvmthin" | "zfspool"));
    let text = local.and_then(|volume| serde_json::to_string(volume).ok());
    let _lock = LOCK.lock().await;
    let is_changed = write_or_remove(record_path(id), text, 0o600).await?;
    if is_changed || local.is_some() {
        reconcile_unit().await?;
    }
    Ok(())
}

/// Removes the records of all storages except `retained`.
pub(crate) async fn forget_except<T>(retained: &BTreeMap<String, T>) -> Result<(), StorageError> {
    for id in recorded_ids(EXTENSION).iter().filter(|id| !retained.contains_key(*id)) {
        record(id, None).await?;
    }
    Ok(())
}

async fn reconcile_unit() -> Result<(), StorageError> {
    let file = Path::new(UNIT_DIR).join(UNIT);
    let link = Path::new(UNIT_DIR).join("multi-user.target.wants").join(UNIT);
    if recorded_ids(EXTENSION).is_empty() {
        if link.is_symlink() {
            run_systemctl(&["disable", "--quiet", "--no-reload", UNIT]).await?;
            info!("disabled {UNIT}");
        }
        write_or_remove(file, None, 0o644).await?;
        return Ok(());
    }
    let binary = installed_binary()?;
    let binary = binary.display();
    let text = format!(
        "# peerage writes this unit while the host has iSCSI, LVM or ZFS storages.\n\
         [Unit]\nDescription=peerage storages\nConditionFileIsExecutable={binary}\n\
         Wants=network-online.target\n\
         After=network-online.target iscsid.service open-iscsi.service zfs-import.target peerage-network.service\n\
         Before=peerage.service {GUEST_UNITS}\n\n\
         [Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart={binary} {RESTORE_STORAGE}\nTimeoutStartSec=120s\n\n\
         [Install]\nWantedBy=multi-user.target\n"
    );
    write_or_remove(file, Some(text), 0o644).await?;
    if !link.is_symlink() {
        run_systemctl(&["enable", "--quiet", "--no-reload", UNIT]).await?;
        info!("enabled {UNIT}");
    }
    Ok(())
}

/// Activates the recorded storages whose types the allowlist still permits. A failure is printed;
/// the agent reports and retries it.
///
/// # Errors
/// The allowlist cannot be read.
pub fn restore_storage_main() -> Result<(), AllowlistError> {
    let Some(allowed) = Allowlist::read(Path::new(FILE))?.storage else { return Ok(()) };

    let mut volumes = Vec::new();
    for id in recorded_ids(EXTENSION) {
        if let Ok(record) = fs::read(record_path(&id))
            && let Ok(volume) = serde_json::from_slice::<Volume>(&record)
            && allowed.allows_type(volume.type_name())
        {
            volumes.push((volume, id));
        }
    }

    // A volume group or a pool can be on a LUN.
    let (targets, others) =
        volumes.into_iter().partition(|(volume, _)| volume.type_name() == "iscsi");
    activate_all(targets);
    activate_all(others);
    Ok(())
}

/// Activates storages concurrently, so that one that hangs holds up no other.
fn activate_all(volumes: Vec<(Volume, String)>) {
    // Nothing is sent. The wait ends when every thread has dropped its sender, or at the timeout.
    let (running, all_ended) = mpsc::channel::<()>();
    for (volume, id) in volumes {
        let running = running.clone();
        thread::spawn(move || {
            let is_active = false;
            if let Err(why) = volume::activate(&volume, is_active) {
                eprintln!("storage/{id}: {why}");
            }
            drop(running);
        });
    }
    drop(running);
    let _ = all_ended.recv_timeout(PHASE_TIMEOUT);
}

/// Returns the volume groups of the storages of the host at `root`.
pub fn recorded_volume_groups(root: &Path) -> Vec<String> {
    let records = fs::read_dir(root.join(STATE_DIR.trim_start_matches('/')));
    let mut groups = Vec::new();
    for path in records.into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.to_string_lossy().ends_with(EXTENSION)
            && let Ok(record) = fs::read(path)
            && let Ok(Volume::Lvm { vgname, .. } | Volume::Lvmthin { vgname, .. }) =
                serde_json::from_slice(&record)
        {
            groups.push(vgname);
        }
    }
    groups
}

fn record_path(id: &str) -> PathBuf {
    Path::new(STATE_DIR).join(format!("{id}{EXTENSION}"))
}
