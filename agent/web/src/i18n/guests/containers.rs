//! Messages for system containers.

texts! {
    /// Messages for system containers.
    Containers {
        create: "Create Container", "建立容器";
        create_fact: "A name and an image are enough.", "只需要名稱與映像檔。";
        image_help: "A template of Proxmox VE, an image of Incus, or one from the catalog.", "Proxmox VE 的範本、Incus 的映像檔，或目錄中的映像檔。";
        login_help: "The keys and the password are root's.", "金鑰與密碼屬於 root。";
        settings: "Login and addresses", "登入與位址";
        settings_change: "The keys and the password change at once, and the host name and the addresses at the next start.", "金鑰與密碼會立即變更，主機名稱與位址則在下次啟動時生效。";
        settings_inherited: "The clone inherits the keys, password and gateway, but no fixed address.", "複本會沿用金鑰、密碼與閘道，但不沿用固定位址。";
        nesting: "Nesting", "巢狀";
        nesting_help: "It may run containers itself, and sees more of the host's /proc and /sys.", "可在其中執行容器，並能看到主機更多的 /proc 與 /sys。";
        nesting_not_allowed: "Root has not allowed nesting on this node: see `peerage guide containers`.", "root 尚未在此節點允許巢狀：請參閱 `peerage guide containers`。";
        directory: "Host directory", "主機目錄";
        add_directory: "Add directory", "新增目錄";
        directory_help(&str): |list| format!("One of these, or a directory in it: {list}"), |list| format!("下列目錄之一，或其中的子目錄：{list}");
        no_directories: "Root has listed no directories on this node: see `peerage guide containers`.", "root 尚未在此節點列出任何目錄：請參閱 `peerage guide containers`。";
        path: "Path in the container", "容器內的路徑";
        path_help: "No backup, snapshot or migration includes its files.", "備份、快照與遷移都不包含其中的檔案。";
        read_only: "Read-only", "唯讀";
        remove_directory_means: "The container no longer sees this directory. Its files stay on the host.", "容器將不再看到此目錄，其檔案仍留在主機上。";
        root_uid: "Root's user ID on the host", "root 在主機上的使用者 ID";
        move_means: "The container must be stopped. Its files and snapshots are copied, and the old ones are then deleted.", "容器必須先停止。其檔案與快照會被複製，之後刪除舊的檔案。";
        live_clone: "The container is paused while it is copied, unless its storage has snapshots.", "除非其儲存支援快照，否則容器在複製期間會暫停。";
        backup_pause(&str):
            |names| format!("A running container is paused while it is copied, unless its storage has snapshots: {names}."),
            |names| format!("除非其儲存支援快照，否則執行中的容器在複製期間會暫停：{names}。");
        to_container: "Convert to Container", "轉換為容器";
        to_container_means: "It is a template now. This makes it a container again, which can start.", "目前是範本，轉換後將恢復為可啟動的容器。";
        to_template_means: "A template cannot start, and is only for cloning. The container must be stopped.", "範本無法啟動，只供複製使用。容器必須先停止。";
        left_out(&str): |paths| format!("without {paths}"), |paths| format!("不含 {paths}");
    }
}
