//! The tag by which one host claims a volume group.
//!
//! LVM locks a group only within a host. Two hosts that see the same disks, as on a SAN, could give
//! the same extents to two guests. So the first to create a volume tags the group.

use std::fs;

use peerage_inventory::machine_id_hash;
use peerage_vm::{Result, fail};

const TAG_PREFIX: &str = "peerage-host=";

/// A host. A rename keeps its machine ID, and a reinstall its name, so either identifies it.
pub(super) struct GroupClaim {
    name: String,
    machine: String,
}

impl GroupClaim {
    pub(super) fn of_this_host() -> Self {
        let mut name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        name.retain(|letter| letter.is_ascii_alphanumeric() || "-.".contains(letter));
        let machine_id = fs::read_to_string("/etc/machine-id").unwrap_or_default();
        let machine = machine_id_hash(&machine_id).map(|hash| format!("{hash:016x}"));
        Self { name, machine: machine.unwrap_or_default() }
    }

    pub(super) fn to_tag(&self) -> String {
        format!("{TAG_PREFIX}{}/{}", self.name, self.machine)
    }

    /// Refuses a group that another host has claimed. `tags` are separated by commas.
    pub(super) fn check(&self, group: &str, tags: &str) -> Result<()> {
        let mut other = None;
        for tag in tags.split(',') {
            let claim = tag.strip_prefix(TAG_PREFIX).and_then(|claim| claim.split_once('/'));
            let Some((name, machine)) = claim else { continue };
            if name != self.name && (machine != self.machine || machine.is_empty()) {
                other = Some((name, tag));
            }
        }
        let Some((host, tag)) = other else { return Ok(()) };
        fail!(
            Refused,
            "the host {host} uses the volume group {group}, and two hosts could write to one volume: \
             choose another storage, or if that host no longer has these disks, run `vgchange \
             --deltag {tag} {group}` as root"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(name: &str, machine: &str) -> GroupClaim {
        GroupClaim { name: name.to_owned(), machine: machine.to_owned() }
    }

    #[test]
    fn claim_outlasts_a_rename_or_a_reinstall_and_excludes_other_hosts() {
        let tags = format!("backup,{}", host("pve-1", "aa").to_tag());
        assert!(host("pve-2", "bb").check("vg0", "backup").is_ok());
        assert!(host("renamed", "aa").check("vg0", &tags).is_ok());
        assert!(host("pve-1", "cc").check("vg0", &tags).is_ok());

        let error = host("pve-2", "bb").check("vg0", &tags).unwrap_err();
        assert!(error.message.contains("--deltag peerage-host=pve-1/aa vg0"), "{error}");
        assert!(host("pve-2", "").check("vg0", &host("pve-1", "").to_tag()).is_err());
    }
}
