//! The labels of task actions, whose names are `OBJECT.VERB`.

use peerage_api::guests::engine_actions::ENGINE_ACTIONS;
use peerage_settings::Help;

use crate::i18n::Language;
use crate::view::View;

/// A name with its English and its Traditional Chinese label.
type Label = (&'static str, &'static str, &'static str);

pub(super) const OBJECTS: &[Label] = &[
    ("guest", "Guest", "客體"),
    ("snapshot", "Snapshot", "快照"),
    ("backup", "VM backup", "虛擬機備份"),
    ("backup-job", "Backup job", "備份工作"),
    ("replication-job", "Replication job", "複寫工作"),
    ("affinity", "Affinity rule", "親和性規則"),
    ("failover", "Failover", "容錯移轉"),
    ("firewall", "Firewall", "防火牆"),
    ("proxmox-api", "Proxmox API", "Proxmox API 要求"),
    ("node", "Node", "節點"),
    ("cluster", "Cluster", "叢集"),
    ("rollout", "Rollout", "滾動更新"),
    ("backup-schedule", "Backup schedule", "備份排程"),
    ("recovery-kit", "Recovery kit", "災難復原套件"),
    ("settings", "Settings", "設定"),
    ("storage", "Storage", "儲存空間"),
    ("archive", "Archive", "封存檔"),
    ("image", "Image", "映像檔"),
    ("network", "Network", "網路"),
    ("hook", "Hook", "掛鉤"),
    ("links", "Links", "連結"),
    ("invite", "Join Information", "加入資訊"),
    ("secret", "Secret", "機密"),
    ("cert", "Certificate", "憑證"),
    ("ca", "CA", "CA"),
    ("acme-account", "ACME account", "ACME 帳號"),
    ("acme-plugin", "ACME plugin", "ACME 外掛"),
    ("user", "User", "使用者"),
    ("group", "Group", "群組"),
    ("pool", "Pool", "資源集區"),
    ("realm", "Realm", "驗證領域"),
    ("role", "Role", "角色"),
    ("grant", "Permission", "權限"),
    ("token", "API token", "API 權杖"),
    ("session", "Session", "工作階段"),
    ("sign-in", "Sign-in", "登入"),
];

const VERBS: &[Label] = &[
    ("accept", "accept", "接受"),
    ("acknowledge", "acknowledge alert", "確認警示"),
    ("add", "add", "新增"),
    ("add-guest", "add guest", "加入客體"),
    ("remove-guest", "remove guest", "移出客體"),
    ("record-origins", "record identities", "記錄識別資訊"),
    ("adopt", "adopt", "接管"),
    ("apply", "apply", "套用"),
    ("approve", "approve", "核准"),
    ("arm", "arm", "重新啟用"),
    ("auto-start", "automatic start", "自動啟動"),
    ("backup", "back up", "備份"),
    ("cancel", "cancel", "取消"),
    ("check", "health check", "健康檢查"),
    ("clone", "clone", "複製"),
    ("compact", "compact", "壓縮"),
    ("discard-replica", "discard replica", "捨棄複本"),
    ("confirm", "confirm", "確認"),
    ("console", "console", "主控台"),
    ("continue", "continue", "繼續"),
    ("copy", "copy", "複製"),
    ("create", "create", "建立"),
    ("deactivate", "deactivate", "停用"),
    ("disarm", "disarm", "暫時解除"),
    ("failover", "failover", "容錯移轉"),
    ("download", "download", "下載"),
    ("drain", "drain", "清空"),
    ("end", "end", "結束"),
    ("exec", "run command", "執行指令"),
    ("import", "import", "匯入"),
    ("join", "join", "加入"),
    ("kill", "force stop", "強制停止"),
    ("leave", "leave", "離開"),
    ("link", "create link", "建立連結"),
    ("link-user", "link user", "連結使用者"),
    ("maintenance", "maintenance mode", "維護模式"),
    ("migrate", "migrate", "遷移"),
    ("move", "change path", "變更路徑"),
    ("mount", "mount", "掛載"),
    ("order", "order", "申請"),
    ("password", "set password", "設定密碼"),
    ("pause", "pause", "暫停"),
    ("reboot", "reboot", "重新開機"),
    ("reconnect", "reconnect", "重新連線"),
    ("recover", "recover", "修復"),
    ("check-owner", "check owner", "檢查擁有者"),
    ("add-forward", "add port forward", "新增連接埠轉送"),
    ("remove-forward", "remove port forward", "移除連接埠轉送"),
    ("define", "edit definition", "編輯定義"),
    ("firewall", "edit firewall rules", "編輯防火牆規則"),
    ("rules", "edit rules", "編輯規則"),
    ("release", "release", "交還"),
    ("take-over", "take over", "接管"),
    ("remove", "remove", "移除"),
    ("rename", "rename", "重新命名"),
    ("request", "request renewal", "要求更新"),
    ("reset", "reset", "重設"),
    ("remove-totp", "remove second factor", "移除雙重驗證"),
    ("resolve", "resolve conflict", "解決衝突"),
    ("replicate", "set replication", "設定複寫"),
    ("resolve-migration", "resolve migration", "處理遷移"),
    ("restart", "restart", "重新啟動"),
    ("restore", "restore", "還原"),
    ("restore-all", "restore all", "全部還原"),
    ("resume", "resume", "恢復"),
    ("reveal", "reveal", "顯示"),
    ("revert", "roll back", "復原"),
    ("revoke", "revoke", "撤銷"),
    ("rollback", "roll back", "倒回"),
    ("rollover", "change key", "更換金鑰"),
    ("rotate", "rotate", "輪替"),
    ("run", "run", "執行"),
    ("set", "edit", "編輯"),
    ("shutdown", "shutdown", "關機"),
    ("shell", "shell", "命令列"),
    ("sign-out", "sign out", "登出"),
    ("start", "start", "啟動"),
    ("stop", "shutdown", "關機"),
    ("stop-replication", "stop replication", "停止複寫"),
    ("sync", "sync", "同步"),
    ("tag", "edit tags", "編輯標籤"),
    ("test", "test", "測試"),
    ("totp", "set second factor", "設定雙重驗證"),
    ("unlink-user", "unlink user", "取消連結使用者"),
    ("upload", "upload", "上傳"),
    ("verify", "verify", "驗證"),
];

/// Returns the label of an action or of its object. A name from a newer version stays as it is.
pub(crate) fn action_label(view: &View, action: &str) -> String {
    let Some((object, verb)) = action.split_once('.') else {
        return find_label(view, OBJECTS, action).unwrap_or(action).to_owned();
    };
    let object = find_label(view, OBJECTS, object).unwrap_or(object);
    let verb = find_label(view, VERBS, verb).or(engine_action_label(view, verb)).unwrap_or(verb);
    let separator = if view.language == Language::English { ": " } else { "：" };
    format!("{object}{separator}{verb}")
}

fn find_label(view: &View, labels: &[Label], name: &str) -> Option<&'static str> {
    let &(_, english, chinese) = labels.iter().find(|label| label.0 == name)?;
    Some(view.language.pick(Help { english, chinese }))
}

fn engine_action_label(view: &View, verb: &str) -> Option<&'static str> {
    let action = ENGINE_ACTIONS.iter().find(|action| action.name == verb)?;
    Some(view.language.pick(Help { english: action.name, ..action.label }))
}
