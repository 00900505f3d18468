//! Messages for the name, the notes and the start order of a VM, and for moving and restoring a disk.

texts! {
    /// Messages for the name, the notes and the start order of a VM, and for moving and restoring a disk.
    VmChanges {
        rename_help: "The host name inside the guest does not change.", "客體內的主機名稱不會改變。";
        rename: "Rename", "重新命名";
        edit_notes: "Edit notes", "編輯備註";
        no_notes: "There are no notes.", "沒有備註。";
        startup: "Start and shutdown order", "啟動與關機順序";
        any_order: "After those that have an order", "在已設定順序者之後";
        order: "Order", "順序";
        order_help: "A lower number starts earlier at boot, and shuts down later with the host.", "數字越小，開機時越早啟動，隨主機關機時越晚關閉。";
        up: "Delay until the next guest (s)", "啟動下一個客體前的延遲（秒）";
        down: "Shutdown timeout (s)", "關機逾時（秒）";
        down_help: "The guest is forced off after this time. The default is 300.", "超過這個時間後會強制關閉客體。預設為 300。";
        then_waits(u16): |seconds| format!("next guest after {seconds} s"), |seconds| format!("{seconds} 秒後啟動下一個");
        forced_after(u16): |seconds| format!("shutdown within {seconds} s"), |seconds| format!("關機逾時 {seconds} 秒");
        enter_seconds: "Enter a number of seconds from 0 to 65535.", "請輸入 0 到 65535 之間的秒數。";
        enter_number: "Enter a whole number, such as 1.", "請輸入整數，例如 1。";
        revert: "Revert", "還原變更";
        revert_means: "The VM keeps the hardware that it runs with now. A disk that was added is detached, and keeps its data.", "虛擬機會保留目前執行中的硬體。已新增的磁碟會被卸離，並保留其資料。";
        cloud_init_stays: "The change of cloud-init cannot be reverted. Set its former values again.", "cloud-init 的變更無法還原。請重新設定先前的值。";
        move_disk: "Move", "移動";
        move_means: "The disk is copied, also while the VM runs, and its old volume is then deleted. A disk with snapshots moves only while the VM is stopped.", "磁碟會被複製（虛擬機執行中也可以），然後刪除舊的磁碟區。含快照的磁碟只能在虛擬機停止時移動。";
        no_other_storage: "This node has no other storage for disks that you may use.", "這個節點上沒有其他您可以使用的磁碟儲存空間。";
        target_node: "Node", "節點";
        live_clone: "The VM keeps running. The clone gets its disks as they are at one instant.", "虛擬機會繼續執行。複本會取得各磁碟在同一時間點的內容。";
        type_name(&str):
            |name| format!("Type {name} to confirm. Nothing was changed."),
            |name| format!("請輸入 {name} 以確認。未做任何變更。");
        start_restored: "Start the guest afterwards", "還原後啟動客體";
        restore_disk: "Restore one disk", "還原單一磁碟";
        restore_disk_means: "The disk is added to a VM, which may be running. Mount it in the guest, and copy the files that you need.", "磁碟會加入一台虛擬機，該虛擬機可以正在執行。請在客體中掛載它，並複製需要的檔案。";
        duplicate_uuids: "The copy has the file system UUIDs of its original. Remove it before the guest boots again.", "複本的檔案系統 UUID 與原磁碟相同。請在客體再次開機前將它移除。";
        bus: "Bus", "匯流排";
        bus_of_first_disk: "that of the first disk", "與第一個磁碟相同";
        bus_help: "A running VM gets a SATA disk only at its next start.", "執行中的虛擬機要到下次啟動時才會取得 SATA 磁碟。";
        target_vm: "VM that gets the disk", "取得磁碟的虛擬機";
        no_target_vm: "There is no VM that you may change. That needs the privilege guest.modify.", "沒有您可以變更的虛擬機。這需要 guest.modify 權限。";
        unknown_disks: "The node that has this backup does not list its disks. Upgrade it, or restore the whole VM.", "存放此備份的節點未列出其磁碟。請升級該節點，或還原整台虛擬機。";
    }
}
