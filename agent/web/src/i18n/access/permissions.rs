//! Messages for users, groups, roles, permissions and API tokens.

texts! {
    /// Messages for users, groups, roles, permissions and API tokens.
    Permissions {
        users(usize):
            |count| if count == 1 { "1 user".to_owned() } else { format!("{count} users") },
            |count| format!("{count} 位使用者");
        grants(usize):
            |count| if count == 1 { "1 permission".to_owned() } else { format!("{count} permissions") },
            |count| format!("{count} 項授權");

        can: "Effective permissions", "權限查詢";
        who: "User", "誰";
        does: "Privilege", "做什麼";
        to_what: "Path", "對什麼";
        ask: "Check", "查詢";
        yes: "Yes.", "可以。";
        no: "No.", "不可以。";
        as_user(&str): |user| format!("View the web UI as {user}"), |user| format!("以 {user} 的身分檢視頁面");

        grants_panel: "Permissions", "授權";
        no_grants: "No permissions are granted here.", "這裡沒有任何授權。";
        add_up: "privileges add up; Deny takes precedence", "權限累加；禁止優先";
        role: "Role", "角色";
        on: "Path", "範圍";
        unmatched: "Warning", "警告";
        and_below: "and below", "及其下";
        inherited: "Inherited", "繼承";
        until: "Expires", "期限";
        no_end: "never", "無期限";
        ended: "expired", "已過期";
        because: "Comment", "備註";
        granted_by(&str): |who| format!("granted by {who}"), |who| format!("由 {who} 授予");
        forbidden: "denied", "禁止";
        end_it: "Remove", "終止";
        apart:
            "A partitioned node applies the old permissions until it receives the change.",
            "網路分割另一側的節點在收到變更前，仍會沿用舊的授權。";
        all_roots: "root of each host, through other nodes", "各主機的 root，經由其他節點";
        all_groups: "members of the group peerage on each host", "各主機 peerage 群組的成員";
        all_others: "all other users of each host", "各主機的其他使用者";

        grant: "Add a permission", "授予角色";
        to: "User or group", "對象";
        to_help:
            "A user or a group. `local:others` means all users of the hosts; `local:others@pve-1` those of one host.",
            "使用者或群組。`local:others` 代表所有主機的使用者；`local:others@pve-1` 代表單一主機的使用者。";
        choose: "Choose…", "請選擇…";
        path_help:
            "`/nodes/NAME` is one node with its guests, `/settings/storage` one part of the settings, and `/` everything.",
            "`/nodes/名稱` 代表一個節點及其客體；`/settings/storage` 代表設定的一部分；`/` 代表全部。";
        until_help: "Such as 2h or 30d. Empty means never.", "例如 2h 或 30d。留空表示無期限。";
        forbid: "Deny", "改為禁止";
        forbid_help: "Deny overrides all other permissions.", "禁止優先於所有授權。";
        grant_it: "Add", "授予";

        end_title: "Remove this permission?", "要終止這項授權嗎？";
        end_grant: "Remove the permission", "終止授權";
        end_trial: "Try for a minute without it", "先試一分鐘";
        rests: "suspended for a trial; restored", "暫停試行，恢復於";
        loses: "Loses", "失去";
        regains: "Is no longer denied", "不再禁止";
        the_role: "the role", "角色";
        whole_group(&str): |name| format!("all users of the group {name}"), |name| format!("群組 {name} 的所有使用者");
        program(&str): |name| format!("programs with the token {name}"), |name| format!("使用權杖 {name} 的程式");
        only_on(&str): |host| format!("only on the host {host}"), |host| format!("僅限主機 {host}");
        root_keeps:
            "root can still do everything on its own host. It only loses access from there to \
             other nodes.",
            "root 在自己的主機上仍可執行所有操作，只會失去從該主機操作其他節點的權限。";
        others_hold:
            "Other permissions are unaffected and still apply.",
            "其他授權不受影響，其允許的操作仍然可以執行。";
        grants_hold:
            "Other permissions apply again.",
            "其他授權所允許的操作將恢復。";

        second_factor: "Second factor", "雙重驗證";
        has_totp(u32): |left| format!("TOTP is enabled. Recovery codes left: {left}"), |left| format!("已啟用 TOTP。剩餘的復原碼：{left}");
        no_totp: "TOTP is not enabled. Users enable it on their own account page.", "未啟用 TOTP。使用者可在自己的帳號頁面啟用。";
        reset_factor: "Reset…", "重設…";
        reset_factor_title(&str): |name| format!("Reset the second factor of {name}"), |name| format!("重設 {name} 的雙重驗證");
        reset_factor_means: "The TOTP key and the recovery codes are deleted, and the user is signed out everywhere. The password alone is then enough, so first make sure who is asking.", "TOTP 金鑰與復原碼會被刪除，該使用者的所有工作階段都會登出。之後只需密碼即可登入，因此請先確認提出要求的人是誰。";
        users_panel: "Users", "使用者";
        no_users:
            "There are no users yet. Anyone with shell access to a host can sign in with a link.",
            "尚無使用者：能使用主機命令列的人可透過連結登入。";
        user: "User", "使用者";
        name: "Name", "名稱";
        standing: "Sign-in", "登入";
        enabled: "enabled", "已啟用";
        disabled: "disabled", "已停用";
        no_password: "no password yet", "尚未設定密碼";
        disable: "Disable", "停用";
        enable: "Enable", "啟用";
        remove: "Remove…", "移除…";
        add_user: "Add a user", "新增使用者";
        password: "Password", "密碼";
        password_help: "15 characters or more, such as four words", "至少 15 個字元，例如四個單字";
        add_it: "Add", "新增";
        remove_title(&str): |name| format!("Remove {name}"), |name| format!("移除 {name}");
        remove_means:
            "The user's tokens and permissions are also removed permanently. To keep them, disable \
             the user instead.",
            "其權杖與授權會一併永久移除。若要保留，請改為停用。";

        account: "Account", "帳號";
        account_help:
            "After a password change, the user must sign in again everywhere.",
            "設定新密碼後，使用者必須在所有裝置重新登入。";
        set_password: "Set a new password", "設定新密碼";
        new_password: "New password", "新密碼";
        set_it: "Set", "設定";
        set_details: "Edit", "變更詳細資料";
        save: "Save", "儲存";
        comment: "Comment", "備註";
        mail: "Email", "電子郵件";
        expires: "expires", "到期：";
        expires_after: "Expires after", "多久後到期";
        expires_help:
            "A duration from now, such as 30d. 0 means never. Leave empty to keep the current \
             value.",
            "從現在起算，例如 30d。0 表示永不到期。留空則不變更。";
        sessions: "Sessions", "工作階段";
        no_sessions: "This user is not signed in.", "此使用者目前未登入。";
        sign_out: "Sign out everywhere", "全部登出";

        groups: "Groups", "群組";
        group: "Group", "群組";
        no_groups: "There are no groups. A role granted to a group applies to all its users.", "目前沒有群組。授予群組的角色，其所有使用者都會獲得。";
        in_no_group: "This user is in no group.", "此使用者不屬於任何群組。";
        nobody_in: "This group has no members.", "此群組沒有使用者。";
        through_group: "through another group", "透過其他群組";
        take_out: "Remove", "移出";
        put_into: "Add to a group", "加入群組";
        put_user: "Add a user to this group", "將使用者加入此群組";
        put_group: "Add a group to this group", "將群組加入此群組";
        groups_inside: "Groups in this group", "此群組內的群組";
        no_groups_inside: "There are none. The users of a nested group also belong to this group.", "目前沒有。加入此處的群組，其使用者也屬於此群組。";
        add_group: "Add a group", "新增群組";
        remove_group_means:
            "Its users are kept, but lose the group's permissions. This cannot be undone.",
            "其使用者會保留，但會失去授予此群組的權限。此動作無法復原。";

        roles: "Roles", "角色";
        rights: "Privileges", "權限";
        own: "custom", "自訂";
        built_in: "built in", "內建";
        add_role: "Create a role", "建立角色";
        remove_role_means:
            "All permissions that use this role are also removed. This cannot be undone.",
            "此角色的所有授權也會終止。此動作無法復原。";

        tokens: "API Tokens", "API 權杖";
        no_tokens: "There are no API tokens.", "目前沒有。";
        token: "Token", "權杖";
        of: "of", "屬於";
        may: "Scope", "用途";
        used: "Last used", "最近使用";
        never: "never", "從未";
        revoke_ask: "Revoke…", "撤銷…";
        revoke_title(&str): |token| format!("Revoke the token {token}"), |token| format!("撤銷權杖 {token}");
        revoke_means(&str):
            |user| format!("Programs that use this token can no longer act as {user}. This cannot be undone."),
            |user| format!("使用此權杖的程式將無法再以 {user} 的身分執行任何操作。此動作無法復原。");
        make_token: "Create a token", "產生權杖";
        scope_help: "`read`, `secrets`, `all`, or `ROLE@PATH`. Empty means read, without secrets.", "`read`、`secrets`、`all` 或 `ROLE@PATH`。留空表示 read，不含機密。";
        ttl_help: "Such as 30d. Empty means 90 days, 0 means never.", "例如 30d。留空表示 90 天，0 表示無期限。";
        current: "Your current password", "您目前的密碼";
        current_help:
            "Only required for your own tokens. Leave empty for another user's token.",
            "只有產生您自己的權杖時才需要。若為其他使用者的權杖，請留空。";
        make_it: "Create", "產生";
        made_token: "Token created", "權杖已產生";
        shown_once: "Copy it now: it is shown only once", "請立即複製，權杖只顯示一次";
        have_it: "Go back", "返回";
        users_tab: "Users", "使用者";
        roles_tab: "Roles", "角色";
        tokens_tab: "API Tokens", "API 權杖";
        pick_path: "Choose a path…", "選擇路徑…";
        everything: "Everything", "全部";
    }
}
