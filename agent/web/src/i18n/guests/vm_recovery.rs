//! Messages for the recovery of a dead host's VMs.

texts! {
    /// Messages for the recovery of a dead host's VMs.
    VmRecovery {
        recover: "Recover", "復原";
        title: "Recover guests", "復原客體";
        intro: "These guests are on the storages of the target, and no living member has them. A recovery copies no disk.", "這些客體位於目標節點的儲存上，且不屬於任何運作中的成員。復原不會複製磁碟。";
        target: "Target node", "目標節點";
        show: "Show its guests", "顯示其客體";
        none: "No guest without a living owner was found.", "找不到失去擁有者的客體。";
        not_found: "This node cannot recover that guest. Its owner may be online, or its disks are not on a storage of this node. A guest on a local storage needs a replica or a backup.", "此節點無法復原該客體。其擁有者可能仍在線上，或其磁碟不在此節點的儲存上。位於本機儲存的客體需要複本或備份。";
        owner: "Owner", "擁有者";
        online: "Online, without the guest", "在線上，但沒有此客體";
        suspect: "Not answering", "沒有回應";
        down: "Down", "離線";
        removed: "No longer a member", "已不是成員";
        unknown: "Not of this cluster", "不屬於此叢集";
        needs_root: "The guest may be another cluster's, or has a disk that peerage did not create. Only root on the target can recover it, with this command:", "此客體可能屬於其他叢集，或含有非 peerage 建立的磁碟。只有目標節點的 root 能以下列指令復原：";
        owner_is_off(&str): |node| format!("{node} is powered off"), |node| format!("{node} 已關閉電源");
        owner_is_off_help: "Check that at the host or its management controller. A guest that runs twice destroys its disks.", "請在主機或其管理控制器上確認。客體若同時在兩處執行，會毀損其磁碟。";
        start: "Start after the recovery", "復原後啟動";
        skip_missing: "Leave out the disks, devices and UEFI variables that the target cannot use", "略過目標節點無法使用的磁碟、裝置與 UEFI 變數";
        force: "The other unreachable members are off too", "其他無法連線的成員也已關閉";
        store_secrets: "Secrets on the storage", "將機密存放於儲存";
        store_secrets_help: "The UEFI variables, the TPM's state and the cloud-init login are also kept beside the disks, so that they can be recovered when the host dies.", "UEFI 變數、TPM 狀態與 cloud-init 登入資料也會存放在磁碟旁，以便在主機故障時復原。";
    }
}
