//! Messages for a guest's header and Summary, and for jobs on a selection of guests.

texts! {
    /// Messages for a guest's header and Summary, and for jobs on a selection of guests.
    GuestPages {
        power: "Power", "電源";
        cores: "Cores", "核心";
        of_cores(u32):
            |count| if count == 1 { "of 1 core".to_owned() } else { format!("of {count} cores") },
            |count| format!("共 {count} 個核心");
        on_host(&str): |size| format!("{size} on the host"), |size| format!("佔用主機 {size}");
        usage_unknown: "Usage unknown.", "用量未知。";
        usage_not_reported: "Usage unknown: the guest does not report it.", "用量未知：客體未回報。";
        host_memory: "Memory on the host", "佔用的主機記憶體";
        in_guest: "Used by the guest", "客體已用";
        ids_and_paths: "IDs and paths", "識別碼與路徑";
        first_disk: "First disk", "第一個磁碟";
        engine_problem(&str, &str, &str):
            |engine, nodes, health| format!("{engine} on {nodes} ({health}): its guests may be missing or outdated"),
            |engine, nodes, health| format!("{nodes} 上的 {engine}（{health}）：其客體可能未列出或已過時");
        user_engine(&str, u32):
            |engine, user| format!("{engine} of the user {user}"),
            |engine, user| format!("{engine}（使用者 {user}）");
        not_running(&str): |name| format!("{name} is not running."), |name| format!("{name} 未在執行。");
        template_has_no_console: "A template does not run. Clone it to get a guest.", "範本不會執行。請複製範本以建立客體。";
        keyboard: "Keyboard", "鍵盤";
        page_named(&str): |page| format!("the {page} page"), |page| format!("「{page}」頁面");
        page_of(&str, &str): |page, name| format!("the {page} page of {name}"), |page, name| format!("{name} 的「{page}」頁面");
        input_named(&str): |label| format!("“{label}”"), |label| format!("「{label}」");
        with_value(&str): |value| format!(" ({value})"), |value| format!("（{value}）");
        end_maintenance: "End maintenance", "結束維護";
        tab_named(&str): |tab| format!("the guest's {tab} page"), |tab| format!("該客體的「{tab}」頁面");
        pending_items(&str): |items| format!(": {items}. "), |items| format!("：{items}。");
        button_named(&str): |label| format!("the {label} button"), |label| format!("「{label}」按鈕");
        vm_disks: "Disks of guests", "客體磁碟";
        no_vm_disks: "No guest has a disk on this storage.", "沒有客體的磁碟位於此儲存空間。";
        no_content: "This storage is disabled, or is not used for images, disks or backups.", "此儲存空間已停用，或未用於映像檔、磁碟或備份。";
        hidden_vms: "Guests that you may not see", "您無權查看的客體";
        volume: "Volume", "磁碟區";
        unknown_disks(&str):
            |nodes| format!("The disks of the guests on these nodes are unknown: {nodes}"),
            |nodes| format!("無法得知這些節點上客體的磁碟：{nodes}");
        backup_vms_tab: "Guests", "客體";
        backup_configuration_tab: "Configuration", "組態";

        snapshot: "Snapshot", "建立快照";
        back_up: "Back up", "備份";
        best_node: "The best node for each", "分別選擇最合適的節點";
        same_storage: "The storage that each disk has", "沿用各磁碟的儲存空間";
        one_at_a_time(&str):
            |node| format!("One guest at a time. You can leave this page, but the waiting guests are skipped if {node} restarts."),
            |node| format!("一次處理一個客體。您可以離開此頁面，但若 {node} 重新啟動，尚在等待的客體會被略過。");
        waiting: "Waiting", "等待中";
        skip_waiting: "Skip the waiting guests", "略過等待中的客體";
        engine_cannot: "Its engine cannot do that.", "其引擎不支援此動作。";
        already_there: "It is already on that node.", "已位於該節點。";
        batch_gone: "These results are no longer kept. The Tasks page has the task of each guest.", "這些結果已不再保留。各客體的工作可在「工作」頁面查看。";
        too_many_batches: "Too many selections are being worked on. Try again when one has ended.", "正在處理的選取項目過多，請等其中一項結束後再試。";

        selection: "Back up", "備份對象";
        all_vms: "All guests", "所有客體";
        selected_vms: "Selected guests", "選取的客體";
        pooled_vms: "Guests of a pool", "某資源集區的客體";
        tagged_vms: "Guests with a tag", "具有某標籤的客體";
        filtered_vms: "Guests that match a filter", "符合篩選條件的客體";
        tag: "Tag", "標籤";
        choose_vm: "Select at least one guest.", "請至少選取一個客體。";
        choose: "Choose…", "請選擇…";
        choose_value: "Choose one from the list.", "請從清單中選擇。";
        daily: "Every day", "每天";
        weekdays: "Monday to Friday", "週一至週五";
        saturdays: "Every Saturday", "每週六";
        sundays: "Every Sunday", "每週日";
        monthly: "On the first of each month", "每月一日";
        hourly: "Every hour", "每小時";
        six_hourly: "Every 6 hours", "每 6 小時";
        custom: "Custom", "自訂";
        custom_schedule: "Custom schedule", "自訂排程";
        time_zone: "Time zone", "時區";
        keep_last: "Latest", "最新";
        keep_hourly: "Hourly", "每小時";
        keep_daily: "Daily", "每日";
        keep_weekly: "Weekly", "每週";
        keep_monthly: "Monthly", "每月";
        keep_yearly: "Yearly", "每年";
        keep: "Backups to keep of each guest", "每個客體保留的備份數";
        keep_help: "The others are deleted after each run. If all fields are empty, every backup is kept.", "其餘備份會在每次執行後刪除。若全部留空，則保留所有備份。";
        keeps_all: "All backups", "所有備份";
        verification: "Verification", "驗證";
        verification_help: "Reads a backup, and compares it with its checksums.", "讀取備份，並與其總和檢查碼比對。";
        never_verify: "Never", "不驗證";
        verify_every(u16):
            |days| format!("When it is made, and every {days} days"),
            |days| format!("建立時驗證，之後每 {days} 天一次");
    }
}
