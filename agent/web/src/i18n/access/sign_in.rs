//! Messages for the sign-in page.

texts! {
    /// Messages for the sign-in page.
    SignIn {
        title: "Sign in", "登入";
        on(&str): |node| format!("on {node}"), |node| format!("於 {node}");
        already(&str):
            |name| {
                format!("You are signed in as {name}. Sign in here to switch to another user.")
            },
            |name| format!("您目前以 {name} 登入。若要改用其他使用者，請在此登入。");
        to_summary: "Continue as this user", "維持目前的使用者";
        user: "User", "使用者";
        password: "Password", "密碼";
        code: "TOTP code", "驗證碼";
        code_help: "From your authenticator app, if enabled", "若您有驗證器應用程式";
        without: "Without a password", "不使用密碼";
        run_this:
            "With shell access to this host you need no password. This command prints a one-time \
             sign-in link:",
            "能使用這台主機命令列的人不需要密碼。請在這台主機上執行下列命令，它會顯示一個只能登入一次的連結：";
        run_alone:
            "Run this on the host. It prints a one-time sign-in link:",
            "請在這台主機上執行下列命令，它會顯示一個只能登入一次的連結：";
        elsewhere:
            "You were signed out because this node is no longer in the same cluster. Sign in again \
             to continue.",
            "本節點已不在原來的叢集，因此您已登出。請重新登入以繼續。";
        link: "The link, or the part after the #", "連結，或其中 # 之後的部分";
        link_help: "It is valid for five minutes.", "五分鐘內有效。";
        by_link: "Sign in with the link", "以連結登入";
    }
}
