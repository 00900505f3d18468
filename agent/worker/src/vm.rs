//! A managed VM: its spec, together with what libvirt and the storages say of it now.
//!
//! The *spec* is peerage's own description of the VM, from which libvirt's *definition* is
//! generated. Root can edit the definition with virsh, so operations first compare the two.

use peerage_guest::vm::{HardwareItem, VmDetails, VmId};
use peerage_vm::domain::Domain;
use peerage_vm::plan::{EMULATION_WARNING, Plan};
use peerage_vm::relocation::Relocation;
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};

use crate::hypervisor::parse_live_domain;
use crate::ownership::local::LocalOwnership;
use crate::passthrough::start::definition_warning;
use crate::records::seed;
use crate::state::migration_journal::find_lock;
use crate::storage::{direct_io, locations, rbd_settings, volumes};
use crate::system::guest_ports::GuestPorts;
use crate::system::selinux;
use crate::worker::Worker;

/// What to do about changes that were made to a definition outside of peerage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExternalEdits {
    Refuse,
    Discard,
}

pub(crate) struct Vm {
    pub(crate) spec: VmSpec,
    /// Its definition, unless someone has removed that with virsh.
    pub(crate) defined: Option<Domain>,
    /// The hardware with which it is running, or `None` if it is stopped.
    pub(crate) live: Option<Domain>,
    pub(crate) has_snapshots: bool,
    /// Whether its next start restores its memory from a file.
    pub(crate) is_saved: bool,
    /// Whether a transaction is in progress or was interrupted. The definition may then differ from
    /// the spec.
    pub(crate) is_unsettled: bool,
}

impl Vm {
    /// Reads a VM's record and its state in libvirt, without taking its lock.
    pub(crate) fn load(worker: &Worker, id: &VmId) -> Result<Self> {
        let record = worker.state.read(id)?;
        let state = worker.hypervisor.state(id)?;
        let defined = match &state {
            Some(state) => Some(Domain::parse(&state.xml)?),
            None => None,
        };

        let Some(record) = record else {
            if let Some(Domain { name, .. }) = &defined {
                fail!(
                    Unmanaged,
                    "peerage does not manage the VM {name}: to take it over, run `peerage guest \
                     adopt {name}` as root on its node"
                );
            }
            fail!(NotFound, "this node has no VM {id}");
        };
        let is_unsettled = record.has_transaction();
        let Some(mut spec) = record.spec else {
            fail!(Busy, "the VM is being created or removed");
        };
        let live = parse_live_domain(state.as_ref())?.map(|live| live.with_card_names_of(&spec));

        // Root may change the following settings with virsh, so the values in libvirt take
        // precedence.
        if let Some(domain) = &defined
            && let Some(state) = &state
        {
            let effective_domain = live.as_ref().unwrap_or(domain);
            spec.platform.pin_firmware(&effective_domain.platform);
            spec.name = domain.vm_name.clone();
            spec.title = domain.title.clone();
            spec.description = domain.description.clone();
            spec.metadata = domain.metadata.clone();
            if spec.failover.is_none() {
                spec.onboot = state.autostart;
            }
        }
        Ok(Self {
            spec,
            defined,
            live,
            has_snapshots: state.as_ref().is_some_and(|state| state.snapshots > 0),
            is_saved: state.is_some_and(|state| state.is_saved),
            is_unsettled,
        })
    }

    /// Returns its name in libvirt, which can differ from its own: see [`crate::records::domain_name`].
    pub(crate) fn domain_name(&self) -> &str {
        self.defined.as_ref().map_or(&self.spec.name, |domain| &domain.name)
    }

    /// Returns the disks that the VM runs with, or will start with.
    pub(crate) fn used_disks(&self) -> impl Iterator<Item = &Disk> {
        self.spec.disks.iter().filter(move |disk| !disk.is_detached || self.has_open(disk))
    }

    /// Returns whether the VM is running with this disk.
    pub(crate) fn has_open(&self, disk: &Disk) -> bool {
        self.live.as_ref().is_some_and(|live| live.uses(disk))
    }

    /// Returns the spec for a snapshot or a backup: with only the used disks, at their current
    /// sizes.
    pub(crate) fn used_spec(&self, worker: &Worker) -> Result<VmSpec> {
        self.check_own_disks()?;
        let mut disks: Vec<Disk> = self.used_disks().cloned().collect();
        for disk in &mut disks {
            disk.chain.size = volumes::observed_size(worker, &disk.chain)?;
        }
        Ok(VmSpec { disks, ..self.spec.clone() })
    }

    pub(crate) fn check_not_migrating(worker: &Worker, id: &VmId) -> Result<()> {
        if find_lock(&worker.state, id)?.is_some() {
            fail!(Busy, "the VM is being migrated: see `peerage guest migration list`");
        }
        Ok(())
    }

    /// Checks that the VM has no saved memory state, and was not changed outside of peerage.
    ///
    /// [`ExternalEdits::Discard`] tolerates such changes, except for an added or replaced disk.
    /// That disk may have the newest data, as after an external snapshot, which the VM would lose.
    pub(crate) fn check_unchanged(&self, on_edits: ExternalEdits) -> Result<()> {
        let name = &self.spec.name;
        if self.is_saved {
            fail!(
                Refused,
                "{name} has a saved memory state, which fits only its current disks and hardware: \
                 start it first"
            );
        }
        self.check_own_disks()?;
        match self.edits()? {
            Some(edits) if on_edits == ExternalEdits::Refuse => fail!(
                NeedsForce,
                "{name} was changed outside of peerage ({edits}): keep that with `peerage guest \
                 adopt {name}`, or discard it with `peerage guest set {name} --force`"
            ),
            _ => Ok(()),
        }
    }

    pub(crate) fn check_no_protection_or_snapshots(&self) -> Result<()> {
        let name = &self.spec.name;
        if self.spec.protection {
            fail!(Refused, "{name} is protected: turn its protection off first");
        }
        if self.has_snapshots {
            fail!(
                Refused,
                "{name} has snapshots: delete them first, with `peerage guest snapshot remove`"
            );
        }
        Ok(())
    }

    /// Checks that the spec has every disk of the definition and of the running VM.
    pub(crate) fn check_own_disks(&self) -> Result<()> {
        // During a transaction, the definition may be that of either spec.
        if self.is_unsettled {
            return Ok(());
        }
        let domains = self.defined.iter().chain(&self.live);
        let mut drives = domains.flat_map(|domain| &domain.disks);
        match drives.find(|drive| self.spec.disk_with_source(&drive.path).is_none()) {
            Some(drive) => fail!(
                Refused,
                "the disk {} of {name} was added or replaced outside of peerage: undo that with \
                 virsh, or run `peerage guest adopt {name}`",
                drive.target,
                name = self.spec.name
            ),
            None => Ok(()),
        }
    }

    /// Returns what users see of the VM. It touches no storage.
    pub(crate) fn details(&self, worker: &Worker) -> Result<VmDetails> {
        let warnings = self.warnings(worker);
        let store_secrets = LocalOwnership::read(&worker.state, &self.spec.id)?.stores_secrets;
        let mut details = spec_details(&self.spec, warnings, self.live.as_ref())?;
        details.pending.extend(seed::pending_change(
            &worker.state,
            &self.spec,
            self.live.as_ref(),
        )?);
        Ok(VmDetails { store_secrets, ..details })
    }

    fn warnings(&self, worker: &Worker) -> Vec<String> {
        let mut warnings = Vec::new();
        if !self.spec.platform.kvm {
            warnings.push(EMULATION_WARNING.to_owned());
        }
        if let Err(error) = self.check_unchanged(ExternalEdits::Refuse) {
            warnings.push(error.message);
        }
        if let Err(error) = Self::check_not_migrating(worker, &self.spec.id) {
            warnings.push(error.message);
        }
        if self.defined.is_none() {
            warnings.push(
                "libvirt no longer has its definition: any change with `peerage guest \
                set` restores it"
                    .to_owned(),
            );
        }

        warnings.extend(self.storage_warnings(worker));
        warnings.extend(rbd_settings::find_former_users(&self.spec));
        warnings.extend(self.network_warnings(worker));
        if let Some(domain) = &self.defined {
            warnings.extend(definition_warning(worker, &self.spec, &domain.devices));
        }
        let system = worker.system.as_ref();
        warnings.extend(selinux::boolean_warnings(system, &self.spec));
        let on_zfs = direct_io::find_on_zfs(system, &system.mount_table(), &self.spec);
        for warning in on_zfs.into_iter().chain(GuestPorts::default().check_vm(system, &self.spec))
        {
            warnings.push(format!("{}: {}", warning.message, warning.remedy));
        }
        warnings.dedup();
        warnings
    }

    fn storage_warnings(&self, worker: &Worker) -> Vec<String> {
        let mut warnings = Vec::new();
        for storage in self.spec.disks.iter().filter_map(|disk| disk.chain.volume.storage()) {
            if worker.context.storages.iter().all(|active| active.id != storage) {
                warnings.push(format!(
                    "the storage {id} is not active on this node: see `peerage storage list`",
                    id = storage
                ));
            }
        }
        for storage in &worker.context.storages {
            let is_used = self
                .spec
                .disks
                .iter()
                .any(|disk| disk.chain.volume.storage() == Some(storage.id.as_str()));
            if is_used
                && let Ok(dir) = locations::root_dir(worker, storage)
                && let Some(file) = Relocation::new(&self.spec, &dir).files.first()
            {
                let id = &storage.id;
                let old = &file.old.dir.root;
                warnings.push(format!(
                    "the storage {id} has moved, but the VM still uses {old}: see `peerage doctor`"
                ));
            }
        }
        warnings
    }

    fn network_warnings(&self, worker: &Worker) -> Vec<String> {
        let mut warnings = Vec::new();
        for nic in self.spec.nics.iter().filter(|nic| !nic.is_libvirt_network) {
            match worker.system.find_bridge(&nic.network) {
                Ok(bridge) if nic.mtu.is_none_or(|mtu| mtu == bridge.mtu) => {}
                Ok(bridge) => warnings.push(format!(
                    "the MTU of {} has changed to {}: set the network of {} again",
                    nic.network,
                    bridge.mtu,
                    nic.name()
                )),
                Err(error) => warnings.push(error.message),
            }
        }
        warnings
    }

    /// Lists, for a message, what was changed in the definition outside of peerage. Returns `None`
    /// if nothing was.
    pub(crate) fn edits(&self) -> Result<Option<String>> {
        // During a transaction, the definition may be that of either spec.
        if self.is_unsettled {
            return Ok(None);
        }
        let Some(domain) = &self.defined else { return Ok(None) };

        // A revert to a snapshot with memory brings its definition back, with its generation ID.
        // So another ID is no edit, but an added or removed one is.
        let mut differences = domain.differences(&self.spec)?;
        differences.retain(|change| {
            let is_replaced = change.current.is_some() && change.next.is_some();
            let is_other_generation_id = change.item == HardwareItem::GenerationId && is_replaced;
            !is_other_generation_id
        });
        let mut items: Vec<String> =
            differences.into_iter().map(|change| change.item.to_string()).collect();
        items.extend(domain.edited_derived_settings(&self.spec)?.into_iter().map(str::to_owned));
        let unsupported_elements = &domain.obstacles;
        items.extend_from_slice(unsupported_elements);
        if items.is_empty() { Ok(None) } else { Ok(Some(items.join(", "))) }
    }
}

/// Describes a VM to users as it would be after a plan is carried out.
pub(crate) fn plan_details(plan: &Plan, live: Option<&Domain>) -> Result<VmDetails> {
    spec_details(&plan.spec, plan.warnings.clone(), live)
}

/// Describes a spec to users. If the VM is running, the differences between `live` and the spec are
/// listed as pending until its next start.
pub(crate) fn spec_details(
    spec: &VmSpec,
    warnings: Vec<String>,
    live: Option<&Domain>,
) -> Result<VmDetails> {
    let pending = match live {
        Some(live) => live.differences(spec)?,
        None => Vec::new(),
    };
    Ok(VmDetails { running: live.is_some(), pending, warnings, ..spec.to_details() })
}
