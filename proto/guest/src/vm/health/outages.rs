//! Tracks the VMs that should run and do not.
//!
//! libvirt forgets why a domain is off when its daemon exits, which an idle one does after two
//! minutes. The agent therefore stores this state, which is valid until the host boots again.

use std::collections::{BTreeMap, BTreeSet};

use peerage_inventory::{Guest, State};
use serde::{Deserialize, Serialize};

use super::observations::{HostObservation, StartProgress};
use crate::vm::names::VmId;

/// Why a VM is off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outage {
    /// It has `onboot`, and has not run since the host booted.
    NotStarted,
    /// The same, but another VM may have taken its place, so only a user starts it.
    Superseded,
    /// Its QEMU has ended unexpectedly.
    Crashed,
    /// A user wants it to stay off.
    Acknowledged,
}

/// The outages since the host booted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outages {
    boot_id: String,
    vms: BTreeMap<VmId, Outage>,
    /// The containers of the last observation. After a boot, their engine lists them later than libvirt.
    #[serde(default)]
    containers: BTreeSet<VmId>,
}

impl Outages {
    /// Continues from the `saved` state, with a current listing of the VMs.
    ///
    /// Without a saved state, as after an upgrade, any VM may have been stopped on purpose.
    pub fn resume(saved: Option<Self>, boot_id: &str, guests: &BTreeMap<VmId, Guest>) -> Self {
        let boot_id = boot_id.to_owned();
        let mut outages = match saved {
            Some(saved) if saved.boot_id == boot_id => saved,
            Some(Self { containers, .. }) => {
                let ids = guests.keys().chain(&containers);
                let vms = ids.map(|id| (id.clone(), Outage::NotStarted)).collect();
                Self { boot_id, vms, containers }
            }
            None => Self { boot_id, vms: BTreeMap::new(), containers: BTreeSet::new() },
        };
        outages.observe_guests(guests);
        outages
    }

    /// Applies a current listing of the guests. It lacks the containers while their engine starts.
    pub fn observe_guests(&mut self, guests: &BTreeMap<VmId, Guest>) {
        self.vms.retain(|id, outage| {
            let Some(guest) = guests.get(id) else { return is_listed_late(id) };
            // A start that fails passes through `Starting`.
            let is_up = matches!(guest.state, State::Running | State::Paused | State::Stopping);
            let starts_at_boot = guest.manager.is_some();
            match outage {
                Outage::NotStarted | Outage::Superseded => !is_up && starts_at_boot,
                Outage::Crashed => !is_up,
                Outage::Acknowledged => guest.state == State::Crashed,
            }
        });
        for (id, guest) in guests {
            if guest.state == State::Crashed && !guest.is_migrating() {
                self.vms.entry(id.clone()).or_insert(Outage::Crashed);
            }
        }
    }

    /// Stops waiting for the start of VMs that have run unseen, or that peerage does not manage.
    pub fn observe_host(&mut self, host: &HostObservation) {
        self.vms.retain(|id, outage| match outage {
            Outage::NotStarted | Outage::Superseded => {
                host.vms.get(id).is_some_and(|vm| vm.start != StartProgress::Started)
            }
            Outage::Crashed | Outage::Acknowledged => {
                !is_listed_late(id) || host.vms.contains_key(id)
            }
        });
        self.containers = host.vms.keys().filter(|id| is_listed_late(id)).cloned().collect();
    }

    /// Returns whether the host had containers when it was last observed.
    pub fn has_containers(&self) -> bool {
        !self.containers.is_empty()
    }

    /// Notes that the engine lists no container any more.
    pub fn forget_containers(&mut self) {
        self.containers.clear();
        self.vms.retain(|id, _| !is_listed_late(id));
    }

    /// Notes that a user wants a VM to be off.
    pub fn acknowledge(&mut self, id: &VmId) {
        if let Some(outage) = self.vms.get_mut(id) {
            *outage = Outage::Acknowledged;
        }
    }

    /// Notes that a VM has a duplicate, or a restored copy that runs.
    pub fn supersede(&mut self, id: &VmId) {
        if let Some(outage @ Outage::NotStarted) = self.vms.get_mut(id) {
            *outage = Outage::Superseded;
        }
    }

    /// Returns the outage of a VM.
    pub fn of(&self, id: &VmId) -> Option<Outage> {
        self.vms.get(id).copied()
    }

    /// Returns the VMs whose start at boot is outstanding, and is to be repeated.
    pub fn not_started(&self) -> impl Iterator<Item = &VmId> {
        let ids = self.vms.keys().filter(|id| id.capabilities().retries_start_at_boot);
        ids.filter(|id| self.of(id) == Some(Outage::NotStarted))
    }
}

/// Returns whether a listing can lack the guest only because its engine is still starting.
fn is_listed_late(id: &VmId) -> bool {
    id.capabilities().is_listed_late
}
