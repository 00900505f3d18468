//! The hardware fields of a VM as a whole. `docs/CONTRIBUTING.md` says how to add one.
//!
//! The CLI builds its flags from this table, and the web UI its forms. In each entry, `control`
//! describes the input in a form, `set` parses the user's text into a request, and `get` returns
//! the current value as text. A field with `change: None` cannot be set once the VM exists.

use super::description::{
    Blank, Choice, Control, Input, Placement, Setter, VmField, choice, literal, translated,
};
use super::settings;
use super::value::{FieldValue, store};
use crate::vm::details::VmHost;
use crate::vm::hardware::item::HardwareItem;

/// The fields of a VM, in the order of the CLI's help.
pub static VM_FIELDS: &[VmField] = &[
    VmField {
        item: HardwareItem::Memory,
        row: HardwareItem::Memory,
        flag: "memory",
        value_name: "SIZE",
        control: Control {
            label: translated("Memory", "記憶體"),
            help: None,
            input: Input::Size(|host| host.max_memory),
            blank: Blank::Default(translated(
                "2 GiB; 4 GiB for Windows",
                "2 GiB；Windows 為 4 GiB",
            )),
            placement: Placement::Common(3),
            usual: None,
        },
        create: Setter {
            help: "The memory, in MiB or with a unit [default: 2G, or 4G for Windows]",
            set: |options, text| store(&mut options.memory, text),
        },
        change: Some(Setter {
            help: "The memory, in MiB or with a unit, such as 4096 or 4G",
            set: |changes, text| store(&mut changes.memory, text),
        }),
        get: |vm| Some(vm.memory.to_string()),
    },
    settings::BALLOON,
    settings::MIN_MEMORY,
    settings::FREE_PAGE_REPORTING,
    VmField {
        item: HardwareItem::Cores,
        row: HardwareItem::Cores,
        flag: "cores",
        value_name: "N",
        control: Control {
            label: translated("Cores", "核心數"),
            help: None,
            input: Input::Number(|host| host.max_cores),
            blank: Blank::Default(translated("1; 2 for Windows", "1；Windows 為 2")),
            placement: Placement::Common(2),
            usual: None,
        },
        create: Setter {
            help: "The number of cores, in all sockets together [default: 1, or 2 for Windows]",
            set: |options, text| store(&mut options.cores, text),
        },
        change: Some(Setter {
            help: "The number of cores, in all sockets together",
            set: |changes, text| store(&mut changes.cores, text),
        }),
        get: |vm| Some(vm.cores.to_string()),
    },
    VmField {
        item: HardwareItem::Cpu,
        row: HardwareItem::Cores,
        flag: "cpu",
        value_name: "MODEL",
        control: Control {
            label: translated("CPU model", "CPU 型號"),
            help: Some(translated(
                "`host` is the fastest, but ties the VM to this kind of processor.",
                "`host` 最快，但虛擬機只能在同型處理器上執行。",
            )),
            input: Input::HostChoice(cpu_models),
            blank: Blank::Default(literal("Westmere")),
            placement: Placement::Advanced,
            usual: None,
        },
        create: Setter {
            help: "A CPU model of libvirt, a level such as x86-64-v3, host-model or host \
                   [default: Westmere]",
            set: |options, text| store(&mut options.cpu, text),
        },
        change: Some(Setter {
            help: "A CPU model of libvirt, a level such as x86-64-v3, host-model or host",
            set: |changes, text| store(&mut changes.cpu, text),
        }),
        get: |vm| Some(vm.cpu.clone()),
    },
    settings::SOCKETS,
    settings::THREADS,
    settings::NUMA,
    settings::CPU_FLAGS,
    settings::HIDE_KVM,
    settings::HYPERV,
    VmField {
        item: HardwareItem::Os,
        row: HardwareItem::Os,
        flag: "os",
        value_name: "OS",
        control: Control {
            label: translated("Operating system", "作業系統"),
            help: Some(translated(
                "Windows gets a TPM, and defaults to Secure Boot, 2 cores, 4 GiB of memory \
                 and a 64 GiB disk.",
                "Windows 會配備 TPM，預設使用安全開機、2 個核心、\
                 4 GiB 記憶體與 64 GiB 磁碟。",
            )),
            input: Input::Choice(&[
                Choice { value: "linux", label: translated("Linux or other", "Linux 或其他") },
                choice("windows", "Windows"),
            ]),
            blank: Blank::FirstChoice,
            placement: Placement::Common(1),
            usual: None,
        },
        create: Setter {
            help: "The operating system; Windows gets a TPM, and devices for which it has drivers",
            set: |options, text| {
                options.os = FieldValue::parse(text)?;
                Ok(())
            },
        },
        change: None,
        get: |vm| Some(vm.os.format()),
    },
    VmField {
        item: HardwareItem::Firmware,
        row: HardwareItem::Firmware,
        flag: "firmware",
        value_name: "FIRMWARE",
        control: Control {
            label: translated("Firmware", "韌體"),
            help: Some(translated(
                "A later change deletes the UEFI variables, with the boot entries.",
                "之後若變更，會刪除 UEFI 變數與其中的開機項目。",
            )),
            input: Input::Choice(&[
                choice("bios", "BIOS"),
                choice("uefi", "UEFI"),
                Choice {
                    value: "uefi-secure",
                    label: translated("UEFI with Secure Boot", "UEFI 與安全開機"),
                },
            ]),
            blank: Blank::Default(translated(
                "BIOS; Secure Boot for Windows",
                "BIOS；Windows 使用安全開機",
            )),
            placement: Placement::Advanced,
            usual: None,
        },
        create: Setter {
            help: "The firmware [default: bios, or uefi-secure for Windows]",
            set: |options, text| store(&mut options.firmware, text),
        },
        change: Some(Setter {
            help: "The firmware of a stopped VM; a change resets the UEFI variables",
            set: |changes, text| store(&mut changes.firmware, text),
        }),
        get: |vm| Some(vm.firmware.format()),
    },
    settings::FIRMWARE_SIZE,
    settings::TPM,
    settings::MACHINE,
    settings::KVM,
    VmField {
        item: HardwareItem::HardwareRevision,
        row: HardwareItem::HardwareRevision,
        flag: "hardware-revision",
        value_name: "N",
        control: Control {
            label: translated("Hardware revision", "硬體修訂版"),
            help: None,
            input: Input::Text,
            blank: Blank::Default(translated("the newest", "最新版")),
            placement: Placement::Rare,
            usual: None,
        },
        create: Setter {
            help: "The hardware revision [default: the newest]",
            set: |options, text| store(&mut options.hardware_revision, text),
        },
        change: None,
        get: |vm| vm.hardware_revision.as_ref().map(FieldValue::format),
    },
    settings::DISPLAY,
    settings::DISPLAY_MEMORY,
    settings::TABLET,
    settings::SPICE,
    settings::SOUND,
    settings::USB_REDIRECTION,
    settings::SCSI_CONTROLLER,
    settings::CLOCK,
    settings::HPET,
    settings::WATCHDOG,
    settings::SMBIOS,
    settings::GENERATION_ID,
    settings::PCI_CONTROLLERS,
    settings::PCI_ADDRESSES,
];

/// Returns the CPU models of a host, with `host` and the levels of x86-64 first.
fn cpu_models(host: &VmHost) -> Vec<String> {
    let mut models = vec!["host".to_owned()];
    models.extend(host.cpus.iter().filter(|model| *model != "host").cloned());
    models.sort_by_key(|model| !model.starts_with("host") && !model.starts_with("x86-64"));
    models
}
