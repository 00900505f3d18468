//! Messages for the node list, the page of one node and the node actions.

texts! {
    /// Messages for the node list, the page of one node and the node actions.
    Nodes {
        filter:
            "state:down, tag:rack1, version:0.5, path:via, a name or an address",
            "state:down、tag:rack1、version:0.5、path:via、名稱或位址";
        filter_label: "Filter the nodes", "篩選節點";
        apply: "Filter", "篩選";
        matching(usize, usize):
            |fit, all| format!("{fit} of {all} match"),
            |fit, all| format!("共 {all} 個，符合 {fit} 個");
        none_fits: "No matching nodes", "沒有符合的節點";
        take_off: "Clear filter", "取消篩選";
        select_all: "Select all that match", "選取所有符合的節點";
        select(&str): |node| format!("Select {node}"), |node| format!("選取 {node}");
        selected: "selected", "個已選取";
        node: "Node", "節點";
        state: "State", "狀態";
        heard: "Last seen", "最後連線";
        path: "Path", "路徑";
        round_trip: "Latency", "延遲";
        version: "Version", "版本";
        uptime: "Uptime", "運作時間";
        load: "Load", "負載";
        addresses: "Addresses", "位址";
        with_former: "Include nodes that left or were removed", "包含已離開或已移除的節點";
        remove_selected: "Remove…", "移除…";
        remove_why:
            "Remove is for nodes that are permanently gone. If the host is still running, \
             leave the cluster in its own web UI.",
            "移除只適用於不會再恢復的節點。若主機仍在運作，請在該主機自己的頁面離開叢集。";
        rename: "Rename…", "重新命名…";
        remove(&str): |node| format!("Remove {node}"), |node| format!("移除 {node}");
        remove_ask(&str): |node| format!("Remove {node}…"), |node| format!("移除 {node}…");
        accept(&str): |node| format!("Accept {node}"), |node| format!("接受 {node}");
        confirm(&str): |node| format!("Confirm the removal of {node}"), |node| format!("確認移除 {node}");
        leave: "Leave…", "離開…";
        open_on(&str): |node| format!("Open on {node}"), |node| format!("在 {node} 開啟");
        joined: "joined", "加入於";
        id: "id", "識別碼";
        vitals: "Status", "運作狀況";
        says_itself(&str): |node| format!("reported by {node}, "), |node| format!("{node} 回報，");
        ago: " ago", "前";
        processors(u32): |count| format!("of {count} CPUs"), |count| format!("共 {count} 個處理器");
        of_memory(&str): |size| format!("of {size}"), |size| format!("共 {size}");
        memory: "Memory", "記憶體";
        clock: "Clock", "時鐘";
        ahead(&str): |time| format!("{time} ahead of its peers"), |time| format!("比其他節點快 {time}");
        behind(&str): |time| format!("{time} behind its peers"), |time| format!("比其他節點慢 {time}");
        clock_fits: "in sync with its peers", "與其他節點一致";
        clock_bounds:
            "peerage warns about an offset above 1 s. Above 60 s, the node refuses writes and \
             admits no new nodes.",
            "時鐘誤差超過 1 秒會警告；超過 60 秒時，節點不寫入，也不接受新節點。";
        links: "Addresses", "連線位址";
        address: "Address", "位址";
        set_links: "Set…", "設定…";
        links_of(&str): |node| format!("Addresses of {node}"), |node| format!("{node} 的連線位址");
        links_help:
            "One address or DNS name per line, optionally with `:PORT`. Append `@2` for second \
             priority; the default is first priority.",
            "每行一個位址或 DNS 名稱，可加 `:PORT`。後面加 `@2` 表示次要；未加則為首選。";
        links_mean:
            "The other nodes try the addresses in this order, also after a restart. Existing \
             connections are kept until they fail.",
            "其他節點依此順序連線，重新啟動後仍有效。現有連線會維持到中斷為止。";
        links_set: "These addresses were set here or on the command line.", "這些是在此處或以命令設定的。";
        links_found: "No addresses were set: these come from the configuration file or the host's \
             interfaces.", "尚未設定；目前採用設定檔或主機的位址。";
        links_tried(&str):
            |until| format!("These addresses are on trial. Unless you keep them, the node reverts \
                 automatically at {until}."),
            |until| format!("目前只是試行。若不保留，節點會在 {until} 自行還原。");
        links_auto: "Reset to the host's addresses", "恢復為主機的位址";
        turn: "Priority", "順序";
        in_use: "in use by this node", "本節點以此連線";
        seen_when_joining: "observed when it joined", "加入時觀察到";
        held: "Configuration", "持有的設定";
        events: "Recent events", "最新事件";
        no_events: "No recent events for this node.", "此節點最近沒有事件。";
        new_name: "New name", "新名稱";
        rename_title(&str): |node| format!("Rename {node}"), |node| format!("重新命名 {node}");
        rename_means:
            "All nodes show the new name. Permissions and settings are unaffected, because they \
             refer to the node by its ID. Backup jobs that name the node get the new name. The \
             hostname does not change.",
            "所有節點都會顯示新名稱。權限與設定以識別碼辨識節點，因此不受影響；指名此節點的備份工作會改用新名稱；主機本身的名稱不變。";
        rename_it: "Rename", "重新命名";
        rename_whole_means:
            "All nodes show the new name. Existing Join Information shows the old name and remains \
             valid.",
            "所有節點都會顯示新名稱。先前產生的加入資訊仍顯示舊名稱，但繼續有效。";
        remove_title(usize):
            |count| format!("Remove {count} nodes permanently"),
            |count| format!("永久移除 {count} 個節點");
        remove_title_one(&str): |node| format!("Remove {node} permanently"), |node| format!("永久移除 {node}");
        stays_out:
            "The node can never rejoin with its current key, even after a restart, a clock change \
             or a restore from an old copy. The host itself is not modified.",
            "它無法再以原金鑰回來，重新啟動、調整時鐘或還原舊備份都不行。主機本身不受影響。";
        may_come_back:
            "If the host may come back, wait: it reconnects automatically, however long it was \
             offline.",
            "若主機可能恢復，請等待：無論多久，它都會自動繼續。";
        still_there(&str):
            |nodes| format!("Still running: {nodes}. A running node loses its membership as soon as it is \
                 removed."),
            |nodes| format!("仍在線上：{nodes}。執行中的節點被移除後會立即失去成員資格。");
        type_name: "Type the name of the node", "請輸入節點名稱";
        type_count: "Type the number of nodes", "請輸入節點數量";
        mistyped: "Nothing was removed: the confirmation text does not match.", "未移除任何節點：輸入的內容不符。";
        tick_below:
            "To proceed anyway, tick the box below.",
            "若仍要繼續，請勾選下方的選項。";
        force: "Remove even if this node reaches few other nodes", "無論本節點能連到多少節點都移除";
        force_help: "Only if you are sure that this node is not the isolated one.", "僅在確定本節點並未與其他節點隔離時使用。";
        nothing_selected: "No node is selected.", "未選取任何節點。";
        leave_title(&str): |name| format!("Leave {name}"), |name| format!("離開 {name}");
        leave_means:
            "This node becomes standalone, and the cluster continues without it. Its data is \
             archived in a directory on this host. It can rejoin with new Join Information.",
            "本節點將成為獨立節點，其他節點照常運作。資料會移到本機的目錄保存。之後可用新的加入資訊再次加入。";
        leave_force: "Leave even if data is lost", "即使會遺失資料也離開";
        leave_force_help:
            "Required if this node has changes that no other node has.",
            "當沒有其他節點持有本節點的資料時需要此選項。";
        departed(&str, &str):
            |node, datacenter| format!("{node} has left {datacenter}"),
            |node, datacenter| format!("{node} 已離開 {datacenter}");
        departed_means:
            "It is now standalone. It can create a cluster, or join one with new Join Information.",
            "它現在是獨立節點，可以建立叢集，或用新的加入資訊加入。";
        former_data: "Old data", "舊資料";
        signs_out:
            "You were signed in as a user of that cluster. To continue on this node, sign in again.",
            "您原本以該叢集的使用者登入。若要繼續使用本節點，請重新登入。";
        vms_affected: "The change was made, and affects guests", "變更已完成，且會影響客體";
        go_on: "Continue", "繼續";
        leave_it(&str): |node| format!("Take {node} out of the cluster"), |node| format!("讓 {node} 離開");
    }
}
