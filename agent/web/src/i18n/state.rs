//! Messages for member states and replication status.

texts! {
    /// Messages for member states and replication status.
    State {
        alive: "online", "線上";
        suspect: "suspect", "待確認";
        down: "offline", "離線";
        left: "left", "已離開";
        removed: "removed", "已移除";
        itself: "this node", "本節點";
        direct: "direct", "直接";
        unmeasured: "not measured", "未測量";
        via(&str): |node| format!("via {node}"), |node| format!("經由 {node}");
        roll(usize, usize):
            |alive, all| format!("{alive} of {all} nodes are online"),
            |alive, all| format!("{all} 個節點中 {alive} 個線上");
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
