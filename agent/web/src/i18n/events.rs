//! Messages for the event log and the search results.

texts! {
    /// Messages for the event log and the search results.
    Events {
        fact(&str): |node| format!("events observed by {node}"), |node| format!("{node} 觀察到的事件");
        filter: "kind:down node:pve-7 words", "kind:down node:pve-7 文字";
        filter_label: "Filter the events", "篩選事件";
        all: "All", "全部";
        problems: "Problems", "問題";
        nodes: "Nodes", "節點";
        settings: "Settings", "設定";
        rights: "Permissions", "權限";
        none: "No matching events", "沒有符合的事件";
        since: "Up to a few thousand events are kept, and the last 500 across a restart.", "最多保留數千筆事件，重新啟動後保留最後 500 筆。";
        older: "Older", "更早";
        new: "new since you started reading", "則新事件";
        found(&str): |text| format!("Results for “{text}”"), |text| format!("「{text}」的搜尋結果");
        find_what: "Search finds pages, nodes, guests, users, groups, certificates and settings.", "可搜尋頁面、節點、客體、使用者、群組、憑證與設定。";
        nothing: "Nothing was found", "沒有找到";
        documents: "Settings", "設定";
        pages: "Pages", "頁面";
    }
}
