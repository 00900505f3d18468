//! What LXC, Proxmox VE and systemd-machined share: a program of the host enters the container, and
//! `/proc` shows how well it is isolated.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use peerage_console::AttachedProcess;
use peerage_guest::GuestError;
use peerage_guest::console::ConsoleRequest;
use peerage_guest::host_access::HostAccess;
use peerage_guest::host_access::procfs::{check_mounts, check_uid_map};

use super::command::run_command;
use super::engine::ConsoleResult;

/// Runs a program that attaches to a guest. The user of a container's init process is its root.
pub(super) fn attach_with(
    argv: &[&str],
    init_pid: Option<u32>,
    request: &ConsoleRequest,
) -> ConsoleResult {
    let root = init_pid.and_then(|pid| Some(fs::metadata(format!("/proc/{pid}")).ok()?.uid()));
    let variables = [("HOME", "/root"), ("USER", "root"), ("LOGNAME", "root")];
    Ok(Box::new(AttachedProcess::start(argv, Path::new("/"), &variables, root, request)?))
}

/// Returns the PID of the init process of the LXC container that the options select.
pub(super) async fn lxc_init_pid(selection: &[&str]) -> Result<u32, GuestError> {
    let output =
        run_command(None, &[&["lxc-info", "--no-humanize", "--pid"], selection].concat()).await?;
    output.trim().parse().map_err(|_| not_running_error())
}

pub(super) fn not_running_error() -> GuestError {
    GuestError::failed("the container is not running")
}

/// Checks the isolation of the container whose init process has this PID.
pub(super) fn check_isolation(pid: u32) -> Result<(), HostAccess> {
    let container = Path::new("/proc").join(pid.to_string());
    let host = Path::new("/proc/self");
    // In a host that is itself a container, the map of its own namespace does not start at 0.
    for name in ["user", "mnt", "pid", "net", "ipc", "uts"] {
        let [inside, outside] = [&container, host].map(|process| {
            fs::read_link(process.join("ns").join(name)).map_err(|_| HostAccess::Unknown)
        });
        if inside? == outside? {
            return Err(if name == "user" {
                HostAccess::Privileged
            } else {
                HostAccess::Namespace(name.to_owned())
            });
        }
    }
    check_uid_map(&read_proc_file(&container, "uid_map")?)?;
    check_mounts(&read_proc_file(&container, "mountinfo")?, &read_proc_file(host, "mountinfo")?)
}

fn read_proc_file(process: &Path, name: &str) -> Result<String, HostAccess> {
    let bytes = fs::read(process.join(name)).map_err(|_| HostAccess::Unknown)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
