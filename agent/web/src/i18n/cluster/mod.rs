//! Messages for the Cluster page and for the first administrator.

pub(crate) mod backup_schedule;
pub(crate) mod invitations;
pub(crate) mod join;
pub(crate) mod nodes;
pub(crate) mod reachability;
pub(crate) mod rebuild;
pub(crate) mod start;

texts! {
    /// Messages for the Cluster page and for the first administrator.
    Cluster {
        information: "Cluster Information", "叢集資訊";
        name: "Name", "名稱";
        id: "Cluster ID", "叢集 ID";
        settings: "Settings", "設定";
        active(usize): |count| format!("{count} active"), |count| format!("{count} 個有效");
        in_sync_on(usize, usize): |count, all| format!("In sync on {count} of {all} nodes"), |count, all| format!("{all} 個節點中 {count} 個已同步");
        in_sync: "In sync", "已同步";
        syncing: "Syncing", "同步中";
        is_member: "This node is in a cluster already. Use Join Cluster on the new node.", "此節點已在叢集中。請在新節點上使用「加入叢集」。";
        add_administrator: "Add an Administrator", "新增管理員";
        why_administrator:
            "You signed in with a link, which stops working when this agent restarts. An administrator with a password can sign in on any node.",
            "您目前是透過連結登入，此代理程式重新啟動後就會失效。有密碼的管理員可以在任何節點登入。";
        no_administrator: "No user can sign in with a password yet.", "目前還沒有使用者能以密碼登入。";
        user_name: "User name", "使用者名稱";
        repeat_password: "Repeat the password", "再次輸入密碼";
        passwords_differ: "The passwords differ. Enter the same one twice.", "兩次輸入的密碼不同，請重新輸入。";
        skip: "Skip", "略過";
    }
}
