//! Messages for scheduled backups.

texts! {
    /// Messages for scheduled backups.
    BackupSchedule {
        title: "Scheduled backups", "排程備份";
        fact: "Encrypted backups of all settings, secrets and keys", "所有設定、機密與金鑰的加密備份";
        none: "No backups are scheduled.", "尚未排程備份。";
        last: "Last backup", "上次備份";
        next: "Next backup", "下次備份";
        not_yet: "None yet", "尚無";
        now: "Now", "現在";
        schedule: "Schedule", "排程";
        storage: "Storage", "儲存";
        storage_help: "Its content must include backups.", "其內容必須包含備份。";
        every: "Interval", "間隔";
        every_help: "Such as 1d or 6h.", "例如 1d 或 6h。";
        at: "Time (UTC)", "時間（UTC）";
        keep: "Backups to keep", "保留份數";
        passphrase: "Passphrase", "密語";
        passphrase_help: "Keep it outside the cluster: a restore needs it. Leave it empty to keep the current one.", "請保存在叢集之外：還原時需要它。留空則沿用目前的密語。";
        repeat: "Repeat the passphrase", "再次輸入密語";
        save: "Save and back up now", "儲存並立即備份";
        remove: "End scheduled backups", "停止排程備份";
    }
}
