//! The elements of a domain for its network cards and its built-in devices.

use peerage_guest::vm::hardware::{
    BuiltInDevice, DisplayModel, SoundModel, TpmModel, WatchdogAction,
};

use super::common::{boot_order, built_in_address, pci_address_element};
use super::drives::{controller_elements, drive_elements};
use super::usb::{redirections, tablet, usb_controllers};
use crate::quirks::Quirk;
use crate::settings::{DEFAULT_DISPLAY_MEMORY, MachineSettings};
use crate::spec::{Nic, Platform, VmSpec};
use crate::xml::{Element, element};

/// Precedes the VLAN tag in the alias of a network card, as in `ua-net1-vlan20`. The hook applies
/// the tag, because libvirt before 11.0 cannot tag the port of a Linux bridge.
pub(crate) const VLAN_MARK: &str = "-vlan";

const SERIAL_CONSOLE: &str = "<serial type='pty'/>";
const VIRTIO_CONSOLE: &str = "<console type='pty'><target type='virtio'/></console>";
const AGENT_CHANNEL: &str =
    "<channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel>";
const SPICE_CHANNEL: &str =
    "<channel type='spicevmc'><target type='virtio' name='com.redhat.spice.0'/></channel>";

/// Has the guest report its memory usage every 10 seconds. The guest's hardware is the same without it.
const BALLOON_STATISTICS: &str = "<stats period='10'/>";

/// VNC listens on no port, because libvirt hands each console a file descriptor.
const VNC: &str = "<graphics type='vnc'><listen type='none'/></graphics>";

pub(super) fn devices_element(spec: &VmSpec, seed_path: &str) -> Element {
    let settings = &spec.platform.settings;
    let interfaces = spec.nics.iter().map(|nic| {
        let boot = boot_order(spec, &nic.name());
        interface(nic, Some(&card_alias(nic))).children(boot)
    });
    // libvirt adds the serial controller if it has no address.
    let serial_controller = built_in_address(spec, BuiltInDevice::Serial)
        .map(|address| element("controller").set("type", "virtio-serial").child(address));
    let random_source = element("rng")
        .set("model", "virtio")
        .markup("<backend model='random'>/dev/urandom</backend>");
    let watchdog = watchdog(settings.watchdog);
    let has_rng = !settings.has(Quirk::NoRng);
    // libvirt would add a graphics card for SPICE.
    let has_video = !settings.has(Quirk::NoVideo) || settings.spice;
    let has_spice_channel = settings.spice && !settings.has(Quirk::NoSpiceChannel);
    let is_spice_first = settings.has(Quirk::SpiceChannelFirst);

    element("devices")
        .children(drive_elements(spec, seed_path))
        .children(interfaces)
        .children(pci_controllers(&spec.platform))
        .children(controller_elements(spec))
        .children(spec.platform.tpm.then(|| tpm(settings.tpm_model)))
        .children(usb_controllers(spec))
        .children(serial_controller)
        .markup_if(!settings.has(Quirk::NoSerialPort), SERIAL_CONSOLE)
        .markup_if(settings.has(Quirk::VirtioConsole), VIRTIO_CONSOLE)
        .markup_if(has_spice_channel && is_spice_first, SPICE_CHANNEL)
        .markup_if(!settings.has(Quirk::NoAgentChannel), AGENT_CHANNEL)
        .children(settings.tablet.then(tablet))
        .markup_if(settings.display != DisplayModel::None, VNC)
        .markup_if(has_spice_channel && !is_spice_first, SPICE_CHANNEL)
        .children(spice_devices(settings))
        .children(has_video.then(|| placed(spec, video(settings), BuiltInDevice::Display)))
        .children(sound(settings.sound).map(|card| placed(spec, card, BuiltInDevice::Sound)))
        .children(watchdog.map(|timer| placed(spec, timer, BuiltInDevice::Watchdog)))
        .child(placed(spec, balloon(settings), BuiltInDevice::Balloon))
        .children(has_rng.then(|| placed(spec, random_source, BuiltInDevice::Rng)))
}

fn placed(spec: &VmSpec, device: Element, name: BuiltInDevice) -> Element {
    device.children(built_in_address(spec, name))
}

pub(crate) fn card_alias(nic: &Nic) -> String {
    let vlan = nic.tag.map(|tag| format!("{VLAN_MARK}{tag}")).unwrap_or_default();
    format!("ua-{}{vlan}", nic.name())
}

pub(super) fn interface(nic: &Nic, alias: Option<&str>) -> Element {
    let kind = if nic.is_libvirt_network { "network" } else { "bridge" };
    element("interface")
        .set("type", kind)
        .child(element("mac").set("address", &nic.mac))
        .child(element("source").set(kind, &nic.network))
        .child(element("model").set("type", &nic.model))
        .children(nic.queues.map(|queues| element("driver").set("queues", queues)))
        .children(alias.map(|alias| element("alias").set("name", alias)))
        .children(nic.mtu.map(|mtu| element("mtu").set("size", mtu)))
        .children(nic.address.map(pci_address_element))
}

fn pci_controllers(platform: &Platform) -> Vec<Element> {
    let listed = &platform.settings.pci_controllers.0;
    let mut controllers = Vec::new();
    // libvirt would add the root last, and then refuse the same snapshot record when it reads it again.
    if !listed.is_empty() {
        let model = if platform.is_q35() { "pcie-root" } else { "pci-root" };
        controllers
            .push(element("controller").set("type", "pci").set("index", 0).set("model", model));
    }
    for (controller, bus) in listed.iter().zip(1_u32..) {
        let bridge = element("controller")
            .set("type", "pci")
            .set("index", bus)
            .set("model", controller.model)
            .child(pci_address_element(controller.address.0));
        controllers.push(bridge);
    }
    controllers
}

fn tpm(model: TpmModel) -> Element {
    element("tpm")
        .set("model", if model == TpmModel::Tis { "tpm-tis" } else { "tpm-crb" })
        .markup("<backend type='emulator' version='2.0'/>")
}

fn spice_devices(settings: &MachineSettings) -> Vec<Element> {
    if !settings.spice {
        return Vec::new();
    }
    let graphics = element("graphics").set("type", "spice");
    let graphics = match settings.spice_port {
        None => graphics.markup("<listen type='none'/>"),
        Some(listener) => graphics
            .set("autoport", if listener.port.is_some() { "no" } else { "yes" })
            .set_some("port", listener.port)
            .child(element("listen").set("type", "address").set_some("address", listener.address)),
    };

    // By default, the sound would go to the first display, which is VNC.
    let mut devices = vec![graphics, element("audio").set("id", 1).set("type", "spice")];
    devices.extend(redirections(settings));
    devices
}

fn video(settings: &MachineSettings) -> Element {
    let mut model = element("model").set("type", settings.display);
    if settings.display_memory != DEFAULT_DISPLAY_MEMORY {
        let kibibytes = u64::from(settings.display_memory) * 1024;
        model = match settings.display {
            // QXL's two windows must be larger than its frame buffer.
            DisplayModel::Qxl => {
                model.set("vgamem", kibibytes).set("ram", 4 * kibibytes).set("vram", 2 * kibibytes)
            }
            _ => model.set("vram", kibibytes),
        };
    }
    element("video").child(model)
}

fn sound(model: SoundModel) -> Option<Element> {
    (model != SoundModel::None).then(|| element("sound").set("model", model))
}

fn watchdog(action: WatchdogAction) -> Option<Element> {
    let timer = element("watchdog").set("model", "i6300esb").set("action", action);
    (action != WatchdogAction::None).then_some(timer)
}

fn balloon(settings: &MachineSettings) -> Element {
    element("memballoon")
        .set("model", if settings.balloon { "virtio" } else { "none" })
        .set_some("freePageReporting", settings.free_page_reporting.then_some("on"))
        .markup_if(settings.balloon, BALLOON_STATISTICS)
}
