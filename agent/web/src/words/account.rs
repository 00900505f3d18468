//! Messages for the account page of the signed-in user.

texts! {
    /// Messages for the account page.
    Account {
        you_are(&str): |name| format!("You are {name}"), |name| format!("您是 {name}");
        may: "What you may do", "您的權限";
        nothing: "Nothing was granted to you yet. An administrator can change that.", "您還沒有任何權限。管理員可以授予。";
        right: "Right", "權限";
        at: "Where", "範圍";
        why: "Why", "原因";
        everywhere: "everywhere", "所有位置";
        in_places: "in places", "部分位置";
        sessions: "Your sessions", "您的工作階段";
        last_used: "Last used", "最近使用";
        on: "On", "節點";
        from: "From", "來源";
        browser: "Browser", "瀏覽器";
        this_one: "this one", "目前這個";
        end_it: "End", "結束";
        current: "Present password", "目前密碼";
        new_password: "New password", "新密碼";
        password_help: "15 characters or more, such as four words", "至少 15 個字元，例如四個單字";
        revoke_tokens: "Also revoke all tokens", "同時撤銷所有權杖";
        revoke_tokens_help(&str):
            |names| format!("Do this if the old password was stolen. Otherwise these go on working: {names}"),
            |names| format!("若舊密碼遭竊，請勾選。否則下列權杖仍然有效：{names}");
        change_it: "Change the password", "變更密碼";
        signs_out: "It signs you out everywhere.", "所有工作階段都會登出。";
        codes: "Codes of an app", "應用程式驗證碼";
        without_codes: "With an app for codes, whoever learns your password cannot sign in with it alone.", "使用驗證器應用程式後，只知道您的密碼的人無法登入。";
        with_codes(u32): |left| format!("You sign in with a code of your app. Recovery codes left: {left}"), |left| format!("您以應用程式的驗證碼登入。剩餘的復原碼：{left}");
        take_up: "Sign in with codes", "啟用驗證碼";
        give_up: "Sign in without codes", "停用驗證碼";
        scan: "Scan this with the app, such as the one that your phone has for passwords.", "請用應用程式掃描，例如手機的密碼應用程式。";
        or_type: "Or type this key there:", "或在應用程式中輸入此金鑰：";
        code: "Code", "驗證碼";
        code_help: "What the app shows now", "應用程式目前顯示的驗證碼";
        any_code: "What the app shows now, or a recovery code", "應用程式目前顯示的驗證碼，或復原碼";
        in_force: "From now on you need a code to sign in", "從現在起，登入時需要驗證碼";
        recovery: "Keep these recovery codes where the app is not. Each is good once in place of a code. They are shown this one time.", "請將這些復原碼保存在應用程式以外的地方。每個復原碼可代替驗證碼使用一次。復原碼只顯示這一次。";
        have_them: "I have kept them", "我已保存";
        all_everywhere: "You may do everything: ", "您可以執行所有操作：";
    }
}
