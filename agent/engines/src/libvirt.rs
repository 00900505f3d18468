//! Driver for libvirt. Any user may list domains on its read-only socket. No call here waits for a
//! QEMU process, so a hung VM does not hide the others.

pub(super) mod admin;
mod block_copy;
mod console;
pub(super) mod control;
pub(super) mod guest_agent;
mod marks;
pub(super) mod migration;
mod operations;
mod snapshots;
pub(super) mod statistics;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use peerage_guest::vm::TEMPLATE_STATUS;
use peerage_inventory::{
    ASLEEP, Action, Engine, GUESTS_MAX, Guest, Health, Kind, Manager, ManagerKind, PowerOrder,
    PowerOutcome, State, machine_id_hash,
};

use self::marks::Marks;
pub(super) use self::operations::LibvirtEngine;
use super::discovery::EngineSite;
use super::driver::{Driver, EngineError};
use super::processes;
use super::xdr::{LibvirtRpc, XdrReader, XdrWriter};

/// Procedure numbers from libvirt's remote_protocol.x.
const OPEN: u32 = 1;
const CLOSE: u32 = 2;
const GET_XML: u32 = 14;
const REBOOT: u32 = 27;
const RESUME: u32 = 28;
const SUSPEND: u32 = 34;
const AUTH_LIST: u32 = 66;
const AUTH_POLKIT: u32 = 70;
const GET_VERSION: u32 = 157;
const CREATE: u32 = 196;
const GET_STATE: u32 = 212;
const DESTROY: u32 = 234;
const RESET: u32 = 245;
const SHUTDOWN: u32 = 258;
const PM_WAKEUP: u32 = 267;
const LIST: u32 = 273;
const REGISTER: u32 = 316;

/// The [`LIST`] flag that selects transient domains. `AUTOSTART` is also a [`LIST`] flag, and
/// `INACTIVE` makes [`GET_XML`] return the persistent definition.
const TRANSIENT: u32 = 1 << 3;
const AUTOSTART: u32 = 1 << 10;
const INACTIVE: u32 = 2;

/// The `virDomainState` of a domain that has put itself to sleep.
const PM_SUSPENDED: u32 = 7;

/// The polkit authentication type.
const POLKIT: u32 = 2;

/// Part of the message of `VIR_ERR_NO_CONNECT`.
const NO_DRIVER: &str = "no connection driver available";

/// Directory in which the QEMU driver keeps each domain's pid file.
const PID_DIR: &str = "/run/libvirt/qemu";

/// The flags of [`OPEN`].
#[derive(Clone, Copy)]
enum Access {
    ReadWrite = 0,
    ReadOnly = 1,
}

pub(super) struct Libvirt {
    socket: PathBuf,
    rpc: Option<LibvirtRpc>,
    /// The devices of each domain, and what peerage's worker has noted in it. The key changes when a
    /// domain starts or stops.
    devices: BTreeMap<Domain, (Devices, Marks)>,
}

/// The MAC addresses and the first disk of a domain.
type Devices = (Vec<String>, Option<String>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Domain {
    name: String,
    uuid: Vec<u8>,
    /// The numeric id that the domain has while it runs.
    number: u32,
}

impl Domain {
    fn decode(reply: &mut XdrReader) -> Result<Self, EngineError> {
        Ok(Self {
            name: reply.read_string()?,
            uuid: reply.read_opaque(16)?.into(),
            number: reply.read_u32()?,
        })
    }

    fn encode(&self) -> XdrWriter {
        XdrWriter::default().put_string(&self.name).put_opaque(&self.uuid).put_u32(self.number)
    }

    fn uuid_string(&self) -> String {
        let parts = [0..4, 4..6, 6..8, 8..10, 10..16];
        parts.map(|part| HEXLOWER.encode(&self.uuid[part])).join("-")
    }
}

impl Libvirt {
    pub(super) fn new(site: &EngineSite) -> Self {
        Self { socket: site.place.clone(), rpc: None, devices: BTreeMap::new() }
    }
}

fn require_connection(rpc: &mut Option<LibvirtRpc>) -> Result<&mut LibvirtRpc, EngineError> {
    rpc.as_mut().ok_or_else(|| EngineError::new(Health::Absent, "it is not connected"))
}

impl Driver for Libvirt {
    async fn connect(&mut self) -> Result<(), EngineError> {
        self.devices.clear();
        self.rpc = Some(open_connection(&self.socket, Access::ReadOnly).await?);
        Ok(())
    }

    async fn subscribe(&mut self) -> Result<(), EngineError> {
        const LIFECYCLE_EVENTS: u32 = 0;
        const ANY_DOMAIN: u32 = 0;
        let arguments = XdrWriter::default().put_u32(LIFECYCLE_EVENTS).put_u32(ANY_DOMAIN);
        require_connection(&mut self.rpc)?.call_procedure(REGISTER, arguments).await?.map(drop)
    }

    async fn list_guests(&mut self) -> Result<Vec<Guest>, EngineError> {
        let rpc = require_connection(&mut self.rpc)?;
        rpc.has_event = false;
        // A new definition can have other devices.
        let changed = std::mem::take(&mut rpc.changed_domains);
        self.devices.retain(|domain, _| !changed.contains(&domain.name));
        let domains = list_domains(rpc, 0).await?;
        let transient = list_domains(rpc, TRANSIENT).await?;
        let autostart = list_domains(rpc, AUTOSTART).await?;
        self.devices.retain(|domain, _| domains.binary_search(domain).is_ok());

        let mut guests = Vec::new();
        for domain in domains {
            // Skip a domain that has been undefined since it was listed.
            let Ok(mut reply) = rpc.call_procedure(GET_STATE, domain.encode().put_u32(0)).await?
            else {
                continue;
            };
            let (state, word) = map_domain_state(reply.read_u32()?, reply.read_u32()?);
            if !self.devices.contains_key(&domain)
                && let Ok(mut reply) =
                    rpc.call_procedure(GET_XML, domain.encode().put_u32(INACTIVE)).await?
            {
                let xml = reply.read_string()?;
                self.devices.insert(domain.clone(), (parse_devices(&xml), Marks::parse(&xml)));
            }

            let ((macs, image), Marks { is_template, vm_name, startup, size }) =
                self.devices.get(&domain).cloned().unwrap_or_default();
            let word = if is_template && state.is_off() { TEMPLATE_STATUS } else { word };
            let pid = fs::read_to_string(Path::new(PID_DIR).join(format!("{}.pid", domain.name)));
            let pid = pid.ok().and_then(|pid| pid.trim().parse().ok()).filter(|_| !state.is_off());
            let uuid = domain.uuid_string();
            let name = vm_name.as_ref().unwrap_or(&domain.name);
            let starts_at_boot = autostart.binary_search(&domain).is_ok();
            guests.push(Guest {
                pid,
                since_ms: pid.and_then(processes::start_time_ms),
                macs,
                pve: startup,
                size,
                image,
                manager: starts_at_boot.then(|| Manager::new(ManagerKind::Autostart, "")),
                machine: machine_id_hash(&uuid),
                is_transient: transient.binary_search(&domain).is_ok(),
                ..Guest::new(Engine::Libvirt, &uuid, name, Kind::Vm, state, word)
            });
        }
        Ok(guests)
    }

    async fn wait_for_change(&mut self) -> bool {
        let Some(rpc) = &mut self.rpc else { return false };
        rpc.wait_for_event().await
    }

    async fn ping(&mut self) -> Result<(), EngineError> {
        let rpc = require_connection(&mut self.rpc)?;
        rpc.call_procedure(GET_VERSION, XdrWriter::default()).await?.map(drop)
    }

    async fn disconnect(&mut self) {
        if let Some(rpc) = self.rpc.take() {
            close_connection(rpc).await;
        }
    }
}

async fn apply_power_action(
    site: &EngineSite,
    order: &PowerOrder,
) -> Result<PowerOutcome, EngineError> {
    let (mut rpc, domain) = open_domain(site, &order.id).await?;
    let is_asleep = order.action == Action::Resume
        && rpc.call_procedure(GET_STATE, domain.encode().put_u32(0)).await??.read_u32()?
            == PM_SUSPENDED;
    let domain = domain.encode();
    let (procedure, arguments, outcome) = match order.action {
        Action::Start => (CREATE, domain.put_u32(0), PowerOutcome::Done),
        Action::Stop => (SHUTDOWN, domain.put_u32(0), PowerOutcome::Begun),
        Action::Restart => (REBOOT, domain.put_u32(0), PowerOutcome::Untold),
        Action::Kill => (DESTROY, domain.put_u32(0), PowerOutcome::Done),
        Action::Pause => (SUSPEND, domain, PowerOutcome::Done),
        Action::Resume if is_asleep => (PM_WAKEUP, domain.put_u32(0), PowerOutcome::Done),
        Action::Resume => (RESUME, domain, PowerOutcome::Done),
    };
    let reply = rpc.call_procedure(procedure, arguments).await?;
    close_connection(rpc).await;
    reply.map(|_| outcome)
}

/// Opens a read-write connection, and finds the domain with this UUID.
async fn open_domain(site: &EngineSite, id: &str) -> Result<(LibvirtRpc, Domain), EngineError> {
    let place = site.place.to_string_lossy();
    let socket = Path::new(place.strip_suffix("-ro").unwrap_or(&place));
    let mut rpc = open_connection(socket, Access::ReadWrite).await?;
    let domains = list_domains(&mut rpc, 0).await?;
    match domains.into_iter().find(|domain| domain.uuid_string() == id) {
        Some(domain) => Ok((rpc, domain)),
        None => Err(EngineError::failed(format!("there is no domain {}", id.escape_debug()))),
    }
}

/// Connects to libvirt's QEMU driver, whatever `uri_default` names. On a host without it, connects to
/// the default hypervisor.
async fn open_connection(socket: &Path, access: Access) -> Result<LibvirtRpc, EngineError> {
    let mut rpc = LibvirtRpc::connect(socket).await?;
    let mut auth_types = rpc.call_procedure(AUTH_LIST, XdrWriter::default()).await??;
    let auth_type_count = auth_types.read_u32()?;
    if auth_type_count > 0 && auth_types.read_u32()? == POLKIT {
        rpc.call_procedure(AUTH_POLKIT, XdrWriter::default()).await??;
    }
    let open = |uri| XdrWriter::default().put_optional_string(Some(uri)).put_u32(access as u32);
    match rpc.call_procedure(OPEN, open("qemu:///system")).await? {
        Err(error) if error.why.contains(NO_DRIVER) => rpc.call_procedure(OPEN, open("")).await??,
        opened => opened?,
    };
    Ok(rpc)
}

/// libvirt logs an error if a client disconnects without this.
async fn close_connection(mut rpc: LibvirtRpc) {
    // If this fails, dropping `rpc` still closes the socket.
    let _ = rpc.call_procedure(CLOSE, XdrWriter::default()).await;
}

/// Lists the domains that match `flags`, sorted.
async fn list_domains(rpc: &mut LibvirtRpc, flags: u32) -> Result<Vec<Domain>, EngineError> {
    let need_results = 1;
    let mut reply = rpc
        .call_procedure(LIST, XdrWriter::default().put_u32(need_results).put_u32(flags))
        .await??;
    let count = (reply.read_u32()? as usize).min(GUESTS_MAX + 1);
    let mut domains =
        (0..count).map(|_| Domain::decode(&mut reply)).collect::<Result<Vec<_>, _>>()?;
    domains.sort();
    Ok(domains)
}

/// Extracts the MAC addresses and the first disk from domain XML. libvirt writes each element on
/// its own line, in a fixed format.
fn parse_devices(xml: &str) -> Devices {
    let macs = xml
        .lines()
        .filter_map(|line| line.trim().strip_prefix("<mac address='")?.split('\'').next());
    (macs.map(str::to_owned).collect(), first_disk_source(xml))
}

/// Returns the source of the first disk, or of the first CD or floppy if there is no disk.
fn first_disk_source(xml: &str) -> Option<String> {
    let disks =
        Vec::from_iter(xml.split("<disk ").skip(1).filter_map(|rest| rest.split("</disk>").next()));
    let fixed = disks
        .iter()
        .find(|disk| !disk.contains("device='cdrom'") && !disk.contains("device='floppy'"));
    let source =
        fixed.or(disks.first())?.lines().find(|line| line.trim().starts_with("<source "))?;

    if let Some(path) = ["file", "dev", "dir"].iter().find_map(|name| attribute(source, name)) {
        return Some(path.to_owned());
    }
    if let Some((pool, volume)) = attribute(source, "pool").zip(attribute(source, "volume")) {
        return Some(format!("{pool}/{volume}"));
    }
    Some(format!("{}:{}", attribute(source, "protocol")?, attribute(source, "name")?))
}

fn attribute<'e>(element: &'e str, name: &str) -> Option<&'e str> {
    element.split_once(&format!(" {name}='"))?.1.split('\'').next()
}

/// Maps a `virDomainState` and its reason to a state and virsh's label for it.
fn map_domain_state(state: u32, reason: u32) -> (State, &'static str) {
    const RUNNING: u32 = 1;
    const BLOCKED: u32 = 2;
    const PAUSED: u32 = 3;
    const SHUTTING_DOWN: u32 = 4;
    const SHUT_OFF: u32 = 5;
    const CRASHED: u32 = 6;

    // The meaning of a reason depends on the state.
    const PAUSED_IO_ERROR: u32 = 5;
    const PAUSED_CRASHED: u32 = 10;
    const PAUSED_STARTING_UP: u32 = 11;
    const SHUT_OFF_CRASHED: u32 = 3;

    match (state, reason) {
        (RUNNING, _) => (State::Running, "running"),
        (BLOCKED, _) => (State::Running, "idle"),
        (PAUSED, PAUSED_STARTING_UP) => (State::Starting, "paused (starting up)"),
        (PAUSED, PAUSED_IO_ERROR) => (State::Paused, "paused (I/O error)"),
        (PAUSED, PAUSED_CRASHED) => (State::Paused, "paused (crashed)"),
        (PAUSED, _) => (State::Paused, "paused"),
        (SHUTTING_DOWN, _) => (State::Stopping, "in shutdown"),
        (SHUT_OFF, SHUT_OFF_CRASHED) => (State::Crashed, "shut off (crashed)"),
        (SHUT_OFF, _) => (State::Stopped, "shut off"),
        // With `<on_crash>preserve</on_crash>`, QEMU lives on and keeps the guest's memory.
        (CRASHED, _) => (State::Paused, "crashed (preserved)"),
        (PM_SUSPENDED, _) => (State::Paused, ASLEEP),
        _ => (State::Unknown, "no state"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_is_the_source_of_the_first_disk_and_never_its_installer() {
        let disk = |device, source| {
            format!("<disk type='x' device='{device}'>\n  <source {source}/>\n</disk>\n")
        };
        let installer = disk("cdrom", "file='/iso/debian.iso'");
        for (source, image) in [
            ("pool='vms' volume='web.qcow2'", Some("vms/web.qcow2")),
            ("protocol='rbd' name='vms/web'", Some("rbd:vms/web")),
            ("dev='/dev/vg/web'", Some("/dev/vg/web")),
            ("type='pci'", None),
        ] {
            let xml = format!("{installer}{}{installer}", disk("disk", source));
            assert_eq!(parse_devices(&xml).1.as_deref(), image);
        }
    }
}
