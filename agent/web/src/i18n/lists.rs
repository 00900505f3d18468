//! Messages for the lists of documents.

texts! {
    /// Messages for the lists of documents.
    Lists {
        actions: "Actions", "動作";
        edit: "Edit", "編輯";
        edit_raw: "Edit the raw fields", "編輯原始欄位";
        change_path: "Change Path", "變更路徑";
        path_is_fixed: "To change it later, use Change Path.", "日後如需修改，請使用「變更路徑」。";
        new_path: "New path", "新路徑";
        new_path_help:
            "First stop the storage's VMs, and copy or move its files there on each node. A share needs no copy. The VMs then use the new path, and no file is deleted.",
            "請先停止此儲存空間上的虛擬機，並在每個節點將檔案複製或搬移到該處；網路共用不需複製。之後虛擬機會使用新路徑，且不會刪除任何檔案。";
        remove: "Remove", "移除";
        test: "Test", "測試";
        kind: "Type", "類型";
        details: "Details", "詳細資料";
        usage: "Usage", "用量";
        status: "Status", "狀態";
        none_yet: "There are none.", "目前沒有項目。";
        none_yet_add: "There are none yet. Use Add to create one.", "目前沒有項目。請按「新增」建立。";
        own_bridges: "A host's own bridge, such as vmbr0, is on that node's Network page.", "主機自己的橋接器（例如 vmbr0）列在該節點的「網路」頁面。";
        applies_to(&str): |node| format!("The networks and interfaces that apply to {node}"), |node| format!("套用於 {node} 的網路與介面");
        local: "Local", "本機";
        shared: "Shared", "共用";
        virtual_networks: "Virtual networks: a zone first, then VNets", "虛擬網路：先建立區域，再建立虛擬網路";
        interfaces: "Interfaces of nodes", "節點的介面";
        targets: "Targets", "通知目標";
        rules: "Rules", "規則";
        add_vnet: "Add VNet", "新增虛擬網路";
        add_subnet: "Add Subnet", "新增子網路";
        add_matcher: "Add Matcher", "新增比對規則";
        active: "Active", "已啟用";
        full: "Full", "已滿";
        read_only: "Read-only", "唯讀";
        pending: "Pending", "等待中";
        failed: "Failed", "失敗";
        disabled: "Disabled", "已停用";
        stored_only: "Stored only", "僅儲存";
        unknown: "Unknown", "未知";
        warning: "Warning", "警告";
        was_reverted(&str): |path| format!("The change to {path} was reverted, because it was not confirmed in time."), |path| format!("{path} 的變更未及時確認，已經還原。");
        network_settings: "Settings", "設定";
        host_interfaces: "Interfaces", "網路介面";
        interface_name: "Name", "名稱";
        network_card: "Network card", "網路卡";
        link_state: "Link", "連線狀態";
        link_up: "Up", "已連線";
        link_down: "Down", "已停用";
        no_carrier: "No carrier", "沒有訊號";
        addresses: "Addresses", "位址";
        ports: "Ports", "連接埠";
        managed_by: "Managed by", "管理者";
        the_host: "The host", "主機";
        guest_ports(u32): |count| if count == 1 { "1 guest port".to_owned() } else { format!("{count} guest ports") }, |count| format!("{count} 個客體連接埠");
        guests_lose_network: "These running guests will lose their network:", "下列執行中的客體將失去網路：";
        guests_unknown: "The node does not answer, so its guests are unknown.", "節點沒有回應，無法得知其客體。";
        unused: "Not used", "未使用";
        no_matcher: "It gets nothing until a matcher names it", "比對規則指定此目標後才會收到通知";
        no_nodes: "On no node", "沒有節點";
        node_is_offline: "The node is offline. It applies this when it returns.", "節點已離線，恢復後會自動套用。";
        active_on(usize, usize): |active, all| format!("Active on {active} of {all}"), |active, all| format!("{all} 個節點中 {active} 個已啟用");
        state_on(&str, &str, usize):
            |state, node, more| if more == 0 { format!("{state} on {node}") } else { format!("{state} on {node} and {more} more") },
            |state, node, more| if more == 0 { format!("{node}：{state}") } else { format!("{node} 及另外 {more} 個：{state}") };
        used_of(&str, &str): |used, total| format!("{used} of {total}"), |used, total| format!("{used} / {total}");
    }
}
