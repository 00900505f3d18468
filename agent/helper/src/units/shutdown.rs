//! Installs, checks and removes the systemd units that shut the VMs down with their host, and that
//! start them in order.
//!
//! libvirt-guests(8) is no substitute. Its defaults differ between distributions, its configuration
//! applies to all domains, and it asks each guest only once.

use std::ffi::OsStr;
use std::path::Path;
use std::{fs, io};

use peerage_base::atomic_file::Replacement;
use peerage_base::transient_unit::installed_binary;
use tracing::info;

use super::boot_volumes::is_supported;
use crate::FILE;
use crate::program::{change_with, run_with};
use crate::storage::mount::UNIT_DIR;
use crate::vms::{CONTAINER_EXTENSION, RECORD_EXTENSION, state_dir};

const SYSTEMCTL: [&str; 3] = ["systemctl", "--quiet", "--no-ask-password"];

const UNIT: &str = "peerage-vms.service";
const START_UNIT: &str = "peerage-vms-start.service";
const START_TEMPLATE: &str = include_str!("../peerage-vms-start.service");

/// While this target of libvirt is active, systemd does not stop any QEMU.
const GUEST_TARGET: &str = "virt-guest-shutdown.target";

/// Writes, enables and starts the units. Does nothing without systemd, or for an allowlist that is
/// not the host's.
///
/// # Errors
/// The caller is not root, or systemd refuses.
pub fn install(allowlist_path: &Path) -> io::Result<()> {
    if !is_supported(allowlist_path) {
        return Ok(());
    }
    write_and_enable(START_UNIT, START_TEMPLATE)?;
    if write_and_enable(UNIT, include_str!("../peerage-vms.service"))? {
        // During a boot, as in cloud-init, waiting for the start could deadlock.
        systemctl(&["start", "--no-block", UNIT])?;
    }
    Ok(())
}

/// Brings the unit that starts the guests up to date, if an earlier release has installed the units.
///
/// # Errors
/// The caller is not root, or systemd refuses.
pub fn update_start_unit() -> io::Result<()> {
    let directory = Path::new(UNIT_DIR);
    if is_supported(Path::new(FILE))
        && directory.join(UNIT).is_file()
        && fs::read_to_string(directory.join(START_UNIT)).ok() != Some(render(START_TEMPLATE)?)
    {
        write_and_enable(START_UNIT, START_TEMPLATE)?;
    }
    Ok(())
}

fn render(template: &str) -> io::Result<String> {
    Ok(template.replace("@BINARY@", &installed_binary()?.to_string_lossy()))
}

/// Writes and enables a unit. Does nothing and returns `false` if root has masked it, which makes
/// its file a symlink.
pub(crate) fn write_and_enable(unit: &str, template: &str) -> io::Result<bool> {
    let file = Path::new(UNIT_DIR).join(unit);
    if file.is_symlink() {
        return Ok(false);
    }

    let text = render(template)?;
    let previous = fs::read_to_string(&file).ok();
    if previous.as_ref() != Some(&text) {
        Replacement::new(&file).mode(0o644).write(text.as_bytes())?;
        info!("wrote {}", file.display());
        if previous.is_some() {
            systemctl(&["daemon-reload"])?;
        }
    }
    systemctl(&["enable", "--no-reload", unit])?;
    Ok(true)
}

/// Removes the units, unless the host still has a guest that needs them.
///
/// # Errors
/// The caller is not root, or systemd refuses.
pub fn remove_if_unused(allowlist_path: &Path) -> io::Result<()> {
    let file = Path::new(UNIT_DIR).join(UNIT);
    if !is_supported(allowlist_path) || !file.is_file() || has_guests(allowlist_path)? {
        return Ok(());
    }
    for unit in [UNIT, START_UNIT] {
        let file = Path::new(UNIT_DIR).join(unit);
        if file.is_file() {
            systemctl(&["disable", "--no-reload", "--now", unit])?;
            fs::remove_file(&file)?;
            info!("removed {}", file.display());
        }
    }
    systemctl(&["daemon-reload"])
}

/// Returns why the VMs in a state directory would not shut down cleanly with the host.
pub fn find_problem(state: &Path) -> Option<String> {
    let allowlist_path = Path::new(FILE);
    if state != state_dir(allowlist_path) || !is_supported(allowlist_path) {
        return Some(format!("{UNIT} needs systemd, and the allowlist {FILE}"));
    }
    if !check_unit("is-enabled", UNIT) {
        return Some(format!("{UNIT} is not installed or not enabled"));
    }
    let mut units = [UNIT, GUEST_TARGET].into_iter();
    let unit = units.find(|unit| !check_unit("is-active", unit))?;
    Some(format!("the unit {unit} is not active"))
}

/// Returns why the VMs in a state directory would not start and shut down in their order.
pub fn find_order_problem(state: &Path) -> Option<String> {
    if let Some(problem) = find_problem(state) {
        return Some(problem);
    }
    let is_enabled = check_unit("is-enabled", START_UNIT);
    (!is_enabled).then(|| format!("{START_UNIT} is not installed or not enabled"))
}

fn has_guests(allowlist_path: &Path) -> io::Result<bool> {
    let directory = state_dir(allowlist_path);
    if !directory.exists() {
        return Ok(false);
    }
    let mut paths = fs::read_dir(directory)?.flatten().map(|entry| entry.path());
    let records = [RECORD_EXTENSION, CONTAINER_EXTENSION].map(OsStr::new);
    Ok(paths.any(|path| path.extension().is_some_and(|extension| records.contains(&extension))))
}

/// Returns the answer to a `query` of systemctl, such as `is-active`.
pub(super) fn check_unit(query: &str, unit: &str) -> bool {
    run_with(&[&SYSTEMCTL[..], &[query, unit]].concat(), "", &[]).is_ok()
}

/// Runs and logs a command of systemctl that changes units.
pub(super) fn systemctl(arguments: &[&str]) -> io::Result<()> {
    change_with(&[&SYSTEMCTL, arguments].concat(), "").map_err(io::Error::other)
}
