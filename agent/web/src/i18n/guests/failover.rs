//! Messages for failover.

texts! {
    /// Messages for failover.
    Failover {
        title: "Failover", "容錯移轉";
        banner(&str): |nodes| format!("Failover needs attention on {nodes}."), |nodes| format!("{nodes} 上的容錯移轉需要處理。");
        no_nodes: "No node allows failover yet. On each node that should take part, run this as root:", "尚無節點允許容錯移轉。請在每個要參與的節點上以 root 執行：";
        no_vms: "No VM has failover. Turn it on among the options on a VM's Hardware tab.", "沒有虛擬機啟用容錯移轉。請在虛擬機「硬體」分頁的選項中啟用。";
        vms: "VMs", "虛擬機";
        vm: "VM", "虛擬機";
        nodes: "Nodes", "節點";
        state: "State", "狀態";
        ready: "Ready", "就緒";
        not_ready: "Not ready", "未就緒";
        wanted: "Wanted state", "期望狀態";
        running: "Running", "執行中";
        stopped: "Stopped", "已停止";
        failed: "Failed", "失敗";
        lease: "Lease", "租約";
        held: "Held", "持有中";
        pending: "Pending", "等待中";
        disarmed: "Disarmed", "已解除";
        released: "Released", "已釋出";
        expiring: "Expiring", "即將到期";
        expired: "Expired", "已到期";
        unknown: "Unknown", "不明";
        candidates: "Can move to", "可移往";
        prefers(&str): |nodes| format!("Prefers {nodes}"), |nodes| format!("偏好 {nodes}");
        watchdog: "Watchdog", "看門狗";
        armed: "Armed", "已啟用";
        standby: "Standby", "待命";
        missing: "Missing", "缺少";
        free_memory: "Free memory", "可用記憶體";
        arm: "Arm", "重新啟用";
        disarm: "Disarm", "暫時解除";
        disarm_means: "Every node gives up its leases. An outage of a storage then stops no VM and resets no host, and no VM fails over. Begin the work once this page shows each lease as disarmed.", "每個節點都會釋出租約。之後儲存中斷不會停止虛擬機或重設主機，虛擬機也不會容錯移轉。請等到本頁顯示每個租約都已解除後再開始作業。";
        reason: "Reason", "原因";
        disarmed_by(&str): |user| format!("{user} has disarmed failover, so no VM fails over."), |user| format!("{user} 已解除容錯移轉，因此虛擬機不會容錯移轉。");
        on: "On", "開啟";
        off: "Off", "關閉";
        turn_on: "Start this VM on another node if its host fails", "主機故障時在其他節點啟動此虛擬機";
        turn_on_help: "All its disks must be on one NFS 4 share, or it needs a replica. It then starts again within about two minutes.", "所有磁碟必須位於同一個 NFS 4 共用，否則需要複本。虛擬機會在約兩分鐘內重新啟動。";
        max_replica_age: "Maximum age of the replica", "複本時效上限";
        max_replica_age_help: "Only for a VM with local disks, such as `5m`. A failover from its replica can lose this much of its writes.", "僅適用於使用本機磁碟的虛擬機，例如 `5m`。從複本容錯移轉最多會遺失這段時間內的寫入。";
        lease_storage: "Storage for the lease", "存放租約的儲存";
        from_replica(&str, &str):
            |age, storage| format!("from a replica that is at most {age} old, with its lease on {storage}"),
            |age, storage| format!("使用最多 {age} 前的複本，租約位於 {storage}");
        preferred_node(usize): |place| format!("Preferred node {place}"), |place| format!("偏好節點 {place}");
        checklist(&str): |name| format!("What {name} needs for failover"), |name| format!("{name} 啟用容錯移轉的條件");
        own_node_ready: "Its node allows failover, and has a watchdog.", "其節點允許容錯移轉，且有看門狗。";
        other_node_ready: "Another node allows failover, and has a watchdog.", "另有節點允許容錯移轉，且有看門狗。";
        allow_how: "The host needs an NFS 4 storage and the package sanlock. Then run this there as root:", "主機需要 NFS 4 儲存空間與 sanlock 套件。接著請在該主機上以 root 執行：";
        disks_ready: "Its disks are on one shared storage, or are replicated.", "其磁碟位於同一個共用儲存空間，或已設定複寫。";
        add_share: "Add an NFS 4 storage, which holds the lease.", "新增 NFS 4 儲存空間以存放租約。";
        move_disks: "Move all disks to one NFS 4 storage, or to an RBD storage that names one for its leases.", "將所有磁碟移至同一個 NFS 4 儲存空間，或已指定租約儲存的 RBD 儲存空間。";
        or_replicate: "Or replicate the VM to another node.", "或將虛擬機複寫至其他節點。";
        no_devices: "It has no device of its host.", "未使用主機的裝置。";
        no_cache: "The host does not cache the writes to its disks.", "主機不會快取其磁碟的寫入。";
        node_agrees: "Its node finds no other obstacle.", "其節點未發現其他障礙。";
        must_accept: "Read the warnings below, and accept them to go on.", "請閱讀下方的警告，接受後才能繼續。";
        accept: "I accept these consequences", "我接受這些後果";
    }
}
