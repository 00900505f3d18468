//! Loads a ruleset with `nft`, and reads it back.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use peerage_base::atomic_file::Replacement;
use peerage_firewall::Policy;
use peerage_firewall::nft::{Host, Ruleset, Summary, TRACKING_PROBE, Tracking};
use peerage_guest::vm::VmErrorKind;
use peerage_helper::program::run_with;
use peerage_vm::{Result, fail};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::RUN_DIR;
use crate::error::{AtPath as _, optional, run};
use crate::state::{LockMode, StateDir};

/// libvirt's hook tests for this file.
const LOADED_FILE: &str = "loaded.json";

/// Its kernel parameters, which exist while the module is loaded.
const BR_NETFILTER: &str = "/proc/sys/net/bridge";

/// Many VMs may start at once, and each loads twice.
const LOCK_TIMEOUT: Duration = Duration::from_secs(120);

/// How far a load believes that the kernel still has what was loaded last.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    Trust,
    /// It checks that the tables exist.
    Present,
    /// It checks each chain and set.
    ReadBack,
}

/// What was loaded last.
#[derive(Serialize, Deserialize)]
pub(super) struct Loaded {
    /// The version of peerage, since another may declare a set differently.
    version: String,
    tracking: Tracking,
    pub(super) summary: Summary,
    /// The script that loads all of it.
    script: String,
}

impl Loaded {
    /// Reads it, unless no guest is filtered.
    pub(super) fn read() -> Option<Self> {
        serde_json::from_slice(&fs::read(Path::new(RUN_DIR).join(LOADED_FILE)).ok()?).ok()
    }

    /// Loads it again if the kernel has lost some of it. The caller has the lock.
    pub(super) fn repair(&self) -> Result<()> {
        if is_in_force(&self.summary) {
            return Ok(());
        }
        warn!("another program has changed the guests' firewall: loading it again");
        run_script(&self.script)
    }
}

/// Takes the lock that orders all loads.
pub(super) fn lock() -> Result<File> {
    fs::create_dir_all(RUN_DIR).at(RUN_DIR)?;
    StateDir(RUN_DIR.into()).lock("load", LockMode::Exclusive, LOCK_TIMEOUT)
}

/// Makes the kernel match the policy, in one transaction. The caller has the lock.
pub(super) fn load(policy: &Policy, mut host: Host, check: Check) -> Result<Ruleset> {
    let earlier = Loaded::read();
    if earlier.is_none() && Ruleset::new(policy, &host).summary.tables().is_empty() {
        return Ok(Ruleset::default());
    }
    let earlier = earlier.filter(|loaded| loaded.version == env!("CARGO_PKG_VERSION"));
    host.tracking = earlier.as_ref().map_or_else(probe_tracking, |loaded| loaded.tracking);
    let ruleset = Ruleset::new(policy, &host);
    if host.tracking == Tracking::BrNetfilter {
        pass_to_ip_hooks(&host, &ruleset)?;
    }

    let intact = earlier.filter(|loaded| match check {
        Check::Trust => true,
        Check::Present => has_tables(&loaded.summary),
        Check::ReadBack => is_in_force(&loaded.summary),
    });
    if intact.as_ref().is_none_or(|loaded| loaded.summary != ruleset.summary) {
        replace(intact.as_ref(), &ruleset, host.tracking)?;
    }

    Ok(ruleset)
}

fn replace(intact: Option<&Loaded>, ruleset: &Ruleset, tracking: Tracking) -> Result<()> {
    let path = Path::new(RUN_DIR).join(LOADED_FILE);
    let script = ruleset.script();
    // After a crash between the kernel and the file, this makes the next load a whole one.
    let mut loaded =
        Loaded { version: String::new(), tracking, summary: ruleset.summary.clone(), script };
    let write = |loaded: &Loaded| {
        let json = serde_json::to_vec(loaded).at(LOADED_FILE)?;
        Replacement::new(&path).mode(0o600).write(&json).at(LOADED_FILE)
    };
    let before = fs::read(&path);
    write(&loaded)?;

    let changed = intact.map(|intact| run_script(&ruleset.script_after(&intact.summary)));
    if !matches!(changed, Some(Ok(())))
        && let Err(error) = run_script(&loaded.script)
    {
        // The guard must go on protecting what the kernel still has.
        let restored = match before {
            Ok(json) => Replacement::new(&path).mode(0o600).write(&json).at(LOADED_FILE),
            Err(_) => fs::remove_file(&path).at(LOADED_FILE),
        };
        return restored.and(Err(error));
    }
    info!(ports = ruleset.summary.ports.len(), "loaded the guests' firewall");
    if ruleset.summary.tables().is_empty() {
        return optional(fs::remove_file(&path).at(LOADED_FILE)).map(drop);
    }
    env!("CARGO_PKG_VERSION").clone_into(&mut loaded.version);
    write(&loaded)
}

fn run_script(script: &str) -> Result<()> {
    let output = run_with(&["nft", "--file", "-"], script, &[]);
    output.map(drop).map_err(|why| VmErrorKind::Failed.error(why))
}

fn probe_tracking() -> Tracking {
    match run_with(&["nft", "--check", "--file", "-"], TRACKING_PROBE, &[]) {
        Ok(_) => Tracking::Bridge,
        Err(_) => Tracking::BrNetfilter,
    }
}

/// Shows the bridged packets to the connection tracking of IPv4 and IPv6.
fn pass_to_ip_hooks(host: &Host, ruleset: &Ruleset) -> Result<()> {
    if ruleset.tracked_bridges.is_empty() {
        return Ok(());
    }
    run(&["nft", "--version"])?;
    if !Path::new(BR_NETFILTER).exists() && run(&["modprobe", "br_netfilter"]).is_err() {
        fail!(
            Failed,
            "the kernel cannot track the connections on a bridge: it needs the module nf_conntrack_bridge"
        );
    }
    if host.guests.iter().flat_map(|guest| &guest.cards).any(|card| card.tag.is_some()) {
        fs::write(format!("{BR_NETFILTER}/bridge-nf-filter-vlan-tagged"), "1").at(BR_NETFILTER)?;
    }
    for name in &ruleset.tracked_bridges {
        if host.bridges.get(name).is_some_and(|bridge| !bridge.calls_ip_hooks) {
            let options = ["type", "bridge", "nf_call_iptables", "1", "nf_call_ip6tables", "1"];
            run(&[&["ip", "link", "set", "dev", name], &options[..]].concat())?;
        }
    }
    Ok(())
}

fn has_tables(summary: &Summary) -> bool {
    let mut tables = summary.tables().into_iter();
    tables.all(|table| {
        run(&["nft", &format!("list chain {table} {}", Summary::first_chain(table))]).is_ok()
    })
}

/// Returns whether the kernel has all of a ruleset.
pub(super) fn is_in_force(summary: &Summary) -> bool {
    let listings =
        summary.tables().into_iter().map(|table| run(&["nft", &format!("list table {table}")]));
    listings.collect::<Result<String>>().is_ok_and(|listing| summary.matches(&listing))
}
