//! Messages for tasks and logs.

texts! {
    /// Messages for tasks and logs.
    Tasks {
        tasks: "Tasks", "工作";
        all_tasks: "All tasks", "所有工作";
        fact: "Who did what, and with which result", "誰執行了什麼動作，以及結果";
        time: "Time", "時間";
        user: "User", "使用者";
        action: "Action", "動作";
        target: "Target", "對象";
        duration: "Duration", "耗時";
        all_nodes: "All nodes", "所有節點";
        any_status: "Any status", "所有狀態";
        any_action: "Any action", "所有動作";
        any_time: "Any time", "不限時間";
        last_hour: "Last hour", "最近一小時";
        last_day: "Last day", "最近一天";
        last_week: "Last week", "最近一週";
        older: "Older tasks", "較早的工作";
        newest: "Newest tasks", "最新的工作";
        none: "No tasks match.", "沒有符合的工作。";
        no_output: "This task has no output.", "此工作沒有輸出。";
        running: "Running", "執行中";
        ok: "OK", "成功";
        failed: "Failed", "失敗";
        interrupted: "Interrupted", "已中斷";
        cancelling: "Cancelling", "取消中";
        cancelled: "Cancelled", "已取消";
        cancel_requested: "Cancellation requested", "已要求取消";
        show_task: "Show the task", "查看工作";
        progress: "Progress", "進度";
        unknown: "Unknown", "未知";
        logs: "Logs", "記錄";
        no_lines: "The log is empty.", "記錄是空的。";
        via(&str): |node| format!("via {node}"), |node| format!("經由 {node}");
        latest: "Latest:", "最新：";
        of_recent(usize, usize, &str): |count, all, status| format!("{count} of the last {all} {status}"), |count, all, status| format!("最近 {all} 項中 {count} 項{status}");
        no_match: "No lines match.", "沒有符合的記錄。";
        search_lines: "Search the log", "搜尋記錄";
        filter: "Filter", "篩選";
        following: "Following", "追蹤中";
        follow: "Follow", "追蹤";
        pause: "Pause", "暫停";
        older_lines: "Older lines", "較早的記錄";
        newer_lines: "Newer lines", "較新的記錄";
        recent_logs: "Recent logs", "最近的記錄";
        all_logs: "All logs", "所有記錄";
        only_last(usize): |count| format!("Only the last {count} lines are available here."), |count| format!("這裡只能查看最後 {count} 行。");
    }
}
