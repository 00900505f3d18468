//! Runs on the target of a migration: checks the VM that the source node offers, and derives the
//! spec that the VM gets here.
//!
//! The source is not trusted. Every path is derived on the target, and the allowlist applies as it
//! does to a new VM.

mod checklist;
mod cpu;
mod disks;
mod hardware;
mod inputs;
mod snapshots;
mod takeover;

use std::collections::BTreeSet;

use peerage_guest::vm::{CheckKind, MigrationCheck, MigrationChecks};

use self::checklist::Checklist;
use self::disks::place_disks;
use self::hardware::{Hardware, localize_hardware};
pub use self::inputs::{ArrivalHost, Capacity, Offer, SnapshotOffer};
use self::snapshots::check_snapshots;
pub use self::snapshots::localize_snapshot;
pub use self::takeover::plan_takeover;
use crate::format::NEWEST_FORMAT;
use crate::spec::{Disk, VmSpec};

/// What a VM becomes on the target. It is valid only if no check has failed.
#[derive(Debug, Clone)]
pub struct Arrival {
    /// The results of the target's checks.
    pub checks: MigrationChecks,
    /// The spec for the VM's next start, with the target's paths.
    pub spec: VmSpec,
    /// The hardware of the QEMU that receives the VM's memory, or `None` if the VM is stopped.
    pub running: Option<VmSpec>,
    /// The indexes of the disks that must be copied. The others are on shared storages.
    pub copied: BTreeSet<u8>,
}

/// Checks an offer, and derives the spec that the VM gets on the target.
pub fn plan_arrival(host: &dyn ArrivalHost, offer: &Offer) -> Arrival {
    let mut checks = Checklist::default();
    checks.push(check_versions(host, offer));

    let mut spec = offer.spec.clone();
    let copied = place_disks(host, offer, &mut spec.disks, &mut checks);

    // `localize_hardware` checks a spec, and replaces the source's paths in it with the target's.
    // A running VM has two specs that must fit: one for now, and one for its next start.
    let running = match &offer.running {
        Some(offered) => {
            localize_hardware(host, offer, &mut spec, Hardware::AtNextStart, &mut checks);
            let mut running = running_spec(offered, &spec);
            localize_hardware(host, offer, &mut running, Hardware::OnArrival, &mut checks);
            Some(running)
        }
        None => {
            localize_hardware(host, offer, &mut spec, Hardware::OnArrival, &mut checks);
            None
        }
    };

    check_snapshots(host, offer, &spec, &mut checks);

    let checks =
        MigrationChecks { checks: checks.into_vec(), free_memory: Some(host.free_memory()) };
    Arrival { checks, spec, running, copied }
}

/// Returns the `offered` running hardware with the identity and the volumes of the `checked` spec.
/// The disks that the running VM does not have open are detached.
fn running_spec(offered: &VmSpec, checked: &VmSpec) -> VmSpec {
    let mut disks = checked.disks.clone();
    for disk in &mut disks {
        *disk = match offered.attached_disks().find(|running| running.index == disk.index) {
            Some(running) => Disk {
                bus: running.bus.clone(),
                address: running.address,
                settings: running.settings.clone(),
                is_detached: false,
                ..disk.clone()
            },
            None => Disk { is_detached: true, ..disk.clone() },
        };
    }
    VmSpec { id: checked.id.clone(), name: checked.name.clone(), disks, ..offered.clone() }
}

fn check_versions(host: &dyn ArrivalHost, offer: &Offer) -> MigrationCheck {
    if offer.format > NEWEST_FORMAT {
        return CheckKind::Versions
            .failed("the VM's record is from a newer version of peerage: upgrade this node");
    }

    let source_version = offer.qemu_version;
    let target_version = host.qemu_version();
    // The division drops the micro version.
    let is_older = target_version / 1000 < source_version / 1000;

    let source = format_version(source_version);
    let target = format_version(target_version);
    if offer.is_live() && is_older {
        CheckKind::Versions.warning(format!(
            "the target has QEMU {target}, which is older than {source}: if it rejects the \
             VM's state, the VM stays where it is"
        ))
    } else {
        CheckKind::Versions.ok(format!("the source has QEMU {source}, and the target has {target}"))
    }
}

/// Formats an [`Offer::qemu_version`].
fn format_version(version: u64) -> String {
    format!("{}.{}.{}", version / 1_000_000, version / 1000 % 1000, version % 1000)
}
