//! Messages for the reachability page.

texts! {
    /// Messages for the reachability page.
    Reachability {
        fact: "who reaches whom, each row as that node says it", "節點互連情況，每列由該節點回報";
        found: "Findings", "檢查結果";
        all_well: "All that answer reach each other directly.", "有回應的節點都能直接互連。";
        one_way(&str, &str):
            |from, to| format!("{from} does not reach {to}; {to} reaches {from}"),
            |from, to| format!("{from} 連不到 {to}；但 {to} 能連到 {from}");
        one_way_how(&str):
            |to| format!("One way only is nearly always a firewall: let UDP in on {to}."),
            |to| format!("單向中斷幾乎都是防火牆造成：請在 {to} 開放 UDP。");
        apart(&str, &str):
            |one, other| format!("{one} and {other} do not reach each other"),
            |one, other| format!("{one} 與 {other} 互相連不到");
        apart_how: "Look at the network between them, and at both firewalls.", "請檢查兩者之間的網路與兩端的防火牆。";
        detour(&str, &str, &str):
            |one, other, via| format!("{one} and {other} talk through {via}"),
            |one, other, via| format!("{one} 與 {other} 經由 {via} 通訊");
        detour_how(&str):
            |via| format!("Their direct path is broken. {via} carries what they say, and can read nothing of it."),
            |via| format!("直接路徑已中斷。{via} 代為轉送，但無法讀取內容。");
        silent(&str):
            |nodes| format!("No answer from {nodes}"),
            |nodes| format!("{nodes} 沒有回應");
        silent_how:
            "What they reach is not known. The others tell how they see them, in their columns.",
            "無法得知它們能連到誰。其他節點的觀察列於對應的欄。";
        more(usize): |count| format!("and {count} more of the kind"), |count| format!("以及另外 {count} 項同類情況");
        matrix: "Round trips", "往返時間";
        caption: "Round trip in ms from the node of the row to the node of the column", "由列節點到欄節點的往返時間（毫秒）";
        from: "from", "自";
        measure: "Measure all", "全部測量";
        next: "Next", "下一頁";
        first: "From the beginning", "從頭開始";
        fast: "below 1 ms", "未滿 1 ms";
        slow: "1 to 5 ms", "1 至 5 ms";
        slower: "above 5 ms", "5 ms 以上";
        through: "through another node", "經由其他節點";
        unreached: "does not reach", "連不到";
        unknown: "unknown: no answer", "不明：沒有回應";
    }
}
