//! Messages for the reachability page.

texts! {
    /// Messages for the reachability page.
    Reachability {
        fact: "connectivity between nodes, each row as reported by that node", "節點互連情況，每列由該節點回報";
        found: "Findings", "檢查結果";
        all_well: "All responding nodes reach each other directly.", "有回應的節點都能直接互連。";
        one_way(&str, &str):
            |from, to| format!("{from} does not reach {to}; {to} reaches {from}"),
            |from, to| format!("{from} 連不到 {to}；但 {to} 能連到 {from}");
        one_way_how(&str):
            |to| format!("One-way connectivity is nearly always caused by a firewall: allow inbound UDP on \
                 {to}."),
            |to| format!("單向中斷幾乎都是防火牆造成：請在 {to} 開放 UDP。");
        apart(&str, &str):
            |one, other| format!("{one} and {other} do not reach each other"),
            |one, other| format!("{one} 與 {other} 互相連不到");
        apart_how: "Check the network between them and both firewalls.", "請檢查兩者之間的網路與兩端的防火牆。";
        relayed(&str, &str, &str):
            |one, other, via| format!("{one} and {other} are relayed through {via}"),
            |one, other, via| format!("{one} 與 {other} 經由 {via} 通訊");
        relayed_how(&str):
            |via| format!("Their direct path is broken. {via} relays their traffic, but cannot read it."),
            |via| format!("直接路徑已中斷。{via} 代為轉送，但無法讀取內容。");
        silent(&str):
            |nodes| format!("No response from {nodes}"),
            |nodes| format!("{nodes} 沒有回應");
        silent_how:
            "Their own connectivity is unknown. Their columns show how the other nodes see them.",
            "無法得知它們能連到誰。其他節點的觀察列於對應的欄。";
        more(usize): |count| format!("and {count} more of this kind"), |count| format!("以及另外 {count} 項同類情況");
        matrix: "Latency", "延遲";
        caption: "Round-trip time in ms from the row's node to the column's node", "由列節點到欄節點的延遲（毫秒）";
        from: "from", "自";
        measure: "Measure all", "全部測量";
        next: "Next", "下一頁";
        first: "First page", "從頭開始";
        fast: "below 1 ms", "未滿 1 ms";
        slow: "1 to 5 ms", "1 至 5 ms";
        slower: "above 5 ms", "5 ms 以上";
        through: "through another node", "經由其他節點";
        unreached: "unreachable", "連不到";
        unknown: "unknown: no response", "未知：沒有回應";
    }
}
