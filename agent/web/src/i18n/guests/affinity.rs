//! Messages for affinity rules.

texts! {
    /// Messages for affinity rules.
    Affinity {
        title: "Affinity", "親和性";
        rules: "Affinity rules", "親和性規則";
        rule: "Affinity rule", "親和性規則";
        add: "Add rule", "新增規則";
        no_rules: "No rule keeps guests apart, together or on certain nodes.", "沒有任何規則讓客體分開、同處一個節點或位於特定節點。";
        guests_help: "Names of guests, or a filter such as `tag:db` or `pool:dev`.", "客體的名稱，或 `tag:db`、`pool:dev` 之類的篩選條件。";
        placement: "Placement", "配置";
        apart: "On different nodes", "位於不同節點";
        together: "On the same node", "位於同一節點";
        on_nodes: "On the selected nodes", "位於選取的節點";
        nodes: "Selected nodes", "選取的節點";
        required: "Required", "必要";
        preferred: "Preferred", "偏好";
        required_help: "The rule is never broken, even if a guest then cannot restart or a drain must stop it.", "絕不違反此規則，即使客體因此無法重新啟動，或在清空節點時必須停止。";
        holds: "Holds", "符合";
        broken: "Broken", "已違反";
        unused: "No guests", "沒有客體";
        migrate: "Migrate", "遷移";
        remove_means(&str): |rule| format!("The rule {rule} is removed. No guest moves."), |rule| format!("規則 {rule} 將被移除，不會移動任何客體。");
    }
}
