//! Sets a container's DNS servers in resolv.conf(5).

use std::net::IpAddr;

use super::interface::Manager;
use super::{GuestFiles, Lines, PUBLIC, ifupdown, networkd, word_after};
use crate::Result;

const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The address of systemd-resolved.
const STUB: &str = "127.0.0.53";

/// Replaces the file of an image, which has the settings of the machine that has built it.
pub(super) fn set_up(
    files: &mut dyn GuestFiles,
    manager: Manager,
    servers: &[IpAddr],
    warnings: &mut Vec<String>,
) -> Result<()> {
    if manager == Manager::Networkd && networkd::enable(files, "systemd-resolved")? {
        return files.link(RESOLV_CONF, "../run/systemd/resolve/stub-resolv.conf");
    }
    write(files, manager, Lines::default(), 0, servers, warnings)
}

/// Replaces the servers `old`, or those from DHCP if that is empty. The other lines stay.
pub(super) fn change(
    files: &mut dyn GuestFiles,
    manager: Manager,
    old: &[IpAddr],
    new: &[IpAddr],
    warnings: &mut Vec<String>,
) -> Result<()> {
    let mut lines = Lines::read(files, RESOLV_CONF)?;
    let uses_stub = lines.any(|line| word_after("nameserver", line) == Some(STUB));
    let is_generated = lines.0.is_empty() || uses_stub;
    if manager == Manager::Networkd
        && (is_generated || new.is_empty())
        && networkd::has_resolved(files)
    {
        return set_up(files, manager, new, warnings);
    }

    let position = lines.texts().position(|line| word_after("nameserver", &line).is_some());
    let position = position.unwrap_or(lines.0.len());
    lines.retain(|line| {
        let Some(Ok(server)) = word_after("nameserver", line).map(str::parse) else { return true };
        !old.is_empty() && !old.contains(&server) && !new.contains(&server)
    });
    write(files, manager, lines, position, new, warnings)
}

/// Writes `lines`, with the servers at `position`.
fn write(
    files: &mut dyn GuestFiles,
    manager: Manager,
    mut lines: Lines,
    position: usize,
    servers: &[IpAddr],
    warnings: &mut Vec<String>,
) -> Result<()> {
    let text: String = servers.iter().map(|server| format!("nameserver {server}\n")).collect();
    lines.0.splice(position..position, text.lines().map(Vec::from));
    lines.write(files, RESOLV_CONF, PUBLIC)?;
    match manager {
        Manager::Ifupdown => ifupdown::pin_resolver(files, &text)?,
        Manager::Networkd if servers.is_empty() => warnings.push(
            "the container lacks systemd-resolved, so it gets no DNS server by DHCP: set one with \
             --dns"
                .to_owned(),
        ),
        Manager::Networkd => {}
    }
    Ok(())
}
