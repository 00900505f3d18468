//! Brings the container of a dead host back from this host's replica, as a restore would from a backup.

use peerage_guest::vm::passthrough::DeviceName;
use peerage_guest::vm::{TakeoverOptions, VmDetails, VmId};
use peerage_vm::container::{ContainerHost as _, Plan, find_device, plan_arrival};
use peerage_vm::{Result, fail};

use super::replica::{REPLICA_LOCK_TIMEOUT, no_replica_error};
use crate::container::Containers;
use crate::error::OrLog as _;
use crate::firewall;
use crate::new_guest::FinalState;
use crate::replica::container::{ContainerPoint, ContainerReplica, ContainerReplicaRecord};
use crate::worker::Worker;

pub(crate) fn promote(worker: &Worker, id: &VmId, options: &TakeoverOptions) -> Result<VmDetails> {
    let containers = Containers::new(worker)?;
    if worker.context.is_dry_run {
        let record = ContainerReplicaRecord::read(&worker.state, id)?.unwrap_or_default();
        let plan = make_plan(&containers, &record, options)?;
        containers.check_room(&plan.spec)?;
        return containers.plan_details(&plan);
    }

    let mut replica = ContainerReplica::lock(worker, id, REPLICA_LOCK_TIMEOUT)?;
    let plan = make_plan(&containers, &replica.record, options)?;
    let final_state = FinalState::started_if(options.start && !plan.spec.template);
    let details = containers.build(plan, final_state, |spec| {
        let root = containers.stage_empty(spec)?;
        replica.unpack_into(&root)?;
        Ok(root)
    })?;
    // The agent also deletes the replica of a container that is on its node.
    replica.discard().or_log("cannot delete the rest of the replica");
    Ok(details)
}

fn make_plan(
    containers: &Containers<'_>,
    record: &ContainerReplicaRecord,
    options: &TakeoverOptions,
) -> Result<Plan> {
    let Some(ContainerPoint { spec, summary, .. }) = &record.point else {
        return Err(no_replica_error());
    };
    containers.check_no_diverged_copy(&spec.id)?;
    let mut spec = spec.clone();
    if let Some(name) = &options.name {
        spec.name = name.to_string();
    }

    let mut missing = Vec::new();
    let mut is_usable = |check: Result<()>| check.map_err(|why| missing.push(why)).is_ok();
    spec.nesting = spec.nesting && is_usable(containers.check_nesting());
    spec.cards.retain(|card| is_usable(containers.bridge(&card.network).map(drop)));
    spec.mounts.retain(|mount| is_usable(check_directory(containers, &mount.source)));
    spec.devices.retain(|device| is_usable(check_device(containers, &device.name)));
    if let Some(why) = missing.first().filter(|_| !options.skip_missing) {
        fail!(Refused, "{why}; --skip-missing recovers the container without that");
    }

    let mut plan = plan_arrival(containers, &spec, Some(&record.storage))?;
    plan.spec.firewall =
        firewall::latest_switches(&containers.worker.state, &spec.id, spec.firewall)?;
    plan.warnings.extend(missing.iter().map(|why| format!("this is left out: {why}")));
    let snapshot_count = 0;
    containers.fit_disk(&mut plan, summary.used_bytes, snapshot_count)?;
    Ok(plan)
}

fn check_directory(containers: &Containers<'_>, path: &str) -> Result<()> {
    if !containers.may_pass_directories() {
        fail!(Refused, "a directory of the host needs the privilege guest.passthrough on the node");
    }
    containers.check_directory(path)
}

fn check_device(containers: &Containers<'_>, name: &DeviceName) -> Result<()> {
    if !containers.may_pass_directories() {
        fail!(Refused, "a device of the host needs the privilege guest.passthrough on the node");
    }
    find_device(&containers.worker.policy.devices, name).map(drop)
}
