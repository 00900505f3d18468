//! Messages for migrating guests.

texts! {
    /// Messages for migrating guests.
    Migration {
        migrate: "Migrate", "遷移";
        migrate_to(&str): |node| format!("Migrate to {node}"), |node| format!("遷移至 {node}");
        migrations: "Migrations", "遷移作業";
        means:
            "A running VM keeps running while it moves. If anything fails before the handover, it stays where it is.",
            "執行中的虛擬機在遷移期間會持續執行。若在交接前發生任何錯誤，虛擬機會留在原節點。";
        target: "Target node", "目標節點";
        any_target: "Check the best nodes", "檢查最合適的節點";
        storage: "Target storage", "目標儲存空間";
        storage_help: "By default each disk keeps its storage, and is copied unless that is shared.", "預設每個磁碟沿用原儲存空間；若該儲存空間並非共用，則會複製磁碟。";
        bwlimit: "Bandwidth limit (MiB/s)", "頻寬上限（MiB/s）";
        bwlimit_help: "By default the limit in Options applies. 0 is no limit.", "預設套用「選項」中的上限。0 表示不限制。";
        wrong_bwlimit: "The bandwidth limit must be a whole number of MiB/s.", "頻寬上限必須是以 MiB/s 為單位的整數。";
        check_again: "Check again", "重新檢查";
        proposed: "Proposed", "建議";
        impossible: "Not possible", "無法遷移";
        no_candidates: "There is no other node that you may migrate it to.", "沒有其他您可遷移至的節點。";
        passed(usize): |count| format!("Passed checks: {count}"), |count| format!("已通過的檢查：{count}");
        failed: "Failed", "未通過";
        warning: "Warning", "警告";
        ok: "Passed", "通過";
        permission: "Permission", "權限";
        connection: "Connection", "連線";
        versions: "Versions", "版本";
        snapshots: "Snapshots", "快照";
        cpu: "CPU model", "CPU 型號";
        machine: "Machine type", "機器類型";
        memory: "Memory", "記憶體";
        disks: "Storage", "儲存空間";
        linked_clones: "Linked clones", "連結複本";
        network: "Network", "網路";
        cd: "CD image", "光碟映像檔";
        state: "State", "狀態";
        migrating: "Migrating", "遷移中";
        doubted: "Migration in doubt", "遷移狀態未定";
        in_progress: "In progress", "進行中";
        in_doubt: "In doubt", "狀態未定";
        banner(&str): |nodes| format!("The migration of a guest is in doubt on {nodes}."), |nodes| format!("{nodes} 上有客體的遷移狀態未定。");
        see_why: "See what to do", "查看處理方式";
        none: "No migration is running or in doubt.", "沒有進行中或狀態未定的遷移。";
        missing(&str): |nodes| format!("The migrations of these nodes are unknown, because they do not answer: {nodes}"), |nodes| format!("下列節點沒有回應，其遷移狀態不明：{nodes}");
        advice(&str):
            |peer| format!("The nodes finish or undo this when they reach each other. Decide it yourself only if {peer} is gone for good, or if the error cannot be fixed."),
            |peer| format!("兩個節點恢復連線後，會自行完成或復原這次遷移。只有在 {peer} 確定不會再回來，或錯誤無法排除時，才需要自行決定。");
        keep: "Keep this copy", "保留此複本";
        keep_means(&str, &str):
            |node, peer| format!("{node} becomes the owner. Make sure that {peer} is powered off or no longer has the VM, or it can run twice."),
            |node, peer| format!("{node} 將成為擁有者。請確認 {peer} 已關機或已沒有此虛擬機，否則虛擬機可能同時在兩處執行。");
        discard: "Discard this copy", "捨棄此複本";
        discard_means(&str):
            |node| format!("The VM is removed from {node}. Its volumes stay on their storages."),
            |node| format!("虛擬機將自 {node} 移除，其磁碟區仍會留在儲存空間中。");
        evacuate: "Migrate the guests, and shut down those that cannot move", "遷移客體，無法遷移的則關機";
        evacuate_each: "Migrate the VMs of each node", "遷移每個節點的虛擬機";
        evacuate_each_help: "They keep running on other nodes, and return afterwards. Guests that cannot move are shut down.", "虛擬機會在其他節點持續執行，完成後再遷回。無法遷移的客體會關機。";
        bring_back: "Bring the migrated guests back, and start the stopped ones", "遷回已遷出的客體，並啟動已停止的客體";
    }
}
