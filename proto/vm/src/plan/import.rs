//! Plans the copy of another hypervisor's VM. Its volumes start empty, and the worker fills them.
//!
//! The source is untrusted, so each volume, bridge and host device comes from the user's options and
//! passes the same checks as for a new VM.

use std::collections::BTreeMap;

use peerage_firewall::Rule;
use peerage_guest::vm::hardware::CacheMode;
use peerage_guest::vm::import::{ImportOptions, NO_NETWORK};
use peerage_guest::vm::{ByteSize, Difference, NicOptions, VmId, printable};

use super::disks::DiskContent;
use super::draft::{Draft, Plan};
use super::host::PlanHost;
use super::passthrough::admit_existing;
use crate::import::firewall::ForeignFirewall;
use crate::import::{ForeignNic, ForeignVm};
use crate::quirks::Quirk;
use crate::spec::{CDROM, CDS_MAX, CdDrive, DISKS_MAX, Disk, HostDevice, NICS_MAX, Nic, VmSpec};
use crate::{Result, fail_at};

const SECTOR_BYTES: u64 = 512;
/// The smallest MTU that Proxmox VE accepts.
const MTU_MIN: u32 = 576;

/// The plan of an import.
#[derive(Debug, Clone)]
pub struct ImportPlan {
    /// The new VM.
    pub plan: Plan,
    /// How it differs from the original.
    pub differences: Vec<Difference>,
    /// The rules of its firewall.
    pub rules: Vec<Rule>,
}

struct Import<'a> {
    draft: Draft<'a>,
    vm: &'a ForeignVm,
    options: &'a ImportOptions,
    differences: Vec<Difference>,
    /// The new name of each device that can boot, by its key.
    boot_names: BTreeMap<&'a str, String>,
    firewall: ForeignFirewall,
}

/// Plans a VM with the UUID `id`.
///
/// # Errors
/// The VM has an obstacle, or the host cannot or may not provide what the options name.
pub fn plan_import(
    host: &dyn PlanHost,
    vm: &ForeignVm,
    id: &VmId,
    options: &ImportOptions,
) -> Result<ImportPlan> {
    if let Some((key, why)) = vm.summary.obstacles.first_key_value() {
        fail_at!("drop", Refused, "{why}; to import the VM all the same, add --drop {key}");
    }
    if options.member.is_none() && !vm.summary.members.is_empty() {
        fail_at!(
            "member",
            Invalid,
            "the OVA has several VMs: choose one of {} with --member",
            vm.summary.members.join(", ")
        );
    }

    let mut draft = Draft::new(host, initial_spec(vm, id, options));
    let mut differences = vm.differences.clone();
    differences.extend(draft.fit_imported_platform(vm)?);
    let mut import = Import {
        draft,
        vm,
        options,
        differences,
        boot_names: BTreeMap::new(),
        firewall: vm.firewall.clone(),
    };
    import.note_new_uuid();
    import.add_disks()?;
    import.add_cds()?;
    for nic in &vm.nics {
        import.add_nic(nic).map_err(|why| why.at("nets"))?;
    }
    import.add_devices().map_err(|why| why.at("devices"))?;
    import.set_boot_order();

    let Import { mut draft, mut differences, firewall, .. } = import;
    let rules = firewall.translate(&mut draft.spec.firewall, &mut differences);
    draft.protect_vnets(&[]);
    draft.place_built_in_devices(None, &Default::default())?;
    Ok(ImportPlan { plan: draft.finish()?, differences, rules })
}

fn initial_spec(vm: &ForeignVm, id: &VmId, options: &ImportOptions) -> VmSpec {
    let cloud_init = match vm.cloud_init.clone() {
        Some(settings) if !vm.is_template => Some(settings.restored(id)),
        settings => settings,
    };
    let name = match &options.name {
        Some(name) => name.to_string(),
        None => vm.summary.name.clone(),
    };
    VmSpec {
        description: vm.notes.clone(),
        startup: vm.startup,
        protection: vm.is_protected,
        template: vm.is_template,
        cloud_init,
        ..VmSpec::new(id.clone(), name, vm.platform.clone())
    }
}

impl<'a> Import<'a> {
    fn note_new_uuid(&mut self) {
        let effect = "the guest sees a new SMBIOS UUID, so Windows may need to be activated again";
        match &self.vm.summary.uuid {
            Some(old) if *old == self.draft.spec.id => {}
            Some(old) => {
                self.draft.spec.platform.renew_generation_id(self.draft.host.random());
                self.differences.push(Difference::minor("uuid", old, effect));
            }
            None => self.differences.push(Difference::visible("uuid", "", effect)),
        }
    }

    fn add_disks(&mut self) -> Result<()> {
        if self.vm.disks.len() > DISKS_MAX.into() {
            fail_at!(
                "drop",
                Refused,
                "a VM can have at most {DISKS_MAX} disks: leave some of {} out with --drop",
                self.vm.disk_keys().join(", ")
            );
        }
        let draft = &mut self.draft;
        for (index, source) in (0..).zip(&self.vm.disks) {
            // The size is rounded only to a sector: a larger disk would no longer end with its second
            // partition table.
            let size = ByteSize(source.size.0.div_ceil(SECTOR_BYTES).saturating_mul(SECTOR_BYTES));
            let storage = self.options.storage.as_deref();
            let chain = draft.add_planned_volume(index, storage, size, DiskContent::Empty)?;
            let mut disk = Disk {
                instance: Some(draft.host.random() as u32),
                bus: source.bus.clone(),
                address: source.address,
                settings: source.settings.clone(),
                ..Disk::new(&draft.spec, index, chain)
            };
            disk.set_port(source.settings.port);
            disk.set_cache(source.settings.cache.unwrap_or(CacheMode::None));
            self.boot_names.insert(&source.key, disk.name());
            draft.spec.disks.push(disk);
        }
        Ok(())
    }

    fn add_cds(&mut self) -> Result<()> {
        let mut sources = self.vm.cds.iter();
        for (index, source) in (0..CDS_MAX).zip(&mut sources) {
            let drive = CdDrive { index, image: None, port: source.port.clone() };
            self.boot_names.insert(&source.key, drive.name());
            self.draft.spec.set_cd_drive(drive);
        }
        for source in sources {
            let effect = format!("a VM can have at most {CDS_MAX} CD drives");
            self.differences.push(Difference::visible(&source.key, "", effect));
        }
        if self.vm.cds.is_empty() {
            self.draft.spec.platform.settings.quirks.insert(Quirk::NoCdDrive);
        }
        self.draft.move_displaced_cds(&[])
    }

    fn add_nic(&mut self, foreign: &'a ForeignNic) -> Result<()> {
        let source = &foreign.source;
        let name = &source.name;
        let Some(mapping) = self.options.mapping_of(source) else {
            let effect = format!(
                "the card was disconnected, so it is left out: --net {name}=NETWORK connects it"
            );
            self.differences.push(Difference::visible(name, &source.network, effect));
            return Ok(());
        };
        if mapping.to == NO_NETWORK {
            let effect = "it is left out, as you have asked";
            self.differences.push(Difference::minor(name, &source.network, effect));
            return Ok(());
        }

        let nic = self.new_nic(foreign)?;
        self.boot_names.insert(name, nic.name());
        self.firewall.add_card(source, nic.index);
        self.connect_nic(nic, foreign, &mapping.to, mapping.tag.or(source.tag))
    }

    /// Returns a card that has its former index, MAC address and PCI address where it can.
    fn new_nic(&mut self, foreign: &ForeignNic) -> Result<Nic> {
        let draft = &self.draft;
        let name = &foreign.source.name;
        let mut indexes = [foreign.number].into_iter().chain(0..NICS_MAX);
        let Some(index) = indexes.find(|index| *index < NICS_MAX && !draft.has_nic(*index)) else {
            fail_at!(
                "nets",
                Refused,
                "a VM can have at most {NICS_MAX} network cards: add --net {name}=none"
            );
        };
        let mac = match &foreign.source.mac {
            Some(mac) if !self.options.new_macs => mac.clone(),
            old => {
                let effect =
                    "the card gets a new MAC address, so the guest may get another IP address";
                let old = old.as_deref().unwrap_or_default();
                self.differences.push(Difference::minor(name, old, effect));
                draft.random_mac()
            }
        };
        let address = foreign.address.or_else(|| draft.unused_pci_address(index));
        let nic = Nic::new(index, draft.spec.platform.os, mac, address);
        Ok(Nic { model: foreign.model.clone(), queues: foreign.queues, ..nic })
    }

    /// Adds a card on `network`, with its former MTU if that fits. The tag 0 stands for none.
    fn connect_nic(
        &mut self,
        nic: Nic,
        foreign: &ForeignNic,
        network: &str,
        tag: Option<u16>,
    ) -> Result<()> {
        let draft = &mut self.draft;
        let name = &foreign.source.name;
        let tag = tag.filter(|tag| *tag != 0);
        if let Some(tag) = tag
            && !draft.host.bridge(network)?.is_vlan_aware
        {
            fail_at!(
                "nets",
                Refused,
                "{name} is in the VLAN {tag}, but {network} is not VLAN-aware: choose a network \
                 that is, or one in that VLAN with --net {name}=NETWORK,tag=0"
            );
        }
        let connection = NicOptions { network: network.to_owned(), tag, ..NicOptions::default() };
        draft.connect_and_add_nic(nic, &connection)?;

        if let Some(mtu) = foreign.mtu
            && let Some(nic) = draft.spec.nics.last_mut()
        {
            // Connecting has given the card the MTU of its new network.
            if nic.mtu.is_some_and(|network_mtu| (MTU_MIN..=network_mtu).contains(&mtu)) {
                nic.mtu = Some(mtu);
            } else {
                let effect = "the card gets the MTU of its new network";
                self.differences.push(Difference::visible(name, format!("mtu={mtu}"), effect));
            }
        }
        Ok(())
    }

    fn add_devices(&mut self) -> Result<()> {
        let former = &self.vm.summary.devices;
        if let Some(key) = self.options.devices.keys().find(|key| !former.contains_key(*key)) {
            fail_at!(
                "devices",
                Invalid,
                "the VM has no host device {}: --dry-run lists those that it has",
                printable(key)
            );
        }
        for source in &self.vm.devices {
            let key = &source.key;
            let Some(name) = self.options.devices.get(key) else {
                let effect = format!(
                    "the guest loses this device of its former host: --device {key}=NAME gives \
                     it one of this node"
                );
                self.differences.push(Difference::visible(key, &former[key], effect));
                continue;
            };
            let device = HostDevice {
                name: name.clone(),
                kind: source.kind,
                address: source.address,
                rombar: source.rombar,
                x_vga: source.x_vga,
            };
            self.draft.warnings.extend(admit_existing(self.draft.host, &device)?);
            self.draft.spec.devices.push(device);
            if self.draft.spec.pci_devices().any(|device| device.name == *name) {
                self.boot_names.insert(key, name.item());
            }
        }
        Ok(())
    }

    fn set_boot_order(&mut self) {
        let spec = &mut self.draft.spec;
        spec.boot =
            self.vm.boot.iter().filter_map(|key| self.boot_names.remove(key.as_str())).collect();
        if spec.boot.is_empty() {
            spec.boot.push(spec.disks.first().map_or(CDROM.to_owned(), Disk::name));
        }
    }
}
