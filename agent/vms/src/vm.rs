//! A managed VM: its spec, together with what libvirt and the storages say of it now.

use peerage_guest::vm::{VmDetails, VmId};
use peerage_vm::domain::Domain;
use peerage_vm::plan::{EMULATION_WARNING, Plan};
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};

use crate::bridges::find_bridge;
use crate::migration_journal::find_lock;
use crate::storage::chain::observed_size;
use crate::worker::Worker;

pub(crate) struct Vm {
    pub(crate) spec: VmSpec,
    /// Its definition, unless someone has removed that with virsh.
    pub(crate) defined: Option<Domain>,
    /// Its state while it runs.
    pub(crate) live: Option<Domain>,
    pub(crate) has_snapshots: bool,
    pub(crate) is_saved: bool,
    pub(crate) is_unsettled: bool,
}

impl Vm {
    pub(crate) fn load(worker: &Worker, id: &VmId) -> Result<Self> {
        let record = worker.state.read(id)?;
        let state = worker.libvirt.state(id)?;
        let defined = state.as_ref().map(|it| Domain::parse(&it.xml)).transpose()?;
        let (mut spec, is_unsettled) = match (
            record.map(|it| (it.spec, it.other.is_some())),
            &defined,
        ) {
            (Some((Some(spec), is_unsettled)), _) => (spec, is_unsettled),
            (Some(_), _) => fail!(Busy, "the VM is being created or removed"),
            (None, Some(Domain { name, .. })) => fail!(
                Unmanaged,
                "peerage does not manage the VM {name}: to take it over, run `peerage guest adopt \
                 {name}` as root on its node"
            ),
            (None, None) => fail!(NotFound, "this node has no VM {id}"),
        };
        let live =
            state.as_ref().and_then(|it| it.live_xml.as_deref()).map(Domain::parse).transpose()?;
        // These changes with virsh are simply taken over.
        if let Some((domain, state)) = defined.clone().zip(state.as_ref()) {
            spec.platform.pin_firmware(&live.as_ref().unwrap_or(&domain).platform);
            (spec.name, spec.title, spec.description) =
                (domain.name, domain.title, domain.description);
            spec.onboot = state.autostart;
        }
        Ok(Self {
            spec,
            defined,
            live,
            has_snapshots: state.as_ref().is_some_and(|it| it.snapshots > 0),
            is_saved: state.is_some_and(|it| it.is_saved),
            is_unsettled,
        })
    }

    /// Returns the disks that it runs with, or will start with.
    pub(crate) fn used_disks(&self) -> impl Iterator<Item = &Disk> {
        let is_open = |disk: &Disk| self.live.iter().any(|it| it.sources.contains(&disk.path()));
        self.spec.disks.iter().filter(move |it| !it.is_detached || is_open(it))
    }

    /// Returns the spec for a snapshot or a backup: with only the used disks, at their current sizes.
    pub(crate) fn used_spec(&self) -> Result<VmSpec> {
        self.check_own_disks()?;
        let mut disks = Vec::from_iter(self.used_disks().cloned());
        for disk in &mut disks {
            disk.chain.size = observed_size(&disk.chain)?;
        }
        Ok(VmSpec { disks, ..self.spec.clone() })
    }

    pub(crate) fn check_not_migrating(worker: &Worker, id: &VmId) -> Result<()> {
        if find_lock(&worker.state, id)?.is_some() {
            fail!(Busy, "the VM is being migrated: see `peerage guest migration list`");
        }
        Ok(())
    }

    /// Checks that the spec still describes the VM. Replaced disks are never discarded, because the
    /// VM would go back to older data, as after an external snapshot.
    pub(crate) fn check_unchanged(&self, discards_edits: bool) -> Result<()> {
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
            Some(edits) if !discards_edits => fail!(
                NeedsForce,
                "{name} was changed outside of peerage ({edits}): keep that with `peerage guest \
                 adopt`, or discard it with `peerage guest set --force`"
            ),
            _ => Ok(()),
        }
    }

    pub(crate) fn check_own_disks(&self) -> Result<()> {
        let mut disks = self
            .defined
            .iter()
            .chain(&self.live)
            .filter(|_| !self.is_unsettled)
            .flat_map(|it| &it.disks);
        match disks.find(|it| self.spec.disk_at(&it.path).is_none()) {
            Some(disk) => fail!(
                Refused,
                "the disk {} of {} was added or replaced outside of peerage: undo that with \
                 virsh, or run `peerage guest adopt`",
                disk.target,
                self.spec.name
            ),
            None => Ok(()),
        }
    }

    /// Returns what users see of the VM. It touches no storage.
    pub(crate) fn details(&self, worker: &Worker) -> Result<VmDetails> {
        let mut warnings =
            Vec::from_iter((!self.spec.platform.kvm).then(|| EMULATION_WARNING.to_owned()));
        warnings.extend(self.check_unchanged(false).err().map(|it| it.message));
        warnings
            .extend(Self::check_not_migrating(worker, &self.spec.id).err().map(|it| it.message));
        if self.defined.is_none() {
            warnings.push(
                "libvirt no longer has its definition: any change with `peerage guest \
                set` restores it"
                    .to_owned(),
            );
        }
        for storage in self.spec.disks.iter().filter_map(|it| it.chain.volume.storage()) {
            if worker.context.storages.iter().all(|it| it.id != storage) {
                warnings.push(format!(
                    "the storage {id} is not active on this node: see `peerage storage list`",
                    id = storage
                ));
            }
        }
        for nic in self.spec.nics.iter().filter(|it| !it.is_libvirt_network) {
            match find_bridge(&nic.network) {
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
        warnings.dedup();
        plan_details(
            &Plan { spec: self.spec.clone(), fills: Vec::new(), warnings },
            self.live.as_ref(),
        )
    }

    /// Returns the items in which the definition differs from the spec.
    pub(crate) fn edits(&self) -> Result<Option<String>> {
        let Some(domain) = self.defined.as_ref().filter(|_| !self.is_unsettled) else {
            return Ok(None);
        };
        let items = domain.differences(&self.spec)?.into_iter().map(|it| it.item);
        let items = Vec::from_iter(items.chain(domain.obstacles.clone()));
        Ok((!items.is_empty()).then(|| items.join(", ")))
    }
}

/// Returns what users see of a plan for a VM, which runs as `live`.
pub(crate) fn plan_details(plan: &Plan, live: Option<&Domain>) -> Result<VmDetails> {
    let pending = live.map(|live| live.differences(&plan.spec)).transpose()?.unwrap_or_default();
    Ok(VmDetails {
        running: live.is_some(),
        pending,
        warnings: plan.warnings.clone(),
        ..plan.spec.to_details()
    })
}
