//! The target's checks of a VM that is offered to it, and the spec that the VM gets there.
//!
//! The source is not trusted. Every path is derived on the target, and the allowlist applies as it
//! does to a new VM.

mod disks;
mod hardware;
mod inputs;

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::{CheckKind, MigrationCheck, MigrationChecks};

use self::hardware::Hardware;
pub use self::inputs::{ArrivalHost, Capacity, Offer};
use crate::Result;
use crate::spec::VmSpec;

/// What a VM becomes on the target. It is valid only if no check has failed.
#[derive(Debug, Clone)]
pub struct Arrival {
    /// The checks.
    pub checks: MigrationChecks,
    /// The spec.
    pub spec: VmSpec,
    /// The hardware of the QEMU that receives its memory.
    pub running: Option<VmSpec>,
    /// The indexes of the disks that are copied. The others are on shared storages.
    pub copied: BTreeSet<u8>,
}

/// Checks an offer, and derives the spec that the VM gets on the target.
pub fn plan_arrival(host: &dyn ArrivalHost, offer: &Offer) -> Arrival {
    let mut planner = Planner {
        host,
        offer,
        checks: Vec::new(),
        copied: BTreeSet::new(),
        needed: BTreeMap::new(),
    };
    let mut spec = offer.spec.clone();
    planner.check_versions();
    let placement = planner.place_disks(&mut spec.disks);
    planner.record_failure(CheckKind::Storage, placement);

    let running = match &offer.running {
        Some(offered) => {
            planner.localize(&mut spec, Hardware::AtNextStart);
            let mut running = running_spec(offered, &spec);
            planner.localize(&mut running, Hardware::OnArrival);
            Some(running)
        }
        None => {
            planner.localize(&mut spec, Hardware::OnArrival);
            None
        }
    };

    let checks = MigrationChecks { checks: planner.checks, free_memory: Some(host.free_memory()) };
    Arrival { checks, spec, running, copied: planner.copied }
}

/// Returns the `offered` running hardware with the identity and the disks of the `checked` spec.
/// The disks that the running VM does not have open are detached.
fn running_spec(offered: &VmSpec, checked: &VmSpec) -> VmSpec {
    let mut disks = checked.disks.clone();
    for disk in &mut disks {
        disk.is_detached = !has_attached_disk(offered, disk.index);
    }
    VmSpec { id: checked.id.clone(), name: checked.name.clone(), disks, ..offered.clone() }
}

fn has_attached_disk(spec: &VmSpec, index: u8) -> bool {
    spec.attached_disks().any(|disk| disk.index == index)
}

/// Formats an [`Offer::qemu_version`].
fn format_version(version: u64) -> String {
    format!("{}.{}.{}", version / 1_000_000, version / 1000 % 1000, version % 1000)
}

/// Collects the results of the checks. A check pushes its successes and warnings itself. Most
/// checks return their failure, which the caller records.
struct Planner<'a> {
    host: &'a dyn ArrivalHost,
    offer: &'a Offer,
    checks: Vec<MigrationCheck>,
    copied: BTreeSet<u8>,
    /// The bytes that the copies take so far, by storage.
    needed: BTreeMap<String, u64>,
}

impl Planner<'_> {
    /// Adds a result once, although both specs of a running VM are checked.
    fn push(&mut self, check: MigrationCheck) {
        if !self.checks.contains(&check) {
            self.checks.push(check);
        }
    }

    fn record_failure(&mut self, kind: CheckKind, result: Result<()>) {
        if let Err(why) = result {
            self.push(kind.failed_with(&why));
        }
    }

    fn is_live(&self) -> bool {
        self.offer.running.is_some()
    }

    fn check_versions(&mut self) {
        let source_version = self.offer.qemu_version;
        let target_version = self.host.qemu_version();
        // The division drops the micro version.
        let is_older = target_version / 1000 < source_version / 1000;

        let source = format_version(source_version);
        let target = format_version(target_version);
        let check = if self.is_live() && is_older {
            CheckKind::Versions.warning(format!(
                "the target has QEMU {target}, which is older than {source}: if it rejects the \
                 VM's state, the VM stays where it is"
            ))
        } else {
            CheckKind::Versions
                .ok(format!("the source has QEMU {source}, and the target has {target}"))
        };
        self.push(check);
    }
}
