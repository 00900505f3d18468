//! Gives a running VM the disks and network cards that a change has added, removed or reconnected.
//!
//! The change stores an *intent* that names the devices before its transaction, and calls [`finish`]
//! after it. That compares each with the committed spec, so a recovery simply calls it again, whether
//! the transaction was committed or not. The VM is whole without any of it: a step that fails or is
//! not possible is a warning, and leaves a pending change.
//!
//! A card's link is down while its port is moved, so no frame reaches a wrong VLAN, and the guest
//! asks for a new address afterwards.

use std::thread;
use std::time::{Duration, Instant};

use peerage_guest::vm::{HardwareItem, PendingChange, VmErrorKind, VmId};
use peerage_vm::domain::{Domain, Port};
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::hotplug::{
    CardStep, DiskStep, HotplugIntent, card_steps, disk_steps, idle_controller_steps,
};
use peerage_vm::metadata::VLANS_NAMESPACE;
use peerage_vm::render::{card_xml, unplug_card_xml, vlans_xml};
use peerage_vm::spec::{Disk, Nic, VmSpec};
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use crate::error::interrupted;
use crate::hypervisor::read_live_domain;
use crate::ownership::{self, rbd_clients};
use crate::state::{HOTPLUG_INTENT, Record};
use crate::storage_driver::DiskAccess;
use crate::system::device_labels::reset_use_count;
use crate::system::open_files::check_open_files;
use crate::worker::Worker;

/// How long the guest may take to release a device, and how often that is checked.
const UNPLUG_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a link stays down. Linux passes on at most one change of a link in each second.
const LINK_DOWN_TIME: Duration = Duration::from_millis(1500);

/// Stores an intent for [`finish`]. The caller holds the VM's lock.
pub(crate) fn begin(worker: &Worker, id: &VmId, intent: &HotplugIntent) -> Result<()> {
    if intent.is_empty() {
        return Ok(());
    }
    worker.state.write_json(id, HOTPLUG_INTENT, intent).map_err(interrupted)
}

/// Passes on the result of a transaction, and withdraws the intent if that was rolled back.
pub(crate) fn discard_on_failure<T>(worker: &Worker, id: &VmId, result: Result<T>) -> Result<T> {
    // After an interruption, a recovery ends both the transaction and the intent.
    if result.as_ref().is_err_and(|error| error.kind != VmErrorKind::Interrupted) {
        worker.state.remove_file(id, HOTPLUG_INTENT).map_err(interrupted)?;
    }
    result
}

/// Carries out the VM's intent, if it has one. The caller holds the VM's lock.
pub(crate) fn finish(worker: &Worker, id: &VmId) -> Result<()> {
    let intent = worker.state.read_json::<HotplugIntent>(id, HOTPLUG_INTENT)?;
    let Some(intent) = intent else { return Ok(()) };
    if let Some(Record { spec: Some(spec), qemu_user, .. }) = worker.state.read(id)? {
        ownership::check_may_use(worker, id, &spec.disks).map_err(interrupted)?;
        Hotplug { worker, spec: &spec, qemu_user }.run(&intent).map_err(interrupted)?;
    }
    worker.state.remove_file(id, HOTPLUG_INTENT).map_err(interrupted)
}

/// Plugs a detached disk of the committed `spec` into the running VM, which keeps it until it stops.
pub(crate) fn plug_until_stop(
    worker: &Worker,
    spec: &VmSpec,
    disk: &Disk,
    qemu_user: QemuUser,
) -> Result<()> {
    let attached = Disk { is_detached: false, ..disk.clone() };
    let mut spec = spec.clone();
    spec.disks.retain(|other| other.index != disk.index);
    spec.disks.push(attached.clone());
    ownership::check_may_use(worker, &spec.id, &spec.disks)?;

    let hotplug = Hotplug { worker, spec: &spec, qemu_user };
    hotplug.change_disk(&hotplug.require_live()?, &attached)?;
    let watched = worker.hypervisor.live_changes().drop_disk_at_reboot(&spec.id, &disk.path());
    if let Err(error) = &watched {
        warn!(vm = %spec.id, %error, "cannot watch for a reboot; unplugging the disk again");
        hotplug.change_disk(&hotplug.require_live()?, disk)?;
    }
    watched
}

/// Has a reboot of a VM that has arrived from another host drop the restored copies of its disks.
/// Those are detached, and left out of backups.
pub(crate) fn watch_restored_copies(worker: &Worker, spec: &VmSpec) -> Result<()> {
    // The watcher ends at once if the VM does not run with the disk.
    for disk in spec.disks.iter().filter(|disk| disk.is_detached && !disk.settings.backup) {
        worker.hypervisor.live_changes().drop_disk_at_reboot(&spec.id, &disk.path())?;
    }
    Ok(())
}

/// For a dry run: takes the devices that would change at once out of `pending`, and returns a warning
/// for each that would not.
pub(crate) fn preview(
    spec: &VmSpec,
    live: &Domain,
    intent: &HotplugIntent,
    pending: &mut Vec<PendingChange>,
) -> Vec<String> {
    // For each device: whether it would be as configured afterwards, or why it cannot change.
    let mut results = Vec::new();
    for disk in spec.disks.iter().filter(|disk| intent.disks.contains(&disk.index)) {
        let takes_effect = disk_steps(spec, live, disk).map(|steps| !steps.is_empty());
        results.push((disk.name(), takes_effect));
    }
    for mac in &intent.cards {
        let configured = spec.nics.iter().find(|nic| nic.mac == *mac);
        let steps = card_steps(spec, live, mac);
        let takes_effect =
            steps.map(|steps| steps.last().is_some_and(|step| completes_card(step, configured)));
        results.push((card_name(spec, live, mac), takes_effect));
    }

    let mut warnings = Vec::new();
    for (name, takes_effect) in results {
        match takes_effect {
            Ok(true) => pending.retain(|change| change.item != HardwareItem::Named(name.clone())),
            Ok(false) => {}
            Err(why) => warnings.push(waiting_message(&name, &why.message)),
        }
    }
    warnings
}

fn waiting_message(device: &str, why: &str) -> String {
    format!("the change of {device} waits for the VM's next start: {why}")
}

fn card_name(spec: &VmSpec, live: &Domain, mac: &str) -> String {
    let mut nics = spec.nics.iter().chain(live.ports.iter().map(|port| &port.nic));
    nics.find(|nic| nic.mac == mac).map_or_else(|| mac.to_owned(), Nic::name)
}

struct Hotplug<'a> {
    worker: &'a Worker,
    /// The committed spec.
    spec: &'a VmSpec,
    qemu_user: QemuUser,
}

impl Hotplug<'_> {
    /// Fails only if libvirt cannot be asked. Removals come first, since they free addresses:
    /// their sort key is `false`.
    fn run(&self, intent: &HotplugIntent) -> Result<()> {
        let mut disks: Vec<&Disk> =
            self.spec.disks.iter().filter(|disk| intent.disks.contains(&disk.index)).collect();
        disks.sort_by_key(|disk| !disk.is_detached);
        let mut macs: Vec<&String> = intent.cards.iter().collect();
        macs.sort_by_key(|mac| self.spec.nics.iter().any(|nic| nic.mac == **mac));

        for disk in disks {
            let Some(live) = self.read_live()? else { return Ok(()) };
            self.warn_on_failure(&disk.name(), self.change_disk(&live, disk));
        }
        for mac in macs {
            let Some(live) = self.read_live()? else { return Ok(()) };
            self.warn_on_failure(&card_name(self.spec, &live, mac), self.change_card(&live, mac));
            self.warn_if_link_is_down(mac)?;
        }
        Ok(())
    }

    fn read_live(&self) -> Result<Option<Domain>> {
        let live = read_live_domain(self.worker.hypervisor.as_ref(), &self.spec.id)?;
        Ok(live.map(|live| live.with_card_names_of(self.spec)))
    }

    fn require_live(&self) -> Result<Domain> {
        match self.read_live()? {
            Some(live) => Ok(live),
            None => fail!(Failed, "the VM has stopped"),
        }
    }

    fn warn_on_failure(&self, device: &str, result: Result<()>) {
        if let Err(error) = result {
            warn!(vm = %self.spec.id, device, %error, "cannot change the running VM");
            self.worker.channel.warn(waiting_message(device, &error.message));
        }
    }

    fn warn_if_link_is_down(&self, mac: &str) -> Result<()> {
        if let Some(live) = self.read_live()?
            && let Some(port) = find_port(&live, mac).filter(|port| !port.is_link_up)
        {
            self.worker.channel.warn(format_args!(
                "the link of {card} is down: to bring it up, set its network again",
                card = port.nic.name()
            ));
        }
        Ok(())
    }

    fn change_disk(&self, live: &Domain, disk: &Disk) -> Result<()> {
        let steps = disk_steps(self.spec, live, disk)?;
        if steps.is_empty() {
            return Ok(());
        }
        info!(vm = %self.spec.id, disk = disk.name(), "changing a disk of the running VM");
        if disk.is_detached {
            return self.unplug_disk(disk, steps);
        }
        self.plug_disk(live, disk, steps)
    }

    fn plug_disk(&self, live: &Domain, disk: &Disk, steps: Vec<DiskStep>) -> Result<()> {
        // These are the checks that the hook makes at a start.
        let driver = self.worker.driver(&disk.chain.volume);
        driver.open(&disk.chain)?;
        driver.check_locks()?;
        driver.give_to_qemu(self.qemu_user, DiskAccess::ReadWrite)?;
        rbd_clients::check_unwatched(disk)?;
        reset_use_count(self.worker.system.as_ref(), live, disk);
        self.run_disk_steps(steps)?;

        let live = self.require_live()?;
        let checked = check_open_files(self.worker.system.as_ref(), self.spec, &live)
            .and_then(|()| rbd_clients::record_open(&self.worker.state, &self.spec.id, &[disk]));
        if let Err(cause) = checked {
            warn!(vm = %self.spec.id, error = %cause, "unplugging the disk again");
            let detached = Disk { is_detached: true, ..disk.clone() };
            self.run_disk_steps(disk_steps(self.spec, &live, &detached)?)?;
            return Err(cause);
        }
        self.worker.channel.report(format_args!("{} is plugged in", disk.name()));
        Ok(())
    }

    fn unplug_disk(&self, disk: &Disk, steps: Vec<DiskStep>) -> Result<()> {
        let deadline = Instant::now() + UNPLUG_TIMEOUT;
        self.run_disk_steps(steps)?;
        let live = self.wait_for_release(deadline, |live| !live.uses(disk))?;
        self.worker.channel.report(format_args!("{} is unplugged", disk.name()));

        // A controller that stays is only a pending change of its own.
        if let Err(error) = self.run_disk_steps(idle_controller_steps(self.spec, &live)) {
            self.worker.channel.warn_of_error(&self.spec.id, &error);
        }
        Ok(())
    }

    fn run_disk_steps(&self, steps: Vec<DiskStep>) -> Result<()> {
        let calls = self.worker.hypervisor.live_changes();
        for step in steps {
            match step {
                DiskStep::Plug(xml) => calls.attach_device(&self.spec.id, &xml)?,
                DiskStep::Unplug(xml) => calls.detach_device(&self.spec.id, &xml)?,
            }
        }
        Ok(())
    }

    /// Returns the running domain once `is_released` holds for it.
    fn wait_for_release(
        &self,
        deadline: Instant,
        is_released: impl Fn(&Domain) -> bool,
    ) -> Result<Domain> {
        loop {
            let live = self.require_live()?;
            if is_released(&live) {
                return Ok(live);
            }
            if Instant::now() > deadline {
                fail!(
                    Failed,
                    "the guest has not released it yet, and may still do so; it is gone once \
                     `peerage guest hardware {name}` no longer lists it as pending",
                    name = self.spec.name
                );
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn change_card(&self, live: &Domain, mac: &str) -> Result<()> {
        let id = &self.spec.id;
        let calls = self.worker.hypervisor.live_changes();
        for step in card_steps(self.spec, live, mac)? {
            info!(vm = %id, ?step, "changing a card of the running VM");
            match step {
                CardStep::Unplug(port) => {
                    let deadline = Instant::now() + UNPLUG_TIMEOUT;
                    calls.detach_device(id, &unplug_card_xml(&port))?;
                    self.wait_for_release(deadline, |live| find_port(live, mac).is_none())?;
                    self.worker.channel.report(format_args!("{} is unplugged", port.nic.name()));
                }
                CardStep::Plug(port) => {
                    calls.attach_device(id, &card_xml(&with_link(&port, Link::Down)))?;
                    self.connect(&port)?;
                }
                CardStep::Reconnect(port) => {
                    if let Some(current) = find_port(live, mac) {
                        self.update_card(current, Link::Down)?;
                    }
                    thread::sleep(LINK_DOWN_TIME);
                    self.update_card(&port, Link::Down)?;
                    self.connect(&port)?;
                }
            }
        }
        Ok(())
    }

    /// Puts a card whose link is down into its VLAN, records that, and brings its link up.
    fn connect(&self, wanted: &Port) -> Result<()> {
        let nic = &wanted.nic;
        let mut live = self.require_live()?;
        let Some(port) = live.ports.iter_mut().find(|port| port.nic.mac == nic.mac) else {
            fail!(Failed, "the guest has released it");
        };
        port.nic.tag = nic.tag;
        let port = port.clone();

        if !nic.is_libvirt_network {
            let bridge = self.worker.system.find_bridge(&nic.network)?;
            bridge.reset_port(port.tap.as_deref().unwrap_or_default(), nic.tag)?;
        }
        let calls = self.worker.hypervisor.live_changes();
        calls.set_metadata(&self.spec.id, VLANS_NAMESPACE, &vlans_xml(&live.ports))?;
        self.worker.system.filter_vm(&self.worker.state, self.spec)?;
        self.update_card(&port, Link::Up)?;
        self.worker.channel.report(format_args!("{} is connected to {}", nic.name(), nic.network));
        Ok(())
    }

    fn update_card(&self, port: &Port, link: Link) -> Result<()> {
        self.worker.hypervisor.update_device(&self.spec.id, &card_xml(&with_link(port, link)))
    }
}

#[derive(PartialEq, Eq)]
enum Link {
    Up,
    Down,
}

fn with_link(port: &Port, link: Link) -> Port {
    let mut port = port.clone();
    port.is_link_up = link == Link::Up;
    port
}

fn find_port<'d>(live: &'d Domain, mac: &str) -> Option<&'d Port> {
    live.ports.iter().find(|port| port.nic.mac == mac)
}

/// Returns whether a card is as it is `configured` after this step.
fn completes_card(step: &CardStep, configured: Option<&Nic>) -> bool {
    match (step, configured) {
        (CardStep::Plug(port) | CardStep::Reconnect(port), Some(nic)) => {
            port.nic.model == nic.model && port.nic.queues == nic.queues
        }
        _ => true,
    }
}
