//! Messages for the health of VMs.

texts! {
    /// Messages for the health of VMs.
    VmHealth {
        title: "Health of guests", "客體健康狀態";
        banner(&str): |nodes| format!("A guest needs attention on {nodes}."), |nodes| format!("{nodes} 上有客體需要處理。");
        unknown(&str): |nodes| format!("The health of the guests on these nodes is unknown: {nodes}"), |nodes| format!("這些節點上的客體健康狀態不明：{nodes}");
        none: "No guest has a known problem.", "沒有客體有已知的問題。";
        leave_off: "Leave it off", "保持關機";
        allow_both: "Let both run", "允許兩者同時執行";
    }
}
