//! Consoles of Proxmox VE guests, through `qm terminal`, `pct enter` and `pct exec`.

use peerage_guest::GuestError;
use peerage_guest::console::{ConsoleAvailability, ConsoleKind, ConsoleRequest, UnsupportedError};
use peerage_guest::host_access::HostAccess;
use peerage_inventory::{Engine, Kind};

use super::{kind_of, read_files};
use crate::discovery::EngineSite;
use crate::engine::ConsoleResult;
use crate::system_container::{attach_with, check_isolation, lxc_init_pid};

/// Returns the guest's only console.
pub(super) async fn availability(
    site: &EngineSite,
    id: &str,
) -> Result<ConsoleAvailability, GuestError> {
    if kind_of(site, id).await? == Kind::Container {
        return Ok((ConsoleKind::Shell, Ok(())));
    }
    let file = format!("local/qemu-server/{id}.conf");
    let config = read_files(site, move |pve| pve.read_file(&file)).await?;
    // Pending changes and snapshots follow in sections.
    let mut current = config.lines().take_while(|line| !line.starts_with('['));
    let has_port = current
        .any(|line| line.starts_with("serial") && line.split_whitespace().nth(1) == Some("socket"));
    Ok((ConsoleKind::Serial, has_port.then_some(()).ok_or(UnsupportedError::NoSerialSocket)))
}

pub(super) async fn host_access(
    site: &EngineSite,
    id: &str,
) -> Result<Option<HostAccess>, GuestError> {
    match kind_of(site, id).await? {
        Kind::Vm => Ok(None),
        Kind::Container => Ok(check_isolation(lxc_init_pid(&["--name", id]).await?).err()),
    }
}

pub(super) async fn open(site: &EngineSite, id: &str, request: &ConsoleRequest) -> ConsoleResult {
    request.console.check_offered(Engine::Pve, kind_of(site, id).await?)?;
    match request.console {
        ConsoleKind::Shell => {
            let argv = match request.command.is_empty() {
                true => vec!["pct", "enter", id],
                false => [vec!["pct", "exec", id, "--"], request.command_or_shell()].concat(),
            };
            attach_with(&argv, lxc_init_pid(&["--name", id]).await.ok(), request)
        }
        _ => {
            availability(site, id).await?.1?;
            // `qm terminal` runs socat, which needs a terminal. Its own escape key is turned off.
            let request = ConsoleRequest {
                terminal: Some(request.terminal.unwrap_or_default()),
                ..request.clone()
            };
            attach_with(&["qm", "terminal", id, "--escape", "0"], None, &request)
        }
    }
}
