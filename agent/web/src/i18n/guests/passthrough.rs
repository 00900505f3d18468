//! Messages for PCI and USB passthrough.

texts! {
    /// Messages for PCI and USB passthrough.
    Passthrough {
        devices: "Devices", "裝置";
        named: "Devices for guests", "供客體使用的裝置";
        none_named: "No device of this node has a name, so no guest can have one.", "這個節點上沒有已命名的裝置，因此客體無法使用任何裝置。";
        how_to_name(&str): |node| format!("To name a device, run this as root on {node}:"), |node| format!("若要為裝置命名，請在 {node} 上以 root 執行：");
        pci: "PCI devices", "PCI 裝置";
        usb: "USB devices", "USB 裝置";
        name: "Name", "名稱";
        device: "Device", "裝置";
        address: "Address", "位址";
        port: "Port", "連接埠";
        group: "IOMMU group", "IOMMU 群組";
        driver: "Driver", "驅動程式";
        vms: "Guests", "客體";
        status: "Status", "狀態";
        available: "Available", "可用";
        unavailable: "Unavailable", "無法使用";
        in_use: "In use", "使用中";
        attached: "attached", "已連接";
        used_by_host: "Used by the host", "主機使用中";
        host_device: "Host device", "主機裝置";
        add_device: "Add host device", "新增主機裝置";
        none_offered: "Root has named no further device on this node.", "root 尚未在這個節點上為其他裝置命名。";
        device_help: "The VM then migrates only while it is stopped, and cannot run together with another VM that has the device.", "之後虛擬機只能在停止時遷移，也不能與其他擁有此裝置的虛擬機同時執行。";
        remove_means: "The host gets the device back when the VM stops. Nothing on the device is deleted.", "虛擬機停止後，裝置會交還給主機。裝置上的資料不會被刪除。";
        container_device_help: "The container sees it at the same path as the host, which keeps it too.", "容器會在與主機相同的路徑看到此裝置，主機仍可繼續使用。";
        container_remove_means: "The container loses the device at once.", "容器會立即失去此裝置。";
        gid: "Group ID", "群組 ID";
        gid_help: "The container's group that may use the device besides root, such as that of render or dialout.", "除了 root 之外可使用此裝置的容器群組，例如 render 或 dialout。";
        default: "Default", "預設";
        on: "On", "開啟";
        off: "Off", "關閉";
        pcie: "PCI Express", "PCI Express";
        pcie_help: "For a PCI device. On by default with the machine type q35, which it needs.", "適用於 PCI 裝置。需要 q35 機器類型，且在該類型上預設為開啟。";
        rombar: "Option ROM", "選項 ROM";
        rombar_help: "For a PCI device. On by default. Turn it off if the VM hangs in the card's firmware.", "適用於 PCI 裝置，預設為開啟。若虛擬機卡在介面卡的韌體中，請將其關閉。";
        x_vga: "Primary GPU", "主要 GPU";
        x_vga_help: "For a graphics card. Off by default. Also set the VM's display to none.", "適用於顯示卡，預設為關閉。請一併將虛擬機的顯示設為無。";
        guide: "Guide to passthrough", "裝置直通指南";
    }
}
