//! Messages for the snapshots and backups of guests.

texts! {
    /// Messages for the snapshots and backups of guests.
    VmBackups {
        snapshots: "Snapshots", "快照";
        no_snapshots: "This guest has no snapshots.", "此客體沒有快照。";
        take_snapshot: "Take snapshot", "建立快照";
        snapshot_means: "A snapshot is on the guest's own disks, so it is not a backup.", "快照存放在客體自己的磁碟上，因此不是備份。";
        snapshot_name_help: "Letters, digits, hyphens and underscores.", "可使用字母、數字、連字號與底線。";
        description: "Description", "說明";
        with_memory: "Include RAM", "包含記憶體";
        with_memory_help: "The guest is paused while its memory is saved.", "儲存記憶體期間，客體會暫停。";
        contents: "Contents", "內容";
        disks: "Disks", "磁碟";
        disks_and_memory: "Disks and RAM", "磁碟與記憶體";
        current: "You are here", "目前位置";
        child_of(&str): |name| format!("Descends from {name}"), |name| format!("衍生自 {name}");
        time: "Time", "時間";
        roll_back: "Roll back", "倒回";
        roll_back_means(&str, &str):
            |guest, name| format!("All changes to {guest} since the snapshot {name} are lost, and its consoles are closed."),
            |guest, name| format!("{guest} 在快照 {name} 之後的所有變更都會遺失，其主控台也會關閉。");
        roll_back_destroys(&str):
            |names| format!("The later snapshots {names} are destroyed."),
            |names| format!("之後的快照 {names} 將被銷毀。");
        remove_means(&str): |name| format!("{name} is deleted for good."), |name| format!("{name} 將永久刪除。");
        backups: "Backups", "備份";
        vm_backups: "Backups of guests", "客體備份";
        none_listed: "No backups can be listed. There may be some on the storages that were not read.", "無法列出任何備份。未讀取的儲存空間上可能仍有備份。";
        no_backups: "No backups were found.", "找不到備份。";
        back_up: "Back up now", "立即備份";
        not_encrypted: "The files are not encrypted, except on a restic storage.", "備份檔案未加密，但 restic 儲存空間除外。";
        stored_on: "Stored on", "存放節點";
        own_node: "The guest's own node", "客體所在的節點";
        stored_on_help: "For a storage that is not shared. A backup on the guest's own host is lost with that host.",
            "適用於非共用的儲存空間。存放在客體所在主機上的備份會隨該主機一併遺失。";
        job_nodes_help: "For a storage that is not shared: a guest's backups go to the first of these nodes that is not its own.",
            "適用於非共用的儲存空間：客體的備份會存到這些節點中第一個非其所在的節點。";
        copy_to: "Off-site copy", "異地副本";
        copy_to_help: "A restic storage that gets an encrypted copy of each backup.", "接收每份備份之加密副本的 restic 儲存空間。";
        boot_test: "Boot test", "開機測試";
        boot_test_help: "Boots a temporary copy without a network, and waits for its guest agent.", "以不連網的方式啟動暫時副本，並等待其客體代理程式回應。";
        boot_every(u16): |days| format!("Every {days} days"), |days| format!("每 {days} 天");
        storage: "Storage", "儲存空間";
        force_full: "Full backup", "完整備份";
        force_full_help: "Otherwise it is incremental where that is possible.", "否則會盡可能進行增量備份。";
        no_freeze: "Do not freeze file systems", "不凍結檔案系統";
        no_freeze_help: "For guests in which a freeze disturbs their own backups, such as SQL Server. Without this, a container is paused while it is copied, unless its storage has snapshots. With it, its files can be inconsistent.", "適用於凍結會干擾其自身備份的客體，例如 SQL Server。若未勾選，除非其儲存支援快照，否則容器在複製期間會暫停；若勾選，其檔案可能不一致。";
        vm: "Guest", "客體";
        node: "Node", "節點";
        node_help: "It gets a backup that is restored as a new guest.", "還原為新的客體時，會建立在此節點。";
        show: "Show", "顯示";
        kind: "Type", "類型";
        full: "Full", "完整";
        incremental: "Incremental", "增量";
        size: "Size", "大小";
        stopped: "Guest was stopped", "客體已停止";
        frozen: "File systems frozen", "檔案系統已凍結";
        crash: "Crash-consistent", "當機一致";
        state: "State", "狀態";
        verified: "Verified", "已驗證";
        not_verified: "Not verified", "尚未驗證";
        in_future: "Dated in the future", "日期在未來";
        out_of_order: "Not the latest backup", "不是最新的備份";
        damaged: "Damaged", "已損毀";
        files: "Files", "檔案";
        modified: "Modified", "修改時間";
        download: "Download", "下載";
        download_folder: "Download as tar", "下載為 tar 檔";
        empty_folder: "This folder is empty.", "此資料夾是空的。";
        listing_is_cut: "This folder has more files.", "此資料夾還有更多檔案。";
        next_files: "Next page", "下一頁";
        verify: "Verify", "驗證";
        restore: "Restore", "還原";
        mode: "Restore as", "還原為";
        as_new: "A new guest", "新的客體";
        in_place: "The original guest, in place", "原客體（就地還原）";
        mode_help: "A restore in place replaces the disks of the original.", "就地還原會取代原虛擬機的磁碟。";
        becomes_itself: "The original is not listed. Unless a node that is down may still have it, the guest comes back as itself, with its UUID, MAC addresses, tags, pool and permissions.", "清單中沒有原客體。除非離線的節點可能仍持有它，否則客體會以原本的身分還原，保有 UUID、MAC 位址、標籤、資源池與權限。";
        becomes_copy: "The original still exists, so the result is a copy with its own UUID and MAC addresses. It keeps the deny rules of the original.", "原客體仍然存在，因此還原結果是擁有自己 UUID 與 MAC 位址的副本，並保留原客體的拒絕規則。";
        owner_is_down: "The node of the original does not answer. The result is a copy, unless you confirm that its host is powered off.", "原客體所在的節點沒有回應。除非您確認其主機已關閉電源，否則還原結果會是副本。";
        owner_is_off: "The host of the original is powered off: bring the guest back as itself", "原客體的主機已關閉電源：以原本的身分還原客體";
        force_copy: "Make a copy, even if the original no longer exists", "即使原客體已不存在，仍建立副本";
        restored_name_help: "The name of the new guest, or empty for the name in the backup. For a restore in place, type the guest's own name to confirm that it loses all changes since the backup.", "新客體的名稱；留空則沿用備份中的名稱。就地還原時，請輸入該客體本身的名稱，以確認備份之後的所有變更都會遺失。";
        network: "Network", "網路";
        as_in_backup: "As in the backup", "與備份相同";
        no_network: "No network cards", "不含網路卡";
        jobs: "Backup jobs", "備份工作";
        job: "Backup job", "備份工作";
        no_jobs: "No job backs up guests.", "沒有備份客體的工作。";
        add_job: "Add job", "新增工作";
        edit: "Edit", "編輯";
        save: "Save", "儲存";
        run: "Run now", "立即執行";
        remove_job_means(&str): |job| format!("The job {job} is removed. Its backups stay."), |job| format!("工作 {job} 將被移除，其備份會保留。");
        schedule: "Schedule", "排程";
        schedule_help: "As in Proxmox VE, in UTC unless a zone follows: `mon..fri 21:00`, `sun 01:00 Europe/Berlin`.", "語法與 Proxmox VE 相同，未指定時區時為 UTC：`mon..fri 21:00`、`sun 01:00 Asia/Taipei`。";
        target: "Guests", "客體";
        target_help: "`all`, or a filter such as `tag:prod` or `name:web,db`.", "`all`，或 `tag:prod`、`name:web,db` 等篩選條件。";
        exclude: "Except", "排除";
        selects_none: "Selects no guest", "未選取任何客體";
        retention: "Retention", "保留規則";
        wrong_days: "Enter a whole number of days.", "請輸入整數天數。";
        comment: "Comment", "備註";
        disabled: "Disabled", "已停用";
        browse: "Browse and restore", "瀏覽與還原";
        last_good: "Last good backup", "上次成功的備份";
        none: "None", "無";
        no_vms: "The cluster has no guests that it can back up.", "叢集中沒有可備份的客體。";
        unknown_nodes(&str): |nodes| format!("The guests of these nodes are unknown: {nodes}"), |nodes| format!("無法得知這些節點的客體：{nodes}");
        failed: "Failed", "失敗";
        missing: "Files are missing", "檔案已遺失";
        unprotected: "Backed up, but not protected", "已備份，但未受保護";
        checked: "Checks", "檢查";
        seen: "Files seen", "已確認檔案存在";
        not_seen: "Files not checked yet", "尚未檢查檔案";
        booted: "Boot test passed", "已通過開機測試";
        protected: "Protected", "受保護";
        is_protected: "Yes", "是";
        is_not_protected: "No", "否";
        overdue: "Overdue", "逾期";
        due: "Due", "待執行";
        uncovered: "Not covered by a job", "未納入任何工作";
        scheduled: "Scheduled", "已排程";
        ok: "Up to date", "最新";
    }
}
