//! The calls with which the helper's worker defines and changes domains.

use peerage_guest::vm::VmId;

use super::{
    Access, CLOSE, CREATE, Domain, GET_XML, INACTIVE, SHUTDOWN, SUSPEND, list_domains,
    open_connection,
};
use crate::discovery::EngineSite;
use crate::driver::EngineError;
use crate::xdr::{LibvirtRpc, XdrReader, XdrWriter};

/// Procedure numbers from libvirt's remote_protocol.x.
const GET_CAPABILITIES: u32 = 7;
const GET_AUTOSTART: u32 = 15;
const LOOKUP_BY_UUID: u32 = 24;
const SET_AUTOSTART: u32 = 29;
const LOOKUP_POOL: u32 = 84;
const LOOKUP_VOLUME: u32 = 95;
const GET_VOLUME_PATH: u32 = 100;
const IS_PERSISTENT: u32 = 151;
const ATTACH_DEVICE: u32 = 160;
const DETACH_DEVICE: u32 = 161;
const UPDATE_DEVICE: u32 = 174;
const MANAGED_SAVE: u32 = 182;
const HAS_MANAGED_SAVE: u32 = 183;
const COUNT_SNAPSHOTS: u32 = 187;
const SET_MEMORY: u32 = 204;
const UNDEFINE: u32 = 231;
const BLOCK_RESIZE: u32 = 251;
const SET_METADATA: u32 = 264;
const GET_DOMAIN_CAPABILITIES: u32 = 342;
const DEFINE: u32 = 350;
const RENAME: u32 = 358;
const BASELINE_HYPERVISOR_CPU: u32 = 394;

/// Bits of `virDomainXMLFlags`: with passwords, and as a migration would send the domain.
const XML_SECURE: u32 = 1;
const XML_MIGRATABLE: u32 = 1 << 3;

/// The flag that lists all features of a CPU, including those of its model.
const EXPAND_FEATURES: u32 = 1;

/// `VIR_ERR_NO_DOMAIN`.
const NO_DOMAIN: u32 = 42;

/// The flags that also remove a managed save, and the records of snapshots and of checkpoints. The
/// flag 8 keeps the UEFI variables, which another domain may use.
const UNDEFINE_ALL: u32 = 1 | 2 | 8 | 16;

/// The flags that change the running domain, even if its guest has locked the tray.
const UPDATE_LIVE_FORCED: u32 = 1 | 4;

/// The flag that changes only the running domain.
const AFFECT_LIVE: u32 = 1;

/// `VIR_DOMAIN_METADATA_ELEMENT`.
const METADATA_ELEMENT: u32 = 2;

/// The flag for a size in bytes.
const RESIZE_BYTES: u32 = 1;

/// A read-write connection to libvirt. The caller limits the time of each call.
pub struct LibvirtAdmin(pub(super) LibvirtRpc);

/// What libvirt knows of a domain.
#[derive(Debug, Clone)]
pub struct DomainState {
    /// Its definition, which may hold the password of a display.
    pub xml: String,
    /// Its state while it runs.
    pub live_xml: Option<String>,
    /// The same as a migration compares it, with the CPU that it was started with.
    pub migratable_xml: Option<String>,
    /// Whether it starts at boot.
    pub autostart: bool,
    /// Whether its definition outlasts its process.
    pub is_persistent: bool,
    /// Whether its next start restores its memory from a file.
    pub is_saved: bool,
    /// The number of its snapshots.
    pub snapshots: u32,
}

pub(super) type Result<T> = std::result::Result<T, EngineError>;

impl LibvirtAdmin {
    /// Connects to the QEMU driver.
    pub async fn connect(site: &EngineSite) -> Result<Self> {
        let place = site.place.to_string_lossy();
        open_connection(place.trim_end_matches("-ro").as_ref(), Access::ReadWrite).await.map(Self)
    }

    /// Closes the connection, as libvirt logs an error otherwise.
    pub async fn close(&mut self) -> Result<()> {
        self.execute(CLOSE, XdrWriter::default()).await
    }

    /// Returns the XML of the host's capabilities.
    pub async fn capabilities(&mut self) -> Result<String> {
        self.call(GET_CAPABILITIES, XdrWriter::default()).await?.read_string()
    }

    /// Returns the XML of what a q35 machine of this domain type can have.
    pub async fn domain_capabilities(&mut self, kind: &str) -> Result<String> {
        self.call(GET_DOMAIN_CAPABILITIES, q35_machine(kind).put_u32(0)).await?.read_string()
    }

    /// Returns a `<cpu>` with all of its features listed, as a domain of this type would get it.
    pub async fn expand_cpu(&mut self, kind: &str, cpu_xml: &str) -> Result<String> {
        let cpu_count = 1;
        let arguments =
            q35_machine(kind).put_u32(cpu_count).put_string(cpu_xml).put_u32(EXPAND_FEATURES);
        self.call(BASELINE_HYPERVISOR_CPU, arguments).await?.read_string()
    }

    /// Returns the UUID and the name of each domain.
    pub async fn list(&mut self) -> Result<Vec<(VmId, String)>> {
        let domains = list_domains(&mut self.0, 0).await?.into_iter();
        Ok(domains
            .filter_map(|domain| Some((domain.uuid_string().parse().ok()?, domain.name)))
            .collect())
    }

    /// Returns the state of a domain, if it exists.
    pub async fn state(&mut self, id: &VmId) -> Result<Option<DomainState>> {
        // Keep `is_domain_missing` from seeing the error of an earlier call.
        self.0.error_code = 0;
        match self.read_state(id).await {
            Err(_) if self.is_domain_missing() => Ok(None),
            state => state.map(Some),
        }
    }

    /// Returns the path of a volume in an active storage pool.
    pub async fn volume_path(&mut self, pool: &str, volume: &str) -> Result<String> {
        let mut pool = self.call(LOOKUP_POOL, XdrWriter::default().put_string(pool)).await?;
        let arguments = XdrWriter::default()
            .put_string(&pool.read_string()?)
            .put_opaque(&pool.read_opaque(16)?)
            .put_string(volume);
        let mut volume = self.call(LOOKUP_VOLUME, arguments).await?;

        // A volume is identified by its pool, its name and its key.
        let mut arguments = XdrWriter::default();
        for _ in 0..3 {
            arguments = arguments.put_string(&volume.read_string()?);
        }
        self.call(GET_VOLUME_PATH, arguments).await?.read_string()
    }

    /// Creates or replaces a definition.
    pub async fn define(&mut self, xml: &str) -> Result<()> {
        self.execute(DEFINE, XdrWriter::default().put_string(xml).put_u32(0)).await
    }

    /// Removes a definition, with everything of it but its disks and its UEFI variables.
    pub async fn undefine(&mut self, id: &VmId) -> Result<()> {
        self.execute(UNDEFINE, domain(id).put_u32(UNDEFINE_ALL)).await
    }

    /// Sets whether a domain starts at boot.
    pub async fn set_autostart(&mut self, id: &VmId, is_on: bool) -> Result<()> {
        self.execute(SET_AUTOSTART, domain(id).put_u32(is_on.into())).await
    }

    /// Starts a domain.
    pub async fn start(&mut self, id: &VmId) -> Result<()> {
        self.execute(CREATE, domain(id).put_u32(0)).await
    }

    /// Asks a domain's guest to shut down, through its guest agent or else through ACPI.
    pub async fn request_shutdown(&mut self, id: &VmId) -> Result<()> {
        self.execute(SHUTDOWN, domain(id).put_u32(0)).await
    }

    /// Pauses a running domain.
    pub async fn pause(&mut self, id: &VmId) -> Result<()> {
        self.execute(SUSPEND, domain(id)).await
    }

    /// Writes a domain's memory to a file and ends its QEMU. Its next start continues from there.
    pub async fn save(&mut self, id: &VmId) -> Result<()> {
        self.execute(MANAGED_SAVE, domain(id).put_u32(0)).await
    }

    /// Renames a stopped domain.
    pub async fn rename(&mut self, id: &VmId, name: &str) -> Result<()> {
        self.execute(RENAME, domain(id).put_optional_string(Some(name)).put_u32(0)).await
    }

    /// Replaces the element of one namespace in the metadata of a running domain.
    pub async fn set_live_metadata(&mut self, id: &VmId, namespace: &str, xml: &str) -> Result<()> {
        let mut arguments = domain(id).put_u32(METADATA_ELEMENT);
        for text in [xml, "peerage", namespace] {
            arguments = arguments.put_optional_string(Some(text));
        }
        self.execute(SET_METADATA, arguments.put_u32(AFFECT_LIVE)).await
    }

    /// Changes a device of a running domain.
    pub async fn update_device(&mut self, id: &VmId, xml: &str) -> Result<()> {
        self.execute(UPDATE_DEVICE, domain(id).put_string(xml).put_u32(UPDATE_LIVE_FORCED)).await
    }

    /// Adds a device to a running domain, but not to its definition.
    pub async fn attach_device(&mut self, id: &VmId, xml: &str) -> Result<()> {
        self.execute(ATTACH_DEVICE, domain(id).put_string(xml).put_u32(AFFECT_LIVE)).await
    }

    /// Removes a device from a running domain.
    pub async fn detach_device(&mut self, id: &VmId, xml: &str) -> Result<()> {
        self.execute(DETACH_DEVICE, domain(id).put_string(xml).put_u32(AFFECT_LIVE)).await
    }

    /// Sets the size of a running domain's disk. libvirt would also shrink it.
    pub async fn resize_disk(&mut self, id: &VmId, path: &str, bytes: u64) -> Result<()> {
        let arguments = domain(id).put_string(path).put_u64(bytes);
        self.execute(BLOCK_RESIZE, arguments.put_u32(RESIZE_BYTES)).await
    }

    /// Sets the target of a running domain's balloon.
    pub async fn set_balloon(&mut self, id: &VmId, kibibytes: u64) -> Result<()> {
        let arguments = domain(id).put_u64(kibibytes);
        self.execute(SET_MEMORY, arguments.put_u32(AFFECT_LIVE)).await
    }

    async fn read_state(&mut self, id: &VmId) -> Result<DomainState> {
        let uuid = XdrWriter::default().put_opaque(&id.to_bits().to_be_bytes());
        let mut found = self.call(LOOKUP_BY_UUID, uuid).await?;
        let _name = found.read_string()?;
        let _uuid = found.read_opaque(16)?;
        // An inactive domain has the id -1.
        let is_active = found.read_u32()? != u32::MAX;

        let xml = self.read_xml(id, INACTIVE | XML_SECURE).await?;
        let mut live_xml = None;
        let mut migratable_xml = None;
        if is_active {
            live_xml = Some(self.read_xml(id, 0).await?);
            migratable_xml = Some(self.read_xml(id, XML_MIGRATABLE).await?);
        }
        Ok(DomainState {
            xml,
            live_xml,
            migratable_xml,
            autostart: self.call(GET_AUTOSTART, domain(id)).await?.read_u32()? != 0,
            is_persistent: self.call(IS_PERSISTENT, domain(id)).await?.read_u32()? != 0,
            is_saved: self.call(HAS_MANAGED_SAVE, domain(id).put_u32(0)).await?.read_u32()? != 0,
            snapshots: self.call(COUNT_SNAPSHOTS, domain(id).put_u32(0)).await?.read_u32()?,
        })
    }

    async fn read_xml(&mut self, id: &VmId, flags: u32) -> Result<String> {
        self.call(GET_XML, domain(id).put_u32(flags)).await?.read_string()
    }

    pub(super) fn is_domain_missing(&self) -> bool {
        self.0.error_code == NO_DOMAIN
    }

    pub(super) async fn call(&mut self, procedure: u32, arguments: XdrWriter) -> Result<XdrReader> {
        self.0.call_procedure(procedure, arguments).await?
    }

    /// Calls a procedure whose reply is not needed.
    pub(super) async fn execute(&mut self, procedure: u32, arguments: XdrWriter) -> Result<()> {
        self.call(procedure, arguments).await.map(drop)
    }
}

/// libvirt finds a domain by its UUID, and uses the name only in messages.
pub(super) fn domain(id: &VmId) -> XdrWriter {
    Domain { name: id.to_string(), uuid: id.to_bits().to_be_bytes().into(), number: 0 }.encode()
}

/// Encodes the emulator, the architecture, the machine type and the domain type `kind`.
fn q35_machine(kind: &str) -> XdrWriter {
    let values = [None, Some("x86_64"), Some("q35"), Some(kind)];
    values.into_iter().fold(XdrWriter::default(), XdrWriter::put_optional_string)
}
