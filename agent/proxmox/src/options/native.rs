//! Renders a guest as a configuration of Proxmox VE.

use std::fmt::Display;

use peerage_api::guests::vms::hardware::{CacheMode, DisplayModel};
use peerage_api::guests::vms::{
    ByteSize, CloudInitDetails, DiskDetails, Firmware, NicDetails, OsType, VmDetails,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::keys::{CLOUD_INIT, Config, DeviceNames, drive_of, natural_order, number_of};
use super::volumes::{disk_volume, format_size, image_volume};
use super::written::Written;

/// How a password reads.
pub(super) const HIDDEN_PASSWORD: &str = "**********";

/// What Proxmox VE encodes in SSH keys.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

pub(super) fn mebibytes(size: ByteSize) -> u64 {
    size.0 >> 20
}

/// Gives each device the key that a client has given it, or else one that suits its place.
pub(super) fn assign_keys(vm: &VmDetails, written: &Written) -> DeviceNames {
    // Each device with its prefix, its preferred number, and whether it shows without a client's key.
    let mut devices: Vec<(&str, &str, u8, bool)> = Vec::new();
    let index_of = |name: &str| name.trim_start_matches(char::is_alphabetic).parse().unwrap_or(0);
    for nic in &vm.nets {
        devices.push((&nic.name, "net", index_of(&nic.name), true));
    }
    let mut names = DeviceNames::new();
    if let Some(container) = &vm.container {
        names.extend(vm.disks.first().map(|disk| ("rootfs".to_owned(), disk.name.clone())));
        devices.extend(container.mounts.iter().map(|mount| (mount.path.as_str(), "mp", 0, true)));
    } else {
        for disk in &vm.disks {
            let prefix =
                if disk.detached { "unused" } else { disk.bus.as_deref().unwrap_or("virtio") };
            let number =
                if disk.detached { 0 } else { disk.port.unwrap_or_else(|| index_of(&disk.name)) };
            devices.push((
                &disk.name,
                prefix,
                if prefix == "sata" { number % 6 } else { number },
                true,
            ));
        }
        // Every VM has a first CD drive, which a client has not asked for.
        for (position, cd) in vm.cds.iter().enumerate() {
            let (prefix, number) =
                if position == 0 && cd.bus == "sata" { ("ide", 2) } else { (&*cd.bus, cd.port) };
            devices.push((&cd.name, prefix, number, position > 0 || cd.iso.is_some()));
        }
        if vm.cloud_init.is_some() {
            devices.push((CLOUD_INIT, "ide", 2, !written.0.contains_key(CLOUD_INIT)));
        }
    }

    for (key, entry) in &written.0 {
        let position = devices.iter().position(|(name, prefix, ..)| {
            let fits = match drive_of(key) {
                // A drive on IDE is on SATA with the chipset q35, and a CD drive is wherever there is room.
                Some((bus, _)) => {
                    bus == *prefix
                        || (bus == "ide" && *prefix == "sata")
                        || !name.starts_with("disk")
                }
                None => number_of(key, prefix).is_some(),
            };
            entry.device.as_deref() == Some(name) && fits
        });
        names.extend(position.map(|position| (key.clone(), devices.remove(position).0.to_owned())));
    }
    for (name, prefix, preferred, _) in devices.into_iter().filter(|(.., is_shown)| *is_shown) {
        let mut keys =
            [preferred].into_iter().chain(0..=u8::MAX).map(|number| format!("{prefix}{number}"));
        let key = keys.find(|key| !names.contains_key(key));
        names.extend(key.map(|key| (key, name.to_owned())));
    }
    names
}

struct Renderer<'v> {
    vmid: u32,
    vm: &'v VmDetails,
    names: &'v DeviceNames,
    config: Config,
}

pub(super) fn render(vmid: u32, vm: &VmDetails, tags: &[String], names: &DeviceNames) -> Config {
    let mut renderer = Renderer { vmid, vm, names, config: Config::new() };
    renderer.set("description", vm.notes.as_deref().unwrap_or_default());
    renderer.set("tags", tags.join(";"));
    renderer.set("memory", mebibytes(vm.memory));
    renderer.set("onboot", u8::from(vm.onboot));
    renderer.set("protection", u8::from(vm.protection));
    if vm.template {
        renderer.set("template", 1);
    }
    if !vm.startup.is_empty() {
        renderer.set("startup", vm.startup);
    }
    if let Some(settings) = &vm.cloud_init {
        renderer.set(
            "nameserver",
            Vec::from_iter(settings.dns.iter().map(ToString::to_string)).join(" "),
        );
    }
    if vm.container.is_some() {
        renderer.render_container();
    } else {
        renderer.render_machine();
        renderer.render_devices();
    }
    renderer.config
}

impl Renderer<'_> {
    fn set(&mut self, key: &str, value: impl Display) {
        let value = value.to_string();
        if !value.is_empty() {
            self.config.insert(key.to_owned(), value);
        }
    }

    fn key_of(&self, name: &str) -> Option<String> {
        self.names.iter().find(|(_, device)| *device == name).map(|(key, _)| key.clone())
    }

    fn set_device(&mut self, name: &str, parts: impl IntoIterator<Item = Option<String>>) {
        if let Some(key) = self.key_of(name) {
            self.set(&key, Vec::from_iter(parts.into_iter().flatten()).join(","));
        }
    }

    /// Names a volume that peerage keeps with the VM's record, as if it were beside its first disk.
    fn own_volume(&self, part: &str) -> String {
        let storage =
            self.vm.disks.iter().find_map(|disk| disk.storage.as_deref()).unwrap_or("local");
        format!("{storage}:vm-{}-{part}", self.vmid)
    }

    fn render_machine(&mut self) {
        let vm = self.vm;
        let hardware = &vm.hardware;
        let sockets = hardware.sockets.unwrap_or(1).max(1);
        self.set("name", &vm.name);
        self.set("smbios1", format!("uuid={}", vm.id));
        self.set("sockets", sockets);
        self.set("cores", vm.cores / sockets);
        self.set("cpu", &vm.cpu);
        self.set("machine", &vm.machine);
        self.set("numa", u8::from(hardware.numa == Some(true)));
        self.set("tablet", u8::from(hardware.tablet == Some(true)));
        self.set("ostype", if vm.os == OsType::Windows { "win11" } else { "l26" });
        self.set("bios", if vm.firmware == Firmware::Bios { "seabios" } else { "ovmf" });
        if vm.firmware != Firmware::Bios {
            let has_keys = u8::from(vm.firmware == Firmware::UefiSecure);
            self.set(
                "efidisk0",
                format!(
                    "{},efitype=4m,pre-enrolled-keys={has_keys},size=4M",
                    self.own_volume("efi")
                ),
            );
        }
        if vm.tpm {
            self.set("tpmstate0", format!("{},size=4M,version=v2.0", self.own_volume("tpm")));
        }
        if let Some(controller) = hardware.scsi_controller {
            self.set("scsihw", controller);
        }
        match hardware.display {
            Some(DisplayModel::Vga | DisplayModel::Bochs) | None => self.set("vga", "std"),
            Some(DisplayModel::Vmvga) => self.set("vga", "vmware"),
            Some(model) => self.set("vga", model),
        }
        match (hardware.balloon, hardware.min_memory) {
            (Some(false), _) => self.set("balloon", 0),
            (_, Some(minimum)) if minimum.0 > 0 => self.set("balloon", mebibytes(minimum)),
            _ => {}
        }
        for (quirk, key, value) in
            [("no-agent-channel", "agent", "1"), ("no-serial-port", "serial0", "socket")]
        {
            if !vm.quirks.iter().any(|other| other == quirk) {
                self.set(key, value);
            }
        }
    }

    fn render_devices(&mut self) {
        let vm = self.vm;
        for disk in &vm.disks {
            self.render_disk(disk);
        }
        let media = || Some("media=cdrom".to_owned());
        for cd in &vm.cds {
            self.set_device(
                &cd.name,
                [Some(cd.iso.as_deref().map_or_else(|| "none".to_owned(), image_volume)), media()],
            );
        }
        for nic in &vm.nets {
            let head =
                format!("{}={}", nic.model.as_deref().unwrap_or("virtio"), nic.mac.to_uppercase());
            let queues =
                nic.queues.filter(|count| *count > 1).map(|count| format!("queues={count}"));
            self.set_device(&nic.name, [Some(head), queues].into_iter().chain(connection(nic)));
        }
        let order = Vec::from_iter(vm.boot.iter().filter_map(|name| self.key_of(name)));
        if !order.is_empty() {
            self.set("boot", format!("order={}", order.join(";")));
        }

        let Some(settings) = &vm.cloud_init else { return };
        self.set_device(CLOUD_INIT, [Some(self.own_volume(CLOUD_INIT)), media()]);
        self.set("ciuser", settings.user.as_deref().unwrap_or_default());
        self.set("cipassword", if settings.has_password { HIDDEN_PASSWORD } else { "" });
        self.set("sshkeys", utf8_percent_encode(&settings.public_keys.join("\n"), ENCODED));
        if let Some(key) = self.first_card().and_then(|nic| self.key_of(&nic.name)) {
            self.set(&key.replace("net", "ipconfig"), addresses(Some(settings)));
        }
    }

    fn first_card(&self) -> Option<&NicDetails> {
        self.vm.nets.iter().min_by_key(|nic| natural_order(&nic.name))
    }

    fn render_disk(&mut self, disk: &DiskDetails) {
        let volume = Some(disk_volume(self.vmid, disk));
        if disk.detached {
            return self.set_device(&disk.name, [volume]);
        }
        let settings = [
            (disk.backup == Some(false)).then(|| "backup=0".to_owned()),
            disk.cache.filter(|mode| *mode != CacheMode::None).map(|mode| format!("cache={mode}")),
            (disk.discard == Some(true)).then(|| "discard=on".to_owned()),
            disk.serial
                .as_ref()
                .map(|serial| format!("serial={}", utf8_percent_encode(serial, ENCODED))),
            Some(format!("size={}", format_size(disk.size))),
            (disk.ssd == Some(true)).then(|| "ssd=1".to_owned()),
        ];
        self.set_device(&disk.name, [volume].into_iter().chain(settings));
    }

    fn render_container(&mut self) {
        let vm = self.vm;
        self.set("hostname", &vm.name);
        self.set("cores", vm.cores);
        self.set("arch", if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" });
        self.set("ostype", "unmanaged");
        self.set("unprivileged", 1);
        self.set("swap", 0);
        for disk in &vm.disks {
            let parts = [disk_volume(self.vmid, disk), format!("size={}", format_size(disk.size))];
            self.set_device(&disk.name, parts.map(Some));
        }
        for nic in &vm.nets {
            let is_first = self.first_card().is_some_and(|first| first.name == nic.name);
            let parts = [
                format!("name={}", nic.name.replace("net", "eth")),
                format!("hwaddr={}", nic.mac.to_uppercase()),
                addresses(vm.cloud_init.as_ref().filter(|_| is_first)),
                "type=veth".to_owned(),
            ];
            self.set_device(&nic.name, parts.map(Some).into_iter().chain(connection(nic)));
        }
        let Some(container) = &vm.container else { return };
        self.set("features", if container.nesting { "nesting=1" } else { "" });
        for mount in &container.mounts {
            let parts = [Some(mount.source.clone()), Some(format!("mp={}", mount.path))];
            self.set_device(
                &mount.path,
                parts.into_iter().chain([mount.read_only.then(|| "ro=1".to_owned())]),
            );
        }
    }
}

fn connection(nic: &NicDetails) -> [Option<String>; 2] {
    [Some(format!("bridge={}", nic.network)), nic.tag.map(|tag| format!("tag={tag}"))]
}

fn addresses(settings: Option<&CloudInitDetails>) -> String {
    let Some(settings) = settings.filter(|settings| !settings.addresses.is_empty()) else {
        return "ip=dhcp".to_owned();
    };
    let suffix = |address: &str| if address.contains(':') { "6" } else { "" };
    let fixed = settings.addresses.iter().map(|address| format!("ip{}={address}", suffix(address)));
    let gateways = settings
        .gateways
        .iter()
        .map(|gateway| format!("gw{}={gateway}", suffix(&gateway.to_string())));
    Vec::from_iter(fixed.chain(gateways)).join(",")
}
