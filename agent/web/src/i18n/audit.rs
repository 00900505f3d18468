//! Messages for the audit log of one node.

texts! {
    /// Messages for the audit log of one node.
    Audit {
        link: "Audit log", "它做過的事";
        title(&str): |node| format!("Audit log of {node}"), |node| format!("{node} 做過的事");
        since: "Since", "起始時間";
        ever: "all", "全部";
        none: "No changes signed by this node are stored for this period.", "沒有保留此節點在這段時間內簽署的變更。";
        take_back: "Revert its changes", "復原它寫入的內容";
        nothing: "None of its changes in this period are still in effect.", "它在這段時間內寫入的內容都已不再生效。";
        means:
            "Each field is reset to its previous value. Later changes by other nodes are kept.",
            "每個欄位會恢復為先前的值。其他節點之後寫入的內容保持不變。";
        taken(&str):
            |node| format!("The changes by {node} were reverted"),
            |node| format!("已復原 {node} 寫入的內容");
        undo:
            "To undo this for a document, open its history and revert to the previous change.",
            "若要撤銷某份文件的復原，請開啟其變更紀錄，還原至前一次變更。";
        more(usize): |count| format!("and {count} more"), |count| format!("以及另外 {count} 份");
        lost(&str, &str):
            |path, field| format!("{path}: {field} is left unchanged. Its previous value is no longer stored."),
            |path, field| format!("{path}：{field} 維持現狀，先前的值已不再保留。");
        invites(&str):
            |ids| format!("Revoked invitations: {ids}"),
            |ids| format!("撤銷的邀請：{ids}");
        members(&str):
            |names| format!("It admitted these nodes. They remain members until you remove them: {names}"),
            |names| format!("它讓下列成員加入。在有人移除之前，它們仍是成員：{names}");
    }
}
