//! Plans a node drain: which guests to stop, and in which order.

pub(crate) mod moved;

use std::cmp::Reverse;

use super::engine::{Engine, Health, SourceStatus};
use super::guest::{Guest, Kind, ManagerKind, State};
use super::inventory::Inventory;

/// The status word of a libvirt VM that has put itself to sleep. A drain wakes it to shut it down.
pub const ASLEEP: &str = "pmsuspended";

/// The status word of a libvirt VM while it is migrated.
pub const MIGRATING_STATUS: &str = "migrating";

/// The same after its migration was interrupted, until its node can finish or undo it.
pub const IN_DOUBT_STATUS: &str = "migration in doubt";

/// Why a node that takes part in a migration does not count as drained.
pub const UNFINISHED_MIGRATION: &str =
    "a migration has not ended: see `peerage guest migration list`";

impl Guest {
    /// Returns whether a migration of it is running or in doubt.
    pub fn is_migrating(&self) -> bool {
        self.is_manageable() && [MIGRATING_STATUS, IN_DOUBT_STATUS].contains(&self.word.as_str())
    }
}

/// What a drain does with a node's running guests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan<'i> {
    /// The guests to stop, in order.
    pub stops: Vec<&'i Guest>,
    /// The guests left running, each with the reason.
    pub leaves: Vec<(&'i Guest, &'static str)>,
    /// Reasons why the node does not count as drained, such as an engine that does not respond or a
    /// VM that an error has halted.
    pub unseen: Vec<String>,
}

/// Plans the drain of a node. Guests with a Proxmox VE startup order stop last, the highest first.
/// Otherwise containers stop before VMs, and within each kind the most recently started stops
/// first, because a guest usually starts after its dependencies. They are restarted in reverse
/// order.
pub fn plan(inventory: &Inventory) -> Plan<'_> {
    let mut plan = Plan::default();
    for guest in inventory.guests.iter().filter(|guest| !guest.state.is_off()) {
        // Without inspecting the container, it is unknown whether stopping would remove it.
        let is_uninspected =
            matches!(guest.engine, Engine::Docker | Engine::Podman) && guest.since_ms.is_none();
        match reason_to_leave_running(guest) {
            _ if guest.is_migrating() => {
                plan.leaves.push((guest, "it is being migrated"));
                plan.unseen.push(UNFINISHED_MIGRATION.to_owned());
            }
            _ if guest.is_halted_by_error() => {
                plan.leaves.push((guest, "it is halted by an error, so it cannot shut down"));
                plan.unseen.push(format!(
                    "{} is halted ({}), and a reboot would lose its memory: fix the cause and \
                     resume it, or kill it",
                    guest.name, guest.word
                ));
            }
            Some(reason) => plan.leaves.push((guest, reason)),
            None if is_uninspected => {
                plan.unseen.push(format!("{}: a container does not answer", guest.source()))
            }
            None => plan.stops.push(guest),
        }
    }

    for SourceStatus { source, health, why, running, .. } in &inventory.sources {
        let may_hide_guests = match running {
            Some(count) => *count > 0,
            None => !matches!(health, Health::Ok | Health::Absent),
        };
        if may_hide_guests {
            plan.unseen.push(format!("{source} ({}): {why}", health.as_str()));
        }
    }
    plan.unseen.dedup();

    plan.stops.sort_by_key(|guest| {
        let order = guest.pve.and_then(|pve| pve.order).map_or(u64::MAX, u64::from);
        (Reverse(order), guest.kind == Kind::Vm, Reverse(guest.since_ms))
    });
    plan
}

fn reason_to_leave_running(guest: &Guest) -> Option<&'static str> {
    Some(match guest.manager.as_ref().map(|manager| manager.kind) {
        Some(ManagerKind::Swarm) => "Swarm moves it: `docker node update --availability drain`",
        Some(ManagerKind::Kubernetes) => "Kubernetes moves it: `kubectl drain`",
        Some(ManagerKind::Ha) => {
            "Proxmox HA moves it: `ha-manager crm-command node-maintenance enable`"
        }
        _ if guest.engine == Engine::Qemu => {
            "no supported hypervisor or container engine manages it"
        }
        _ if guest.is_transient && guest.unit().is_none() => {
            "stopping it would delete it, so it could not be started again afterwards"
        }
        _ if guest.state == State::Paused && guest.word != ASLEEP => {
            "it is paused, so it cannot shut down"
        }
        _ => return None,
    })
}
