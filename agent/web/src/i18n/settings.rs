//! Messages for the settings pages: documents, history and conflicts.

texts! {
    /// Messages for the settings pages: documents, history and conflicts.
    Settings {
        documents(usize):
            |count| if count == 1 { "1 document".to_owned() } else { format!("{count} documents") },
            |count| format!("{count} 份文件");
        everything: "Everything", "全部";
        filter: "storage/nas1, a field or a value", "storage/nas1、欄位或值";
        filter_label: "Filter the documents", "篩選文件";
        document: "Document", "文件";
        fields: "Fields", "欄位";
        changed: "Changed by", "變更者";
        by_on(&str, &str): |who, node| format!("{who} on {node}"), |who, node| format!("{who}（{node}）");
        more(usize):
            |count| format!("{count} more: filter to see them"),
            |count| format!("另有 {count} 份，請篩選後檢視");
        none: "Nothing is set yet", "尚無設定";
        none_how:
            "A setting made on any node applies to every node. Programs can read it through the \
             API.",
            "在任一節點的設定會在每個節點生效。程式可透過 API 讀取。";
        none_fits: "No matching documents", "沒有符合的文件";
        new: "New document", "新文件";
        new_help:
            "A free-form document for your own programs, such as apps/shop. Storage, networks and the other built-in settings have their own pages.",
            "供您的程式使用的自由格式文件，例如 apps/shop。儲存空間、網路等內建設定請使用各自的頁面。";
        open: "Set its fields…", "設定欄位…";
        path: "Path", "路徑";
        is_new: "This document does not exist yet. It is created when you save it.", "此文件尚不存在，儲存後才會建立。";
        field: "Field", "欄位";
        value: "Value", "值";
        value_help:
            "A value is parsed as JSON if possible (3, true, [1, 2]), otherwise as a string. An \
             empty value removes the field; \"\" is the empty string.",
            "可解析為 JSON 的值（3、true、[1, 2]）視為 JSON，其餘視為文字。留空會移除該欄位；\"\" 表示空字串。";
        too_large: "This document is too large for a form. Change it through the API or the command line.", "此文件太大，無法以表單編輯，請改用程式或命令變更。";
        another: "Another field", "新增欄位";
        /// The punctuation that ends a sentence.
        stop: ".", "。";
        stored_only: " (stored only)", "（僅儲存）";
        saved_without_effect(&str):
            |names| format!("Stored only, without any effect: {names}"),
            |names| format!("僅儲存，不會生效：{names}");
        fixed: "It cannot be changed later.", "建立後無法變更。";
        unfit: "This document does not match the schema of its section:", "此文件不符合所屬區段的格式：";
        in_force: "The last valid state:", "最近一次符合格式的內容：";
        nothing_in_force: "No valid state is known.", "已知的內容皆不符合格式。";
        preview: "Review", "檢視將變更的內容";
        would_change: "Changes", "將變更的內容";
        unchanged: "Nothing would change.", "沒有任何變更。";
        save(usize): |nodes| if nodes < 2 { "Save".to_owned() } else { format!("Save to {nodes} nodes") }, |nodes| if nodes < 2 { "儲存".to_owned() } else { format!("儲存到 {nodes} 個節點") };
        secret_set: "unchanged unless you enter a new one", "若不輸入新值則保持不變";
        secret_new: "stored encrypted and not shown", "任何人都看不到";
        exposed(usize):
            |count| if count == 1 { "1 secret to rotate".to_owned() } else { format!("{count} secrets to rotate") },
            |count| format!("{count} 個機密需要重新設定");
        exposed_means:
            "Former members know these secrets. Change each one where it is used first, then here.",
            "已離開的節點仍知道這些值。請先在使用處變更，再於此處更新。";
        known_to(&str): |names| format!("known to {names}"), |names| format!("{names} 知道");
        known_to_none: "no member can decrypt it", "沒有成員能解開";
        withheld:
            "These secrets are withheld, because no user who may read them has approved the \
             destination below:",
            "下列目的地尚未經有權讀取機密的人核准，因此暫不提供這些機密：";
        approve: "Approve this destination", "核准此目的地";
        who_approves:
            "A user with the privilege secrets.audit can approve it. Setting the secret again also \
             approves it.",
            "具有 secrets.audit 權限的人可以核准；重新設定機密也有同樣效果。";
        reveal: "Show secrets", "顯示機密";
        try_out: "Try it for a minute", "先試一分鐘";
        keep: "Confirm", "確認";
        go_back: "Back", "返回";
        meanwhile: "This field was changed since you opened the page.", "您開啟本頁後，已有人變更此欄位。";
        in_conflict: "in conflict", "衝突";
        settles: "This resolves the conflict on this field.", "這會解決此欄位的衝突。";
        contested(&str): |fields| format!("Two edits of {fields} conflict. One of them is in effect; writing a new value also \
             resolves the conflict."), |fields| format!("{fields} 有兩個互相衝突的變更，目前採用其一；寫入新值也會解決衝突。");
        saved(&str): |path| format!("{path} is saved"), |path| format!("{path} 已儲存");
        is_tried(&str): |path| format!("{path} is on trial"), |path| format!("{path} 試行中");
        is_removed(&str): |path| format!("{path} is removed"), |path| format!("{path} 已移除");
        undone(&str): |path| format!("The change of {path} is undone"), |path| format!("{path} 的變更已復原");
        undo: "Undo", "復原";
        remove: "Remove…", "移除…";
        remove_title(&str): |path| format!("Remove {path}"), |path| format!("移除 {path}");
        remove_means:
            "It is removed from all nodes. Its history is kept for a while, and you can restore it from there.",
            "所有節點都會移除此文件。變更紀錄會保留一段時間，可從中還原。";
        history: "History", "變更紀錄";
        to_form: "Back to the document", "回到文件";
        effects: "Status", "各節點狀態";
        effects_of(&str): |path| format!("Status of {path}"), |path| format!("各節點上的 {path}");
        node: "Node", "節點";
        held_there: "Stored on the node", "節點持有";
        programs_get: "Provided to programs", "程式取得";
        no_answer: "no response", "沒有回應";
        latest_state: "the latest state", "最新內容";
        older_state: "an older state, or none", "較舊的內容，或沒有此文件";
        not_as_set: "not applied", "與設定不符";
        not_used: "not in use", "未使用";
        send_test: "Send a test", "傳送測試";
        test_sent(&str): |node| format!("{node} sent a test, and the server accepted it."), |node| format!("{node} 已傳送測試，伺服器已接受。");
        uses_help:
            "Programs on a host receive settings through files, templates and hooks: see `peerage \
             guide using-settings`.",
            "主機上的程式可經由檔案、範本與 hooks 取得設定：請見 `peerage guide using-settings`。";
        history_of(&str): |path| format!("History of {path}"), |path| format!("{path} 的變更紀錄");
        newest_first: "newest first", "由新到舊";
        shows_now: "current", "目前採用";
        still_shows(&str): |fields| format!("still current: {fields}"), |fields| format!("目前仍採用：{fields}");
        removed: "removed", "已移除";
        unset: "unset", "移除";
        wrote: "What this change wrote", "此變更寫入的內容";
        left_out(&str):
            |fields| format!("The values of {fields} are no longer stored."),
            |fields| format!("{fields} 的值已不再保留。");
        as_then: "Revert to the state after this change", "還原成此變更之後的狀態";
        revert_means: "This is a new change, which can also be reverted.", "這也是一次變更，同樣可以還原。";
        revert: "Revert", "還原";
        conflicts_lead:
            "Both sides of a partition wrote the same field. Nothing is lost: one value is in \
             effect on all nodes, and the other is kept here until you resolve the conflict.",
            "網路分割的兩側寫入了同一欄位。資料沒有遺失：所有節點採用其一，另一個在此等待處理。";
        no_conflicts: "There are no conflicts", "沒有衝突";
        no_conflicts_how:
            "If both sides of a partition write the same field concurrently, both values are \
             listed here.",
            "當網路分割的兩側各自寫入同一欄位時，兩個值都會列在此處。";
        does_not_show: "not in effect", "目前未採用";
        who: "Who", "變更者";
        when: "When", "時間";
        by_clock_of(&str): |node| format!("by the clock of {node}"), |node| format!("依 {node} 的時鐘");
        along_with: "Along with", "一併寫入";
        taken_away: "(unset)", "（已移除）";
        neither: "Neither; set it to", "都不採用，設為";
        settle: "Resolve", "解決";
        settle_means:
            "The chosen value is written again on all nodes. The other stays in the history.",
            "選定的值會重新寫入此欄位；未採用的值仍保留在變更紀錄中。";
        backup: "Backup", "備份";
        backup_means:
            "One file with the settings and their history, the members and the permissions. It \
             does not contain this node's private keys.",
            "一個檔案，包含設定及其歷史、成員，以及各人的權限。不包含本節點的私密金鑰。";
        backup_restores:
            "`peerage restore FILE` creates a new cluster from it.",
            "執行 `peerage restore FILE` 可以用它建立新的資料中心。";
        passphrase: "Passphrase", "密語";
        passphrase_help:
            "At least 15 characters. Encrypts the file, and includes the secrets, the CA and the keys of the shared \
             certificates that this node serves. A lost passphrase cannot be recovered.",
            "至少 15 個字元。加密檔案，並納入機密、CA，以及此節點所用共用憑證的金鑰。密語遺失後無法復原。";
        repeat_passphrase: "Repeat the passphrase", "再輸入一次密語";
        passphrases_differ: "the two passphrases differ", "兩次輸入的密語不同";
        no_secrets: "Without secrets", "不含機密";
        no_secrets_help:
            "The file needs no passphrase. It can undo a mistake, but cannot rebuild the cluster.",
            "檔案不需要密語。它可用來復原誤操作，但無法重建叢集。";
        passphrase_or_no_secrets:
            "either enter a passphrase, or choose Without secrets",
            "請輸入密語，或勾選「不含機密」，兩者擇一";
        backup_save: "Download backup", "下載備份";
        reverts_in(&str): |path| format!("The change of {path} reverts in "), |path| format!("{path} 的變更將在 ");
        unless_confirmed: " unless you confirm it", "後復原，除非您確認";
        roll_back: "Roll back", "立即復原";
        remove_storage_means: "The nodes unmount it, so guests that use it lose access. No data is deleted.", "節點會卸載此儲存空間，使用它的客體將無法存取。資料不會被刪除。";
        remove_network_means: "The nodes remove its devices, so guests that use them lose their connection.", "節點會移除相關裝置，使用這些裝置的客體將會斷線。";
        see_status: "Its status below shows whether each node has applied it.", "下方的狀態會顯示各節點是否已套用。";
        in_use_means: "Change that first, or remove everything that depends on it as well.", "請先變更這些設定，或一併移除所有依賴它的設定。";
        remove_all: "Remove it and its dependents", "連同依賴它的設定一併移除";
        none_visible: "There are none that you may see", "沒有您可以檢視的項目";
    }
}
