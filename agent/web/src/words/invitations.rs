//! Messages for the Join Information page.

texts! {
    /// Messages for the Join Information page.
    Invitations {
        title: "Join Information", "加入資訊";
        lead:
            "One string that lets other hosts in. Paste it on the page of the new host, or run the command there.",
            "一個字串，讓其他主機加入。請貼到新主機的頁面，或在新主機執行命令。";
        paste: "Paste this on the new host, or scan it", "在新主機貼上，或掃描";
        command: "Or as a command", "或使用命令";
        password: "The password, which the new host asks for", "新主機會要求的密碼";
        whoever:
            "Whoever has this string can join with it, and so become administrator. It is shown once, and ends",
            "持有此字串的人都能加入，並因此成為管理員。此字串只顯示一次，到期時間：";
        whoever_knows:
            "Whoever has this string and the password can join with them, and so become administrator. They are shown once, and end",
            "同時持有此字串與密碼的人都能加入，並因此成為管理員。兩者只顯示一次，到期時間：";
        see_joined: "See who has joined", "查看已加入的節點";
        new_tab:
            "It opens in a new tab, because this page cannot be opened again.",
            "會在新分頁開啟，因為本頁無法再次開啟。";
        joined: "Joined last", "最近加入的節點";
        node: "Node", "節點";
        state: "State", "狀態";
        since: "Joined", "加入時間";
        id: "Id", "識別碼";
        new: "Make a new one", "產生新的加入資訊";
        valid_for: "Valid for", "有效時間";
        hour: "1 hour", "1 小時";
        day: "24 hours", "24 小時";
        week: "7 days", "7 天";
        uses: "How many nodes", "節點數量";
        uses_help: "A number, or any.", "填入數字，或填 any 表示不限。";
        names: "Names that it admits", "可加入的名稱";
        names_help: "Such as pve-*; empty for any.", "例如 pve-*；留空表示不限。";
        strict: "Only this node lets them in", "只由本節點核准加入";
        strict_help: "The number then holds in a partition, too.", "即使網路分割，數量限制仍有效。";
        apart: "Tell the secret apart", "密語另行告知";
        apart_help: "As a password, which the new host asks for.", "以密碼形式，由新主機要求輸入。";
        make: "Make Join Information", "產生加入資訊";
        open: "Open invitations", "有效的邀請";
        none_open: "There is none. Make one above.", "目前沒有。請在上方產生。";
        made_by: "Made by", "發出者";
        used: "Used", "已使用";
        ends: "Ends", "到期";
        any: "any", "不限";
        of(u32, Option<u32>):
            |used, uses| match uses {
                Some(uses) => format!("{used} of {uses}"),
                None => used.to_string(),
            },
            |used, uses| match uses {
                Some(uses) => format!("{used} / {uses}"),
                None => used.to_string(),
            };
        revoke: "Revoke", "撤銷";
    }
}
