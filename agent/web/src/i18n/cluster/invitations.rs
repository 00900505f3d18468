//! Messages for the Join Information page.

texts! {
    /// Messages for the Join Information page.
    Invitations {
        title: "Join Information", "加入資訊";
        lead:
            "A string that allows other hosts to join. Paste it into the web UI of the new host, \
             or run the command there.",
            "一個字串，讓其他主機加入。請貼到新主機的頁面，或在新主機執行命令。";
        paste: "Paste this under Join Cluster on the new node", "請貼到新節點的「加入叢集」";
        command: "Or as a command", "或使用命令";
        password: "The password to enter on the new host", "新主機會要求的密碼";
        whoever:
            "Anyone with this string can join and thereby become an administrator. It is shown \
             only once, and expires",
            "持有此字串的人都能加入，並因此成為管理員。此字串只顯示一次，到期時間：";
        whoever_knows:
            "Anyone with this string and the password can join and thereby become an \
             administrator. They are shown only once, and expire",
            "同時持有此字串與密碼的人都能加入，並因此成為管理員。兩者只顯示一次，到期時間：";
        see_joined: "Show joined nodes", "查看已加入的節點";
        new_tab:
            "It opens in a new tab, because this page cannot be opened again.",
            "會在新分頁開啟，因為本頁無法再次開啟。";
        joined: "Recently joined", "最近加入的節點";
        node: "Node", "節點";
        state: "State", "狀態";
        since: "Joined", "加入時間";
        id: "ID", "識別碼";
        new: "New Join Information", "產生新的加入資訊";
        valid_for: "Valid for", "有效時間";
        hour: "1 hour", "1 小時";
        day: "24 hours", "24 小時";
        week: "7 days", "7 天";
        uses: "Number of nodes", "節點數量";
        uses_help: "How many nodes will join with it. Enter “any” for no limit.", "會有多少個節點使用它加入。填「any」表示不限。";
        names: "Allowed node names", "可加入的名稱";
        names_help: "Such as pve-*; empty for any.", "例如 pve-*；留空表示不限。";
        strict: "Only this node may admit them", "只由本節點核准加入";
        strict_help: "Enforces the number of nodes even during a network partition.", "即使網路分割，數量限制仍有效。";
        apart: "Require a separate password", "密語另行告知";
        apart_help: "The password must be entered on the new host.", "以密碼形式，由新主機要求輸入。";
        make: "Create Join Information", "產生加入資訊";
        open: "Active Join Information", "有效的加入資訊";
        none_open: "There are none.", "目前沒有。";
        made_by: "Created by", "發出者";
        used: "Used", "已使用";
        ends: "Expires", "到期";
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
        dialog_lead: "A new node joins by pasting this string. It gives full access to the cluster, so treat it like a password.", "新節點貼上此字串即可加入。它可取得叢集的完整權限，請比照密碼保管。";
        bad_uses: "Enter a number of at least 1, or `any`.", "請輸入至少為 1 的數字，或 `any`。";
        waiting: "Waiting for a node to join.", "正在等待節點加入。";
        has_joined: " has joined.", " 已加入。";
        used_up: "This Join Information is used up. To add another node, create a new one.", "此加入資訊已用完。若要加入其他節點，請產生新的加入資訊。";
        no_longer_valid: "This Join Information has expired or was revoked. To add a node, create a new one.", "此加入資訊已到期或已撤銷。若要加入節點，請產生新的加入資訊。";
        shown_once: "Join Information is shown only once. If you did not copy it, revoke it below and create another.", "加入資訊只會顯示一次。如果尚未複製，請在下方撤銷後重新建立。";
    }
}
