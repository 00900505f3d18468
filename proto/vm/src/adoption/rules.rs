//! What the loss or the addition of a setting causes. In a pattern, `*` stands for any text.

use wildmatch::WildMatch;

/// The settings that make no difference.
const NEUTRAL: &[&str] = &[
    // A spec holds these, and writes them in another way.
    "*/boot@*",
    "cpu/topology@*",
    "cpu/numa/*",
    "cpu@mode=*",
    "disk@type=*",
    "disk/backingStore*",
    "disk/source@dev=*",
    "disk/source@file=*",
    "os@firmware=*",
    "sysinfo/system/entry[uuid]*",
    // These are the defaults of libvirt and QEMU.
    "audio",
    "audio@id=1",
    "audio@type=none",
    "audio@type=spice",
    "channel*/address@bus=0",
    "channel*/address@controller=0",
    "channel*/address@type=*",
    "channel*/source@mode=bind",
    "clock/timer*@name=*",
    "clock/timer[hpet]@present=yes",
    "clock/timer[kvmclock]@present=yes",
    "console[serial]*",
    "console[virtio]/target@port=*",
    "controller*@index=*",
    "controller[pci]/model@name=i82801b11-bridge",
    "controller[pci]/model@name=pci*",
    "controller[usb]/address=00:01.2",
    "cpu/model@fallback=*",
    "cpu@check=*",
    "cpu@match=exact",
    "cpu@migratable=on",
    "currentMemory",
    "currentMemory@unit=*",
    "disk/address@target=0",
    "disk/driver@discard=ignore",
    "emulator*",
    "features",
    "features/hyperv@mode=custom",
    "features/smm@state=on",
    "features/vmport@state=on",
    "hostdev[pci]/driver@name=vfio",
    "input[ps2]*",
    "interface/driver@iommu=off",
    "interface/driver@name=vhost",
    "interface/link@state=up",
    "on_poweroff",
    "on_poweroff=destroy",
    "on_reboot",
    "on_reboot=restart",
    "os/bootmenu@enable=no",
    "os/loader@secure=no",
    "pm",
    "pm/*@enabled=yes",
    "resource",
    "resource/partition=/machine",
    "seclabel*",
    "serial/target/model@name=isa-serial",
    "serial/target@port=0",
    "serial/target@type=isa-serial",
    "vcpu@placement=static",
    "video*/model/acceleration@accel3d=no",
    "video*/model@heads=1",
    "video*/model@primary=yes",
    "video*/model@vram=16384",
    "video[cirrus]/model@vram=*",
    "video[qxl]/model@ram=65536",
    "video[qxl]/model@vgamem=16384",
    "video[qxl]/model@vram=65536",
    "watchdog[itco]",
    "watchdog[itco]@action=reset",
    "watchdog[itco]@model=itco",
    // Only a panic device reports a crash, and the loss of that is listed.
    "on_crash*",
    // A display has these whether it listens or not, or repeats them in its `<listen>`.
    "graphics*@listen=*",
    "graphics*@port=-1",
    "graphics*@tlsPort=-1",
];

/// The settings that peerage adds, and that change nothing for the guest or for other programs.
const NEUTRAL_ADDITIONS: &[&str] = &[
    "*/alias@*",
    "disk/source/seclabel@*",
    "disk/source@startupPolicy=optional",
    "graphics[vnc]*",
    "memballoon/stats*",
    "os/firmware/*",
    "os/nvram*",
];

/// What some settings cause when they change.
pub(super) struct Rule {
    patterns: &'static [&'static str],
    pub(super) effect: &'static str,
    pub(super) needs_consent: bool,
}

/// The first rule that matches applies.
const RULES: &[Rule] = &[
    Rule {
        patterns: &["tpm/backend@persistent_state=*"],
        effect: "removing the VM also deletes its TPM with its keys",
        needs_consent: true,
    },
    Rule {
        patterns: &["disk/source/seclabel@*"],
        effect: "libvirt changes the owner or the label of the file",
        needs_consent: true,
    },
    Rule {
        patterns: &["interface/filterref*"],
        effect: "libvirt's firewall no longer filters the traffic of this card",
        needs_consent: true,
    },
    Rule {
        patterns: &["interface/target@*"],
        effect: "the card's port on the host gets another name, which firewall rules miss",
        needs_consent: true,
    },
    Rule {
        patterns: &["graphics[vnc]*"],
        effect: "VNC listens on no port: use peerage's console, or virt-viewer --attach",
        needs_consent: false,
    },
    Rule {
        patterns: &[
            "graphics[spice]/image@*",
            "graphics[spice]/streaming@*",
            "graphics[spice]/gl@enable=no",
        ],
        effect: "SPICE uses its default compression",
        needs_consent: false,
    },
    Rule {
        patterns: &["*/alias@*", "disk/source@pool=*", "disk/source@volume=*", "disk/target@dev=*"],
        effect: "other programs on the host see the device under another name",
        needs_consent: false,
    },
    Rule {
        patterns: &[
            "*/driver@iothread=*",
            "disk/driver/metadata_cache*",
            "disk/driver@cache=*",
            "disk/driver@io=*",
            "iothread*",
        ],
        effect: "the host performs the VM's disk I/O in another way",
        needs_consent: false,
    },
    Rule {
        patterns: &["rng/backend=/dev/random", "rng/backend=/dev/urandom"],
        effect: "the random numbers come from /dev/urandom",
        needs_consent: false,
    },
    Rule {
        patterns: &[
            "blkiotune*",
            "cputune*",
            "disk/iotune*",
            "interface/bandwidth*",
            "memoryBacking*",
            "memtune*",
            "numatune*",
            "vcpu@cpuset=*",
            "vcpu@placement=*",
            "resource*",
        ],
        effect: "the VM loses this limit or tuning, so it or its neighbours may get slower",
        needs_consent: true,
    },
    Rule {
        patterns: &["currentMemory=*"],
        effect: "the guest starts with all of its memory",
        needs_consent: true,
    },
    Rule {
        patterns: &["on_*"],
        effect: "a reboot restarts the VM, and a shutdown or a crash leaves it off",
        needs_consent: true,
    },
    Rule {
        patterns: &["hostdev[usb]*"],
        effect: "the device is attached to another USB controller, just after each start",
        needs_consent: true,
    },
    Rule {
        patterns: &["interface*", "controller[pci]*"],
        effect: "the guest may rename a network interface, and lose its configuration",
        needs_consent: true,
    },
    Rule {
        patterns: &["disk*", "controller[scsi]*", "controller[sata]*"],
        effect: "the guest may not find a drive under its former name",
        needs_consent: true,
    },
    Rule {
        patterns: &["cpu*", "os*", "sysinfo*"],
        effect: "the guest may need a new activation, or its BitLocker recovery key",
        needs_consent: true,
    },
];

/// The rule for all other settings.
pub(super) const OTHER_HARDWARE: Rule = Rule {
    patterns: &[],
    effect: "the guest sees other hardware, and what uses it may stop working",
    needs_consent: true,
};

fn matches(patterns: &[&str], setting: &str) -> bool {
    patterns.iter().any(|pattern| WildMatch::new(pattern).matches(setting))
}

/// Returns the rule for a setting that is lost, or `None` if that has no effect.
pub(super) fn rule_for_loss(setting: &str) -> Option<&'static Rule> {
    if matches(NEUTRAL, setting) {
        return None;
    }
    Some(RULES.iter().find(|rule| matches(rule.patterns, setting)).unwrap_or(&OTHER_HARDWARE))
}

/// Like [`rule_for_loss`], for a setting that is added.
pub(super) fn rule_for_addition(setting: &str) -> Option<&'static Rule> {
    if matches(NEUTRAL_ADDITIONS, setting) { None } else { rule_for_loss(setting) }
}
