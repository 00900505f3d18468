//! Messages for the layout that all pages share.

texts! {
    /// Messages for the layout that all pages share.
    Shell {
        skip: "Skip to the content", "跳到內容";
        connected_to: "Connected to", "已連線到";
        account: "My permissions and sessions", "我的權限與工作階段";
        programs: "API", "API 說明";
        guide: "Guide", "使用指南";
        about_this: "Help for this page", "使用指南中關於本頁的說明";
        language: "Language", "語言";
        theme: "Theme", "色彩";
        as_system: "System default", "依系統設定";
        light: "Light", "淺色";
        dark: "Dark", "深色";
        sign_out: "Sign out", "登出";
        copy: "Copy", "複製";
        copied: "copied", "已複製";
        not_shown: "This page cannot be shown", "無法顯示此頁";
        cancel: "Cancel", "取消";
        comma: ", ", "，";
        stop: ".", "。";
        ago: " ago", "前";
        until_then(&str): |time| format!("in {time}"), |time| format!("{time}後");
        units: "s min h d", "秒 分鐘 小時 天";
        live: "live", "即時";
        old: " old", "前";
        reload: "Reload", "重新載入";
        /// First part of the banner shown when the node stops responding. The page's age and
        /// `lost_rest` are appended to it.
        lost(&str):
            |node| format!("{node} is not responding. This page is from "),
            |node| format!("{node} 沒有回應。您看到的是 ");
        lost_rest: " ago.", "前的內容。";
        lost_kept: "All acknowledged changes are saved. This page retries automatically.", "已確認的變更都已保存。本頁會自動重試。";
        go_on(&str): |node| format!("Continue on {node}"), |node| format!("改用 {node}");
        signed_out:
            "You are no longer signed in. Your input stays on this page.",
            "您已登出。輸入的內容仍保留在本頁。";
        sign_in: "Sign in", "登入";
        as_other(&str):
            |user| format!("You are viewing the web UI as {user}, in read-only mode."),
            |user| format!("您正以 {user} 的身分檢視頁面，期間無法變更任何內容。");
        own_view: "Back to my own view", "回到我的檢視";
        find: "Search", "搜尋";
        show_tree: "Show the tree", "顯示樹狀目錄";
        tree: "Resources", "資源";
        filter_tree: "Filter the tree", "篩選樹狀目錄";
        alive_more(usize): |count| format!("{count} online"), |count| format!("{count} 個線上");
        in_step(usize, usize):
            |held, all| format!("configuration in sync on {held} of {all}"),
            |held, all| format!("{all} 個節點中 {held} 個設定同步");
        summary: "Summary", "摘要";
        nodes: "Nodes", "節點";
        settings: "All Settings", "所有設定";
        conflicts: "Conflicts", "衝突";
        reachability: "Connectivity", "連線狀態";
        permissions: "Permissions", "權限";
        events: "Events", "事件";
        invite: "Join Information", "加入資訊";
        may_not: "You have read-only access here.", "您可以檢視，但無法變更。";
        datacenter: "Data Center", "資料中心";
        sections: "Sections", "功能選單";
        alerts: "alerts", "個警示";
        cluster: "Cluster", "叢集";
        options: "Options", "選項";
        storage: "Storage", "儲存空間";
        network: "Network", "網路";
        certificates: "Certificates (ACME)", "憑證（ACME）";
        notifications: "Notifications", "通知";
        metric_servers: "Metric Servers", "監控指標伺服器";
        files: "Files & Hooks", "檔案與掛鉤";
        more: "More", "更多";
        guide_in_english: "Most topics exist only in English.", "除了「快速入門」，其他主題目前只有英文版。";
        session_ended: "Your session has ended", "您的工作階段已結束";
        input_kept: "Nothing was saved, and your input is kept on this page. Use a new tab to sign in, then come back and submit it again.", "尚未儲存任何內容，您輸入的資料仍保留在此頁面。請在新分頁登入，再回到這裡重新送出。";
        send_again: "Submit again", "重新送出";
    }
}
