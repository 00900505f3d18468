//! Messages for the audit log of one node.

texts! {
    /// Messages for the audit log of one node.
    Deeds {
        link: "What it did", "它做過的事";
        title(&str): |node| format!("What {node} did"), |node| format!("{node} 做過的事");
        since: "From when on", "起始時間";
        ever: "all", "全部";
        none: "Nothing that this node signed in that time is kept.", "沒有保留此節點在這段時間內簽署的變更。";
        take_back: "Take back what it wrote", "復原它寫入的內容";
        nothing: "Nothing that it wrote in that time is still in force.", "它在這段時間內寫入的內容都已不再生效。";
        means:
            "Each field gets the value that it had before. What others have written since then stays.",
            "每個欄位會恢復為先前的值。其他節點之後寫入的內容保持不變。";
        taken(&str):
            |node| format!("What {node} wrote was taken back"),
            |node| format!("已復原 {node} 寫入的內容");
        undo:
            "To undo this for a document, open its history and go back to the change before.",
            "若要撤銷某份文件的復原，請開啟其變更紀錄，還原至前一次變更。";
        more(usize): |count| format!("and {count} more"), |count| format!("以及另外 {count} 份");
        lost(&str, &str):
            |path, field| format!("{path}: {field} stays as it is. Its value before is not kept any more."),
            |path, field| format!("{path}：{field} 維持現狀，先前的值已不再保留。");
        invites(&str):
            |ids| format!("Invitations that are revoked: {ids}"),
            |ids| format!("撤銷的邀請：{ids}");
        members(&str):
            |names| format!("It let these members in. They stay until somebody removes them: {names}"),
            |names| format!("它讓下列成員加入。在有人移除之前，它們仍是成員：{names}");
    }
}
