//! Messages for updates and rollouts.

texts! {
    /// Messages for updates and rollouts.
    Updates {
        updates: "Updates", "更新";
        fact: "Pending packages, and upgrades one node at a time", "待更新的套件，以及逐一升級節點";
        pending: "Pending updates", "待更新";
        up_to_date: "Up to date", "已是最新";
        lists: "Package lists", "套件清單";
        reboot: "Reboot", "重新開機";
        required: "Required", "需要";
        not_required: "Not needed", "不需要";
        rollouts: "Rollouts", "滾動更新";
        allowed: "Allowed", "已允許";
        not_allowed: "Not allowed", "未允許";
        package: "Package", "套件";
        installed: "Installed", "已安裝";
        available: "Available", "可用版本";
        origin: "Repository", "套件庫";
        removed: "Will be removed", "將被移除";
        new_rollout: "New rollout", "新增滾動更新";
        allow_first: "No node allows rollouts yet. As root on each host, run `peerage helper allow updates`.", "尚無節點允許滾動更新。請在每台主機上以 root 執行 `peerage helper allow updates`。";
        command: "Command", "指令";
        command_help: "Each host defines these commands in its helper.toml.", "這些指令由各主機的 helper.toml 定義。";
        upgrade: "Upgrade all packages", "升級所有套件";
        upgrade_peerage: "Upgrade peerage", "升級 peerage";
        refresh: "Refresh the package lists", "重新整理套件清單";
        nodes: "Nodes", "節點";
        nodes_help: "Names separated by commas, or a target such as tag:web. Leave it empty for all nodes.", "以逗號分隔的名稱，或 tag:web 這類目標。留空表示所有節點。";
        drain: "Drain each node", "清空每個節點";
        drain_help: "First shuts down the guests that are not migrated, and starts them afterwards.", "先將未遷移的客體關機，完成後再啟動。";
        reboot_if_needed: "Reboot if needed", "必要時重新開機";
        reboot_help: "A node reboots if its updates require it.", "更新需要時，節點會重新開機。";
        allow_removals: "Allow removals", "允許移除套件";
        allow_removals_help: "Otherwise an upgrade that would remove or replace a package fails.", "否則，會移除或取代套件的升級將會失敗。";
        shutdown: "Shutdown", "關機";
        without_drain: "Those that run go down with the host.", "執行中的客體會隨主機一同關機。";
        reboot_means: "The node is in maintenance until it is back and healthy.", "節點會處於維護狀態，直到恢復連線且狀態正常為止。";
        shutdown_means: "peerage cannot power the host on again. The node is in maintenance until it is back.", "peerage 無法再將此主機開機。節點會處於維護狀態，直到恢復連線為止。";
        force: "Skip unreachable members", "略過無法連線的成員";
        force_help: "Otherwise a rollout needs every member online.", "否則所有成員都必須在線上。";
        review: "Review", "檢閱";
        start: "Start the rollout", "開始滾動更新";
        plan_means: "The nodes take turns in this order. The rollout stops at the first failure, and goes on if this node reboots or you close the page.", "節點依此順序執行。遇到第一個失敗即停止；即使此節點重新開機或您關閉頁面，作業仍會繼續。";
        output: "View output", "檢視輸出";
        pause: "Pause after this node", "在此節點之後暫停";
        go_on: "Continue", "繼續";
        retry: "Try again", "重試";
        skip: "Skip this node", "略過此節點";
        cancel: "Cancel the rollout", "取消滾動更新";
        stopping: "Stops after this node", "將在此節點之後停止";
        paused: "Paused", "已暫停";
        cancelled: "Cancelled", "已取消";
        done: "Done", "完成";
        waiting: "Waiting", "等待中";
        draining: "Draining", "清空中";
        rebooting: "Rebooting", "重新開機中";
        checking: "Health check", "健康檢查";
        resuming: "Starting guests", "啟動客體中";
        skipped: "Skipped", "已略過";
        replaced_by(&str): |name| format!("Will be replaced by {name}"), |name| format!("將由 {name} 取代");
        would_remove(&str): |names| format!("An upgrade would remove {names}."), |names| format!("升級會移除 {names}。");
        reboot_named(&str): |node| format!("Reboot {node}"), |node| format!("重新開機 {node}");
        shut_down_named(&str): |node| format!("Shut down {node}"), |node| format!("將 {node} 關機");
        unconfirmed(&str): |nodes| format!("These nodes have not heard of this yet, and the rollout may go on there: {nodes}. Repeat it on one of them."), |nodes| format!("下列節點尚未收到此變更，滾動更新可能仍在其上繼續：{nodes}。請在其中一個節點上再操作一次。");
        title(&str): |command| format!("Rollout: {command}"), |command| format!("滾動更新：{command}");
        progress(usize, usize): |done, all| format!("{done} of {all} done"), |done, all| format!("已完成 {done} / {all}");
        started_by(&str): |user| format!("started by {user}"), |user| format!("由 {user} 啟動");
        on_each_node: "On each node:", "每個節點皆同：";
    }
}
