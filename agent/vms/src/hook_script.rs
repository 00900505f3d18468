//! Installs the script through which libvirt runs the hook (libvirt's `hooks.rst`).

use std::fs;

use peerage_base::atomic_file::Replacement;
use peerage_helper::vms::installed_binary;
use peerage_vm::Result;
use rustix::process::{Pid, Signal, kill_process};

use crate::error::{AtPath as _, run};
use crate::state::{LOCK_TIMEOUT, LockMode, StateDir};

/// The first argument that selects the hook.
pub const HOOK: &str = "@vm-hook";

const DIR: &str = "/etc/libvirt/hooks/qemu.d";

/// Installs the script, unless libvirt has loaded this one.
pub(crate) fn install(state: &StateDir) -> Result<()> {
    let quote =
        |path: &std::path::Path| format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"));
    let script = include_str!("hook.sh")
        .replace("@BINARY@", &quote(&installed_binary().at("peerage")?))
        .replace("@STATE@", &quote(&state.0));
    let path = format!("{DIR}/peerage");
    let loaded = state.path("hook", "loaded");
    if [&path, &loaded].iter().all(|it| fs::read_to_string(it).is_ok_and(|text| text == script)) {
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
    // Otherwise only the agent's unit pulls it in, and a VM would find no bridge at a boot with the
    // agent disabled. A host may have neither systemd nor the unit.
    let _ = run(&[
        "systemctl",
        "--no-reload",
        "add-wants",
        "multi-user.target",
        "peerage-network.service",
    ]);
    fs::write(&loaded, script).at(&loaded)
}

fn running_daemon(name: &str) -> Option<Pid> {
    let pid = fs::read_to_string(format!("/run/{name}.pid")).ok()?.trim().parse::<u32>().ok()?;
    let is_daemon = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?.trim() == name;
    Pid::from_raw(pid.try_into().ok()?).filter(|_| is_daemon)
}
