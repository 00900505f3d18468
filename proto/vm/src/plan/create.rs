//! Plans a new VM.

use peerage_guest::vm::{ByteSize, CloudInitOptions, Firmware, OsType, VmId, VmName, VmOptions};

use super::draft::{Draft, EMULATION_WARNING, Plan, PlanHost};
use crate::capabilities::Capabilities;
use crate::spec::{CDROM, Platform, VmSpec};
use crate::{Result, fail};

/// The default CPU models, of which the first usable one is taken. They run on Intel and on AMD, so
/// a VM can move between hosts, and they have the x86-64-v2 level that current guests need.
const DEFAULT_CPUS: [&str; 2] = ["Westmere", "Nehalem"];

/// Plans a VM.
///
/// # Errors
/// An option is invalid, or the host cannot or may not provide it.
pub fn plan_creation(host: &dyn PlanHost, name: &VmName, options: &VmOptions) -> Result<Plan> {
    let spec = VmSpec {
        id: VmId::from_random(host.random()),
        name: name.to_string(),
        title: None,
        description: None,
        platform: default_platform(host, options)?,
        disks: Vec::new(),
        nics: Vec::new(),
        cd: None,
        // An empty disk falls through to the installer, and an installed one does not.
        boot: vec!["disk0".to_owned(), CDROM.to_owned()],
        onboot: options.onboot,
        protection: false,
        template: false,
        cloud_init: None,
    };
    let mut draft = Draft::new(host, spec);
    draft.set_memory(options.memory.unwrap_or(draft.spec.platform.memory))?;
    draft.set_cores(options.cores.unwrap_or(draft.spec.platform.cores))?;
    options.cpu.iter().try_for_each(|cpu| draft.set_cpu(cpu))?;
    if draft.spec.platform.firmware != Firmware::Bios {
        draft.assign_nvram();
    }
    let image = match &options.image {
        Some(image) if image.name().is_iso() => {
            fail!(Invalid, "{image} is a CD image: use it with --iso")
        }
        None if options.linked => {
            fail!(Invalid, "a linked disk needs an image: name one with --image")
        }
        image => image.as_ref().map(|image| host.image(image)).transpose()?,
    };
    let first = options.disks.first().cloned().unwrap_or_default();
    draft.add_disk(&first, image.as_ref(), options.linked)?;
    options.disks.iter().skip(1).try_for_each(|disk| draft.add_disk(disk, None, false))?;
    options.nets.iter().flatten().try_for_each(|nic| draft.add_nic(nic))?;
    options.iso.iter().try_for_each(|iso| draft.insert_cd(iso))?;

    let is_cloud_image = image.is_some() && options.os == OsType::Linux;
    if is_cloud_image || options.cloud_init != CloudInitOptions::default() {
        draft.set_cloud_init(name, &options.cloud_init)?;
        if !is_cloud_image {
            draft.warnings.push(
                "the cloud-init settings have no effect unless the guest or its \
                installer runs cloud-init"
                    .to_owned(),
            );
        }
    }
    draft.warnings.extend((!host.capabilities().kvm).then(|| EMULATION_WARNING.to_owned()));
    draft.finish()
}

pub(super) fn default_cpu(capabilities: &Capabilities) -> String {
    let cpu = DEFAULT_CPUS.into_iter().find(|cpu| capabilities.cpus.iter().any(|it| it == cpu));
    cpu.unwrap_or("qemu64").to_owned()
}

fn default_platform(host: &dyn PlanHost, options: &VmOptions) -> Result<Platform> {
    let capabilities = host.capabilities();
    let limits = host.limits();
    let (gibibytes, cores, firmware, tpm) = match options.os {
        OsType::Linux => (2, 1, Firmware::Bios, false),
        OsType::Windows => (4, 2, Firmware::UefiSecure, true),
    };
    let firmware = options.firmware.unwrap_or(firmware);
    if firmware != Firmware::Bios && !capabilities.uefi {
        fail!(Refused, "this node has no UEFI firmware: install the package ovmf (edk2-ovmf)");
    }
    if tpm && !capabilities.tpm {
        fail!(
            Refused,
            "this node cannot emulate a TPM: install the package swtpm-tools, and restart libvirt"
        );
    }
    Ok(Platform {
        memory: ByteSize::gib(gibibytes).min(limits.memory),
        cores: limits.cores.min(cores),
        cpu: default_cpu(capabilities),
        machine: capabilities.machine.clone(),
        kvm: capabilities.kvm,
        os: options.os,
        firmware,
        nvram: None,
        loader: None,
        nvram_template: None,
        tpm,
    })
}
