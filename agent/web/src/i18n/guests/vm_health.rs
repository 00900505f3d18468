//! Messages for the health of VMs.

texts! {
    /// Messages for the health of VMs.
    VmHealth {
        title: "Health of VMs", "虛擬機健康狀態";
        banner(&str): |nodes| format!("A VM needs attention on {nodes}."), |nodes| format!("{nodes} 上有虛擬機需要處理。");
        unknown(&str): |nodes| format!("The health of the VMs on these nodes is unknown: {nodes}"), |nodes| format!("這些節點上的虛擬機健康狀態不明：{nodes}");
        none: "No VM has a known problem.", "沒有虛擬機有已知的問題。";
        leave_off: "Leave it off", "保持關機";
        allow_both: "Let both run", "允許兩者同時執行";
    }
}
