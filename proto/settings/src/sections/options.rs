//! Schema of the cluster-wide options.

use super::{Kind, Rule, Section, help};
use crate::format::{
    COLORS, EMAIL, LINE, MAC_PREFIX, NETWORK, PASSWORD, PROSE, PROXY_EXCEPTION, TAG, URL,
};

pub(super) const OPTIONS: Section = Section {
    name: "options",
    help: help("Cluster-wide options", "整個資料中心共用的選項"),
    id: None,
    fields: &[
        Rule::new(
            "description",
            Kind::Text(PROSE),
            "Notes about the Data Center, in Markdown",
            "關於資料中心的說明（Markdown）",
        ),
        Rule::new(
            "language",
            Kind::Choice(LANGUAGES),
            "The default language of tools",
            "工具使用的語言",
        ),
        Rule::new(
            "keyboard",
            Kind::Choice(KEYBOARDS),
            "The keyboard layout of consoles",
            "主控台的鍵盤配置",
        ),
        Rule::new(
            "http_proxy",
            Kind::Text(URL),
            "The proxy for requests to CAs, DNS providers, webhooks and metric servers",
            "連線至憑證機構、DNS 服務商、Webhook 與指標伺服器時使用的代理伺服器",
        ),
        Rule::new(
            "http_proxy_password",
            Kind::Text(PASSWORD),
            "The password of the user in the proxy's address",
            "代理伺服器網址中使用者的密碼",
        )
        .secret(),
        Rule::new(
            "no_proxy",
            Kind::List(&Kind::Text(PROXY_EXCEPTION)),
            "The domains, addresses and networks that are reached without the proxy",
            "不經代理伺服器連線的網域、位址與網段",
        ),
        Rule::new(
            "email_from",
            Kind::Text(EMAIL),
            "The sender of mails whose target has no from-address",
            "未設定 from-address 時的寄件者",
        ),
        Rule::new(
            "console",
            Kind::Choice(&["html5", "xtermjs", "vv", "applet"]),
            "The viewer that opens a console",
            "開啟主控台的檢視器",
        ),
        Rule::new(
            "max_workers",
            Kind::Whole(1, 4096),
            "How many tasks a node runs at once when many guests are started or stopped",
            "批次啟動或停止時，節點同時執行的工作數",
        ),
        Rule::new(
            "mac_prefix",
            Kind::Text(MAC_PREFIX),
            "The MAC address prefix of new guests",
            "新客體 MAC 位址的開頭",
        )
        .with_default("BC:24:11"),
        Rule::new(
            "next-id",
            Kind::Group(NEXT_ID),
            "The ID range for new guests",
            "新客體編號的範圍",
        ),
        Rule::new(
            "migration",
            Kind::Group(MIGRATION),
            "How guests are migrated to another node",
            "客體遷移到其他節點的方式",
        ),
        Rule::new(
            "replication",
            Kind::Group(TRANSFER),
            "How guests are replicated to another node",
            "客體複寫到其他節點的方式",
        ),
        Rule::new(
            "bwlimit",
            Kind::Group(BANDWIDTH),
            "Bandwidth limits, in KiB/s",
            "複製資料的速度上限（KiB/s）",
        ),
        Rule::new(
            "registered-tags",
            Kind::List(&Kind::Text(TAG)),
            "Tags that only an administrator may add and remove",
            "只有管理員可以使用的標籤",
        ),
        Rule::new(
            "user-tag-access",
            Kind::Group(TAG_ACCESS),
            "Which tags users may give to their guests",
            "使用者可以使用的標籤",
        ),
        Rule::new("tag-style", Kind::Group(TAG_STYLE), "How tags are shown", "標籤的顯示方式"),
        Rule::new(
            "consent-text",
            Kind::Text(PROSE),
            "A text that is shown before the sign-in",
            "登入前顯示的文字",
        ),
        Rule::new(
            "alert-disk",
            Kind::Group(THRESHOLD),
            "When a file system or storage is too full; above 90% if unset",
            "檔案系統或儲存空間的用量警示；未設定時為超過 90%",
        ),
        Rule::new(
            "alert-inodes",
            Kind::Group(THRESHOLD),
            "When a file system uses too many inodes; above 90% if unset",
            "檔案系統的 inode 用量警示；未設定時為超過 90%",
        ),
        Rule::new(
            "alert-memory",
            Kind::Group(THRESHOLD),
            "When memory use is too high; never if unset",
            "記憶體用量警示；未設定時不警示",
        ),
        Rule::new(
            "alert-cpu",
            Kind::Group(THRESHOLD),
            "When CPU use is too high; never if unset",
            "CPU 用量警示；未設定時不警示",
        ),
        Rule::new(
            "alert-disk-health",
            Kind::Switch,
            "Alert when a disk, RAID array or ZFS pool is failing",
            "磁碟、RAID 陣列或 ZFS 集區異常時發出警示",
        )
        .with_default("true"),
        Rule::new(
            "alert-ignore",
            Kind::List(&Kind::Text(LINE)),
            "The mount points, storages, disks and pools that raise no alerts",
            "不發出警示的掛載點、儲存空間、磁碟與集區",
        ),
        Rule::new(
            "checklist",
            Kind::Switch,
            "Show the checklist on the Summary while the cluster is new",
            "叢集剛建立時，在摘要顯示檢查清單",
        )
        .with_default("true"),
        Rule::new(
            "proxmox_api",
            Kind::Switch,
            "Serve the API of Proxmox VE, for its tools",
            "提供 Proxmox VE 的 API，供其工具使用",
        )
        .with_default("false"),
        Rule::new(
            "proxmox_api_port",
            Kind::Whole(1024, 65535),
            "The TCP port of that API",
            "該 API 的 TCP 連接埠",
        )
        .with_default("8006"),
        Rule::new("location", Kind::Group(LOCATION), "Where the Data Center is", "資料中心的位置"),
    ],
    types: &[],
};

const LANGUAGES: &[&str] = &[
    "ar", "bg", "ca", "cs", "da", "de", "en", "es", "eu", "fa", "fr", "he", "hr", "it", "ja", "ka",
    "ko", "nb", "nl", "nn", "pl", "pt_BR", "ru", "sl", "sv", "tr", "ukr", "zh_CN", "zh_TW",
];

const KEYBOARDS: &[&str] = &[
    "da", "de", "de-ch", "en-gb", "en-us", "es", "fi", "fr", "fr-be", "fr-ca", "fr-ch", "hu", "is",
    "it", "ja", "lt", "mk", "nl", "no", "pl", "pt", "pt-br", "sl", "sv", "tr",
];

const NEXT_ID: &[Rule] = &[
    Rule::new(
        "lower",
        Kind::Whole(100, 1_000_000_000),
        "The lowest id of a new guest",
        "第一個編號",
    )
    .with_default("100"),
    Rule::new(
        "upper",
        Kind::Whole(101, 1_000_000_000),
        "New ids stay below this number",
        "最後一個編號的下一號",
    )
    .with_default("1000000"),
];

const MIGRATION: &[Rule] = &[
    Rule::new(
        "type",
        Kind::Choice(&["secure", "insecure"]),
        "Has no effect: migrations are always encrypted",
        "沒有作用：遷移一律加密",
    )
    .with_default("secure"),
    Rule::new(
        "network",
        Kind::Text(NETWORK),
        "The network that carries the data",
        "傳輸資料的網路",
    ),
];

const TRANSFER: &[Rule] = &[
    Rule::new(
        "type",
        Kind::Choice(&["secure", "insecure"]),
        "Whether the data is encrypted",
        "資料是否加密",
    )
    .with_default("secure"),
    Rule::new(
        "network",
        Kind::Text(NETWORK),
        "The network that carries the data",
        "傳輸資料的網路",
    ),
];

const SPEED: Kind = Kind::Whole(0, i64::MAX);

const BANDWIDTH: &[Rule] = &[
    Rule::new(
        "default",
        SPEED,
        "The default limit, which only migrations obey",
        "未另行指定時的上限，只套用於遷移",
    ),
    Rule::new("restore", SPEED, "When a guest is restored; has no effect", "還原客體時；沒有作用"),
    Rule::new("migration", SPEED, "When a guest is migrated", "遷移客體時"),
    Rule::new("clone", SPEED, "When a guest is cloned; has no effect", "複製客體時；沒有作用"),
    Rule::new(
        "move",
        SPEED,
        "When a disk moves to another storage; has no effect",
        "磁碟移到其他儲存空間時；沒有作用",
    ),
];

const TAG_ACCESS: &[Rule] = &[
    Rule::new(
        "user-allow",
        Kind::Choice(&["none", "list", "existing", "free"]),
        "Which tags users may assign",
        "允許使用者使用的標籤",
    )
    .with_default("free"),
    Rule::new(
        "user-allow-list",
        Kind::List(&Kind::Text(TAG)),
        "The list of allowed tags",
        "清單中的標籤",
    ),
];

const TAG_STYLE: &[Rule] = &[
    Rule::new("shape", Kind::Choice(&["full", "circle", "dense", "none"]), "Their shape", "形狀")
        .with_default("circle"),
    Rule::new("ordering", Kind::Choice(&["config", "alphabetical"]), "Their order", "順序")
        .with_default("alphabetical"),
    Rule::new(
        "case-sensitive",
        Kind::Switch,
        "Whether Prod and prod are two tags",
        "是否區分大小寫",
    )
    .with_default("false"),
    Rule::new(
        "color-map",
        Kind::Named(&Kind::Text(COLORS)),
        "The colour of each tag",
        "每個標籤的顏色",
    ),
];

const LOCATION: &[Rule] = &[
    Rule::new("name", Kind::Text(LINE), "The name of the place", "地點名稱"),
    Rule::new("address", Kind::Text(LINE), "Its postal address", "地址"),
];

const THRESHOLD: &[Rule] = &[
    Rule::new(
        "above",
        Kind::Whole(1, 99),
        "The percentage above which the alert begins",
        "超過此百分比時開始警示",
    ),
    Rule::new(
        "clear",
        Kind::Whole(1, 99),
        "The percentage below which it ends; 5 less than above if unset",
        "低於此百分比時結束警示；未設定時比上限少 5",
    ),
    Rule::new(
        "duration",
        Kind::Whole(0, 86_400),
        "How long the limit must be exceeded, in seconds",
        "持續超過上限多久才警示（秒）",
    )
    .with_default("300"),
    Rule::new("disable", Kind::Switch, "Raise no such alert", "不發出此警示").with_default("false"),
];
