//! Defines storages as libvirt pools. A pool is never built or deleted, so no data changes.

use serde::{Deserialize, Serialize};

use crate::program::{ProgramError, change, run};

const VIRSH: &str = "virsh --quiet --connect qemu:///system";

/// The source of a pool. The names have been validated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Pool {
    Directory(String),
    VolumeGroup(String),
}

/// Defines the pool `peerage-ID` unless it exists, and starts it.
pub(crate) fn define(id: &str, pool: &Pool) -> Result<(), ProgramError> {
    if !is_listed(id, "--all --persistent")? {
        let source = match pool {
            Pool::Directory(path) => format!("dir --target {path}"),
            Pool::VolumeGroup(name) => format!("logical --source-name {name} --target /dev/{name}"),
        };
        change(&format!("{VIRSH} pool-define-as peerage-{id} {source}"))?;
        change(&format!("{VIRSH} pool-autostart peerage-{id}"))?;
    }
    if !is_listed(id, "")? {
        change(&format!("{VIRSH} pool-start peerage-{id}"))?;
    }
    Ok(())
}

/// Removes the definition of the pool `peerage-ID`.
pub(crate) fn undefine(id: &str, pool: &Pool) -> Result<(), ProgramError> {
    // Stopping the pool of a volume group would deactivate its volumes.
    if matches!(pool, Pool::Directory(_)) && is_listed(id, "")? {
        change(&format!("{VIRSH} pool-destroy peerage-{id}"))?;
    }
    if is_listed(id, "--all --persistent")? {
        change(&format!("{VIRSH} pool-undefine peerage-{id}"))?;
    }
    Ok(())
}

/// Returns whether `pool-list` has the pool. Without a `filter` it lists the running ones.
fn is_listed(id: &str, filter: &str) -> Result<bool, ProgramError> {
    let names = run(&format!("{VIRSH} pool-list --name {filter}"))?;
    Ok(names.split_whitespace().any(|name| name.strip_prefix("peerage-") == Some(id)))
}
