//! The ways in which an adopted VM differs from the fixed hardware of a created one. Their JSON is a
//! stored format.
//!
//! No option sets a quirk. They exist so that a guest keeps the hardware that another program has
//! given it. An option that needs peerage's own device overrides the quirk.

use std::collections::BTreeSet;

use roxmltree::Node;
use serde::{Deserialize, Serialize};

use crate::xml::{exists, find, has, select, value};

/// The names of the VirtIO ports of QEMU's guest agent and of SPICE's.
const AGENT_PORT: &str = "org.qemu.guest_agent.0";
const SPICE_PORT: &str = "com.redhat.spice.0";

/// The serial number by which Terraform marks the CD drive with its cloud-init data.
pub(crate) const CLOUD_INIT_SERIAL: &str = "cloudinit";

/// One deviation from the fixed hardware.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Quirk {
    /// It has no ACPI, and so no power button.
    NoAcpi,
    /// Its definition lacks `<apic>`. QEMU ignores that, but a migration compares it.
    NoApic,
    /// Its definition has `<pae>`, of which the same is true.
    Pae,
    /// Its definition has UEFI, but lacks `<smm>`, of which the same is true.
    ImplicitSmm,
    /// It has VMware's I/O port.
    Vmport,
    /// Its timers have QEMU's default policy for lost ticks.
    DefaultTimers,
    /// Its guest may suspend and hibernate.
    Suspend,
    /// Its firmware offers a boot menu.
    BootMenu,
    /// It has no serial port.
    NoSerialPort,
    /// It has a VirtIO console.
    VirtioConsole,
    /// It has no controller for VirtIO ports.
    NoSerialController,
    /// It has no port for QEMU's guest agent.
    NoAgentChannel,
    /// It has SPICE, but no port for SPICE's agent.
    NoSpiceChannel,
    /// The port of SPICE's agent precedes that of QEMU's.
    SpiceChannelFirst,
    /// It has no random number generator.
    NoRng,
    /// It has no CD drive.
    NoCdDrive,
    /// Its first CD drive has Terraform's serial number.
    CloudInitCd,
    /// Its definition has no `<video>`, rather than one of the model `none`.
    NoVideo,
    /// It has a SCSI controller even without a drive on it.
    SpareScsi,
    /// It is an i440fx that has a SATA controller even without a drive on it.
    SpareSata,
    /// It has no USB controller.
    NoUsb,
    /// It has the USB 1.1 controller of i440fx.
    Piix3Usb,
    /// It has the USB 2.0 controller ICH9, with its three companions for USB 1.1.
    Ich9Usb,
    /// It has NEC's USB 3.0 controller.
    NecUsb,
    /// Its channels for USB redirection start at the port that is otherwise the tablet's.
    RedirectionFirst,
}

impl Quirk {
    /// Returns whether the VM lacks something that peerage uses, and that an upgrade of its
    /// hardware adds.
    pub(crate) fn is_missing_device(self) -> bool {
        matches!(
            self,
            Self::NoAcpi
                | Self::NoSerialPort
                | Self::NoSerialController
                | Self::NoAgentChannel
                | Self::NoRng
                | Self::NoCdDrive
        )
    }

    /// Returns the name under which it is stored.
    pub(crate) fn name(self) -> String {
        serde_json::json!(self).as_str().unwrap_or_default().to_owned()
    }
}

/// Reads the quirks of a `<domain>`.
pub(crate) fn parse_quirks(root: Node<'_, '_>, is_plain_uefi: bool) -> BTreeSet<Quirk> {
    let is_q35 = value(root, "os/type@machine").is_some_and(|machine| machine.contains("q35"));
    let mut cds = select(root, "devices/disk");
    cds.retain(|drive| drive.attribute("device") == Some("cdrom"));
    // libvirt sorts the drives by bus. Of peerage's CD drives, only the first has no alias of its own.
    let first_cd = cds.iter().copied().find(|cd| !has_own_alias(*cd));
    let first_cd_serial = first_cd.and_then(|cd| value(cd, "serial"));

    let usb = find(root, "devices/controller", "type", "usb");
    let usb_model = usb.and_then(|controller| controller.attribute("model")).unwrap_or_default();

    let channels = select(root, "devices/channel/target");
    let has_virtio_console = has(root, "devices/console/target", "type", "virtio");
    let has_virtio_ports = has_virtio_console || !channels.is_empty();
    let has_spice = has(root, "devices/graphics", "type", "spice");
    let agent_port = channel_position(&channels, AGENT_PORT);
    let spice_port = channel_position(&channels, SPICE_PORT);

    let conditions = [
        (Quirk::NoAcpi, !exists(root, "features/acpi")),
        (Quirk::NoApic, !exists(root, "features/apic")),
        (Quirk::Pae, exists(root, "features/pae")),
        (Quirk::ImplicitSmm, is_plain_uefi && is_q35 && !exists(root, "features/smm")),
        (Quirk::Vmport, !has(root, "features/vmport", "state", "off")),
        (Quirk::DefaultTimers, value(root, "clock/timer@tickpolicy").is_none()),
        (Quirk::Suspend, !has(root, "pm/suspend-to-mem", "enabled", "no")),
        (Quirk::BootMenu, has(root, "os/bootmenu", "enable", "yes")),
        (Quirk::NoSerialPort, !exists(root, "devices/serial")),
        (Quirk::VirtioConsole, has_virtio_console),
        (Quirk::NoSerialController, !has_controller(root, "virtio-serial") && !has_virtio_ports),
        (Quirk::NoAgentChannel, agent_port.is_none()),
        (Quirk::NoSpiceChannel, has_spice && spice_port.is_none()),
        (Quirk::SpiceChannelFirst, spice_port.is_some() && spice_port < agent_port),
        (Quirk::NoRng, !exists(root, "devices/rng")),
        (Quirk::NoCdDrive, cds.is_empty()),
        (Quirk::CloudInitCd, first_cd_serial == Some(CLOUD_INIT_SERIAL)),
        (Quirk::NoVideo, !exists(root, "devices/video")),
        (Quirk::SpareScsi, has_spare_controller(root, "scsi")),
        (Quirk::SpareSata, !is_q35 && has_spare_controller(root, "sata")),
        (Quirk::NoUsb, usb_model == "none"),
        (Quirk::Piix3Usb, !is_q35 && usb_model == "piix3-uhci"),
        (Quirk::Ich9Usb, usb_model.starts_with("ich9-")),
        (Quirk::NecUsb, usb_model == "nec-xhci"),
        (Quirk::RedirectionFirst, has(root, "devices/redirdev/address", "port", "1")),
    ];
    conditions.into_iter().filter_map(|(quirk, applies)| applies.then_some(quirk)).collect()
}

fn channel_position(channels: &[Node<'_, '_>], name: &str) -> Option<usize> {
    channels.iter().position(|target| target.attribute("name") == Some(name))
}

fn has_own_alias(cd: Node<'_, '_>) -> bool {
    value(cd, "alias@name").is_some_and(|alias| alias.starts_with("ua-"))
}

fn has_controller(root: Node<'_, '_>, kind: &str) -> bool {
    has(root, "devices/controller", "type", kind)
}

fn has_spare_controller(root: Node<'_, '_>, bus: &str) -> bool {
    has_controller(root, bus) && !has(root, "devices/disk/target", "bus", bus)
}
