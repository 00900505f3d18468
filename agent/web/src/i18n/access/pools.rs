//! Messages for pools of guests.

texts! {
    /// Messages for pools of guests.
    Pools {
        pools: "Pools", "資源集區";
        pool: "Pool", "資源集區";
        intro: "The guests of a pool share its permissions and backup jobs.", "資源集區中的客體共用其權限與備份工作。";
        none: "There are no pools.", "沒有資源集區。";
        add_pool: "Add pool", "新增資源集區";
        no_guests: "This pool has no guests.", "此資源集區沒有客體。";
        add_guest: "Add guest", "加入客體";
        add_guest_help: "Everyone with a permission on this pool gets it on the guest.", "對此資源集區具有權限的人，都會取得該客體的相同權限。";
        in_pool(&str, &str): |guest, pool| format!("{guest} (moves from {pool})"), |guest, pool| format!("{guest}（從 {pool} 移入）");
        in_list: "Show in the guest list", "在客體清單中顯示";
        take_out: "Take out", "移出";
        keep: "Keep here", "保留於此";
        as_original: "As the original", "與原虛擬機相同";
        conflict: "In conflict: the pool's grants do not apply", "有衝突：不套用此資源集區的授權";
        not_listed: "Not listed by its node", "其節點未列出";
        quota: "Quota", "配額";
        cores: "Cores", "核心";
        memory: "Memory", "記憶體";
        disk: "Disk space", "磁碟空間";
        no_limit: "No limit", "無限制";
        over_quota: "Over the quota", "超過配額";
        edit_quota: "Edit quota", "編輯配額";
        quota_help: "Stopped guests count too. Leave a field empty for no limit.", "已停止的客體也會計入。欄位留空表示無限制。";
        invalid_cores: "Enter a whole number.", "請輸入整數。";
        uncounted(u32): |count| format!("Guests that do not count, since their size is unknown: {count}"), |count| format!("因大小不明而未計入的客體：{count}");
        details: "Name and comment", "名稱與備註";
        remove_title(&str): |pool| format!("Remove the pool {pool}"), |pool| format!("移除資源集區 {pool}");
        remove_means: "Its permissions are removed permanently. Its guests are kept.", "其權限會永久移除，其客體則會保留。";
        no_pool: "None", "無";
        pool_help: "Its permissions and backup jobs apply to the guest.", "其權限與備份工作會套用至此客體。";
        warning: "Warning", "警告";
        no_usable_images: "You see only the images of storages on which you have the privilege `settings.use`. An administrator can give you the role `ResourceUser` on a storage.", "您只看得到具有 `settings.use` 權限之儲存空間上的映像檔。管理員可以在儲存空間上授予您 `ResourceUser` 角色。";
    }
}
