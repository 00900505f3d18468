//! Messages for the guests' firewall and for port forwards.

texts! {
    /// Messages for the guests' firewall and for port forwards.
    Firewall {
        title: "Firewall", "防火牆";
        nothing_filtered: "Nothing is filtered", "未過濾任何流量";
        in_force: "In force", "已生效";
        at_start: "Loaded when the guest starts", "客體啟動時載入";
        option: "Option", "選項";
        on: "On", "開啟";
        off: "Off", "關閉";
        turn_on: "Turn on", "開啟";
        turn_off: "Turn off", "關閉";
        firewall_help: "Drops every new incoming connection that no rule allows, and checks the source addresses.", "丟棄未經規則允許的所有新連入連線，並檢查來源位址。";
        anti_spoofing: "Anti-spoofing", "防止位址偽造";
        anti_spoofing_help: "Keeps the guest from using the address of another guest or of a gateway, also while the firewall is off.", "即使防火牆關閉，也禁止客體使用其他客體或閘道的位址。";
        router: "Router", "路由器";
        router_help: "Lets the guest send from any address, and serve DHCP and router advertisements.", "允許客體以任何位址傳送，並提供 DHCP 與路由器通告。";
        known_by(&str): |addresses| format!("The rules of other guests know it by {addresses}."), |addresses| format!("其他客體的規則以 {addresses} 識別它。");
        rules: "Rules", "規則";
        rule: "Rule", "規則";
        number: "Number", "編號";
        packets: "Packets", "封包數";
        guests: "Guests", "客體";
        guest: "Guest", "客體";
        no_rules: "There are no rules.", "沒有任何規則。";
        move_up: "Move up", "上移";
        data_center_help: "The first rule that matches decides. These come before each guest's own, and apply even while its firewall is off. Each guest's Firewall tab has their counters.", "由第一條符合的規則決定。這些規則優先於各客體自己的規則，即使其防火牆關閉也會套用。計數器位於各客體的「防火牆」分頁。";
        conflict: "This list was edited on both sides of a partition. Check it, and change any entry.", "此清單在網路分割的兩側都被編輯過。請檢查後變更任一項目。";
        add_rule: "Add rule", "新增規則";
        action: "Action", "動作";
        allow_in: "Allow incoming", "允許連入";
        drop_in: "Drop incoming", "丟棄連入";
        allow_out: "Allow outgoing", "允許連出";
        drop_out: "Drop outgoing", "丟棄連出";
        include(&str): |group| format!("Include the group {group}"), |group| format!("引用群組 {group}");
        services: "Ports or services", "連接埠或服務";
        services_help: "Such as `tcp/22`, `udp/5000-5100`, `https` or `any`. A group needs none.", "例如 `tcp/22`、`udp/5000-5100`、`https` 或 `any`。引用群組時不需填寫。";
        peers: "From or to", "來源或目的地";
        peers_help: "Addresses, networks, guests, `tag:NAME`, `pool:NAME` or `set:NAME`. By default all.", "位址、網段、客體、`tag:NAME`、`pool:NAME` 或 `set:NAME`。預設為全部。";
        card: "Network card", "網路卡";
        card_help: "Such as `net1`. By default all.", "例如 `net1`。預設為全部。";
        target_help: "`all`, `tag:NAME` or `pool:NAME`. With `group:NAME`, the rule goes into that group.", "`all`、`tag:NAME` 或 `pool:NAME`。填入 `group:NAME` 則將規則加入該群組。";
        position_help: "By default the end, but before a rule that would keep it from matching.", "預設排在最後，但在會使它永遠無法符合的規則之前。";
        comment: "Comment", "註解";
        drops: "Recent drops", "最近丟棄的封包";
        no_drops: "No drop was noted in the last ten minutes.", "最近十分鐘沒有丟棄紀錄。";
        direction: "Direction", "方向";
        incoming: "Incoming", "連入";
        outgoing: "Outgoing", "連出";
        spoofed: "Forged source", "偽造來源";
        source: "Source", "來源";
        destination: "Destination", "目的地";
        service: "Service", "服務";
        last: "Last", "最近一次";
        test_title: "Test a connection", "測試連線";
        end_help: "A guest or an IP address.", "客體或 IP 位址。";
        definitions: "Address sets and services", "位址集與服務";
        no_definitions: "There are no address sets or services of your own.", "沒有自訂的位址集或服務。";
        built_in: "Built-in services", "內建服務";
        set: "Address set", "位址集";
        entries: "Entries", "項目";
        add_entries: "Entries to add", "要新增的項目";
        remove_entries: "Entries to remove", "要移除的項目";
        entries_help: "Such as `192.0.2.0/24` for a set, or `tcp/8080` for a service.", "位址集例如 `192.0.2.0/24`，服務例如 `tcp/8080`。";
        forwards: "Port forwards", "連接埠轉送";
        no_forwards: "No port is forwarded.", "沒有任何連接埠轉送。";
        add_forward: "Add port forward", "新增連接埠轉送";
        port: "Node's port", "節點連接埠";
        guest_port: "Guest's port", "客體連接埠";
        forward_help: "It must be on a vnet that has an IPv4 gateway.", "客體必須位於具有 IPv4 閘道的虛擬網路上。";
    }
}
