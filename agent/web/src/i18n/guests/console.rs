//! Messages for the Console and Shell pages.

texts! {
    /// Messages for the Console and Shell pages.
    Console {
        console: "Console", "主控台";
        screen: "Screen", "畫面";
        serial: "Serial port", "序列埠";
        shell: "Shell", "命令列";
        connecting: "Connecting…", "連線中…";
        connected: "Connected", "已連線";
        retrying: "The connection was lost. Reconnecting…", "連線已中斷，正在重新連線…";
        closed: "Not connected", "未連線";
        idle: "Disconnected", "已中斷連線";
        exited: "The shell has ended with exit code", "命令列已結束，結束代碼為";
        in_use: "Another session is using this serial port.", "另一個工作階段正在使用此序列埠。";
        unloaded:
            "The console's library could not be loaded. Reload the page.",
            "無法載入主控台的程式庫，請重新載入頁面。";
        connect: "Connect", "連線";
        disconnect: "Disconnect", "中斷連線";
        take_over: "Take over", "接管";
        scale: "Scale to fit", "縮放至視窗大小";
        full_screen: "Full screen", "全螢幕";
        paste: "Paste", "貼上";
        paste_text: "Text to send", "要傳送的文字";
        paste_help:
            "The text is typed as on a US keyboard, so the guest must use that layout.",
            "文字會依美式鍵盤輸入，因此客體必須使用該鍵盤配置。";
        ascii_only: "Only ASCII characters can be typed.", "只能輸入 ASCII 字元。";
        send: "Send", "傳送";
        cancel: "Cancel", "取消";
        serial_help: "Press Enter if there is no prompt.", "若沒有提示字元，請按 Enter。";
        leave_help:
            "Ctrl-Shift-F2 moves the keyboard focus out of the console.",
            "按 Ctrl-Shift-F2 可將鍵盤焦點移出主控台。";
        needs_script:
            "The console needs JavaScript. In a terminal, use `peerage guest console` or `peerage node shell`.",
            "主控台需要 JavaScript。在終端機中可使用 `peerage guest console` 或 `peerage node shell`。";
        reset_password: "Reset password", "重設密碼";
        password_needs_agent: "The VM must be running, with the QEMU guest agent installed.", "虛擬機必須正在執行，且已安裝 QEMU 客體代理程式。";
        account: "Account in the VM", "虛擬機內的帳號";
        account_help: "Such as root, debian or Administrator", "例如 root、debian 或 Administrator";
        password_is_set(&str): |user| format!("The password of {user} was set."), |user| format!("已設定 {user} 的密碼。");
        missing(&str, &str):
            |library, node| format!("This console needs {library}, which is not installed on {node}."),
            |library, node| format!("此主控台需要 {library}，但 {node} 尚未安裝。");
        install:
            "The peerage packages include it. For a build from source, run this as root on that node, and reload the page:",
            "peerage 的套件已內含此程式庫。若是從原始碼建置，請在該節點以 root 執行下列指令，再重新載入頁面：";
        other_ways:
            "`web_libraries` in peerage.toml selects another directory. Debian 13's `novnc` and `libjs-xterm` also work.",
            "peerage.toml 中的 `web_libraries` 可指定其他目錄。也可以使用 Debian 13 的 `novnc` 與 `libjs-xterm`。";
    }
}
