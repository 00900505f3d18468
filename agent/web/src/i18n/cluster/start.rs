//! Messages for the start page of a standalone node.

texts! {
    /// Messages for the start page of a standalone node.
    Start {
        title: "Start", "開始";
        alone(&str): |node| format!("{node} is standalone"), |node| format!("{node} 尚未加入");
        lead:
            "This node is not in a cluster yet. Create one, or join an existing one. Neither \
             erases anything on this host.",
            "這台主機還不屬於任何叢集。您可以建立一個，或加入現有的。無論哪一種，主機上的資料都不會清除。";
        create: "Create Cluster", "建立叢集";
        for_first:
            "For the first host. The others join afterwards, and all nodes are then equal.",
            "適用於第一台主機。其他主機隨後加入，此後所有節點一律平等。";
        name: "Name", "名稱";
        name_help:
            "Any text, up to 64 characters. It is shown at the top of every page.",
            "任何文字，最多 64 個字元。會顯示在每一頁的最上方。";
        no_quorum:
            "No quorum: with one node, two or two hundred, each can always read and write.",
            "不需仲裁（quorum）：一個、兩個或兩百個節點，每個節點都能讀寫。";
        no_role:
            "This host has no special role. It can be replaced like any other.",
            "這台主機沒有特殊角色，和其他主機一樣可以替換。";
        create_it: "Create", "建立";
        from_backup:
            "Have a backup? Run `peerage restore FILE` on this host to create a cluster with its \
             settings and users.",
            "您有備份嗎？在這台主機上執行 `peerage restore FILE`，即可用備份中的設定與使用者建立叢集。";
        join: "Join Cluster", "加入叢集";
        for_others:
            "For every other host. Paste the Join Information. This node then checks with the \
             cluster whether it may join. Nothing changes in the cluster until you confirm.",
            "適用於其他所有主機。請貼上加入資訊，本節點會先詢問叢集是否允許加入。在您確認之前，叢集不會有任何變更。";
        information: "Join Information", "加入資訊";
        where_from:
            "Get it on any node of the cluster, under Cluster > Join Information, or with `peerage invite`.",
            "請在叢集任一節點的「叢集 > 加入資訊」取得，或執行 `peerage invite`。";
        read_it: "Continue", "讀取內容";
        next: "Next: review the details", "下一步：顯示內容";
        new_identity: "Reset identity…", "取得新的身分…";
        why_new_identity:
            "This host cannot join with its current identity.",
            "這台主機無法以目前的身分加入。";
        take_identity: "Reset identity", "取得新的身分";
        identity_means:
            "This host becomes a new node, which can join with new Join Information. The other \
             nodes no longer recognize it as the old node.",
            "這台主機會成為新的節點，之後可用新的加入資訊加入。其他節點不會再把它視為原來的節點。";
        identity_restarts:
            "peerage restarts on this host, and you are signed out. The old key and the old data \
             are kept in a directory on this host.",
            "這台主機上的 peerage 會重新啟動，您也會被登出。舊的金鑰與資料會保存在本機的目錄。";
        identity_taken: "This host has a new identity", "這台主機已有新的身分";
        sign_in_again:
            "peerage restarts now, which takes a few seconds. Then run this on the host. It prints a link that signs you in again:",
            "peerage 正在重新啟動，需要幾秒鐘。之後請在這台主機上執行下列命令，它會顯示重新登入的連結：";
        former_data: "Old data", "舊資料";
        former_key: "Old key", "舊金鑰";
        this_host: "This host", "本機";
        host_name: "Name", "名稱";
        reached_at: "Addresses", "連線位址";
        agent: "Agent", "代理程式";
    }
}
