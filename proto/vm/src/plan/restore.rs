//! Plans the VM that a backup becomes.
//!
//! Whoever can write to the storage can forge a backup's spec, so every path is derived again and the
//! allowlist applies. Hardware that this host lacks is replaced, since the host may be the only one
//! that is left.

use std::collections::BTreeMap;

use peerage_guest::vm::{Firmware, NicOptions, RestoreOptions, VmId, VmName};

use super::create::default_cpu;
use super::draft::{DISKS_MAX, Draft, NICS_MAX, Plan, PlanHost};
use crate::paths::{is_firmware_path, is_plain_path};
use crate::spec::{Chain, Disk, Nic, VmSpec};
use crate::{Result, fail};

/// A backup, as far as the plan needs it.
pub struct RestoreSource<'a> {
    /// The spec in its manifest.
    pub spec: &'a VmSpec,
    /// The files of each disk, by index.
    pub chains: &'a BTreeMap<u8, Chain>,
    /// Returns whether the host has a file.
    pub has_file: &'a dyn Fn(&str) -> bool,
}

/// Plans a new VM, or the replacement of `current`.
///
/// # Errors
/// The backup is invalid, or the host cannot or may not provide what it needs.
pub fn plan_restore(
    host: &dyn PlanHost,
    source: &RestoreSource<'_>,
    current: Option<&VmSpec>,
    options: &RestoreOptions,
) -> Result<Plan> {
    let saved = source.spec;
    check_devices(source)?;
    let identity = match current {
        Some(_) if options.name.is_some() => {
            fail!(Invalid, "a VM that is restored in place keeps its name")
        }
        Some(current) => current.clone(),
        None => new_identity(host, saved, options)?,
    };
    let platform = saved.platform.clone();
    let boot = saved.boot.clone();
    let mut draft = Draft::new(
        host,
        VmSpec { platform, boot, disks: Vec::new(), nics: Vec::new(), ..identity },
    );
    fit_platform(&mut draft)?;
    fit_firmware(&mut draft, source, current)?;
    for disk in &saved.disks {
        let from = &source.chains[&disk.index];
        let own = current.iter().flat_map(|it| &it.disks);
        let mut places = own.filter(|it| is_same_disk(it, disk)).chain([disk]);
        let storage =
            options.storage.as_deref().or(places.find_map(|it| it.chain.volume.storage()));
        let chain = draft.new_chain(disk.index, storage, from.size, Some(from), false);
        let chain = chain.map_err(|why| match storage.is_some() && options.storage.is_none() {
            true => why
                .kind
                .error(format_args!("{why}; --storage restores the disks to another storage")),
            false => why,
        })?;
        draft.spec.disks.push(Disk { chain, ..disk.clone() });
    }
    let mut others = Vec::from_iter(current.iter().flat_map(|it| &it.disks));
    others.retain(|own| !saved.disks.iter().any(|it| is_same_disk(it, own)));
    // Those that can keep their names come first.
    others.sort_by_key(|it| source.chains.contains_key(&it.index));
    for disk in others {
        let old = disk.name();
        let new = draft.keep_detached(disk)?;
        draft.warnings.push(match old == new {
            true => format!("{old} is not in the backup, so it is detached and keeps its data"),
            false => format!("{old} is not the disk of that name in the backup, so it is detached as {new} and keeps its data"),
        });
    }
    for nic in saved.nics.iter().filter(|_| options.network.as_deref() != Some("none")) {
        connect_nic(&mut draft, nic, current, options)?;
    }
    let nics = Vec::from_iter(draft.spec.nics.iter().map(Nic::name));
    draft.spec.boot.retain(|it| !it.starts_with("net") || nics.contains(it));
    if current.is_none() && !nics.is_empty() {
        draft.warnings.push(
            "the VM has new MAC addresses, but the host name and fixed IP addresses of its original: do not run both on one network".to_owned(),
        );
    }
    if draft.spec.template && options.start {
        fail!(
            Invalid,
            "{} is a template, which cannot start: clone it with `peerage guest clone`",
            draft.spec.name
        );
    }
    draft.finish()
}

fn is_same_disk(a: &Disk, b: &Disk) -> bool {
    (a.index, a.instance) == (b.index, b.instance)
}

fn check_devices(RestoreSource { spec, chains, .. }: &RestoreSource<'_>) -> Result<()> {
    let is_valid = spec.disks.iter().map(|it| &it.index).eq(chains.keys())
        && spec.disks.iter().all(|it| {
            it.index < DISKS_MAX && ["virtio", "sata", "scsi"].contains(&it.bus.as_str())
        })
        && spec.nics.is_sorted_by(|a, b| a.index < b.index)
        && spec.nics.iter().all(|it| it.index < NICS_MAX && is_plain_path(&it.model));
    if !is_valid {
        fail!(Refused, "the backup has devices that peerage does not support");
    }
    Ok(())
}

fn new_identity(host: &dyn PlanHost, saved: &VmSpec, options: &RestoreOptions) -> Result<VmSpec> {
    let name = options.name.clone().map_or_else(|| saved.name.parse::<VmName>(), Ok);
    Ok(VmSpec {
        id: VmId::from_random(host.random()),
        name: name.or_else(|why| fail!(Invalid, "{why}"))?.to_string(),
        cd: None,
        onboot: false,
        protection: false,
        // The clones of a template still have their first boot ahead.
        cloud_init: saved
            .cloud_init
            .clone()
            .map(|it| if saved.template { it } else { it.restored() }),
        ..saved.clone()
    })
}

fn fit_platform(draft: &mut Draft<'_>) -> Result<()> {
    let capabilities = draft.host.capabilities();
    let limits = draft.host.limits();
    let saved = draft.spec.platform.clone();
    if saved.tpm && !capabilities.tpm {
        fail!(
            Refused,
            "this node cannot emulate a TPM: install the package swtpm-tools, and restart libvirt"
        );
    }
    draft.set_memory(saved.memory.min(limits.memory))?;
    draft.set_cores(saved.cores.min(limits.cores))?;
    let platform = &mut draft.spec.platform;
    platform.kvm &= capabilities.kvm;
    if saved.cpu != "host-model" && !capabilities.cpus.contains(&saved.cpu) {
        platform.cpu = default_cpu(capabilities);
    }
    if !capabilities.machines.contains(&saved.machine) {
        // The addresses of the devices fit only their own chipset.
        if !saved.machine.contains("q35") {
            fail!(
                Refused,
                "the target's QEMU does not have the machine type {machine}: upgrade it",
                machine = saved.machine
            );
        }
        platform.machine.clone_from(&capabilities.machine);
    }
    let items = [
        ("memory", saved.memory.aligned().to_string(), platform.memory.to_string()),
        ("cores", saved.cores.to_string(), platform.cores.to_string()),
        ("kvm", saved.kvm.to_string(), platform.kvm.to_string()),
        ("cpu", saved.cpu, platform.cpu.clone()),
        ("machine", saved.machine, platform.machine.clone()),
    ];
    draft.warnings.extend(items.into_iter().filter(|it| it.1 != it.2).map(|(item, old, new)| {
        format!("this node cannot provide the backup's {item}={old}, so the VM gets {new}")
    }));
    Ok(())
}

/// Keeps the firmware if the host has it. Without a loader, the plan does not take the UEFI variables.
fn fit_firmware(
    draft: &mut Draft<'_>,
    source: &RestoreSource<'_>,
    current: Option<&VmSpec>,
) -> Result<()> {
    let platform = &mut draft.spec.platform;
    let is_uefi = platform.firmware != Firmware::Bios;
    if is_uefi && !draft.host.capabilities().uefi {
        fail!(Refused, "this node has no UEFI firmware: install the package ovmf (edk2-ovmf)");
    }
    let mut paths = platform.loader.iter().map(|it| &it.path).chain(&platform.nvram_template);
    let mut formats = platform.loader.iter().chain(&platform.nvram).flat_map(|it| &it.format);
    let is_usable = paths.all(|it| is_firmware_path(it) && (source.has_file)(it))
        && formats.all(|it| ["raw", "qcow2"].contains(&it.as_str()));
    if !(is_uefi && is_usable) {
        (platform.loader, platform.nvram, platform.nvram_template) = (None, None, None);
    }
    if is_uefi && !is_usable {
        draft.warnings.push("this node lacks the firmware build of the backup, so the UEFI variables are reset: you may have to add the boot entry again".to_owned());
    }
    if is_uefi {
        draft.assign_nvram();
    }
    let own = current.and_then(|it| it.platform.nvram.as_ref());
    if let Some((nvram, own)) = draft.spec.platform.nvram.as_mut().zip(own) {
        nvram.path.clone_from(&own.path);
    }
    Ok(())
}

fn connect_nic(
    draft: &mut Draft<'_>,
    nic: &Nic,
    current: Option<&VmSpec>,
    options: &RestoreOptions,
) -> Result<()> {
    // An adopted VM may be on a network that no new card could get.
    if options.network.is_none() && current.is_some_and(|it| it.nics.contains(nic)) {
        draft.spec.nics.push(nic.clone());
        return Ok(());
    }
    let mac = current.is_none().then(|| draft.new_mac());
    if let Some(tag) = nic.tag.filter(|_| options.network.is_some()) {
        draft.warnings.push(format!(
            "{} loses its VLAN tag {tag}: `peerage guest set` can set one",
            nic.name()
        ));
    }
    match options.network.clone() {
        Some(network) => draft.connect_nic(nic.clone(), &NicOptions { network, tag: None, mac }),
        None => draft
            .connect_nic(
                nic.clone(),
                &NicOptions { network: nic.network.clone(), tag: nic.tag, mac },
            )
            .map_err(|why| {
                why.kind.error(format_args!(
                    "{why}; --net connects the VM to another network, or to none"
                ))
            }),
    }
}
