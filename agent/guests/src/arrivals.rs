//! Keeps the uptime of VMs across live migrations.
//!
//! A VM's start time is that of its QEMU process, and a live migration replaces that process. The
//! source therefore sends the VM's uptime. It applies only to a process that began during the
//! migration, so a later start of the VM counts from zero.

use std::collections::BTreeMap;

use peerage_inventory::{Engine, Guest, Inventory};
use serde::{Deserialize, Serialize};

/// The name of the cache file.
pub(super) const ARRIVALS: &str = "arrivals";

/// The kernel reports the host's boot time in whole seconds, so a process can seem this much older.
const START_TIME_ERROR_MS: u64 = 1_100;

/// The live migration of a VM to this node. The times are Unix milliseconds by this node's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrival {
    /// When the VM was started on an earlier node.
    pub started_ms: u64,
    /// When the migration began.
    pub begun_ms: u64,
    /// When the migration ended.
    pub ended_ms: u64,
}

/// The latest arrival of each VM, by UUID.
pub(super) struct Arrivals(BTreeMap<String, Arrival>);

impl Arrivals {
    pub(super) fn new(saved: Vec<(String, Arrival)>) -> Self {
        Self(saved.into_iter().collect())
    }

    /// Adds an arrival, and drops those of VMs that are gone. Returns the entries to save.
    pub(super) fn insert(
        &mut self,
        uuid: String,
        arrival: Arrival,
        inventory: &Inventory,
    ) -> Vec<(String, Arrival)> {
        self.0.retain(|uuid, _| inventory.position(Engine::Libvirt, uuid).is_some());
        self.0.insert(uuid, arrival);
        self.0.clone().into_iter().collect()
    }

    /// Replaces a VM's start time if its process is the one that has received it.
    pub(super) fn restore_start_time(&self, vm: &mut Guest) {
        let (Some(arrival), Some(process_ms)) = (self.0.get(&vm.id), vm.since_ms) else { return };
        let earliest_ms = arrival.begun_ms.saturating_sub(START_TIME_ERROR_MS);
        if (earliest_ms..=arrival.ended_ms).contains(&process_ms) {
            vm.since_ms = Some(arrival.started_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use peerage_inventory::{Kind, State};

    use super::*;

    #[test]
    fn uptime_carries_over_only_to_the_process_of_the_migration() {
        let arrival = Arrival { started_ms: 5_000, begun_ms: 60_000, ended_ms: 70_000 };
        let arrivals = Arrivals::new(vec![("id".to_owned(), arrival)]);
        for (process_ms, expected_ms) in [(59_500, 5_000), (65_000, 5_000), (71_000, 71_000)] {
            let mut vm = Guest::new(Engine::Libvirt, "id", "web", Kind::Vm, State::Running, "");
            vm.since_ms = Some(process_ms);
            arrivals.restore_start_time(&mut vm);
            assert_eq!(vm.since_ms, Some(expected_ms));
        }
    }
}
