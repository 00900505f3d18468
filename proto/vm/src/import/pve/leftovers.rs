//! Lists the settings that no step has taken, with what their loss may cause.

use std::collections::BTreeMap;

use peerage_guest::vm::Difference;
use peerage_guest::vm::import::pve_config::Properties;
use wildmatch::WildMatch;

use super::Translation;

pub(super) const NO_EQUIVALENT: &str = "peerage has no equivalent, and the guest may notice that";
pub(super) const OTHER_DISK_ID: &str = "the guest may not find a drive under its former name";
pub(super) const UNUSED: &str = "the VM did not use this, so it is left out";

/// What losing a setting means.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Loss {
    /// It is a default or bookkeeping, or peerage behaves like that anyway.
    Nothing,
    Minor(&'static str),
    Visible(&'static str),
}

/// Patterns for `KEY=VALUE`, of which the first match counts.
type Rules = &'static [(&'static [&'static str], Loss)];

const HOST_TUNING: Loss =
    Loss::Minor("peerage lacks this option of the host, which the guest does not see");
const NO_LIMIT: Loss = Loss::Visible("the limit is lifted, so the VM can slow down others");

const SETTING_RULES: Rules = &[
    (
        &[
            "arch=*",
            "args=*",
            "autostart=*",
            "cpulimit=0",
            "digest=*",
            "freeze=0",
            "hotplug=0",
            "lock=*",
            "onboot=0",
            "parent=*",
            "reboot=1",
            "running*",
            "shares=0",
            "startdate=now",
            "vmgenid=0",
            "allow-ksm=1",
        ],
        Loss::Nothing,
    ),
    (
        &["onboot=*"],
        Loss::Minor(
            "the copy does not start at boot until you run `peerage guest set NAME --onboot \
             true`",
        ),
    ),
    (&["unused*"], Loss::Minor(UNUSED)),
    (
        &["vmstate=*"],
        Loss::Visible("the VM is hibernated, and its copy starts as after a power failure"),
    ),
    (
        &["virtiofs*"],
        Loss::Visible(
            "the guest loses this shared directory, and may not boot if its fstab needs it",
        ),
    ),
    (&["cpulimit=*"], NO_LIMIT),
    (&["hotplug=*memory*", "hotplug=*cpu*"], Loss::Visible(NO_EQUIVALENT)),
    (
        &[
            "affinity=*",
            "cpuunits=*",
            "hotplug=*",
            "*hugepages=*",
            "keyboard=*",
            "migrate_*",
            "shares=*",
            "startup=*",
            "vmstatestorage=*",
        ],
        HOST_TUNING,
    ),
];

const PROPERTY_RULES: Rules = &[
    (
        &["freeze*=0", "guest-fsfreeze=0"],
        Loss::Visible(
            "backups freeze the guest's file systems, unless they are made with --no-freeze",
        ),
    ),
    (
        &[
            "*=0",
            "size=*",
            "format=*",
            "iothread=*",
            "aio=native",
            "freeze*=1",
            "type=virtio",
            "source=/dev/urandom",
            "model=i6300esb",
        ],
        Loss::Nothing,
    ),
    (&["ro=*", "snapshot=*"], Loss::Visible("the guest can change this disk permanently")),
    (&["serial=*", "wwn=*", "vendor=*", "product=*"], Loss::Visible(OTHER_DISK_ID)),
    (&["rate=*", "mbps*", "bps*", "iops*"], NO_LIMIT),
    (
        &[
            "aio=*",
            "detect_zeroes=*",
            "fstrim*",
            "max_bytes=*",
            "period=*",
            "replicate=*",
            "shared=*",
            "source=*",
        ],
        HOST_TUNING,
    ),
];

fn find_loss(rules: Rules, setting: &str) -> Loss {
    for (patterns, loss) in rules {
        if patterns.iter().any(|pattern| WildMatch::new(pattern).matches(setting)) {
            return *loss;
        }
    }
    Loss::Visible(NO_EQUIVALENT)
}

/// Returns the first of a device's remaining properties whose loss the guest or its safety would notice.
pub fn find_visible_loss(key: &str, properties: &Properties) -> Option<Difference> {
    properties.0.iter().find_map(|(name, value)| {
        let setting = format!("{name}={value}");
        let Loss::Visible(effect) = find_loss(PROPERTY_RULES, &setting) else { return None };
        Some(Difference::visible(key, setting, effect))
    })
}

impl Translation {
    pub(super) fn list_properties(&mut self, key: &str, properties: Properties) {
        let mut by_loss = BTreeMap::<Loss, Vec<String>>::new();
        for (name, value) in properties.0 {
            let setting = format!("{name}={value}");
            by_loss.entry(find_loss(PROPERTY_RULES, &setting)).or_default().push(setting);
        }
        for (loss, settings) in by_loss {
            self.list(key, &settings.join(","), loss);
        }
    }

    pub(super) fn list_leftovers(&mut self) {
        for (key, value) in std::mem::take(&mut self.config.settings) {
            let loss = find_loss(SETTING_RULES, &format!("{key}={value}"));
            // As a lost setting, it would be printed as `-1`.
            let setting = if key == "onboot" { "" } else { &value };
            self.list(&key, setting, loss);
        }
        for key in std::mem::take(&mut self.sizes).into_keys() {
            self.list(&key, "", Loss::Minor(UNUSED));
        }
        if !self.config.sections.is_empty() {
            let loss = Loss::Minor("snapshots and pending changes stay with the original");
            self.list("snapshots", &self.config.sections.join(","), loss);
        }
    }

    fn list(&mut self, key: &str, setting: &str, loss: Loss) {
        match loss {
            Loss::Nothing => {}
            Loss::Minor(effect) => self.vm.note(Difference::minor(key, setting, effect)),
            Loss::Visible(effect) => self.vm.note(Difference::visible(key, setting, effect)),
        }
    }
}
