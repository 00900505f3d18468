//! Messages for the replication of guests.

texts! {
    /// Messages for the replication of guests.
    Replication {
        title: "Replication", "複寫";
        replicas: "Replicas", "複本";
        no_replicas: "No guest is replicated. Add a job, or use a guest's Replication tab.", "沒有任何客體進行複寫。請新增工作，或使用客體的「複寫」分頁。";
        not_replicated: "This guest is not replicated.", "此客體未進行複寫。";
        recovery_is_manual: "A recovery from a replica loses the changes since its last round. It is automatic only for a VM whose Failover, on its Hardware tab, has a maximum age of the replica.", "從複本復原會遺失上一輪複寫之後的變更。只有在「硬體」分頁的容錯移轉中設定了複本時效上限的虛擬機才會自動復原。";
        no_lease_storage: "Recovery from a replica is manual, and loses the changes since its last round. Automatic failover needs a shared NFS 4 storage for its leases, because otherwise no node can tell a dead host from one that is cut off.", "從複本復原必須手動進行，且會遺失上一輪複寫之後的變更。自動容錯移轉需要共用的 NFS 4 儲存來存放租約，否則節點無法分辨主機是故障還是斷線。";
        missing(&str): |nodes| format!("These nodes did not answer: {nodes}"), |nodes| format!("這些節點沒有回應：{nodes}");
        diverged(&str, &str):
            |node, guest| format!("{node} keeps a diverged copy of {guest} from before its recovery. Remove it once you have saved what you need:"),
            |node, guest| format!("{node} 保有 {guest} 在復原之前的分歧副本。請在取回所需資料後將其移除：");
        late: "Late", "延遲";
        copying: "Copying", "複製中";
        age: "Age", "距今";
        last_round: "Last round", "上一輪";
        sent(&str, &str): |size, time| format!("{size} in {time}"), |size, time| format!("{size}，耗時 {time}");
        nodes: "Replicate to", "複寫至";
        nodes_help: "A node that you deselect deletes its replica.", "取消選取的節點會刪除其複本。";
        choose_node: "Select at least one node.", "請至少選取一個節點。";
        no_other_node: "Replication needs a second node.", "複寫需要第二個節點。";
        every: "Interval", "間隔";
        every_help: "The time between two rounds, such as `5m`. At least `15s`.", "兩輪複寫之間的時間，例如 `5m`。最短為 `15s`。";
        same_storage: "The same as each disk's", "與各磁碟相同";
        bwlimit_help: "By default the limit for migrations applies.", "預設套用遷移的上限。";
        wrong_bwlimit: "The bandwidth limit must be a number of MiB/s.", "頻寬上限必須是以 MiB/s 為單位的數字。";
        stop: "Stop replication", "停止複寫";
        stop_means(&str):
            |guest| format!("The replicas of {guest} are deleted, unless a job also replicates it."),
            |guest| format!("{guest} 的複本將被刪除，除非另有工作複寫此客體。");
        by_job(&str):
            |job| format!("The job {job} replicates this guest. Settings that you save here override the job's."),
            |job| format!("此客體由工作 {job} 複寫。在此儲存的設定會優先於該工作的設定。");
        jobs: "Replication jobs", "複寫工作";
        job: "Replication job", "複寫工作";
        no_jobs: "No job replicates guests.", "沒有複寫客體的工作。";
        no_such_job(&str): |job| format!("The replication job {job} does not exist."), |job| format!("複寫工作 {job} 不存在。");
        remove_job_means(&str):
            |job| format!("The job {job} is removed, and the replicas that only this job keeps are deleted."),
            |job| format!("工作 {job} 將被移除，僅由此工作維護的複本也會被刪除。");
        replica_age(&str): |age| format!("Replica from {age} ago"), |age| format!("{age}前的複本");
        loses(&str, &str):
            |guest, age| format!("The replica is {age} old. Everything that {guest} has written since then is lost, as are its snapshots."),
            |guest, age| format!("此複本是 {age}前的狀態。{guest} 在那之後寫入的所有資料及其快照都會遺失。");
        replica_on(&str, &str, &str):
            |node, guest, age| format!("{node} has a replica of {guest} that is {age} old."),
            |node, guest, age| format!("{node} 有 {guest} 在 {age}前的複本。");
        recover_on(&str): |node| format!("Recover on {node}"), |node| format!("在 {node} 上復原");
    }
}
