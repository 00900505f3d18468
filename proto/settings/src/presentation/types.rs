//! The labels of sections and document types.

use super::Labels;

pub(super) const SECTIONS: &Labels = &[(
    "",
    &[
        ("acme/accounts", "ACME Account", "ACME 帳號"),
        ("acme/plugins", "Challenge Plugin", "驗證外掛"),
        ("ca", "Internal CA", "內部憑證機構"),
        ("certs", "Certificate", "憑證"),
        ("credentials", "Credential", "認證資料"),
        ("hooks", "Hook", "掛鉤"),
        ("hosts", "Hosts", "主機名稱"),
        ("images", "Image Catalog", "映像檔目錄"),
        ("metrics", "Metric Server", "監控指標伺服器"),
        ("network", "Network", "網路"),
        ("notify", "Notification Target", "通知目標"),
        ("options", "Options", "選項"),
        ("storage", "Storage", "儲存空間"),
        ("templates", "File Template", "檔案範本"),
        ("time", "Time", "時間"),
        ("trust", "Trusted CA", "信任的憑證機構"),
    ],
)];

pub(super) const TYPES: &Labels = &[
    (
        "acme/plugins",
        &[
            ("dns", "DNS Hook or Provider", "DNS 掛鉤或服務商"),
            ("exec", "DNS Command", "DNS 命令"),
            ("proxy", "HTTP Behind a Proxy", "HTTP（經反向代理）"),
            ("rfc2136", "DNS Update (RFC 2136)", "DNS 動態更新（RFC 2136）"),
            ("standalone", "HTTP Standalone", "HTTP 獨立模式"),
            ("webroot", "HTTP Web Root", "HTTP 網站根目錄"),
        ],
    ),
    (
        "certs",
        &[
            ("acme", "ACME", "ACME"),
            ("internal", "Internal CA", "內部憑證機構"),
            ("manual", "Imported", "匯入"),
        ],
    ),
    (
        "metrics",
        &[
            ("graphite", "Graphite", "Graphite"),
            ("influxdb", "InfluxDB", "InfluxDB"),
            ("opentelemetry", "OpenTelemetry", "OpenTelemetry"),
        ],
    ),
    (
        "network",
        &[
            ("bond", "Bond", "網路綁定"),
            ("bridge", "Bridge", "橋接器"),
            ("eth", "Network Card", "網路卡"),
            ("evpn", "EVPN Zone", "EVPN 區域"),
            ("qinq", "QinQ Zone", "QinQ 區域"),
            ("simple", "Simple Zone", "簡易區域"),
            ("subnet", "Subnet", "子網路"),
            ("vlan", "VLAN Zone", "VLAN 區域"),
            ("vlan-interface", "VLAN Interface", "VLAN 介面"),
            ("vnet", "VNet", "虛擬網路"),
            ("vxlan", "VXLAN Zone", "VXLAN 區域"),
        ],
    ),
    (
        "notify",
        &[
            ("discord", "Discord", "Discord"),
            ("gotify", "Gotify", "Gotify"),
            ("matcher", "Matcher", "比對規則"),
            ("ntfy", "ntfy", "ntfy"),
            ("sendmail", "Sendmail", "Sendmail"),
            ("slack", "Slack", "Slack"),
            ("smtp", "SMTP", "SMTP"),
            ("telegram", "Telegram", "Telegram"),
            ("webhook", "Webhook", "Webhook"),
        ],
    ),
    (
        "storage",
        &[
            ("btrfs", "Btrfs", "Btrfs"),
            ("cephfs", "CephFS", "CephFS"),
            ("cifs", "SMB/CIFS", "SMB/CIFS"),
            ("dir", "Directory", "目錄"),
            ("iscsi", "iSCSI", "iSCSI"),
            ("lvm", "LVM", "LVM"),
            ("lvmthin", "LVM-Thin", "LVM-Thin"),
            ("nfs", "NFS", "NFS"),
            ("pbs", "Proxmox Backup Server", "Proxmox Backup Server"),
            ("rbd", "RBD", "RBD"),
            ("restic", "restic", "restic"),
            ("zfspool", "ZFS", "ZFS"),
        ],
    ),
];
