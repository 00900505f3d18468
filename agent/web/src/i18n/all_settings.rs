//! Messages for actions on all settings: import, export, rollback and verification.

texts! {
    /// Messages for import, export, rollback and verification.
    AllSettings {
        title: "All settings", "整體設定";
        import: "Import", "匯入";
        export: "Export as JSON", "匯出為 JSON";
        documents: "Documents", "文件";
        documents_help:
            "TOML, YAML or JSON. Fields that are not listed stay unchanged. The import is atomic.",
            "TOML、YAML 或 JSON。未列出的欄位保持不變。全部寫入，或完全不寫入。";
        written(usize): |count| format!("Documents written: {count}"), |count| format!("已寫入 {count} 份文件");
        earlier: "Roll back", "回到先前的時間點";
        time: "Time", "時間";
        time_help: "A duration, such as 2h, or a timestamp, such as 2026-01-02T03:04:05Z", "往前的時間長度（如 2h）或時間點（如 2026-01-02T03:04:05Z）";
        go_back: "Roll back the settings", "將設定還原至當時的狀態";
        check: "Verify replicas and history", "檢查副本與變更紀錄";
        copies: "Replicas", "各節點的副本";
        behind: "Missing changes", "缺少的變更";
        since: "Since", "起始時間";
        why: "Reason", "原因";
        signatures: "Signatures", "簽章";
        signatures_means:
            "Each change is signed by the node that wrote it. This node can verify all changes \
             that it stores.",
            "每項變更都由寫入的節點簽署。此節點可檢查其保留的所有變更。";
        verify: "Verify signatures", "檢查簽章";
        verified(usize):
            |count| format!("All {count} changes have valid signatures."),
            |count| format!("全部 {count} 項變更皆與其節點簽署的內容相符。");
    }
}
