//! Translates the configuration in the vzdump archive of a container (pct.conf(5)).
//!
//! Each step takes the settings that it can keep out of the configuration. All others become
//! differences, so a setting that is unknown here cannot be lost silently.

use peerage_firewall::Rule;
use peerage_guest::vm::architecture::Architecture;
use peerage_guest::vm::container::{DEFAULT_DISK, DEFAULT_MEMORY};
use peerage_guest::vm::import::pve_config::{Properties, PveConfig, parse_flag};
use peerage_guest::vm::import::{ImportOptions, NO_NETWORK, SourceNic, SourceVm};
use peerage_guest::vm::{ByteSize, CloudInitOptions, Difference, NicOptions, VmId, printable};
use peerage_inventory::mac as parse_mac;

use super::plan::{ContainerHost, Draft, Plan};
use super::plan_copy::parse_name;
use super::spec::Card;
use crate::cloud_init::shell_quote;
use crate::import::ForeignVm;
use crate::import::firewall::ForeignFirewall;
use crate::spec::NICS_MAX;
use crate::{Result, fail};

/// The first member of the archive.
pub const PCT_CONFIG: &str = "etc/vzdump/pct.conf";
/// The second member, which is empty without firewall rules.
pub const PCT_FIREWALL: &str = "etc/vzdump/pct.fw";

const TAGS_MAX: usize = 100;
const NOT_IMPORTED: &str = "peerage has no such setting for containers, so it is left out";

/// The settings without an effect here, or whose effect is already in the container's files.
const IGNORED_KEYS: [&str; 9] = [
    "ostype",
    "searchdomain",
    "timezone",
    "console",
    "cmode",
    "tty",
    "debug",
    "parent",
    "snaptime",
];

/// A container of Proxmox VE that has not been fitted to a host.
#[derive(Debug, Clone)]
pub struct ForeignContainer {
    /// What the agent learns of it.
    pub summary: SourceVm,
    config: PveConfig,
    notes: Option<String>,
    firewall: ForeignFirewall,
    differences: Vec<Difference>,
}

impl ForeignContainer {
    /// Parses a configuration without the keys in `dropped`. `file_name` is that of the archive.
    ///
    /// # Errors
    /// The configuration is invalid, or lacks one of those keys.
    pub fn parse(file_name: &str, text: &str, dropped: &[String]) -> Result<Self> {
        let mut config = PveConfig::parse_any(text)?;
        let vmid = config.vmid(file_name);
        let hostname = config.get("hostname").map(str::to_owned);
        let name = hostname.or(vmid.map(|vmid| format!("ct{vmid}"))).unwrap_or_default();
        // The rules for names, notes and dropped keys are those of VMs.
        let mut common = ForeignVm::new(&name, &config.notes);
        let keys: Vec<&str> = config.settings.keys().map(String::as_str).collect();
        common.note_dropped(dropped, &keys)?;
        config.settings.retain(|key, _| !dropped.contains(key));
        let ForeignVm { mut summary, notes, mut differences, .. } = common;

        summary.proxmox = true;
        summary.container = true;
        summary.vmid = vmid;
        let tags = config.settings.remove("tags").unwrap_or_default().to_lowercase();
        let mut tags = tags.split([';', ',', ' ']).filter(|tag| !tag.is_empty());
        summary.tags = tags.by_ref().take(TAGS_MAX).map(printable).collect();
        if let Some(tag) = tags.next() {
            let effect = format!("only the first {TAGS_MAX} tags are imported");
            differences.push(Difference::visible("tags", tag, effect));
        }
        for (_, key) in config.numbered("net") {
            let mut card = Properties::parse(&config.settings[&key], "name");
            summary.nets.push(SourceNic {
                name: key,
                network: printable(card.take("bridge").unwrap_or_default()),
                tag: card.take_with("tag", |tag| tag.parse().ok()),
                mac: card.take_with("hwaddr", parse_mac),
                disconnected: card.take_flag("link_down") == Some(true),
                firewall: card.take_flag("firewall") == Some(true),
            });
        }
        if let Some(arch) = config.settings.remove("arch")
            && !Architecture::HOST.runs(&arch)
        {
            let arch = printable(arch);
            let reason = format!("the container is for {arch}, which this node cannot run");
            summary.obstacles.insert("arch".to_owned(), reason);
        }
        Ok(Self { summary, config, notes, firewall: ForeignFirewall::default(), differences })
    }

    /// Gives it the text of the archive's firewall rules.
    pub fn set_firewall(&mut self, text: String) {
        self.firewall.text = Some(text);
    }

    /// Plans the container, and returns how it differs from its original, and its firewall rules. The
    /// agent has mapped each card in `options` to a bridge.
    ///
    /// # Errors
    /// The container cannot run here.
    pub fn plan(
        &self,
        host: &dyn ContainerHost,
        id: &VmId,
        options: &ImportOptions,
    ) -> Result<(Plan, Vec<Difference>, Vec<Rule>)> {
        if let Some((key, reason)) = self.summary.obstacles.first_key_value() {
            fail!(Refused, "{reason}: to import it anyway, add --drop {key}");
        }
        if options.member.is_some() || !options.devices.is_empty() {
            fail!(Invalid, "--member and --device do not apply to a container: leave them out");
        }
        let name = match &options.name {
            Some(name) => name.clone(),
            None => parse_name(&self.summary.name)?,
        };
        let storage = options.storage.as_deref().unwrap_or_default();
        let mut import = Translation {
            draft: Draft::new(host, id.clone(), &name, storage, DEFAULT_DISK)?,
            config: self.config.clone(),
            differences: self.differences.clone(),
            settings: CloudInitOptions::default(),
            firewall: self.firewall.clone(),
        };
        import.draft.spec.notes.clone_from(&self.notes);
        import.take_resources()?;
        import.take_options();
        import.take_volumes()?;
        for card in &self.summary.nets {
            import.take_card(card, options)?;
        }
        import.take_settings();
        import.take_features();
        import.list_leftovers();
        import.draft.protect_vnets(&[]);
        let rules =
            import.firewall.translate(&mut import.draft.spec.firewall, &mut import.differences);
        Ok((import.draft.finish()?, import.differences, rules))
    }
}

struct Translation<'h> {
    draft: Draft<'h>,
    /// The settings that no step has taken yet.
    config: PveConfig,
    differences: Vec<Difference>,
    /// The addresses of the first card, which are already in the container's files.
    settings: CloudInitOptions,
    firewall: ForeignFirewall,
}

impl Translation<'_> {
    fn take(&mut self, key: &str) -> Option<String> {
        self.config.settings.remove(key)
    }

    /// Takes a setting if `parse` accepts it. Otherwise it ends among the leftovers.
    fn take_with<T>(&mut self, key: &str, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let value = parse(self.config.get(key)?)?;
        self.take(key);
        Some(value)
    }

    fn take_resources(&mut self) -> Result<()> {
        let limits = self.draft.host.limits();
        let mebibytes = self.take_with("memory", |text| text.parse::<u32>().ok());
        let memory = mebibytes.map(u64::from).map_or(DEFAULT_MEMORY, ByteSize::mib);
        // Without the key, a container runs on all cores.
        let cores = self.take_with("cores", |text| text.parse().ok()).unwrap_or(limits.cores);
        self.draft.inherit_resources(memory, cores)
    }

    fn take_options(&mut self) {
        self.draft.spec.template = self.take_with("template", parse_flag) == Some(true);
        self.draft.spec.protection = self.take_with("protection", parse_flag) == Some(true);
        if let Some(startup) = self.take_with("startup", |text| text.parse().ok()) {
            self.draft.spec.startup = startup;
        }
        if self.take_with("onboot", parse_flag) == Some(true) {
            let effect = "it does not start at boot until you set --onboot true";
            self.differences.push(Difference::minor("onboot", "1", effect));
        }
        if let Some(swap) = self.take("swap").filter(|swap| swap != "0") {
            let effect = "a container has no separate limit for swap";
            self.differences.push(Difference::minor("swap", swap, effect));
        }
        if self.take_with("unprivileged", parse_flag) != Some(true) {
            let effect = "the container becomes unprivileged, so it cannot mount NFS or SMB, or \
                          open devices of the host";
            self.differences.push(Difference::visible("unprivileged", "0", effect));
        }
    }

    /// vzdump includes a volume with `backup=1` at its mount point, so that becomes part of the disk.
    fn take_volumes(&mut self) -> Result<()> {
        let mut root = Properties::parse(&self.take("rootfs").unwrap_or_default(), "volume");
        let mut bytes = take_size(&mut root);
        for number in 0..=u8::MAX {
            let key = format!("mp{number}");
            let Some(text) = self.take(&key) else { continue };
            let mut volume = Properties::parse(&text, "volume");
            let source = volume.take_volume();
            let path = printable(volume.take("mp").unwrap_or_default());
            let is_read_only = volume.take_flag("ro") == Some(true);
            let difference = if source.starts_with('/') {
                let access = if is_read_only { ":ro" } else { "" };
                let mut mount = format!("{}:{path}{access}", printable(source));
                if !mount.chars().all(|c| c.is_alphanumeric() || "/:._-".contains(c)) {
                    mount = shell_quote(&mount);
                }
                let effect = format!(
                    "the archive lacks this directory of the host: add it with `peerage guest set \
                     --add-mount {mount}`"
                );
                Difference::visible(&key, &text, effect)
            } else if volume.take_flag("backup") == Some(true) {
                bytes = bytes.saturating_add(take_size(&mut volume));
                if is_read_only {
                    let effect =
                        "its files become part of the container's one disk, which is writable";
                    Difference::visible(&key, &text, effect)
                } else {
                    let effect = "its files become part of the container's one disk";
                    Difference::minor(&key, &text, effect)
                }
            } else {
                let effect =
                    "the archive lacks this volume: set backup=1 on it, and run vzdump again";
                Difference::visible(&key, &text, effect)
            };
            self.differences.push(difference);
        }
        self.draft.set_size(ByteSize(bytes))
    }

    fn take_card(&mut self, source: &SourceNic, options: &ImportOptions) -> Result<()> {
        let text = self.take(&source.name).unwrap_or_default();
        let Some(mapping) = options.mapping_of(source).filter(|mapping| mapping.to != NO_NETWORK)
        else {
            self.differences.push(Difference::minor(&source.name, &text, "the card is left out"));
            return Ok(());
        };
        let mut card = Properties::parse(&text, "name");
        let index = self.draft.spec.cards.len() as u8;
        if index == NICS_MAX {
            fail!(Invalid, "a container can have at most {NICS_MAX} network cards");
        }
        let interface = card.take("name").unwrap_or_else(|| format!("eth{index}"));
        let mac = match &source.mac {
            Some(mac) if !options.new_macs => mac.clone(),
            _ => self.draft.new_mac(),
        };
        let connection = NicOptions {
            network: mapping.to.clone(),
            tag: mapping.tag.or(source.tag).filter(|tag| *tag != 0),
            ..NicOptions::default()
        };
        let new_card = Card { index, interface, network: String::new(), tag: None, mac };
        self.draft.connect(new_card, &connection)?;
        self.firewall.add_card(source, index);

        let addresses = ["ip", "ip6"].map(|key| card.take(key));
        let gateways = ["gw", "gw6"].map(|key| card.take(key));
        if index == 0 {
            let fixed = addresses.into_iter().flatten().filter(|address| address.contains('/'));
            self.settings.addresses = fixed.collect();
            self.settings.gateways = gateways.iter().flatten().flat_map(|ip| ip.parse()).collect();
        }
        for known in ["bridge", "tag", "hwaddr", "type", "link_down", "firewall"] {
            card.take(known);
        }
        for (key, value) in card.0 {
            let setting = format!("{key}={value}");
            self.differences.push(Difference::visible(&source.name, setting, NOT_IMPORTED));
        }
        Ok(())
    }

    /// Records what Proxmox VE has written into the container's files, so that a change starts there.
    fn take_settings(&mut self) {
        self.settings.hostname = self.take("hostname").and_then(|name| name.parse().ok());
        let servers = self.take("nameserver").unwrap_or_default();
        self.settings.dns = servers.split([' ', ',', ';']).flat_map(str::parse).collect();
        let spec = &mut self.draft.spec;
        // The salt is only for a password, and none is set here.
        let unused_salt = 0;
        match spec.settings.changed(&spec.name, &self.settings, &[], unused_salt) {
            Ok(settings) => spec.settings = settings,
            Err(why) => self.draft.warnings.push(format!(
                "the container keeps its addresses, but peerage cannot show them: {why}"
            )),
        }
    }

    fn take_features(&mut self) {
        let mut features = Properties::parse(&self.take("features").unwrap_or_default(), "");
        if features.take_flag("nesting") == Some(true)
            && let Err(why) = self.draft.enable_nesting()
        {
            let effect = format!("nesting is turned off: {why}");
            self.differences.push(Difference::visible("features", "nesting=1", effect));
        }
        // The engine allows these two in every container.
        features.take("keyctl");
        features.take("fuse");
        for (key, value) in features.0.into_iter().filter(|(_, value)| value != "0") {
            let setting = format!("{key}={value}");
            self.differences.push(Difference::visible("features", setting, NOT_IMPORTED));
        }
    }

    fn list_leftovers(&mut self) {
        for (key, value) in &self.config.settings {
            if !IGNORED_KEYS.contains(&key.as_str()) {
                self.differences.push(Difference::visible(key, value, NOT_IMPORTED));
            }
        }
    }
}

fn take_size(volume: &mut Properties) -> u64 {
    let size = volume.take_with("size", |text| ByteSize::parse_disk(text).ok());
    size.filter(|size| size.0 > 0).unwrap_or(DEFAULT_DISK).0
}
