//! The labels of choices. The scope is `section:field`.

use super::Labels;

pub(super) const LABELS: &Labels = &[
    (
        "acme/accounts:limits",
        &[
            ("letsencrypt", "Those of Let's Encrypt", "依 Let's Encrypt 的限制"),
            ("none", "None", "無"),
        ],
    ),
    (
        "acme/plugins:follow-cname",
        &[("auto", "Automatic", "自動"), ("always", "Always", "一律"), ("never", "Never", "永不")],
    ),
    (
        "acme/plugins:self-check",
        &[
            ("warn", "Warn only", "僅警告"),
            ("require", "Must pass", "必須通過"),
            ("off", "Off", "關閉"),
        ],
    ),
    (
        "certs:key-type",
        &[
            ("p256", "ECDSA P-256", "ECDSA P-256"),
            ("p384", "ECDSA P-384", "ECDSA P-384"),
            ("rsa2048", "RSA 2048", "RSA 2048"),
            ("rsa3072", "RSA 3072", "RSA 3072"),
            ("rsa4096", "RSA 4096", "RSA 4096"),
        ],
    ),
    (
        "certs:shape",
        &[
            ("node", "One for each node", "每個節點一張"),
            ("shared", "One for all nodes", "所有節點共用一張"),
            ("address", "One for each node's addresses", "每個節點的位址一張"),
        ],
    ),
    ("metrics:otel-compression", &[("none", "None", "無")]),
    (
        "notify:match-severity",
        &[
            ("info", "Info", "資訊"),
            ("notice", "Notice", "注意"),
            ("warning", "Warning", "警告"),
            ("error", "Error", "錯誤"),
            ("unknown", "Unknown", "未知"),
        ],
    ),
    (
        "notify:mode",
        &[
            ("tls", "TLS", "TLS"),
            ("starttls", "STARTTLS", "STARTTLS"),
            ("insecure", "None (insecure)", "無（不安全）"),
            ("all", "All conditions", "所有條件"),
            ("any", "Any condition", "任一條件"),
        ],
    ),
    ("options:language", &[("en", "English", "English"), ("zh_TW", "繁體中文", "繁體中文")]),
    (
        "options:migration.type",
        &[("secure", "Encrypted", "加密"), ("insecure", "Not encrypted", "不加密")],
    ),
    (
        "options:replication.type",
        &[("secure", "Encrypted", "加密"), ("insecure", "Not encrypted", "不加密")],
    ),
    (
        "options:tag-style.ordering",
        &[
            ("config", "As configured", "依設定順序"),
            ("alphabetical", "Alphabetical", "依字母順序"),
        ],
    ),
    (
        "options:tag-style.shape",
        &[
            ("full", "Full", "完整"),
            ("circle", "Circle", "圓點"),
            ("dense", "Dense", "緊密"),
            ("none", "None", "無"),
        ],
    ),
    (
        "options:user-tag-access.user-allow",
        &[
            ("none", "None", "無"),
            ("list", "The listed tags", "列出的標籤"),
            ("existing", "Existing tags", "現有的標籤"),
            ("free", "Any tag", "任何標籤"),
        ],
    ),
    (
        "storage:content",
        &[
            ("images", "Disk images", "磁碟映像"),
            ("rootdir", "Containers", "容器"),
            ("vztmpl", "Templates", "範本"),
            ("iso", "ISO images", "ISO 映像"),
            ("backup", "Backups", "備份"),
            ("snippets", "Snippets", "程式碼片段"),
            ("import", "Imports", "匯入"),
            ("none", "None", "無"),
        ],
    ),
    ("storage:smbversion", &[("default", "Negotiated", "自動協商")]),
];
