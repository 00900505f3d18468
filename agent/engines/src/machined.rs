//! Driver for systemd-machined, over D-Bus (org.freedesktop.machine1(5)). The daemon exits when
//! idle, but a subscription to its signals on the bus stays valid.

mod operations;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use data_encoding::HEXLOWER;
use futures_util::{FutureExt as _, StreamExt as _};
use peerage_inventory::{
    Action, Engine, GUESTS_MAX, Guest, Health, Kind, Manager, ManagerKind, PowerOrder,
    PowerOutcome, State, machine_id_hash,
};
use tokio::time::{sleep, timeout};
use zbus::{MessageStream, OwnedObjectPath, OwnedVariant};

pub(super) use self::operations::MachinedEngine;
use super::discovery::{EngineSite, with_mtime};
use super::driver::{Driver, EngineError};
use super::systemd::{Bus, SYSTEMD, bus_error};

const MACHINED: &str = "org.freedesktop.machine1";
const MANAGER: (&str, &str) = (MACHINED, "/org/freedesktop/machine1");
const SIGNALS: &str =
    "type='signal',sender='org.freedesktop.machine1',interface='org.freedesktop.machine1.Manager'";

/// Directory of the machine images. It is polled, because no signal announces a new image.
const IMAGES: &str = "/var/lib/machines";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Polling interval for the systemd job that starts a machine.
const JOB_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Signals that make systemd in a container reboot and power off (systemd(1)): SIGINT and
/// SIGRTMIN+4.
const REBOOT: i32 = 2;
const POWER_OFF: i32 = 38;
const KILL: i32 = 9;

pub(super) struct Machined {
    socket: PathBuf,
    bus: Option<Bus>,
    signals: Option<MessageStream>,
    images_mtime: Option<SystemTime>,
    has_machines: bool,
}

impl Machined {
    pub(super) fn new(site: &EngineSite) -> Self {
        Self {
            socket: site.place.clone(),
            bus: None,
            signals: None,
            images_mtime: None,
            has_machines: false,
        }
    }

    fn connected_bus(&self) -> Result<&Bus, EngineError> {
        self.bus
            .as_ref()
            .ok_or_else(|| EngineError::new(Health::Absent, "the bus is not connected"))
    }
}

impl Driver for Machined {
    async fn connect(&mut self) -> Result<(), EngineError> {
        self.bus = Some(Bus::connect(&self.socket).await?);
        Ok(())
    }

    async fn subscribe(&mut self) -> Result<(), EngineError> {
        let signals = MessageStream::for_match_rule(SIGNALS, &self.connected_bus()?.0, None).await;
        self.signals = Some(signals.map_err(bus_error)?);
        Ok(())
    }

    async fn list_guests(&mut self) -> Result<Vec<Guest>, EngineError> {
        self.images_mtime = with_mtime(IMAGES.into()).1;
        let Self { bus: Some(bus), signals: Some(signals), .. } = self else {
            return Ok(Vec::new());
        };
        // Discard the queued signals, since this listing includes their changes.
        while signals.next().now_or_never().flatten().is_some() {}
        let guests = list_guests(bus).await?;
        self.has_machines = guests.iter().any(|guest| !guest.state.is_off());
        Ok(guests)
    }

    async fn wait_for_change(&mut self) -> bool {
        let Some(signals) = &mut self.signals else { return false };
        loop {
            match timeout(POLL_INTERVAL, signals.next()).await {
                Ok(signal) => return matches!(signal, Some(Ok(_))),
                Err(_) if with_mtime(IMAGES.into()).1 != self.images_mtime => return true,
                Err(_) => {}
            }
        }
    }

    async fn ping(&mut self) -> Result<(), EngineError> {
        // A ping would keep an idle daemon from exiting, or start it again.
        if self.has_machines {
            self.connected_bus()?
                .call_method(MANAGER, "org.freedesktop.DBus.Peer.Ping", &())
                .await?;
        }
        Ok(())
    }

    async fn disconnect(&mut self) {
        self.signals = None;
        self.bus = None;
    }
}

/// Lists the running machines, and the images that are not running.
async fn list_guests(bus: &Bus) -> Result<Vec<Guest>, EngineError> {
    let reply =
        bus.call_method(MANAGER, "org.freedesktop.machine1.Manager.ListMachines", &()).await?;
    // Each has its name, class, registering service and object path.
    let machines: Vec<(String, String, String, OwnedObjectPath)> =
        reply.body().deserialize().map_err(bus_error)?;
    let reply =
        bus.call_method(MANAGER, "org.freedesktop.machine1.Manager.ListImages", &()).await?;
    let images: Vec<(String, String, bool, u64, u64, u64, OwnedObjectPath)> =
        reply.body().deserialize().map_err(bus_error)?;
    let image_names: Vec<&str> = images
        .iter()
        .map(|(name, ..)| name.as_str())
        .filter(|name| !name.starts_with('.'))
        .collect();
    let mut guests = Vec::new();
    // Skip the host itself, and libvirt's VMs, which the libvirt driver lists.
    let guest_machines = machines
        .iter()
        .filter(|(_, class, service, _)| class != "host" && service != "libvirt-qemu");
    for (name, class, _, object) in guest_machines.take(GUESTS_MAX) {
        let interface = ("org.freedesktop.machine1.Machine",);
        // Skip a machine that has exited since it was listed.
        let object = (MACHINED, object.as_str());
        let reply =
            bus.call_method(object, "org.freedesktop.DBus.Properties.GetAll", &interface).await;
        let Ok(reply) = reply else { continue };
        let kind = if class == "vm" { Kind::Vm } else { Kind::Container };
        let guest =
            guest_from_properties(name, kind, reply.body().deserialize().map_err(bus_error)?);
        guests.push(Guest { is_transient: !image_names.contains(&name.as_str()), ..guest });
    }
    let stopped = image_names
        .iter()
        .filter(|image| !machines.iter().any(|(name, ..)| name.as_str() == **image));
    let stopped = stopped.map(|name| {
        Guest::new(Engine::Machined, name, name, Kind::Container, State::Stopped, "image")
    });
    guests.extend(stopped);
    Ok(guests)
}

fn guest_from_properties(
    name: &str,
    kind: Kind,
    mut properties: BTreeMap<String, OwnedVariant>,
) -> Guest {
    fn take_property<T: TryFrom<OwnedVariant>>(
        properties: &mut BTreeMap<String, OwnedVariant>,
        name: &str,
    ) -> Option<T> {
        properties.remove(name)?.try_into().ok()
    }
    let word: String = take_property(&mut properties, "State").unwrap_or_default();
    let state = match word.as_str() {
        "opening" => State::Starting,
        "running" => State::Running,
        "closing" => State::Stopping,
        _ => State::Unknown,
    };
    let unit =
        take_property::<String>(&mut properties, "Unit").filter(|unit| unit.ends_with(".service"));
    Guest {
        since_ms: take_property::<u64>(&mut properties, "Timestamp").map(|micros| micros / 1000),
        pid: take_property(&mut properties, "Leader"),
        image: take_property::<String>(&mut properties, "RootDirectory")
            .filter(|root| !root.is_empty()),
        manager: unit.map(|unit| Manager::new(ManagerKind::Systemd, &unit)),
        machine: take_property::<Vec<u8>>(&mut properties, "Id")
            .and_then(|id| machine_id_hash(&HEXLOWER.encode(&id))),
        ..Guest::new(Engine::Machined, name, name, kind, state, &word)
    }
}

async fn apply_power_action(
    site: &EngineSite,
    order: &PowerOrder,
) -> Result<PowerOutcome, EngineError> {
    let bus = Bus::connect(&site.place).await?;
    let signal = match order.action {
        Action::Start => return start_machine(&bus, &order.name).await,
        Action::Stop => POWER_OFF,
        Action::Restart => REBOOT,
        Action::Kill => KILL,
        Action::Pause | Action::Resume => {
            return Err(EngineError::failed("systemd-machined cannot pause a guest"));
        }
    };
    let guests = list_guests(&bus).await?;
    // Do not send a shutdown or reboot signal to a VM: its leader process is the hypervisor, which
    // the signal would kill. The lookup also excludes `.host`, which is not a guest.
    match guests.iter().find(|guest| guest.name == order.name).map(|guest| guest.kind) {
        None => return Err(EngineError::failed(format!("there is no machine {}", order.name))),
        Some(Kind::Vm) if signal != KILL => {
            return Err(EngineError::failed("systemd-machined cannot shut down a VM gracefully"));
        }
        Some(_) => {}
    }
    let arguments = (&order.name, "leader", signal);
    bus.call_method(MANAGER, "org.freedesktop.machine1.Manager.KillMachine", &arguments).await?;
    Ok(PowerOutcome::Begun)
}

/// Starts a machine like `machinectl start`.
async fn start_machine(bus: &Bus, name: &str) -> Result<PowerOutcome, EngineError> {
    let unit = format!("systemd-nspawn@{name}.service");
    let manager = (SYSTEMD, "/org/freedesktop/systemd1");
    let reply = bus
        .call_method(manager, "org.freedesktop.systemd1.Manager.StartUnit", &(&unit, "fail"))
        .await?;
    let job: OwnedObjectPath = reply.body().deserialize().map_err(bus_error)?;
    let state_property = ("org.freedesktop.systemd1.Job", "State");
    let job = (SYSTEMD, job.as_str());
    // The job's object disappears when the job has ended.
    while bus.call_method(job, "org.freedesktop.DBus.Properties.Get", &state_property).await.is_ok()
    {
        sleep(JOB_POLL_INTERVAL).await;
    }
    match bus.unit_active_state(&unit).await?.as_str() {
        "active" => Ok(PowerOutcome::Done),
        state => {
            Err(EngineError::failed(format!("{unit} is {state}: `journalctl -u {unit}` shows why")))
        }
    }
}
