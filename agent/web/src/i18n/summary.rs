//! Messages for the Summary page.

texts! {
    /// Messages for the Summary page.
    Summary {
        nodes(usize):
            |count| if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") },
            |count| format!("{count} 個節點");
        doctor: "Doctor", "診斷";
        doctor_fact: "Checks the nodes and the cluster, and says what to do about each problem", "檢查各節點與叢集，並說明每個問題的處理方式";
        check_again: "Check again", "重新檢查";
        problems: "Problems", "問題";
        no_problems: "No check has found a problem.", "所有檢查均未發現問題。";
        passed(usize): |count| format!("Passed checks: {count}"), |count| format!("通過的檢查：{count}");
        not_checked(&str): |nodes| format!("These nodes were not checked: {nodes}"), |nodes| format!("未檢查這些節點：{nodes}");
        notes: "Notes", "備註";
        is_in_maintenance: "It is in maintenance.", "此節點正在維護中。";
        needs_you: "Health", "健康狀態";
        nothing: "OK", "正常";
        is_down(&str, &str):
            |node, state| format!("{node} is {state}"),
            |node, state| format!("{node} {state}");
        last_heard: ", last seen ", "，最後連線於 ";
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
        first_steps_how:
            "Create Join Information and paste it into the web UI of the next host. All settings \
             made here then apply there too.",
            "產生加入資訊，貼到下一台主機的頁面。在此設定的一切也會在那裡生效。";
        current_status: "Current status", "目前狀態";
        of_online(usize): |all| format!("of {all} online"), |all| format!("/ {all} 個線上");
        errors(usize): |count| if count == 1 { "1 error".to_owned() } else { format!("{count} errors") }, |count| format!("{count} 個錯誤");
        warnings(usize): |count| if count == 1 { "1 warning".to_owned() } else { format!("{count} warnings") }, |count| format!("{count} 個警告");
        guests_unknown(usize): |count| format!("Guests in an unknown state: {count}."), |count| format!("有 {count} 個客體的狀態未知。");
    }
}
