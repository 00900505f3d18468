//! Installs the script through which libvirt runs the hook (libvirt's `hooks.rst`).

use std::fs;
use std::path::Path;

use peerage_base::atomic_file::Replacement;
use peerage_base::transient_unit::installed_binary;
use peerage_vm::Result;
use rustix::process::{Pid, Signal, kill_process};
use tracing::warn;

use crate::error::{AtPath as _, run};
use crate::state::{LOCK_TIMEOUT, LockMode, StateDir};

/// The first argument that selects the hook.
pub const HOOK: &str = "@vm-hook";

const DIR: &str = "/etc/libvirt/hooks/qemu.d";

/// Installs the script, unless libvirt has already loaded an identical script. An installation
/// also reloads libvirt's daemon, and enables peerage's network unit.
pub(crate) fn install(state: &StateDir) -> Result<()> {
    let script = include_str!("../hook.sh")
        .replace("@BINARY@", &shell_quote(&installed_binary().at("peerage")?))
        .replace("@STATE@", &shell_quote(&state.0));
    let path = format!("{DIR}/peerage");
    // This copy is written last, so it shows that an installation was completed.
    let loaded_copy = state.path("hook", "loaded");
    if has_content(&path, &script) && has_content(&loaded_copy, &script) {
        return Ok(());
    }

    let _lock = state.lock("hook", LockMode::Exclusive, LOCK_TIMEOUT)?;
    fs::create_dir_all(DIR).at(DIR)?;
    // libvirt runs every file in the directory, so the temporary one is outside of it.
    Replacement::new(&path)
        .temp_path(format!("{DIR}.new"))
        .mode(0o755)
        .write(script.as_bytes())
        .at(&path)?;

    // A daemon looks for hooks only when it starts or reloads. Its VMs are not affected.
    for pid in ["libvirtd", "virtqemud"].into_iter().filter_map(running_daemon) {
        kill_process(pid, Signal::HUP).at("libvirt")?;
    }

    enable_network_unit();
    fs::write(&loaded_copy, script).at(&loaded_copy)
}

/// Makes systemd set up the bridges at each boot.
fn enable_network_unit() {
    // Without this, only the agent's unit pulls in the network unit, and a VM would find no bridge
    // at a boot with the agent disabled. A failure is ignored, because a host may have neither
    // systemd nor the unit.
    let enabled = run(&[
        "systemctl",
        "--no-reload",
        "add-wants",
        "multi-user.target",
        "peerage-network.service",
    ]);
    if let Err(error) = enabled {
        warn!(%error, "cannot enable the network unit");
    }
}

fn shell_quote(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"))
}

fn has_content(path: &str, content: &str) -> bool {
    fs::read_to_string(path).is_ok_and(|text| text == content)
}

/// Returns the process in a daemon's PID file, unless that file is stale.
fn running_daemon(name: &str) -> Option<Pid> {
    let pid_text = fs::read_to_string(format!("/run/{name}.pid")).ok()?;
    let pid: u32 = pid_text.trim().parse().ok()?;
    let process_name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    if process_name.trim() != name {
        return None;
    }
    Pid::from_raw(pid.try_into().ok()?)
}
