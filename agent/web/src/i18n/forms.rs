//! Messages for the forms that are generated from the schema.

texts! {
    /// Messages for the forms that are generated from the schema.
    Forms {
        separator: ", ", "、";
        colon: ": ", "：";
        yes: "Yes", "是";
        no: "No", "否";
        pem(usize):
            |count| if count == 1 { "1 PEM block".to_owned() } else { format!("{count} PEM blocks") },
            |count| format!("{count} 個 PEM 區塊");
        add_title(&str): |kind| format!("Add {kind}"), |kind| super::join_chinese("新增", kind);
        edit_title(&str, &str): |kind, id| format!("Edit {kind} {id}"), |kind, id| format!("{} {id}", super::join_chinese("編輯", kind));
        settings: "Settings", "設定";
        id: "ID", "ID";
        id_help: "Its name in the cluster. It cannot be changed later.", "在叢集中的名稱，之後無法變更。";
        required: "(required)", "（必填）";
        /// What stands between two words or sentences.
        space: " ", "";
        advanced: "Advanced", "進階";
        stored_only: "Stored only, without any effect.", "僅儲存，不會生效。";
        type_stored_only: "peerage only stores this type. It changes nothing on the nodes.", "peerage 只儲存此類型，不會變更節點。";
        default(&str): |value| format!("Default ({value})"), |value| format!("預設（{value}）");
        such_as(&str): |example| format!("e.g. {example}"), |example| format!("例如 {example}");
        not_set: "Not set", "未設定";
        choose: "Choose…", "請選擇…";
        add_one_first: "There is none yet. Add one first.", "目前沒有可選的項目，請先新增。";
        clash:
            "Someone else has changed this since you opened the form. Open it anew to see that, or save again to replace it.",
            "您開啟表單後，已有其他人變更此項。請重新開啟以查看，或再次儲存以取代。";
        clash_with(&str):
            |value| format!("Someone else has changed this to “{value}” since you opened the form. Save again to replace it."),
            |value| format!("您開啟表單後，已有其他人將此項變更為「{value}」。再次儲存即可取代。");
        unchanged: "Unchanged", "不變更";
        secret_is_kept: "Leave it empty to keep the stored value.", "留空即保留已儲存的值。";
        rows_replace_secret: "The stored rows are hidden. Entering any row replaces all of them.", "已儲存的內容不會顯示。輸入任何一列都會取代全部內容。";
        clear_secret: "Remove the stored value", "移除已儲存的值";
        all_nodes: "All nodes", "所有節點";
        selected_nodes: "Selected nodes", "選取的節點";
        key: "Name", "名稱";
        value: "Value", "值";
        add_row: "Add a row", "新增一列";
        remove_row: "Remove this row", "移除此列";
        nothing_saved: "You review the change before it is saved.", "儲存前可以先檢視變更。";
        errors(usize):
            |count| if count == 1 { "Correct this field:".to_owned() } else { format!("Correct these {count} fields:") },
            |count| format!("請修正這 {count} 個欄位：");
        id_taken(&str): |id| format!("{id} already exists. Choose another ID."), |id| format!("{id} 已存在，請改用其他 ID。");
        pick_a_node: "Select at least one node, or All nodes.", "請至少選取一個節點，或選擇「所有節點」。";
        bad_keys: "Give each row a name of its own.", "每一列都需要不重複的名稱。";
        choose_one: "Choose one.", "請選擇一項。";
        enter(&str): |what| format!("Enter {what}."), |what| format!("請輸入{what}。");
        enter_such_as(&str, &str):
            |what, example| format!("Enter {what}, such as `{example}`."),
            |what, example| format!("請輸入{what}，例如 `{example}`。");
        not_valid(&str, &str):
            |value, remedy| format!("{value} is not valid. {remedy}"),
            |value, remedy| format!("{value} 無效。{remedy}");
        twice(&str): |value| format!("{value} is listed twice. Remove one."), |value| format!("{value} 重複，請移除其中一個。");
        applies_everywhere: "This applies on all nodes. An offline node catches up when it returns.", "此變更套用於所有節點。離線的節點恢復後會自動套用。";
        applies_on(&str):
            |nodes| format!("This applies on {nodes}. An offline node catches up when it returns."),
            |nodes| format!("此變更套用於 {nodes}。離線的節點恢復後會自動套用。");
        trial_help: "After Apply, you have 60 seconds to confirm the change, or it is reverted.", "按下「套用」後，若 60 秒內未確認就會自動復原。";
        apply_as_trial: "Apply", "套用";
        apply_for_good: "Apply without confirmation", "套用且不需確認";
        add: "Add", "新增";
        save: "Save", "儲存";
        will_refuse(&str): |nodes| format!("This will not take effect on {nodes}."), |nodes| format!("此設定不會在 {nodes} 上生效。");
        not_checked(&str): |nodes| format!("It is unknown whether the helper allows this on {nodes}."), |nodes| format!("無法確認 {nodes} 上的輔助程式是否允許此設定。");
        and_more(usize): |count| format!(" and {count} more"), |count| format!(" 等另外 {count} 個");
    }
}
