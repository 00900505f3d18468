//! Messages for scheduled backups.

texts! {
    /// Messages for scheduled backups.
    BackupSchedule {
        title: "Scheduled backups of the configuration", "組態的排程備份";
        fact: "Guests, and the configuration of the cluster: its settings, users, secrets and keys", "客體，以及叢集的組態：設定、使用者、機密與金鑰";
        none: "No backups of the configuration are scheduled.", "尚未排程組態的備份。";
        last: "Last backup", "上次備份";
        next: "Next backup", "下次備份";
        not_yet: "None yet", "尚無";
        now: "Now", "現在";
        storage: "Storage", "儲存空間";
        storage_help: "Its content must include backups.", "其內容必須包含備份。";
        every: "Interval", "間隔";
        every_help: "Such as 1d or 6h.", "例如 1d 或 6h。";
        at: "Time (UTC)", "時間（UTC）";
        keep: "Backups to keep", "保留份數";
        keep_within: "Also keep all of the last", "另保留這段期間的所有備份";
        keep_within_help: "Such as 30d. If empty, the interval times the number of backups.", "例如 30d。留空則為間隔乘以保留份數。";
        lacks: "A restore from the last backup would leave out:", "從上次備份還原時會遺漏：";
        passphrase: "Passphrase", "密語";
        passphrase_help: "At least 15 characters. Keep it outside the cluster: a restore needs it. Leave it empty to keep the current one.", "至少 15 個字元。請保存在叢集之外：還原時需要它。留空則沿用目前的密語。";
        repeat: "Repeat the passphrase", "再次輸入密語";
        save: "Save and back up now", "儲存並立即備份";
        remove: "End scheduled backups", "停止排程備份";
    }
}
