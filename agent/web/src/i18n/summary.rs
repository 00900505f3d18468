//! Messages for the Summary page.

texts! {
    /// Messages for the Summary page.
    Summary {
        nodes(usize):
            |count| if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") },
            |count| format!("{count} 個節點");
        id: "id", "識別碼";
        notes: "Notes", "備註";
        needs_you: "Health", "需要處理";
        nothing: "All nodes are online, and there are no notices.", "沒有需要處理的事項：所有節點都有回應，也沒有通知。";
        is_down(&str, &str):
            |node, state| format!("{node} is {state}"),
            |node, state| format!("{node} {state}");
        last_heard: ", last seen ", "，最後回應於 ";
        nodes_panel: "Nodes", "節點";
        who_reaches: "Reachability", "誰能連到誰";
        settings_panel: "Configuration in sync", "設定同步";
        documents(u64):
            |count| if count == 1 { "1 document".to_owned() } else { format!("{count} documents") },
            |count| format!("{count} 份文件");
        events_panel: "Latest events", "最新事件";
        all_events: "All events", "所有事件";
        look_at(&str): |node| format!("View {node}"), |node| format!("查看 {node}");
        conflicts(u64):
            |count| match count {
                1 => "1 field was edited on both sides of a partition".to_owned(),
                _ => format!("{count} fields were edited on both sides of a partition"),
            },
            |count| format!("{count} 個欄位在網路分割的兩側都被編輯");
        one_shows: "One value is in effect on all nodes; the other is kept until you resolve the conflict.", "目前各處採用其一，另一個等您決定。";
        settle: "Resolve", "解決";
        first_steps: "Next: add other hosts", "下一步：讓其他主機加入";
        first_steps_how:
            "Create Join Information and paste it into the web UI of the next host. All settings \
             made here then apply there too.",
            "產生加入資訊，貼到下一台主機的頁面。在此設定的一切也會在那裡生效。";
    }
}
