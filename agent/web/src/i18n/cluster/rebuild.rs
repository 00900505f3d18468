//! Messages for the recovery kit, and for restoring all guests.

texts! {
    /// Messages for the recovery kit, and for restoring all guests.
    Rebuild {
        kit: "Recovery kit", "災難復原套件";
        kit_means: "One page with the addresses, credentials and keys of the backups. With it and the storage, you can rebuild the cluster after the loss of all hosts.", "一頁文件，載有備份的位址、登入資訊與金鑰。失去所有主機後，憑它與儲存空間即可重建叢集。";
        kit_storage_help: "Needed only if no backups of the configuration are scheduled. They then go to this storage every day.", "僅在尚未排程組態備份時需要；之後每天會備份到這個儲存空間。";
        automatic: "Automatic", "自動";
        create_kit: "Create recovery kit", "建立災難復原套件";
        keep_kit: "Download the kit, and keep it outside the cluster. Whoever has it can read the backups and every secret.", "請下載套件並保存在叢集之外。持有它的人可以讀取備份與所有機密。";
        download: "Download", "下載";
        confirm_kit: "I have saved it", "我已保存";
        kit_saved: "The recovery kit is recorded as saved.", "已記錄災難復原套件保存完成。";
        restore_all: "Restore all guests", "還原所有客體";
        show_plan: "Show plan", "顯示計畫";
        plan: "Plan", "計畫";
        backup: "Backup", "備份";
        no_backups: "No backups were found.", "找不到備份。";
        restore: "Restore", "還原";
        restore_if_off: "Restore, if the old hosts are off", "若舊主機已關機則還原";
        exists: "Exists", "已存在";
        skip: "Skip", "略過";
        blocked: "Cannot be restored", "無法還原";
        starts: "Starts, if the old hosts are off", "若舊主機已關機則啟動";
        owner_is_off: "The old hosts are off for good", "舊主機已永久關機";
        owner_is_off_help: "Guests that ran at their backup start, and backups resume. Leave it off for a trial: you can confirm here later.", "備份時正在執行的客體會啟動，備份也會恢復。演練時請勿勾選，之後仍可在此確認。";
        carry_out: "Carry out this plan", "執行此計畫";
    }
}
