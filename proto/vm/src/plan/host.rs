//! What a plan needs to know of the host on which the VM will be.
//!
//! The worker implements [`PlanHost`] with real lookups, so that planning itself needs no I/O. The
//! allowlist is root's configuration of the storages, bridges and sizes that VMs may use.

use peerage_guest::vm::hardware::CpuFlags;
use peerage_guest::vm::{ByteSize, ImageFormat, ImageRef, VmId};

use crate::Result;
use crate::hardware::platform::HostFacts;
use crate::host::capabilities::{Capabilities, Limits};
use crate::passthrough::NamedInventory;
use crate::spec::{Chain, FileRef, Nic, Volume};

/// What planning needs to know of a host. Each lookup applies the allowlist.
pub trait PlanHost {
    /// Returns what libvirt can run.
    fn capabilities(&self) -> &Capabilities;
    /// Returns root's limits.
    fn limits(&self) -> Limits;
    /// Returns random bits.
    fn random(&self) -> u128;
    /// Returns the UUID that the agent has chosen for a new guest.
    fn new_id(&self) -> Option<&VmId> {
        None
    }
    /// Returns the start of new MAC addresses.
    fn mac_prefix(&self) -> Option<&str>;
    /// Returns MAC addresses that are known to be unused. A dry run has none.
    fn unused_macs(&self) -> &[String];
    /// Returns the directory of UEFI variables.
    fn nvram_dir(&self) -> &str;
    /// Returns whether the host has a file, such as a build of the firmware.
    fn has_file(&self, path: &str) -> bool;
    /// Checks that libvirt knows CPU flags of these names.
    fn check_cpu_flags(&self, flags: &CpuFlags) -> Result<()>;
    /// Looks up a bridge.
    fn bridge(&self, name: &str) -> Result<Bridge>;
    /// Looks up the bridge of one of libvirt's own networks, which only adopted VMs and their copies use.
    fn libvirt_network(&self, name: &str) -> Result<Bridge>;
    /// Returns the storage for the copy of a disk that is on none, if the choice is obvious.
    fn fallback_storage(&self) -> Option<&str>;
    /// Returns whether the user may give devices of the host to the VM.
    fn may_pass_devices(&self) -> bool;
    /// Returns the PCI and USB devices, with the names that root has given them.
    fn devices(&self) -> Result<NamedInventory<'_>>;
    /// Returns the volume that a new disk would get. It does not exist yet.
    fn new_volume(&self, storage: &str, vm: &VmId, index: u8) -> Result<Volume>;
    /// Looks up an image, and inspects it.
    fn image(&self, image: &ImageRef) -> Result<ImageFile>;
    /// Returns the [fingerprint](crate::spec::Base::fingerprint) of a file.
    fn fingerprint(&self, file: &FileRef, format: ImageFormat) -> Result<u64>;
}

/// Looks up the bridge to which an existing card leads on a host.
pub(crate) fn bridge_of(host: &dyn PlanHost, nic: &Nic) -> Result<Bridge> {
    if nic.is_libvirt_network {
        host.libvirt_network(&nic.network)
    } else {
        host.bridge(&nic.network)
    }
}

/// Returns what a platform is checked against.
pub(super) fn host_facts(host: &dyn PlanHost) -> HostFacts<'_> {
    HostFacts { capabilities: host.capabilities(), limits: host.limits(), random: host.random() }
}

/// A bridge that VMs may use.
#[derive(Debug, Clone, Copy)]
pub struct Bridge {
    /// Its MTU.
    pub mtu: u32,
    /// Whether it filters VLANs.
    pub is_vlan_aware: bool,
    /// Whether it is a vnet, on which the source addresses of new guests are checked.
    pub is_vnet: bool,
}

/// A disk image or a CD image.
#[derive(Debug, Clone)]
pub struct ImageFile {
    /// Its file.
    pub file: FileRef,
    /// Its format.
    pub format: ImageFormat,
    /// The size that a guest sees.
    pub size: ByteSize,
}

impl ImageFile {
    pub(super) fn into_chain(self) -> Chain {
        let Self { file, format, size } = self;
        Chain { volume: Volume::File(file), format, size, bases: Vec::new() }
    }
}
