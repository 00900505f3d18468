//! The record of changes to a VM's cloud-init settings.
//!
//! cloud-init applies settings once for each *instance ID*. Each change therefore starts a new
//! *revision* with its own ID. Left alone, cloud-init would then repeat its whole first boot, which
//! replaces the SSH host keys and runs the user-data again. The history shows the
//! [boothook](super::boothook) which parts have changed since any revision that the guest has seen,
//! so it also works on a disk that was rolled back or restored.

use peerage_guest::vm::VmId;
use peerage_guest::vm::ssh_keys::key_in_line;
use serde::{Deserialize, Serialize};

/// Maximum total size of the revoked keys, in bytes. Beyond it, the oldest are forgotten.
const REVOKED_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of earlier UUIDs.
const EARLIER_IDS_MAX: usize = 8;

/// The current revision, and the revision in which each part has last changed. A new VM has 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct History {
    pub(super) revision: u32,
    pub(super) hostname: u32,
    /// A change of the user counts as one of the keys and of the password.
    pub(super) ssh_keys: u32,
    pub(super) password: u32,
    pub(super) user_data: u32,
    /// When the keys have changed whether SSH accepts an unchanged password.
    #[serde(skip_serializing_if = "is_first_revision")]
    pub(super) ssh_password: u32,
    /// In a clone with a login of its own: the user of its source, which is empty for the image's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) source_user: Option<String>,
    /// Whether the password was removed, so that SSH must stop accepting passwords.
    pub(super) is_password_cleared: bool,
    /// The keys that were removed, oldest first. cloud-init itself only adds keys.
    pub(super) revoked_keys: Vec<RevokedKey>,
    /// The UUIDs of the VMs from whose backups this one descends.
    pub(super) earlier_ids: Vec<VmId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RevokedKey {
    /// The revision that has removed it.
    pub(super) revision: u32,
    pub(super) base64: String,
}

fn is_first_revision(revision: &u32) -> bool {
    *revision == 0
}

impl History {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn instance_id(&self, id: &VmId) -> String {
        match self.revision {
            0 => id.to_string(),
            revision => format!("{id}-{revision}"),
        }
    }

    /// Returns the history of a clone with the keys `kept`. The clone is a new instance, but its
    /// disk has the keys of its source, and may still have those that the source has revoked.
    pub(super) fn of_clone(&self, source_keys: &[String], kept: &[String]) -> Self {
        let mut history = Self::default();
        for key in &self.revoked_keys {
            history.revoked_keys.push(RevokedKey { revision: 0, ..key.clone() });
        }
        history.revoke_keys(source_keys, kept);
        history
    }

    /// Revokes the keys in the lines `old`, except those in the lines `kept`.
    pub(super) fn revoke_keys(&mut self, old: &[String], kept: &[String]) {
        for base64 in old.iter().filter_map(|line| key_in_line(line)) {
            self.revoked_keys.retain(|key| key.base64 != base64);
            self.revoked_keys
                .push(RevokedKey { revision: self.revision, base64: base64.to_owned() });
        }
        let kept: Vec<&str> = kept.iter().filter_map(|line| key_in_line(line)).collect();
        self.revoked_keys.retain(|key| !kept.contains(&key.base64.as_str()));

        while self.revoked_keys.iter().map(|key| key.base64.len()).sum::<usize>()
            > REVOKED_BYTES_MAX
        {
            self.revoked_keys.remove(0);
        }
    }

    /// Forgets that the login has changed, so that a restored VM never runs its user-data again.
    pub(super) fn forget_login_changes(&mut self) {
        self.ssh_keys = 0;
        self.password = 0;
        self.user_data = 0;
    }

    /// Notes that the VM is restored from a backup of the VM `id`. The guest knows its revisions
    /// under that UUID.
    pub(super) fn add_earlier_id(&mut self, id: &VmId) {
        if self.revision == 0 {
            return;
        }
        self.earlier_ids.insert(0, id.clone());
        self.earlier_ids.truncate(EARLIER_IDS_MAX);
    }
}
