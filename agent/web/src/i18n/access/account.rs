//! Messages for the account page of the signed-in user.

texts! {
    /// Messages for the account page.
    Account {
        you_are(&str): |name| format!("You are {name}"), |name| format!("您是 {name}");
        may: "Your permissions", "您的權限";
        nothing: "You have no permissions yet. An administrator can grant them.", "您還沒有任何權限。管理員可以授予。";
        right: "Privilege", "權限";
        at: "Path", "範圍";
        why: "Reason", "原因";
        everywhere: "everywhere", "所有位置";
        in_places: "on some paths", "部分位置";
        sessions: "Your sessions", "您的工作階段";
        last_used: "Last used", "最近使用";
        on: "Node", "節點";
        from: "Address", "來源";
        browser: "Browser", "瀏覽器";
        this_one: "this session", "目前這個";
        end_it: "Sign out", "結束";
        current: "Current password", "目前密碼";
        new_password: "New password", "新密碼";
        password_help: "15 characters or more, such as four words", "至少 15 個字元，例如四個單字";
        revoke_tokens: "Also revoke all tokens", "同時撤銷所有權杖";
        revoke_tokens_help(&str):
            |names| format!("Do this if the old password was stolen. Otherwise these tokens remain valid: \
                 {names}"),
            |names| format!("若舊密碼遭竊，請勾選。否則下列權杖仍然有效：{names}");
        change_it: "Change password", "變更密碼";
        signs_out: "This signs you out everywhere.", "所有工作階段都會登出。";
        codes: "Two-factor authentication (TOTP)", "應用程式驗證碼";
        without_codes: "With an authenticator app, your password alone is not enough to sign in.", "使用驗證器應用程式後，只知道您的密碼的人無法登入。";
        with_codes(u32): |left| format!("TOTP is enabled. Recovery codes left: {left}"), |left| format!("您以應用程式的驗證碼登入。剩餘的復原碼：{left}");
        take_up: "Enable TOTP", "啟用驗證碼";
        give_up: "Disable TOTP", "停用驗證碼";
        scan: "Scan this with your authenticator app.", "請用應用程式掃描，例如手機的密碼應用程式。";
        or_type: "Or enter this key in the app:", "或在應用程式中輸入此金鑰：";
        code: "TOTP code", "驗證碼";
        code_help: "The current code from your authenticator app", "應用程式目前顯示的驗證碼";
        any_code: "The current code from your authenticator app, or a recovery code", "應用程式目前顯示的驗證碼，或復原碼";
        in_force: "From now on you need a TOTP code to sign in", "從現在起，登入時需要驗證碼";
        recovery: "Store these recovery codes separately from the app. Each can be used once instead of \
             a TOTP code. They are shown only once.", "請將這些復原碼保存在應用程式以外的地方。每個復原碼可代替驗證碼使用一次。復原碼只顯示這一次。";
        have_them: "I have saved them", "我已保存";
        all_everywhere: "You have all privileges: ", "您可以執行所有操作：";
    }
}
