//! Plans the change of a VM's failover policy.

use peerage_guest::vm::VmChanges;
use peerage_guest::vm::failover::{MAX_REPLICA_AGE_S_MIN, PREFERRED_NODES_MAX};

use super::draft::Draft;
use crate::failover::lease_move_error;
use crate::spec::VmSpec;
use crate::{Result, fail_at};

impl Draft<'_> {
    /// Turns failover on or off, and sets the preferred nodes. The worker checks the result.
    pub(super) fn change_failover(&mut self, old: &VmSpec, changes: &VmChanges) -> Result<()> {
        let name = self.spec.name.clone();
        match changes.failover {
            Some(true) => self.spec.failover = Some(old.failover.clone().unwrap_or_default()),
            Some(false) => {
                self.spec.failover = None;
                self.spec.lease_dir = None;
            }
            None => {}
        }

        if let Some(nodes) = &changes.preferred_nodes {
            if nodes.len() > PREFERRED_NODES_MAX {
                fail_at!(
                    "preferred_nodes",
                    Invalid,
                    "a VM can have at most {PREFERRED_NODES_MAX} preferred nodes"
                );
            }
            match &mut self.spec.failover {
                Some(policy) => policy.preferred_nodes.clone_from(nodes),
                None if nodes.is_empty() => {}
                None => fail_at!(
                    "preferred_nodes",
                    Refused,
                    "{name} has no failover, so it has no preferred nodes: add --failover true"
                ),
            }
        }

        self.change_replica_failover(old, changes)?;

        let is_protected = self.spec.failover.is_some();
        let was_protected = old.failover.is_some();
        if is_protected && (changes.onboot.is_some() || (old.onboot && !was_protected)) {
            self.warnings.push(format!(
                "onboot has no effect while {name} has failover: it starts at boot if it was running"
            ));
        }
        if was_protected && !is_protected && !self.spec.onboot {
            self.warnings
                .push(format!("{name} no longer starts at boot, unless you add --onboot true"));
        }
        Ok(())
    }

    /// Sets the maximum age of the replica. The worker then finds the directory of the lease.
    fn change_replica_failover(&mut self, old: &VmSpec, changes: &VmChanges) -> Result<()> {
        let name = &old.name;
        if let Some(max_age_s) = changes.max_replica_age_s {
            const FIELD: &str = "max_replica_age_s";
            let Some(policy) = &mut self.spec.failover else {
                fail_at!(FIELD, Refused, "{name} has no failover: add --failover true");
            };
            if max_age_s < MAX_REPLICA_AGE_S_MIN {
                fail_at!(
                    FIELD,
                    Invalid,
                    "the maximum age of a replica must be at least {MAX_REPLICA_AGE_S_MIN} s"
                );
            }
            if old.failover.is_some() && policy.replica.is_none() {
                return Err(lease_move_error(name).at(FIELD));
            }
            policy.replica.get_or_insert_default().max_age_s = max_age_s;
        }

        if let Some(storage) = &changes.lease_storage {
            let Some(replica) =
                self.spec.failover.as_mut().and_then(|policy| policy.replica.as_mut())
            else {
                fail_at!(
                    "lease_storage",
                    Refused,
                    "only failover from a replica needs a lease storage: add --failover true and --max-replica-age"
                );
            };
            if old.failover.is_some() && replica.lease_storage != *storage {
                return Err(lease_move_error(name).at("lease_storage"));
            }
            replica.lease_storage.clone_from(storage);
        }
        Ok(())
    }
}
