//! Messages for the archives of VMs, and their import.

texts! {
    /// Messages for the archives of VMs, and their import.
    VmImport {
        import: "Import", "匯入";
        import_vm: "Import VM", "匯入虛擬機";
        about: "From Proxmox VE, VMware or VirtualBox", "來自 Proxmox VE、VMware 或 VirtualBox";
        archives: "Archives of guests", "客體封存檔";
        none: "This storage has no vzdump archive or OVA that you may read.", "此儲存空間沒有您可讀取的 vzdump 封存檔或 OVA。";
        no_storages:
            "No storage that you may use has the content type import, images or backup.",
            "您可使用的儲存空間都沒有 import、images 或 backup 內容類型。";
        backup: "Backup of Proxmox VE", "Proxmox VE 的備份";
        upload_title: "Upload an archive", "上傳封存檔";
        file_help: "An OVA, or a vzdump archive: .vma, .vma.zst, .vma.gz or .vma.lzo.", "OVA，或 vzdump 封存檔：.vma、.vma.zst、.vma.gz 或 .vma.lzo。";
        needs_script: "An upload needs JavaScript. Without it, use `peerage archive add`.", "上傳需要 JavaScript。若無法使用，請改用 `peerage archive add`。";
        remove_title: "Remove archive", "移除封存檔";
        members: "VMs in this archive", "此封存檔中的虛擬機";
        choose: "Choose a network", "請選擇網路";
        leave_out: "Leave out", "不匯入";
        drop: "Items to leave out", "不匯入的項目";
        drop_help: "Settings or devices, such as `args` or `scsi1`.", "設定或裝置，例如 `args` 或 `scsi1`。";
        vlan_help: "A number from 1 to 4094, or empty for no VLAN.", "1 到 4094 的數字；留空表示不使用 VLAN。";
        to_node(&str): |node| format!("To the node {node}"), |node| format!("匯入至節點 {node}");
        macs: "MAC addresses", "MAC 位址";
        read_again: "Read again", "重新讀取";
        new_uuid: "New UUID", "使用新的 UUID";
        new_macs: "New MAC addresses", "使用新的 MAC 位址";
        second_copy: "For a second copy of a guest.", "用於同一個客體的第二份複本。";
        differences: "Differences from the original", "與原始虛擬機的差異";
        no_differences: "The guest sees the same hardware.", "客體看到的硬體完全相同。";
        needs_consent: "Needs consent", "需要同意";
        consent: "I accept these differences", "我接受這些差異";
        stays_stopped: "The archive is not changed, and the guest stays stopped.", "封存檔不會被變更，客體會保持停止。";
        quirks: "Hardware quirks", "硬體特例";
        notes: "Notes", "備註";
    }
}
