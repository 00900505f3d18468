//! Puts the rules back when another program removes them, as `nft flush ruleset` does.
//!
//! The guard runs in a transient unit while any guest is filtered, and needs neither the agent nor the
//! helper. Until it has noticed a loss, its *failsafe* table cuts the filtered guests off. That table
//! belongs to an `nft` that the guard keeps running, so the kernel lets no other process remove it.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::process::{self, Command, Stdio};
use std::time::Duration;

use peerage_base::transient_unit::installed_binary;
use peerage_firewall::nft::{TABLE_NAME, failsafe_script};
use peerage_vm::Result;
use rustix::io::Errno;
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, bind, recv, socket_with};

use super::RUN_DIR;
use super::kernel::{self, Loaded};
use crate::error::{AtPath as _, OrLog as _, run};
use crate::log;
use crate::state::{LOCK_TIMEOUT, LockMode, StateDir};

/// The first argument that selects the guard.
pub const FIREWALL_GUARD: &str = "@firewall-guard";

/// `NFNLGRP_NFTABLES` of linux/netfilter/nfnetlink.h, as a bit.
const NFTABLES_EVENTS: u32 = 1 << 6;

/// How soon a repair that has failed is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

fn lock_guard(wait: Duration) -> Result<File> {
    StateDir(RUN_DIR.into()).lock("guard", LockMode::Exclusive, wait)
}

/// Starts the guard, unless it runs. The caller has the lock of loads.
pub(super) fn ensure_running() -> Result<()> {
    if lock_guard(Duration::ZERO).is_err() {
        return Ok(());
    }
    // The unit of the previous guard may not have ended yet.
    run(&[
        "systemd-run",
        "--no-block",
        "--collect",
        "--quiet",
        &format!("--unit=peerage-firewall-{}", process::id()),
        "--description=peerage firewall guard",
        "--property=Restart=on-failure",
        // It then stops after the guests.
        "--property=Before=libvirtd.service virtqemud.service libvirt-guests.service incus.service lxd.service",
        &installed_binary().at("peerage")?.to_string_lossy(),
        FIREWALL_GUARD,
    ])
    .map(drop)
}

/// Runs the guard, until no guest is filtered.
///
/// # Errors
/// The kernel's events cannot be read, or `nft` has ended.
pub fn firewall_guard_main() -> Result<()> {
    log::begin(io::stderr);
    let Ok(own_lock) = lock_guard(LOCK_TIMEOUT) else { return Ok(()) };
    let events = subscribe().at("netlink")?;
    let mut nft = Command::new("nft");
    nft.arg("--interactive").env("HOME", RUN_DIR).stdin(Stdio::piped()).stdout(Stdio::null());
    let mut failsafe = nft.spawn().at("nft")?.stdin.take().expect("it is piped");

    let mut protected = BTreeSet::new();
    loop {
        // The lock only waits for a load to end: reading the rules back must not delay the next one.
        let lock = kernel::lock()?;
        let Some(loaded) = Loaded::read() else {
            // Whoever loads next must find that no guard runs.
            drop(own_lock);
            return Ok(());
        };
        drop(lock);
        if loaded.summary.ports != protected {
            protected.clone_from(&loaded.summary.ports);
            writeln!(failsafe, "{}", failsafe_script(&protected)).at("nft")?;
        }

        let repaired = if kernel::is_in_force(&loaded.summary) { Ok(()) } else { repair() };
        let timeout = repaired.is_err().then_some(RETRY_INTERVAL);
        repaired.or_log("cannot load the guests' firewall");
        wait_for_change(&events, timeout).at("netlink")?;
    }
}

fn repair() -> Result<()> {
    let _lock = kernel::lock()?;
    Loaded::read().map_or(Ok(()), |loaded| loaded.repair())
}

fn subscribe() -> rustix::io::Result<OwnedFd> {
    let socket = socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        Some(NETFILTER),
    )?;
    bind(&socket, &SocketAddrNetlink::new(0, NFTABLES_EVENTS))?;
    Ok(socket)
}

/// Waits until the kernel reports a change of the tables, and discards the reports that have queued up.
fn wait_for_change(events: &OwnedFd, timeout: Option<Duration>) -> rustix::io::Result<()> {
    set_socket_timeout(events, Timeout::Recv, timeout)?;
    let mut buffer = vec![0; 1 << 16];
    let mut flags = RecvFlags::empty();
    loop {
        let is_ours = match recv(events, &mut buffer[..], flags) {
            Ok((length, _)) => {
                buffer[..length].windows(TABLE_NAME.len()).any(|name| name == TABLE_NAME.as_bytes())
            }
            // Reports were lost.
            Err(Errno::NOBUFS) => true,
            Err(Errno::INTR) => false,
            Err(Errno::AGAIN) => return Ok(()),
            Err(error) => return Err(error),
        };
        if is_ours {
            flags = RecvFlags::DONTWAIT;
        }
    }
}
