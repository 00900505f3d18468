//! Messages for the Join Cluster page, which shows the Join Information and joins with it.

texts! {
    /// Messages for the Join Cluster page.
    Join {
        title(&str): |datacenter| format!("Join {datacenter}"), |datacenter| format!("加入 {datacenter}");
        says: "Join Information details", "加入資訊的內容";
        another: "Paste another", "貼上另一份";
        datacenter: "Cluster", "叢集";
        made_by: "Created by", "發出者";
        ends: "Expires", "到期";
        admits: "Valid for", "可加入";
        nodes(Option<u32>, Option<&str>):
            |uses, names| {
                let nodes = match uses {
                    Some(1) => "1 node".to_owned(),
                    Some(uses) => format!("{uses} nodes"),
                    None => "any number of nodes".to_owned(),
                };
                names.map_or(nodes.clone(), |names| format!("{nodes} named {names}"))
            },
            |uses, names| {
                let uses = uses.map_or("不限數量的".to_owned(), |uses| format!("{uses} 個"));
                names.map_or(format!("{uses}節點"), |names| format!("{uses}名稱符合 {names} 的節點"))
            };
        secret: "Secret", "密語";
        secret_inside: "included in the string; it authenticates the invitation and is never sent", "在字串內；只用來證明邀請，不會送出";
        secret_apart: "a separate password", "另外以密碼告知";
        seed: "Seed", "種子節點";
        addresses: "Addresses", "位址";
        this_node: "This node", "本節點";
        name: "Node name in the cluster", "在叢集的名稱";
        password: "Password", "密碼";
        password_help: "Ask the person who created the Join Information.", "請向產生加入資訊的人索取。";
        replace: "Replace an offline member that has this name", "沿用某個離線成員的這個名稱";
        replace_help: "For a reinstalled host. The old member is removed.", "適用於重新安裝的主機。原成員會被移除。";
        join_it: "Join", "加入";
        takes: "This takes a few seconds. The page then shows the cluster.", "需要幾秒鐘，完成後本頁會顯示叢集。";
        unusable: "It cannot be used", "無法使用";
        paste: "Paste", "貼上";
        check_step: "Check", "檢查";
        checks: "Checks", "檢查";
        check_again: "Check again", "重新檢查";
        not_checked: "Nothing is checked yet. Fill in the form first.", "尚未檢查。請先填寫表單。";
        slow:
            "The cluster has not responded yet. Check again in a moment.",
            "叢集尚未回應。請稍後重新檢查。";
        reached_at: "Addresses of this node", "其他節點的連線位址";
        reached_at_help:
            "The seed node connects to these addresses before it admits this node, to detect a \
             blocking firewall early.",
            "種子節點會先反向連線到這些位址，才允許加入；若防火牆阻擋，現在就會發現。";
        another_address: "Another address, such as that of a router", "其他位址，例如路由器的位址";
        seed_answers: "A seed node responds", "種子節點有回應";
        proof: "The Join Information is intact and the versions are compatible", "字串完整，版本相容";
        clock: "The clocks are in sync", "時鐘一致";
        invitation: "The invitation is valid", "邀請有效";
        name_free: "The name is available", "名稱可用";
        way_back: "The seed reaches this node", "種子節點能連到本節點";
        seed_hint:
            "Make sure that one of the seeds is running, and that no firewall blocks its UDP port. Then check again.",
            "請確認至少一個種子節點正在運作，而且防火牆沒有阻擋它的 UDP 連接埠，然後重新檢查。";
        clock_hint:
            "Correct the wrong clock, for example with `timedatectl set-ntp true` on that host. \
             Then check again.",
            "請校正有誤的時鐘，例如在該主機執行 `timedatectl set-ntp true`，然後重新檢查。";
        invitation_hint:
            "Create new Join Information on any node of the cluster, under Cluster > Join Information. Enter the number of nodes that will use it.",
            "請在叢集任一節點的「叢集 > 加入資訊」產生新的加入資訊，並填入要使用它的節點數量。";
        name_hint:
            "Choose another name on this page. If the old node with this name is offline and this \
             host replaces it, tick the box to replace it.",
            "請在本頁改用其他名稱。若使用此名稱的舊節點已離線，並由這台主機取代，請勾選沿用名稱的選項。";
        replace_hint:
            "Choose another name on this page, or first remove the old node on the cluster's Nodes \
             page.",
            "請在本頁改用其他名稱，或先在叢集的「節點」頁面移除舊節點。";
        way_back_hint:
            "Choose another address on this page, or open the UDP port of this host in the firewall.",
            "請在本頁選擇其他位址，或在防火牆開放這台主機的 UDP 連接埠。";
        not_information:
            "This is not Join Information. Join Information begins with peerage1-.",
            "這不是加入資訊。加入資訊以 peerage1- 開頭。";
        other_version:
            "This Join Information is from another version of peerage. Update this node, or create \
             new Join Information on a node with the same version.",
            "這份加入資訊由其他版本的 peerage 產生。請更新本節點，或在相同版本的節點產生新的加入資訊。";
        damaged:
            "This Join Information is not complete, or a character in it is wrong. Copy all of it again.",
            "這份加入資訊不完整，或有字元錯誤。請重新複製全部內容。";
        forged:
            "This Join Information has been tampered with. Do not use it, and do not trust its \
             source.",
            "這份加入資訊遭到竄改。請勿使用，也不要信任它的來源。";
        wrong_password:
            "The password does not match this Join Information. Enter it again.",
            "密碼與這份加入資訊不符。請重新輸入。";
        no_address:
            "Choose at least one address at which other nodes reach this one.",
            "請至少選擇一個位址，讓其他節點連線到本節點。";
        not_joined: "This node has not joined.", "本節點尚未加入。";
        see_checks: "The check that failed says what to do.", "未通過的檢查會說明處理方式。";
        has_addresses:
            "The addresses that you chose are saved on this node.",
            "您選擇的位址已儲存在本節點。";
        going_on: "Joining", "加入中";
        reached: "Reached a seed", "已連上種子節點";
        welcome: "Request accepted by", "已接受請求：";
        settings: "Received the settings", "已接收設定";
        admitted: "Admitted", "已加入";
        checking: "Checking the connection to the cluster…", "正在檢查與叢集的連線…";
    }
}
