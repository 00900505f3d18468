//! Messages for realms.

texts! {
    /// Messages for realms.
    Realms {
        realms: "Realms", "驗證領域";
        realm: "Realm", "驗證領域";
        local: "Local users", "本機使用者";
        sign_in_with(&str): |name| format!("Sign in with {name}"), |name| format!("以 {name} 登入");
        none:
            "All users are local. Add a realm to let the users of an OpenID Connect provider or \
             a directory sign in.",
            "目前只有本機使用者。新增驗證領域後，OpenID Connect 提供者或目錄服務的使用者即可登入。";
        kind: "Type", "類型";
        provider: "Provider", "提供者";
        users: "Users", "使用者";
        status: "Status", "狀態";
        options: "Options", "選項";
        ok: "OK", "正常";
        warning: "Warning", "警告";
        failed: "Failed", "失敗";
        unknown: "Unknown", "未知";
        enabled: "Enabled", "已啟用";
        disabled: "Disabled", "已停用";
        last_sync: "Last sync", "上次同步";
        last_sign_in: "Last sign-in", "上次登入";
        add(&str): |kind| format!("Add {kind}"), |kind| format!("新增 {kind}");
        edit_title(&str):
            |name| format!("Edit the realm {name}"),
            |name| format!("編輯驗證領域 {name}");
        remove_title(&str):
            |name| format!("Remove the realm {name}"),
            |name| format!("移除驗證領域 {name}");
        remove_means:
            "Its users stay, but lose their access. Their sessions end, and their API tokens \
             are revoked.",
            "其使用者會保留，但無法再存取。他們的工作階段會結束，API 權杖也會撤銷。";
        name_help:
            "It ends the names of its users: `ada@NAME`",
            "會加在其使用者名稱之後：`ada@NAME`";
        issuer: "Issuer URL", "簽發者網址";
        issuer_help:
            "Exactly as the provider spells it, including any final slash",
            "須與提供者的寫法完全相同，包括結尾的斜線";
        client_id: "Client ID", "用戶端 ID";
        client_secret: "Client secret", "用戶端密鑰";
        secret_help:
            "Leave it empty to keep it. A new address needs it again.",
            "留空則維持不變。改用新位址時須重新輸入。";
        public_url: "Public URL", "公開網址";
        public_url_help:
            "The address of a load balancer or proxy. It is then the only one to register.",
            "負載平衡器或代理伺服器的位址。設定後只需註冊這一個位址。";
        scopes: "Scopes", "範圍";
        username_claim: "Username claim", "使用者名稱宣告";
        username_claim_help:
            "It only names a new user. The subject identifies the user.",
            "僅用於為新使用者命名，身分以主體識別。";
        groups_claim: "Groups claim", "群組宣告";
        session_lifetime: "Session lifetime", "工作階段期限";
        session_lifetime_help:
            "Raising it signs out the realm's users.",
            "延長期限會登出此驗證領域的使用者。";
        token_lifetime: "Token lifetime", "權杖期限";
        token_lifetime_help:
            "How long API tokens work after their user's last sign-in",
            "使用者上次登入後，其 API 權杖還能使用多久";
        server: "Server", "伺服器";
        server_help:
            "`ldaps://HOST`, or `ldap://HOST` for StartTLS",
            "`ldaps://HOST`，或以 `ldap://HOST` 使用 StartTLS";
        fallback_server: "Fallback server", "備援伺服器";
        base_dn: "Base DN", "基礎 DN";
        base_dn_help: "Such as `dc=example,dc=org`", "例如 `dc=example,dc=org`";
        bind_dn: "Bind DN", "繫結 DN";
        bind_dn_help:
            "The search account. Without one, searches are anonymous.",
            "搜尋用的帳號。留空則以匿名方式搜尋。";
        bind_password: "Bind password", "繫結密碼";
        user_filter: "User filter", "使用者篩選條件";
        user_attribute: "User attribute", "使用者屬性";
        id_attribute: "ID attribute", "識別屬性";
        id_attribute_help: "It must be unique, and never change.", "其值必須唯一且永不改變。";
        group_dn: "Group DN", "群組 DN";
        group_dn_help:
            "Where groups are searched, if not below the base DN",
            "群組不在基礎 DN 之下時的搜尋位置";
        group_filter: "Group filter", "群組篩選條件";
        sync_interval: "Sync interval", "同步間隔";
        sync_interval_help:
            "Someone who leaves loses access at the next sync.",
            "離開的人會在下次同步時失去存取權。";
        rules: "Group mapping", "群組對應";
        rules_help:
            "One rule a line: the provider's group, `=`, and a group of this cluster, such as \
             `vm-admins=ops`",
            "每行一條規則：提供者的群組、`=`、本叢集的群組，例如 `vm-admins=ops`";
        autocreate: "Create users at their first sign-in", "首次登入時建立使用者";
        autocreate_help:
            "A user in no mapped group gets no privileges.",
            "不屬於任何對應群組的使用者不會取得權限。";
        redirects: "Redirect addresses", "重新導向位址";
        redirects_help:
            "Register one with the provider for each address under which users open the web UI. \
             Each contains the realm's name.",
            "使用者開啟網頁介面所用的每個位址，都要向提供者註冊一個。位址中含有驗證領域的名稱。";
        checks: "Checks", "檢查";
        sample: "A name to look up (optional)", "要查詢的名稱（選填）";
        test: "Test", "測試";
        sync: "Sync now", "立即同步";
        no_users: "No user is linked to this realm yet.", "尚無使用者連結到此驗證領域。";
        link_user: "Link a user", "連結使用者";
        link: "Link", "連結";
        link_help:
            "Its local password and its sessions end. A user named `NAME@REALM` is created if \
             there is none.",
            "其本機密碼與工作階段將失效。名為 `NAME@REALM` 的使用者若不存在則會建立。";
        login: "Name in the directory", "目錄中的名稱";
        login_help: "Only if it differs from the user's", "與使用者名稱不同時才需填寫";
        subject: "Subject", "主體";
        subject_help:
            "The `sub` claim. A refused sign-in shows it.",
            "即 `sub` 宣告。登入遭拒時會顯示。";
        replace: "Replace a link to another account", "取代與其他帳號的連結";
        replace_help: "The user's API tokens are revoked.", "該使用者的 API 權杖會被撤銷。";
        trusted_ca: "Trusted CA", "信任的 CA";
        mapped: "From the realm's group mapping", "來自驗證領域的群組對應";
    }
}
