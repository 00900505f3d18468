//! Messages for guests, power actions, tags and node maintenance.

pub(crate) mod affinity;
pub(crate) mod console;
pub(crate) mod containers;
pub(crate) mod failover;
pub(crate) mod firewall;
pub(crate) mod images;
pub(crate) mod migration;
pub(crate) mod pages;
pub(crate) mod passthrough;
pub(crate) mod replication;
pub(crate) mod vm_backups;
pub(crate) mod vm_changes;
pub(crate) mod vm_health;
pub(crate) mod vm_import;
pub(crate) mod vm_recovery;
pub(crate) mod vms;

texts! {
    /// Messages for guests, power actions, tags and node maintenance.
    Guests {
        guests: "Guests", "客體";
        guest: "Guest", "客體";
        count(usize):
            |count| if count == 1 { "1 guest".to_owned() } else { format!("{count} guests") },
            |count| format!("{count} 個客體");
        count_running(usize): |count| format!("{count} running"), |count| format!("{count} 個執行中");
        kinds(usize, usize):
            |vms, containers| format!("VMs: {vms}, containers: {containers}"),
            |vms, containers| format!("{vms} 台虛擬機，{containers} 個容器");
        vm: "VM", "虛擬機";
        container: "container", "容器";
        running: "Running", "執行中";
        starting: "Starting", "啟動中";
        stopping: "Stopping", "停止中";
        stopped: "Stopped", "已停止";
        paused: "Paused", "已暫停";
        crashed: "Crashed", "已當機";
        unknown: "Unknown", "未知";
        state: "State", "狀態";
        engine_word: "Status detail", "引擎回報";
        engine: "Engine", "引擎";
        node: "Node", "節點";
        cpu: "CPU", "CPU";
        of_processor: "% of one CPU", "%（以單一處理器計）";
        memory: "Memory", "記憶體";
        address: "Address", "位址";
        mac: "MAC address", "MAC 位址";
        ssh_user_unknown: "Replace USER with the default user of the image.", "請將 USER 換成映像檔的預設使用者。";
        managed_by: "Managed by", "管理者";
        since: "Since", "起始時間";
        id: "ID", "識別碼";
        image: "Image", "映像檔";
        rights_on: "Permission path", "授權路徑";
        is_member: "Hosted member", "在其中執行的成員";
        filter: "state:running engine:docker tag:prod name…", "state:running engine:docker tag:prod 名稱…";
        filter_label: "Filter the guests", "篩選客體";
        none: "No guests found", "沒有已知的客體";
        none_how:
            "Each node finds Docker, Podman, libvirt, Incus, LXC, machined, Proxmox VE and QEMU \
             automatically. Their VMs and containers appear here.",
            "每個節點會自行尋找 Docker、Podman、libvirt、Incus、LXC、machined、Proxmox VE 與 QEMU，其虛擬機與容器會顯示在這裡。";
        none_fits: "No guest matches this filter", "沒有符合篩選條件的客體";
        not_known(&str):
            |node| format!("The guests of {node} are unknown: it does not respond, and no other node has a \
                 replica of its inventory."),
            |node| format!("無法得知 {node} 的客體：該節點沒有回應，也沒有其他節點保存其清單。");
        as_they_were: "Its guests are shown as they were ", "顯示的客體狀態來自 ";
        as_it_was: "This guest is shown as it was ", "顯示的狀態來自 ";
        more_problems(usize): |count| format!("and {count} more"), |count| format!("還有 {count} 項");
        shown(usize, usize, usize):
            |first, last, all| format!("{first} to {last} of {all}"),
            |first, last, all| format!("第 {first} 至 {last} 個，共 {all} 個");
        earlier: "Previous", "上一頁";
        later: "Next", "下一頁";
        more(usize): |count| format!("{count} more"), |count| format!("還有 {count} 個");
        select_page: "Select the guests on this page", "選取本頁的客體";
        all_matching(usize):
            |count| format!("All {count} that match, on all pages"),
            |count| format!("所有頁面中符合的 {count} 個");
        bulk_why: "You can review the guests before anything is done.", "執行前會再次列出這些客體。";
        start: "Start", "啟動";
        stop: "Shutdown", "關機";
        restart: "Restart", "重新啟動";
        kill: "Force stop", "強制停止";
        pause: "Pause", "暫停";
        resume: "Resume", "繼續執行";
        do_to(&str, usize):
            |action, count| if count == 1 { format!("{action} 1 guest") } else { format!("{action} {count} guests") },
            |action, count| format!("{action}：{count} 個客體");
        none_chosen: "No guest is selected.", "尚未選取任何客體。";
        too_many(usize):
            |most| format!("The web UI handles at most {most} guests at once. Narrow the filter, or use the \
                 command line."),
            |most| format!("網頁一次最多處理 {most} 個客體。請縮小篩選範圍，或使用命令列。");
        missing(usize):
            |count| format!("Guests in the preview that no longer exist and were skipped: {count}."),
            |count| format!("預覽中的 {count} 個客體已不存在或無法得知，因此略過。");
        left_out: "Skipped", "略過";
        is_template: "It is a template, which never runs.", "這是範本，不會執行。";
        node_is_down(&str):
            |node| format!("{node} is offline, so this guest cannot be controlled or changed."),
            |node| format!("{node} 已離線，因此無法控制或變更此客體。");
        as_wanted: "Already in that state.", "已處於該狀態。";
        outcome: "Result", "結果";
        done: "done", "完成";
        failed: "failed", "失敗";
        goes_on: "in progress; the guest's page shows the result", "進行中；結果會顯示在客體頁面";
        back: "Back to the guests", "回到客體";
        on_node: " on ", "，位於 ";
        last_minutes: "charts of the last 10 minutes", "圖表為最近 10 分鐘";
        facts: "Details", "詳細資料";
        latest: "Recent events", "最近事件";
        events_unknown: "They are unknown while its node is offline.", "節點離線期間無法得知。";
        no_events: "No events since the agent on its node started.", "自該節點的代理程式啟動以來沒有事件。";
        tags: "Tags", "標籤";
        tags_help: "Lowercase letters, digits and _ - + . with spaces between tags.", "小寫字母、數字與 _ - + .，標籤之間以空格分隔。";
        save_tags: "Save the tags", "儲存標籤";
        drain: "Drain…", "進入維護…";
        drain_named(&str): |node| format!("Drain {node}"), |node| format!("讓 {node} 進入維護");
        drain_means:
            "The node is marked as in maintenance, and alerts about it are suppressed. Its guests \
             are handled one at a time, in the order shown.",
            "節點會標示為維護中，且不再發出相關警示。其客體會依所示順序逐一處理。";
        end: "End the maintenance…", "結束維護…";
        end_named(&str): |node| format!("End the maintenance of {node}"), |node| format!("結束 {node} 的維護");
        end_means:
            "The guests are handled in the order shown. Maintenance ends once that has succeeded.",
            "客體會依所示順序處理，全部成功後即結束維護。";
        shut_down_all: "Shut the guests down", "將客體關機";
        start_stopped: "Start the guests that the drain has stopped", "啟動進入維護時停止的客體";
        no_steps: "No guests are affected.", "不會變更任何客體。";
        reason: "Reason", "原因";
        mark_only: "Leave guests as they are", "不變更客體";
        mark_only_help: "Only sets or clears the maintenance flag. The node does not have to be online.", "只設定或移除標示，節點不需在線上。";
        in_maintenance(&str): |nodes| format!("In maintenance: {nodes}."), |nodes| format!("維護中：{nodes}。");
        maintenance: "Maintenance", "維護中";
        marked: "No guest was stopped.", "未停止任何客體。";
        draining: "Its guests are being migrated or stopped.", "正在遷移或停止客體。";
        drained: "No guest runs on it.", "其上沒有執行中的客體。";
        resuming: "Its guests are being started or brought back.", "正在啟動或遷回客體。";
        incomplete:
            "Some guests did not change state, or the operation was interrupted. Drain again, or \
             end the maintenance.",
            "部分客體未完成，或作業已中斷。請再次進入維護，或結束維護。";
        of_which_unknown(usize): |count| format!(", {count} unknown"), |count| format!("，{count} 個未知");
        running_of(usize, usize): |running, all| format!("{running} of {all} running"), |running, all| format!("{all} 個中 {running} 個執行中");
        confirm(&str, &str): |action, guest| format!("{action} {guest}?"), |action, guest| format!("要將 {guest} {action}嗎？");
        stop_means(&str, &str):
            |guest, node| format!("{guest} on {node} is asked to shut down, and its services stop."),
            |guest, node| format!("將要求 {node} 上的 {guest} 關機，其服務會停止。");
        restart_means(&str, &str):
            |guest, node| format!("{guest} on {node} is unavailable until it has started again."),
            |guest, node| format!("{node} 上的 {guest} 在重新啟動完成前無法使用。");
        kill_means(&str, &str):
            |guest, node| format!("{guest} on {node} is ended immediately, and loses what it has not saved."),
            |guest, node| format!("{node} 上的 {guest} 會立即終止，尚未儲存的資料將會遺失。");
        uncounted(usize): |nodes| format!("Offline nodes with unknown guests: {nodes}"), |nodes| format!("{nodes} 個離線節點的客體未知");
    }
}
