//! Sets up the systemd units that failover needs: wdmd, sanlock, and peerage's guard.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use peerage_base::atomic_file::Replacement;
use peerage_base::transient_unit::installed_binary;
use tracing::info;

use super::boot_volumes::is_supported;
use super::shutdown::{check_unit, systemctl, write_and_enable};
use super::{shutdown, watchdog};
use crate::FILE;
use crate::program::{require_installed, run_with};
use crate::storage::mount::UNIT_DIR;
use crate::vms::{FAILOVER_MARKER, create_state_dir, state_dir};

const GUARD: &str = "peerage-failover.service";
const SANLOCK: &str = "sanlock.service";
const WDMD: &str = "wdmd.service";

const START_TIMEOUT: Duration = Duration::from_secs(15);
const START_INTERVAL: Duration = Duration::from_millis(100);

/// Debian 12 starts sanlock with `-w 0`. The last value of an option counts. The user `sanlock` could
/// not own the leases, because its ID differs between hosts.
const SANLOCK_DROP_IN: &str = "\
# `peerage helper allow failover` writes this file. Without its watchdog, sanlock fences nothing,
# and only root can open the leases.
[Unit]
After=wdmd.service

[Service]
ExecStart=
ExecStart=/usr/sbin/sanlock daemon $sanlock_opts -w 1 -U root
";

/// It replaces Debian's own step, which loads no driver, and fails if root has set `enabled=1`.
const WDMD_DROP_IN: &str = "\
# `peerage helper allow failover` writes this file. wdmd gets a tested watchdog, or else the kernel's.
[Service]
EnvironmentFile=-/run/peerage-watchdog
ExecStartPre=
ExecStartPre=-\"@BINARY@\" @choose-watchdog
";

/// Makes sanlock use a watchdog, and starts the guard.
///
/// # Errors
/// What is missing or has failed, and what to do.
pub fn install(allowlist_path: &Path) -> io::Result<()> {
    if !is_supported(allowlist_path) {
        return Err(io::Error::other(format!("it needs systemd, and the allowlist {FILE}")));
    }
    require_installed("sanlock").map_err(io::Error::other)?;
    shutdown::install(allowlist_path)?;
    write_drop_ins()?;
    if watchdog::check(Path::new("/"), watchdog::DEFAULT_TIMEOUT).is_err() {
        stop_idle_daemons()?;
    }

    if let Err(error) = systemctl(&["enable", "--now", WDMD]) {
        return Err(io::Error::other(format!(
            "wdmd cannot open a watchdog ({error}): see `journalctl -u wdmd`; only one program can \
             use the device, so turn off systemd's RuntimeWatchdogSec and any other user"
        )));
    }
    start_sanlock()?;
    if !write_and_enable(GUARD, include_str!("../peerage-failover.service"))? {
        return Err(io::Error::other(format!("{GUARD} is masked: unmask it")));
    }
    systemctl(&["start", GUARD])?;
    fs::write(create_state_dir(allowlist_path)?.join(FAILOVER_MARKER), "")
}

/// Updates the options of sanlock and wdmd, for their next start.
///
/// # Errors
/// A file cannot be written, or systemd refuses.
pub fn write_drop_ins() -> io::Result<()> {
    let mut is_changed = false;
    for (unit, template) in [(SANLOCK, SANLOCK_DROP_IN), (WDMD, WDMD_DROP_IN)] {
        let text = template.replace("@BINARY@", &installed_binary()?.to_string_lossy());
        let directory = Path::new(UNIT_DIR).join(format!("{unit}.d"));
        let file = directory.join("peerage.conf");
        if fs::read_to_string(&file).ok().as_ref() != Some(&text) {
            fs::create_dir_all(&directory)?;
            Replacement::new(&file).mode(0o644).write(text.as_bytes())?;
            info!("wrote {}", file.display());
            is_changed = true;
        }
    }
    if is_changed { systemctl(&["daemon-reload"]) } else { Ok(()) }
}

/// Stops sanlock and wdmd, so that the next start chooses a watchdog again.
fn stop_idle_daemons() -> io::Result<()> {
    let status = run_with(&["sanlock", "client", "status"], "", &[]).unwrap_or_default();
    if has_lockspace(&status) {
        return Err(io::Error::other(
            "sanlock uses a watchdog that fires too late, and cannot change it now: migrate the VMs \
             with failover away, and reboot this host",
        ));
    }
    systemctl(&["stop", SANLOCK, WDMD])
}

/// Returns whether the output of `sanlock client status` lists a lockspace.
fn has_lockspace(status: &str) -> bool {
    status.lines().any(|line| line.starts_with("s "))
}

/// Starts sanlock, or restarts it if it has other options.
fn start_sanlock() -> io::Result<()> {
    systemctl(&["enable", "--now", SANLOCK])?;
    let status = wait_for_sanlock()?;
    if status.contains(" use_watchdog=1\n") && status.contains(" uid=0\n") {
        return Ok(());
    }
    if has_lockspace(&status) {
        return Err(io::Error::other(
            "another program uses sanlock with other options: end that use, or reboot this host",
        ));
    }
    systemctl(&["restart", SANLOCK])?;
    wait_for_sanlock().map(drop)
}

/// Returns sanlock's status. Its unit counts as started before the daemon answers, or fails.
fn wait_for_sanlock() -> io::Result<String> {
    let started = Instant::now();
    while started.elapsed() < START_TIMEOUT {
        let status = run_with(&["sanlock", "client", "status", "-D"], "", &[]).unwrap_or_default();
        if status.contains("use_watchdog=") {
            return Ok(status);
        }
        thread::sleep(START_INTERVAL);
    }
    Err(io::Error::other("sanlock does not answer: see `systemctl status sanlock`"))
}

/// Returns why the VMs in a state directory would not be fenced, or not give their leases up when
/// the host shuts down.
pub fn find_problem(state: &Path) -> Option<String> {
    if state != state_dir(Path::new(FILE)) {
        return Some(format!("failover needs the allowlist {FILE}"));
    }
    if !check_unit("is-active", GUARD) {
        return Some(format!("the unit {GUARD} is not active"));
    }
    shutdown::find_problem(state)
}
