//! Keeps a booting host from starting the guests that were restored elsewhere during its outage.
//!
//! Only the agent can ask the peers, and only root can hold the engines back. So a worker stores the
//! agent's [`BootVerdict`] in `/run`, where `peerage-vms-start.service` waits for it. The wait is
//! limited, because a cluster needs no quorum: a host that reaches nobody still starts its guests.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use peerage_base::atomic_file::Replacement;
use peerage_guest::vm::{BootVerdict, VmId};
use peerage_helper::FILE;
use peerage_helper::units::shutdown::update_start_unit;
use peerage_helper::vms::{CONTAINER_EXTENSION, RECORD_EXTENSION, state_dir};
use peerage_vm::Result;
use tracing::{info, warn};

use crate::container::record::{Record, instance_name};
use crate::error::{AtPath as _, optional, run};
use crate::state::{LOCK_TIMEOUT, LockMode, StateDir};

const VERDICT: &str = "/run/peerage-vms-verdict.json";

/// The last verdict of any boot, in the state directory. It counts while the agent waits for the network.
const SAVED: &str = "boot-verdict";
/// It is shorter than systemd's default timeout for the start of a unit.
const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The database directories of Incus, LXD, and the snap of LXD.
const ENGINE_DATABASES: [&str; 3] =
    ["/var/lib/incus/database", "/var/lib/lxd/database", "/var/snap/lxd/common/lxd/database"];

/// Stores a verdict, and returns the guests that wait for a final one.
pub(crate) fn store(state: &StateDir, verdict: &BootVerdict) -> Result<Vec<VmId>> {
    // The unit knows only the host's own allowlist.
    if state.0 != state_dir(Path::new(FILE)) {
        return Ok(Vec::new());
    }

    let mut waiting = Vec::new();
    if !read().is_final {
        if !verdict.is_final {
            waiting = guests_with_onboot(state)?;
        }
        let verdict = BootVerdict { is_final: waiting.is_empty(), ..verdict.clone() };
        let json = serde_json::to_vec(&verdict).at(VERDICT)?;
        Replacement::new(Path::new(VERDICT)).mode(0o600).write(&json).at(VERDICT)?;
    }

    if let Err(error) = save(state, verdict) {
        warn!(%error, "cannot save which guests must not start at the next boot");
    }

    // Each start of the agent gets here, and so the first one after an upgrade.
    if let Err(error) = update_start_unit() {
        warn!(%error, "cannot update the unit that starts the guests");
    }
    Ok(waiting)
}

/// Saves the part of a verdict that outlasts this boot.
fn save(state: &StateDir, verdict: &BootVerdict) -> Result<()> {
    let BootVerdict { stale, on_trial, .. } = verdict.clone();
    let path = state.0.join(SAVED);
    if stale.is_empty() && on_trial.is_empty() {
        return optional(fs::remove_file(&path).at(SAVED)).map(drop);
    }
    let json =
        serde_json::to_vec(&BootVerdict { stale, on_trial, ..BootVerdict::default() }).at(SAVED)?;
    Replacement::new(&path).mode(0o600).write(&json).at(SAVED)
}

/// Returns the latest verdict. Without one, every guest may start.
pub(super) fn read() -> BootVerdict {
    let saved = state_dir(Path::new(FILE)).join(SAVED);
    let json = fs::read(VERDICT).or_else(|_| fs::read(saved)).unwrap_or_default();
    serde_json::from_slice(&json).unwrap_or_default()
}

/// Waits for the final verdict, if one is needed and can be expected. After [`WAIT_MAX`], it returns
/// what the agent knows so far.
pub(super) fn wait(state: &StateDir) -> Result<BootVerdict> {
    if !guests_with_onboot(state)?.is_empty() && is_agent_starting() {
        let deadline = Instant::now() + WAIT_MAX;
        while !read().is_final && Instant::now() < deadline {
            thread::sleep(POLL_INTERVAL);
        }
    }
    let verdict = read();
    info!(?verdict, "the agent's verdict on this boot");
    Ok(verdict)
}

/// Turns `onboot` off for a container, before its engine starts.
///
/// Incus and LXD have no switch that holds their autostart back. But they run the statements in
/// `patch.global.sql` before they start any instance, and then delete that file.
pub(super) fn turn_off_onboot(state: &StateDir, id: &VmId) -> Result<()> {
    if !state.has(id, CONTAINER_EXTENSION)? {
        return Ok(());
    }
    let _lock = state.lock(id, LockMode::Exclusive, LOCK_TIMEOUT)?;
    let Some(mut record) = Record::read(state, id)?.filter(|record| record.spec.onboot) else {
        return Ok(());
    };

    // The name consists of a fixed prefix and a UUID, so it needs no quoting.
    let statement = format!(
        "UPDATE instances_config SET value = 'false' WHERE key = 'boot.autostart' \
         AND instance_id IN (SELECT id FROM instances WHERE name = '{}');\n",
        instance_name(id)
    );
    for directory in ENGINE_DATABASES.into_iter().filter(|path| Path::new(path).is_dir()) {
        let path = format!("{directory}/patch.global.sql");
        let mut patch = File::options().create(true).append(true).open(&path).at(&path)?;
        patch.write_all(statement.as_bytes()).and_then(|()| patch.sync_all()).at(&path)?;
    }

    // An instance that differs from its record would count as edited.
    record.spec.onboot = false;
    let work = record.work.clone();
    record.store(state, work)
}

/// Returns the guests that an engine starts at boot. A record that cannot be read is skipped.
fn guests_with_onboot(state: &StateDir) -> Result<Vec<VmId>> {
    let mut ids = Vec::new();
    for id in state.list(RECORD_EXTENSION)? {
        if let Ok(Some(spec)) = state.read_spec(&id)
            && spec.onboot
            && spec.failover.is_none()
        {
            ids.push(id);
        }
    }
    for id in state.list(CONTAINER_EXTENSION)? {
        if let Ok(Some(record)) = Record::read(state, &id)
            && record.spec.onboot
        {
            ids.push(id);
        }
    }
    Ok(ids)
}

/// Returns whether the host is booting, and its agent starts with it.
fn is_agent_starting() -> bool {
    let system_state = run(&["systemctl", "show", "--property=SystemState", "--value"]);
    system_state.is_ok_and(|state| matches!(state.trim(), "initializing" | "starting"))
        && run(&["systemctl", "--quiet", "is-enabled", "peerage.service"]).is_ok()
}
