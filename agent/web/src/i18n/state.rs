//! Messages for member states and replication status.

texts! {
    /// Messages for member states and replication status.
    State {
        alive: "Online", "線上";
        suspect: "Suspect", "待確認";
        down: "Offline", "離線";
        left: "Left", "已離開";
        removed: "Removed", "已移除";
        itself: "this node", "本節點";
        direct: "direct", "直接";
        unmeasured: "not measured", "未測量";
        via(&str): |node| format!("via {node}"), |node| format!("經由 {node}");
        held_roll(usize, usize):
            |held, all| format!("{held} of {all} nodes have the latest settings"),
            |held, all| format!("{all} 個節點中 {held} 個持有最新設定");
        held(usize, usize):
            |held, all| format!("{held} of {all} nodes have the same settings as this node"),
            |held, all| format!("{all} 個節點中有 {held} 個的設定與本節點一致");
        offline: "is offline; it catches up when it is back", "沒有回應；恢復後會自動同步";
        taking: "is catching up", "正在同步";
    }
}
