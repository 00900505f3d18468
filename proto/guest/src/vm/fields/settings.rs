//! The fields that a request has in its [`HardwareSettings`](crate::vm::hardware::HardwareSettings).
//!
//! They are set alike for a new VM and an existing one, and one text is the help of both the
//! control and the flag.

use super::description::{
    Blank, Choice, Control, Input, Placement, Setter, VmField, choice, literal, translated,
};
use super::value::{FieldValue, store};
use crate::vm::details::VmHost;
use crate::vm::hardware::item::HardwareItem;

macro_rules! setting {
    (
        field: $field:ident,
        item: $item:ident in $row:ident,
        flag: $flag:literal $value_name:literal,
        label: $label:expr,
        help: $english:literal,
        chinese_help: $chinese:literal,
        input: $input:expr,
        default: $default:expr,
        usual: $usual:expr,
        placement: $placement:ident,
    ) => {
        VmField {
            item: HardwareItem::$item,
            row: HardwareItem::$row,
            flag: $flag,
            value_name: $value_name,
            control: Control {
                label: $label,
                help: Some(translated($english, $chinese)),
                input: $input,
                blank: Blank::Default($default),
                placement: Placement::$placement,
                usual: $usual,
            },
            create: Setter {
                help: $english,
                set: |options, text| store(&mut options.hardware.$field, text),
            },
            change: Some(Setter {
                help: $english,
                set: |changes, text| store(&mut changes.hardware.$field, text),
            }),
            get: |vm| vm.hardware.$field.as_ref().map(FieldValue::format),
        }
    };
}

pub(super) const BALLOON: VmField = setting! {
    field: balloon,
    item: Balloon in Memory,
    flag: "balloon" "BOOL",
    label: translated("Ballooning device", "記憶體氣球裝置"),
    help: "Lets the host take memory back from the guest.",
    chinese_help: "讓主機可以向客體收回記憶體。",
    input: Input::Switch,
    default: translated("Yes", "是"),
    usual: Some("true"),
    placement: Rare,
};

pub(super) const MIN_MEMORY: VmField = setting! {
    field: min_memory,
    item: MinMemory in Memory,
    flag: "min-memory" "SIZE",
    label: translated("Minimum memory", "最小記憶體"),
    help: "When the host runs short of memory, the balloon shrinks the VM down to this size. 0 \
           forbids that.",
    chinese_help: "主機記憶體不足時，氣球裝置會將虛擬機縮小，最多到此大小。\
         0 表示禁止。",
    input: Input::Text,
    default: literal("0"),
    usual: Some("0"),
    placement: Rare,
};

pub(super) const FREE_PAGE_REPORTING: VmField = setting! {
    field: free_page_reporting,
    item: FreePageReporting in Memory,
    flag: "free-page-reporting" "BOOL",
    label: translated("Free page reporting", "閒置分頁回報"),
    help: "A Linux guest returns its free memory to the host.",
    chinese_help: "Linux 客體會將閒置的記憶體還給主機。",
    input: Input::Switch,
    default: translated("Yes", "是"),
    usual: Some("true"),
    placement: Rare,
};

pub(super) const SOCKETS: VmField = setting! {
    field: sockets,
    item: Sockets in Cores,
    flag: "sockets" "N",
    label: translated("Sockets", "插槽數"),
    help: "The cores are divided among the sockets.",
    chinese_help: "核心會平均分配到各插槽。",
    input: Input::Text,
    default: literal("1"),
    usual: Some("1"),
    placement: Advanced,
};

pub(super) const THREADS: VmField = setting! {
    field: threads,
    item: Threads in Cores,
    flag: "threads" "N",
    label: translated("Threads per core", "每核心執行緒數"),
    help: "With 2, the guest sees each pair of its cores as the threads of one.",
    chinese_help: "設為 2 時，客體會將每兩個核心視為同一核心的執行緒。",
    input: Input::Text,
    default: literal("1"),
    usual: Some("1"),
    placement: Rare,
};

pub(super) const NUMA: VmField = setting! {
    field: numa,
    item: Numa in Cores,
    flag: "numa" "BOOL",
    label: literal("NUMA"),
    help: "Each socket is a NUMA node, with an equal share of the memory.",
    chinese_help: "每個插槽是一個 NUMA 節點，平分記憶體。",
    input: Input::Switch,
    default: translated("No", "否"),
    usual: Some("false"),
    placement: Rare,
};

pub(super) const CPU_FLAGS: VmField = setting! {
    field: cpu_flags,
    item: CpuFlags in Cores,
    flag: "cpu-flags" "FLAGS",
    label: translated("CPU flags", "CPU 旗標"),
    help: "Flags to add to the model or to remove, such as `+pcid,-aes`, or `none`.",
    chinese_help: "要在型號上加入或移除的旗標，例如 `+pcid,-aes`，或 `none`。",
    input: Input::Text,
    default: translated("None", "無"),
    usual: Some("none"),
    placement: Rare,
};

pub(super) const HIDE_KVM: VmField = setting! {
    field: hide_kvm,
    item: HideKvm in Cores,
    flag: "hide-kvm" "BOOL",
    label: translated("Hide KVM", "隱藏 KVM"),
    help: "For graphics drivers that refuse to run in a VM.",
    chinese_help: "供拒絕在虛擬機中執行的顯示卡驅動程式使用。",
    input: Input::Switch,
    default: translated("No", "否"),
    usual: Some("false"),
    placement: Rare,
};

pub(super) const HYPERV: VmField = setting! {
    field: hyperv,
    item: Hyperv in Cores,
    flag: "hyperv" "LIST",
    label: literal("Hyper-V"),
    help: "The enlightenments, such as `relaxed,vapic,time`, or `none`. They need KVM.",
    chinese_help: "啟用的 enlightenment，例如 `relaxed,vapic,time`，或 `none`。需要 KVM。",
    input: Input::Text,
    default: translated("ten for Windows", "Windows 有十項"),
    usual: Some("none"),
    placement: Rare,
};

pub(super) const FIRMWARE_SIZE: VmField = setting! {
    field: firmware_size,
    item: FirmwareSize in Firmware,
    flag: "firmware-size" "SIZE",
    label: translated("Firmware size", "韌體大小"),
    help: "Variables from an old UEFI guest may need 2m. A change resets the variables.",
    chinese_help: "舊的 UEFI 客體的變數可能需要 2m。變更會重設變數。",
    input: Input::Choice(&[choice("4m", "4 MiB"), choice("2m", "2 MiB")]),
    default: translated("libvirt chooses", "由 libvirt 選擇"),
    usual: None,
    placement: Rare,
};

pub(super) const TPM: VmField = setting! {
    field: tpm,
    item: Tpm in Firmware,
    flag: "tpm" "MODEL",
    label: literal("TPM"),
    help: "The interface of an emulated TPM 2.0. Removing it deletes its keys.",
    chinese_help: "模擬的 TPM 2.0 的介面。移除後會刪除其金鑰。",
    input: Input::Choice(&[
        Choice { value: "none", label: translated("None", "無") },
        choice("crb", "CRB"),
        choice("tis", "TIS"),
    ]),
    default: translated("none; CRB for Windows", "無；Windows 為 CRB"),
    usual: Some("none"),
    placement: Advanced,
};

pub(super) const MACHINE: VmField = setting! {
    field: machine,
    item: Machine in Machine,
    flag: "machine" "TYPE",
    label: translated("Machine", "機器類型"),
    help: "`q35` or `i440fx` for the newest version, or a name such as `pc-q35-7.2`.",
    chinese_help: "`q35` 或 `i440fx` 表示最新版本，也可以指定名稱，例如 `pc-q35-7.2`。",
    input: Input::HostChoice(machine_types),
    default: literal("q35"),
    usual: None,
    placement: Advanced,
};

pub(super) const KVM: VmField = setting! {
    field: kvm,
    item: Kvm in Machine,
    flag: "kvm" "BOOL",
    label: literal("KVM"),
    help: "Without KVM, the VM is emulated and slow.",
    chinese_help: "不使用 KVM 時，虛擬機以模擬方式執行，速度很慢。",
    input: Input::Switch,
    default: translated("if the node has it", "節點支援時使用"),
    usual: None,
    placement: Rare,
};

pub(super) const SCSI_CONTROLLER: VmField = setting! {
    field: scsi_controller,
    item: ScsiController in ScsiController,
    flag: "scsi-controller" "MODEL",
    label: translated("SCSI controller", "SCSI 控制器"),
    help: "With virtio-scsi-single, each SCSI disk has its own controller and I/O thread.",
    chinese_help: "使用 virtio-scsi-single 時，每個 SCSI 磁碟有自己的控制器與 I/O 執行緒。",
    input: Input::Choice(&[
        choice("virtio-scsi-single", "VirtIO SCSI single"),
        choice("virtio-scsi-pci", "VirtIO SCSI"),
        choice("lsi", "LSI 53C895A"),
        choice("megasas", "MegaRAID SAS 8708EM2"),
        choice("pvscsi", "VMware PVSCSI"),
    ]),
    default: literal("VirtIO SCSI single"),
    usual: None,
    placement: Rare,
};

pub(super) const DISPLAY: VmField = setting! {
    field: display,
    item: Display in Display,
    flag: "display" "MODEL",
    label: translated("Display", "顯示卡"),
    help: "The graphics card. With none, the VM has only its serial console.",
    chinese_help: "顯示卡。設為無時，虛擬機只有序列主控台。",
    input: Input::Choice(&[
        Choice { value: "vga", label: translated("Standard VGA", "標準 VGA") },
        choice("virtio", "VirtIO GPU"),
        choice("qxl", "QXL"),
        choice("vmvga", "VMware SVGA"),
        choice("cirrus", "Cirrus Logic"),
        choice("bochs", "Bochs"),
        Choice { value: "none", label: translated("None", "無") },
    ]),
    default: translated("Standard VGA", "標準 VGA"),
    usual: None,
    placement: Advanced,
};

pub(super) const DISPLAY_MEMORY: VmField = setting! {
    field: display_memory,
    item: DisplayMemory in Display,
    flag: "display-memory" "MIB",
    label: translated("Display memory", "顯示記憶體"),
    help: "The memory of the graphics card, in MiB.",
    chinese_help: "顯示卡的記憶體，以 MiB 計。",
    input: Input::Text,
    default: literal("16"),
    usual: Some("16"),
    placement: Rare,
};

pub(super) const TABLET: VmField = setting! {
    field: tablet,
    item: Tablet in Display,
    flag: "tablet" "BOOL",
    label: translated("USB tablet", "USB 繪圖板"),
    help: "Makes the guest's pointer follow that of the console.",
    chinese_help: "讓客體的游標跟隨主控台的游標。",
    input: Input::Switch,
    default: translated("Yes", "是"),
    usual: Some("true"),
    placement: Rare,
};

pub(super) const SPICE: VmField = setting! {
    field: spice,
    item: Spice in Display,
    flag: "spice" "BOOL",
    label: literal("SPICE"),
    help: "For virt-viewer on the host. It listens on no port.",
    chinese_help: "供主機上的 virt-viewer 使用。不會監聽任何連接埠。",
    input: Input::Switch,
    default: translated("No", "否"),
    usual: Some("false"),
    placement: Rare,
};

pub(super) const SOUND: VmField = setting! {
    field: sound,
    item: Sound in Display,
    flag: "sound" "MODEL",
    label: translated("Sound card", "音效卡"),
    help: "It is heard only through SPICE.",
    chinese_help: "只能透過 SPICE 聽到聲音。",
    input: Input::Choice(&[
        Choice { value: "none", label: translated("None", "無") },
        choice("ich9", "Intel HD Audio (ICH9)"),
        choice("ich6", "Intel HD Audio (ICH6)"),
        choice("ac97", "AC97"),
    ]),
    default: translated("None", "無"),
    usual: Some("none"),
    placement: Rare,
};

pub(super) const USB_REDIRECTION: VmField = setting! {
    field: usb_redirection,
    item: UsbRedirection in Display,
    flag: "usb-redirection" "N",
    label: translated("USB redirection", "USB 重新導向"),
    help: "How many USB devices a SPICE client can connect, up to 4.",
    chinese_help: "SPICE 用戶端可以連接的 USB 裝置數量，最多 4 個。",
    input: Input::Text,
    default: literal("0"),
    usual: Some("0"),
    placement: Rare,
};

pub(super) const CLOCK: VmField = setting! {
    field: clock,
    item: Clock in Clock,
    flag: "clock" "BASE",
    label: translated("Clock", "時鐘"),
    help: "The time that the hardware clock shows.",
    chinese_help: "硬體時鐘顯示的時間。",
    input: Input::Choice(&[
        choice("utc", "UTC"),
        Choice { value: "localtime", label: translated("Local time", "當地時間") },
    ]),
    default: translated("UTC; local time for Windows", "UTC；Windows 為當地時間"),
    usual: Some("utc"),
    placement: Rare,
};

pub(super) const HPET: VmField = setting! {
    field: hpet,
    item: Hpet in Clock,
    flag: "hpet" "BOOL",
    label: literal("HPET"),
    help: "A timer that only old guests need.",
    chinese_help: "只有舊的客體才需要的計時器。",
    input: Input::Switch,
    default: translated("No", "否"),
    usual: Some("false"),
    placement: Rare,
};

pub(super) const WATCHDOG: VmField = setting! {
    field: watchdog,
    item: Watchdog in Watchdog,
    flag: "watchdog" "ACTION",
    label: translated("Watchdog", "看門狗"),
    help: "What an Intel 6300ESB does when the guest stops feeding it.",
    chinese_help: "客體停止回應時，Intel 6300ESB 採取的動作。",
    input: Input::Choice(&[
        Choice { value: "none", label: translated("None", "無") },
        Choice { value: "reset", label: translated("Reset", "重設") },
        Choice { value: "poweroff", label: translated("Stop", "強制停止") },
        Choice { value: "shutdown", label: translated("Shut down", "關機") },
        Choice { value: "pause", label: translated("Pause", "暫停") },
    ]),
    default: translated("None", "無"),
    usual: Some("none"),
    placement: Rare,
};

pub(super) const SMBIOS: VmField = setting! {
    field: smbios,
    item: Smbios in Smbios,
    flag: "smbios" "STRINGS",
    label: literal("SMBIOS"),
    help: "Strings such as `manufacturer=Acme,serial=A1`, or `none`.",
    chinese_help: "字串，例如 `manufacturer=Acme,serial=A1`，或 `none`。",
    input: Input::Text,
    default: translated("None", "無"),
    usual: Some("none"),
    placement: Rare,
};

pub(super) const GENERATION_ID: VmField = setting! {
    field: generation_id,
    item: GenerationId in GenerationId,
    flag: "generation-id" "ID",
    label: translated("Generation ID", "世代 ID"),
    help: "A UUID, `new` or `none`. A clone, a rollback and a restore renew it.",
    chinese_help: "UUID、`new` 或 `none`。複製、回復與還原都會更新此 ID。",
    input: Input::Text,
    default: literal("new"),
    usual: Some("none"),
    placement: Rare,
};

pub(super) const PCI_CONTROLLERS: VmField = setting! {
    field: pci_controllers,
    item: PciControllers in PciControllers,
    flag: "pci-controllers" "LIST",
    label: translated("PCI controllers", "PCI 控制器"),
    help: "Those of bus 1, 2 and so on, such as `pcie-root-port=00:1c.0`, or `none`.",
    chinese_help: "匯流排 1、2 等的控制器，例如 `pcie-root-port=00:1c.0`，或 `none`。",
    input: Input::Text,
    default: translated("None", "無"),
    usual: Some("none"),
    placement: Rare,
};

pub(super) const PCI_ADDRESSES: VmField = setting! {
    field: pci_addresses,
    item: PciAddresses in PciAddresses,
    flag: "pci-addresses" "LIST",
    label: translated("PCI addresses", "PCI 位址"),
    help: "Those of built-in devices, such as `usb=00:03.0`. With `none`, libvirt chooses.",
    chinese_help: "內建裝置的位址，例如 `usb=00:03.0`。設為 `none` 時由 libvirt 選擇。",
    input: Input::Text,
    default: translated("free slots", "未使用的插槽"),
    usual: Some("none"),
    placement: Rare,
};

/// Returns the machine types of a host, after the names for the newest version of each chipset.
fn machine_types(host: &VmHost) -> Vec<String> {
    let mut types = vec!["q35".to_owned(), "i440fx".to_owned()];
    types.extend_from_slice(&host.machines);
    types
}
