//! Plans changes to a VM.

use peerage_guest::vm::{ByteSize, DiskGrowth, VmChanges};

use super::draft::{Draft, Plan, PlanHost};
use crate::domain::Domain;
use crate::spec::{CDROM, Disk, Nic, VmSpec};
use crate::{Result, fail};

/// Plans changes. `live` is the state of the VM if it runs.
///
/// # Errors
/// A change is invalid, would lose data, or the host cannot or may not provide it.
pub fn plan_change(
    host: &dyn PlanHost,
    spec: &VmSpec,
    live: Option<&Domain>,
    changes: &VmChanges,
) -> Result<Plan> {
    let mut draft = Draft::new(host, spec.clone());
    changes.memory.into_iter().try_for_each(|memory| draft.set_memory(memory))?;
    changes.cores.into_iter().try_for_each(|cores| draft.set_cores(cores))?;
    changes.cpu.iter().try_for_each(|cpu| draft.set_cpu(cpu))?;
    change_disks(&mut draft, spec, live, changes)?;
    change_nics(&mut draft, changes)?;
    match (&changes.iso, changes.eject) {
        (Some(_), true) => fail!(Invalid, "a change cannot both insert and eject a CD"),
        (Some(iso), false) => draft.insert_cd(iso)?,
        (None, true) => draft.spec.cd = None,
        (None, false) => {}
    }
    change_boot_order(&mut draft, spec, changes.boot.as_deref())?;

    let next = &mut draft.spec;
    next.protection = changes.protection.unwrap_or(spec.protection);
    next.template = changes.template.unwrap_or(spec.template);
    next.onboot = changes.onboot.unwrap_or(spec.onboot && !next.template);
    if next.template && next.onboot {
        fail!(Refused, "a template cannot start, so it cannot start at boot");
    }
    if next.template && live.is_some() {
        fail!(Refused, "{} is running: stop it before you make it a template", spec.name);
    }
    draft.finish()
}

fn change_disks(
    draft: &mut Draft<'_>,
    old: &VmSpec,
    live: Option<&Domain>,
    changes: &VmChanges,
) -> Result<()> {
    let name = &old.name;
    if old.template && !(changes.grow_disks.is_empty() && changes.remove_disks.is_empty()) {
        fail!(
            Refused,
            "{name} is a template, whose disks cannot change: change a clone, or convert it to a \
             VM first"
        );
    }
    if old.protection && !changes.remove_disks.is_empty() {
        fail!(Refused, "{name} is protected: turn its protection off first");
    }
    let find = |wanted: &str| position(old.disks.iter().map(Disk::name), wanted);
    for DiskGrowth { disk, size, relative } in &changes.grow_disks {
        let at = find(disk)?;
        let current = draft.spec.disks[at].chain.size;
        let size = ByteSize(size.0.saturating_add(if *relative { current.0 } else { 0 })).aligned();
        if size < current {
            fail!(
                Refused,
                "{disk} has {current}, and shrinking it to {size} would destroy data: give a \
                 larger size, or one that starts with +"
            );
        }
        draft.check_disk_size(size)?;
        draft.spec.disks[at].chain.size = size;
    }
    for disk in &changes.attach_disks {
        if changes.remove_disks.contains(disk) {
            fail!(Invalid, "a change cannot both attach and remove {disk}");
        }
        draft.spec.disks[find(disk)?].is_detached = false;
    }
    // Before the removals, so that a new volume never gets the name of one that still exists.
    changes.add_disks.iter().try_for_each(|disk| draft.add_disk(disk, None, false))?;
    for disk in &changes.remove_disks {
        let removed = &old.disks[find(disk)?];
        draft.spec.disks.retain(|it| it.index != removed.index);
        if live.is_some_and(|live| live.sources.contains(&removed.path())) {
            draft.spec.disks.push(Disk { is_detached: true, ..removed.clone() });
            draft.warnings.push(format!(
                "{disk} is in use, so it is detached and keeps its data: \
                to delete it, stop the VM and remove it again"
            ));
        }
    }
    Ok(())
}

fn change_nics(draft: &mut Draft<'_>, changes: &VmChanges) -> Result<()> {
    let take = |nics: &mut Vec<Nic>, wanted| {
        position(nics.iter().map(Nic::name), wanted).map(|at| nics.remove(at))
    };
    let macs = Vec::from_iter(draft.spec.nics.iter().map(|it| it.mac.clone()));
    for change in &changes.set_nets {
        let nic = take(&mut draft.spec.nics, change.net.as_str())?;
        draft.connect_nic(nic, &change.to)?;
    }
    for net in &changes.remove_nets {
        take(&mut draft.spec.nics, net)?;
    }
    changes.add_nets.iter().try_for_each(|nic| draft.add_nic(nic))?;
    if draft.spec.cloud_init.is_some() && draft.spec.nics.iter().any(|it| !macs.contains(&it.mac)) {
        draft.warnings.push(
            "cloud-init sets up network cards only at the first boot: after that, \
            configure a new card or MAC address inside the guest"
                .to_owned(),
        );
    }
    Ok(())
}

fn change_boot_order(draft: &mut Draft<'_>, old: &VmSpec, wanted: Option<&[String]>) -> Result<()> {
    let spec = &mut draft.spec;
    let disks = Vec::from_iter(spec.attached_disks().map(Disk::name));
    let devices =
        [disks.clone(), vec![CDROM.to_owned()], spec.nics.iter().map(Nic::name).collect()].concat();
    let Some(wanted) = wanted else {
        spec.boot.retain(|device| devices.contains(device));
        let has_other_disks = !old.attached_disks().map(Disk::name).eq(disks.iter().cloned());
        if has_other_disks && !spec.boot.iter().any(|device| disks.contains(device)) {
            spec.boot.splice(..0, disks.first().cloned());
        }
        if spec.boot.is_empty() {
            spec.boot.push(CDROM.to_owned());
        }
        return Ok(());
    };
    wanted.iter().try_for_each(|device| position(devices.iter().cloned(), device).map(drop))?;
    if wanted.is_empty() || (1..wanted.len()).any(|at| wanted[..at].contains(&wanted[at])) {
        fail!(Invalid, "the boot order must name at least one device, and each only once");
    }
    spec.boot = wanted.to_vec();
    Ok(())
}

fn position(names: impl Iterator<Item = String>, wanted: &str) -> Result<usize> {
    let names = Vec::from_iter(names);
    match names.iter().position(|name| name == wanted) {
        Some(at) => Ok(at),
        None if names.is_empty() => {
            fail!(NotFound, "the VM has no device {wanted:?}, and none of that kind")
        }
        None => {
            fail!(NotFound, "the VM has no device {wanted:?}: choose from {}", names.join(", "))
        }
    }
}
