//! Schema of storages for guests, images and backups.

use super::{COMMENT, DISABLE, Kind, NODES, PORT, Rule, Section, Type, document_type, help};
use crate::format::{
    BLOCK_SIZE, CERTIFICATES, DIRECTORY, FINGERPRINT, HOST, ID, ISCSI_NAME, LINE, MOUNT_POINT_FLAG,
    OBJECT_NAME, OPTION_LIST, PASSWORD, PORTAL, PROSE, RESTIC_ADDRESS, SECRET, STORAGE_DIRECTORY,
    SUBDIRECTORY, USER_NAME,
};

pub(super) const STORAGE: Section = Section {
    name: "storage",
    help: help("Storage for guests, images and backups", "客體、映像與備份存放的位置"),
    id: Some(ID),
    fields: &[
        Rule::new(
            "content",
            Kind::List(&Kind::Choice(CONTENT)),
            "The allowed content types",
            "可存放的內容",
        ),
        NODES,
        DISABLE,
        Rule::new(
            "bwlimit",
            Kind::Whole(0, i64::MAX),
            "The bandwidth limit, in KiB/s",
            "複製資料的速度上限（KiB/s）",
        ),
        COMMENT,
    ],
    types: TYPES,
};

const CONTENT: &[&str] =
    &["images", "rootdir", "vztmpl", "iso", "backup", "snippets", "import", "none"];

const TYPES: &[Type] = &[
    document_type(
        "btrfs",
        "A directory on a local Btrfs",
        "本機 Btrfs 上的目錄",
        &[PATH, LIBVIRT, SHARED, BTRFS, MOUNT_POINT, RETENTION],
    ),
    document_type(
        "cephfs",
        "A CephFS file system",
        "Ceph 檔案系統",
        &[MOUNT_PATH, LIBVIRT, CEPHFS, CEPH, DIRECTORIES, RETENTION],
    ),
    document_type(
        "cifs",
        "An SMB/CIFS share",
        "Windows 或 Samba（SMB）共用",
        &[MOUNT_PATH, LIBVIRT, SERVER, CIFS, MOUNT_OPTIONS, DIRECTORIES, RETENTION],
    ),
    document_type(
        "dir",
        "A directory on the host",
        "主機上的目錄",
        &[PATH, LIBVIRT, SHARED, MOUNT_POINT, DIRECTORIES, RETENTION],
    ),
    document_type("iscsi", "An iSCSI target", "iSCSI 目標", &[ISCSI]),
    document_type(
        "lvm",
        "An LVM volume group",
        "LVM 磁碟區群組",
        &[VOLUME_GROUP, LIBVIRT, SHARED, LVM],
    ),
    document_type("lvmthin", "An LVM-Thin pool", "LVM 精簡集區", &[VOLUME_GROUP, THIN_POOL]),
    document_type(
        "nfs",
        "An NFS export",
        "NFS 伺服器的匯出",
        &[MOUNT_PATH, LIBVIRT, SERVER, NFS, MOUNT_OPTIONS, DIRECTORIES, RETENTION],
    ),
    document_type(
        "pbs",
        "A Proxmox Backup Server",
        "Proxmox Backup Server",
        &[SERVER, PBS, RETENTION],
    ),
    document_type("rbd", "A Ceph RBD pool", "Ceph 區塊裝置集區", &[RBD, CEPH]),
    document_type("restic", "An off-site repository of restic", "restic 異地儲存庫", &[RESTIC]),
    document_type("zfspool", "A ZFS pool or dataset", "ZFS 集區或資料集", &[ZFS]),
];

const PATH: &[Rule] = &[Rule::new(
    "path",
    Kind::Text(STORAGE_DIRECTORY),
    "The directory on the node",
    "節點上的目錄",
)
.required()
.immutable()];

/// The path of a network storage. Every write fills it in.
const MOUNT_PATH: &[Rule] = &[Rule::new(
    "path",
    Kind::Text(STORAGE_DIRECTORY),
    "The directory on the node; /mnt/ID if unset",
    "節點上的目錄；未設定時為 /mnt/ID",
)
.immutable()];

const LIBVIRT: &[Rule] = &[Rule::new(
    "libvirt",
    Kind::Switch,
    "Offer it to libvirt as the storage pool peerage-ID",
    "以儲存集區 peerage-ID 提供給 libvirt",
)
.with_default("false")];

const SERVER: &[Rule] =
    &[Rule::new("server", Kind::Text(HOST), "The server", "伺服器").required().immutable()];

const SHARED: &[Rule] = &[Rule::new(
    "shared",
    Kind::Switch,
    "Mark it as having the same contents on all nodes. This does not share it",
    "所有節點看到相同的資料。此欄位只作標示，不會建立共用",
)
.with_default("false")];

const BTRFS: &[Rule] = &[
    Rule::new(
        "format",
        Kind::Choice(&["raw", "qcow2", "vmdk"]),
        "The format of new images",
        "新映像的格式",
    )
    .with_default("raw"),
    Rule::new(
        "nocow",
        Kind::Switch,
        "Turn off copy on write, and checksums with it",
        "停用寫入時複製與校驗碼",
    )
    .with_default("false"),
];

const MOUNT_POINT: &[Rule] = &[Rule::new(
    "is_mountpoint",
    Kind::Text(MOUNT_POINT_FLAG),
    "yes, or the path of the mount: nothing is written while nothing is mounted there",
    "yes 或掛載路徑：未掛載時不寫入任何資料",
)
.with_default("no")];

const MOUNT_OPTIONS: &[Rule] = &[Rule::new(
    "options",
    Kind::Text(OPTION_LIST),
    "Options of the mount, as for mount -o",
    "掛載選項（同 mount -o）",
)];

const DIRECTORIES: &[Rule] = &[
    Rule::new(
        "content-dirs",
        Kind::Named(&Kind::Text(SUBDIRECTORY)),
        "The subdirectory for each content type",
        "各類內容的目錄",
    ),
    Rule::new(
        "format",
        Kind::Choice(&["raw", "qcow2", "vmdk"]),
        "The format of new images",
        "新映像的格式",
    )
    .with_default("raw"),
    Rule::new(
        "create-base-path",
        Kind::Switch,
        "Create the directory if it is missing",
        "目錄不存在時建立",
    )
    .with_default("true"),
    Rule::new(
        "create-subdirs",
        Kind::Switch,
        "Create the subdirectories for the content types",
        "建立各類內容的目錄",
    )
    .with_default("true"),
];

const COUNT: Kind = Kind::Whole(0, i64::MAX);

const RETENTION: &[Rule] = &[
    Rule::new("prune-backups", Kind::Group(PRUNE), "Backup retention", "保留的備份數"),
    Rule::new(
        "max-protected-backups",
        Kind::Whole(-1, i64::MAX),
        "How many backups of a guest may be protected; -1 for any number",
        "每個客體可保護的備份數；-1 為不限",
    ),
];

const PRUNE: &[Rule] = &[
    Rule::new("keep-all", Kind::Switch, "Keep all backups", "全部"),
    Rule::new("keep-last", COUNT, "Keep this many of the latest backups", "最近的備份"),
    Rule::new("keep-hourly", COUNT, "One backup per hour, for this many hours", "每小時一份"),
    Rule::new("keep-daily", COUNT, "One backup per day, for this many days", "每日一份"),
    Rule::new("keep-weekly", COUNT, "One backup per week, for this many weeks", "每週一份"),
    Rule::new("keep-monthly", COUNT, "One backup per month, for this many months", "每月一份"),
    Rule::new("keep-yearly", COUNT, "One backup per year, for this many years", "每年一份"),
];

const NFS: &[Rule] =
    &[Rule::new("export", Kind::Text(DIRECTORY), "The exported path", "伺服器匯出的路徑")
        .required()
        .immutable()];

const CIFS: &[Rule] = &[
    Rule::new("share", Kind::Text(LINE), "The name of the share", "共用名稱")
        .required()
        .immutable(),
    Rule::new("subdir", Kind::Text(DIRECTORY), "A subdirectory of the share", "共用中的目錄"),
    Rule::new(
        "username",
        Kind::Text(USER_NAME),
        "The user name; guest access if unset",
        "登入的使用者；未設定時為訪客",
    ),
    Rule::new("password", Kind::Text(PASSWORD), "The password", "密碼").secret(),
    Rule::new("domain", Kind::Text(LINE), "The domain of the user", "使用者的網域"),
    Rule::new(
        "smbversion",
        Kind::Choice(&["default", "2.0", "2.1", "3", "3.0", "3.11"]),
        "The version of the protocol",
        "通訊協定版本",
    )
    .with_default("default"),
];

const CEPH: &[Rule] = &[
    Rule::new(
        "monhost",
        Kind::List(&Kind::Text(HOST)),
        "The monitors of the Ceph cluster",
        "Ceph 叢集的監控節點",
    ),
    Rule::new("username", Kind::Text(USER_NAME), "The Ceph user", "Ceph 使用者")
        .with_default("admin"),
    Rule::new("keyring", Kind::Text(SECRET), "The key of the user", "使用者的金鑰").secret(),
];

const CEPHFS: &[Rule] = &[
    Rule::new("fs-name", Kind::Text(OBJECT_NAME), "The name of the file system", "檔案系統名稱"),
    Rule::new(
        "subdir",
        Kind::Text(DIRECTORY),
        "A subdirectory of the file system",
        "檔案系統中的目錄",
    ),
    Rule::new("fuse", Kind::Switch, "Mount it by FUSE instead of the kernel", "以 FUSE 掛載")
        .with_default("false"),
];

const RBD: &[Rule] = &[
    Rule::new("pool", Kind::Text(OBJECT_NAME), "The pool", "集區").with_default("rbd"),
    Rule::new(
        "data-pool",
        Kind::Text(LINE),
        "The data pool, if it differs",
        "存放資料的集區（若不同）",
    ),
    Rule::new(
        "namespace",
        Kind::Text(LINE),
        "The namespace in the pool; a storage with one takes no disks",
        "集區中的命名空間；設定後此儲存無法存放磁碟",
    ),
    Rule::new(
        "lease-storage",
        Kind::Text(ID),
        "The NFS storage on which failover keeps the leases of its VMs",
        "容錯移轉用來存放其虛擬機器租約的 NFS 儲存空間",
    ),
    Rule::new("krbd", Kind::Switch, "Map the devices by the kernel", "由核心對映裝置")
        .with_default("false"),
];

const VOLUME_GROUP: &[Rule] =
    &[Rule::new("vgname", Kind::Text(OBJECT_NAME), "The volume group", "磁碟區群組")
        .required()
        .immutable()];

const LVM: &[Rule] = &[
    Rule::new(
        "base",
        Kind::Text(LINE),
        "The volume on which the group is made",
        "建立群組所用的磁碟區",
    )
    .immutable(),
    Rule::new(
        "saferemove",
        Kind::Switch,
        "Overwrite a volume before it is removed",
        "移除前覆寫磁碟區",
    )
    .with_default("false"),
    Rule::new(
        "saferemove_throughput",
        Kind::Whole(1, i64::MAX),
        "The overwrite speed, in bytes per second",
        "覆寫速度（位元組／秒）",
    ),
    Rule::new(
        "tagged_only",
        Kind::Switch,
        "Only use volumes with the tag of this storage",
        "只使用帶有標籤的磁碟區",
    )
    .with_default("false"),
];

const THIN_POOL: &[Rule] = &[Rule::new(
    "thinpool",
    Kind::Text(OBJECT_NAME),
    "The thin pool in the group",
    "群組中的精簡集區",
)
.required()
.immutable()];

const ZFS: &[Rule] = &[
    Rule::new("pool", Kind::Text(OBJECT_NAME), "The pool or dataset", "集區或資料集")
        .required()
        .immutable(),
    Rule::new(
        "blocksize",
        Kind::Text(BLOCK_SIZE),
        "The block size of new volumes; 16k if unset",
        "新磁碟區的區塊大小；未設定時為 16k",
    ),
    Rule::new("sparse", Kind::Switch, "Use thin provisioning", "使用時才配置空間")
        .with_default("false"),
    Rule::new(
        "mountpoint",
        Kind::Text(DIRECTORY),
        "Where the dataset is mounted",
        "資料集的掛載點",
    ),
];

const ISCSI: &[Rule] = &[
    Rule::new(
        "portal",
        Kind::Text(PORTAL),
        "The portal, as a host with a port if it is not 3260",
        "入口，主機與連接埠（預設 3260）",
    )
    .required()
    .immutable(),
    Rule::new("target", Kind::Text(ISCSI_NAME), "The name of the target", "目標名稱")
        .required()
        .immutable(),
];

const PBS: &[Rule] = &[
    Rule::new(
        "datastore",
        Kind::Text(OBJECT_NAME),
        "The datastore on the server",
        "伺服器上的資料存放區",
    )
    .required()
    .immutable(),
    Rule::new("namespace", Kind::Text(LINE), "The namespace in it", "其中的命名空間"),
    Rule::new("port", PORT, "The port of the server", "伺服器的連接埠").with_default("8007"),
    Rule::new("username", Kind::Text(USER_NAME), "The user name", "登入的使用者"),
    Rule::new(
        "password",
        Kind::Text(PASSWORD),
        "The password, or the secret of a token",
        "密碼或權杖",
    )
    .secret(),
    Rule::new(
        "fingerprint",
        Kind::Text(FINGERPRINT),
        "The fingerprint of the server's certificate",
        "伺服器憑證的指紋",
    ),
    Rule::new(
        "encryption-key",
        Kind::Text(SECRET),
        "The key that encrypts the backups",
        "加密備份的金鑰",
    )
    .secret(),
    Rule::new(
        "master-pubkey",
        Kind::Text(SECRET),
        "The public key that recovers that key",
        "用於復原金鑰的公鑰",
    ),
];

const RESTIC: &[Rule] = &[
    Rule::new(
        "repository",
        Kind::Text(RESTIC_ADDRESS),
        "The address: s3:https://HOST/BUCKET, rest:https://HOST/PATH or sftp:USER@HOST:PATH",
        "位址：s3:https://HOST/BUCKET、rest:https://HOST/PATH 或 sftp:USER@HOST:PATH",
    )
    .required()
    .immutable(),
    Rule::new(
        "password",
        Kind::Text(PASSWORD),
        "The password that encrypts it; generated if unset",
        "加密儲存庫的密碼；未設定時自動產生",
    )
    .secret(),
    Rule::new(
        "username",
        Kind::Text(USER_NAME),
        "The access key ID of S3, or the user of a REST server",
        "S3 的存取金鑰 ID，或 REST 伺服器的使用者",
    ),
    Rule::new(
        "secret-key",
        Kind::Text(PASSWORD),
        "The secret access key of S3, or that user's password",
        "S3 的私密存取金鑰，或該使用者的密碼",
    )
    .secret(),
    Rule::new("region", Kind::Text(OBJECT_NAME), "The region of S3", "S3 的區域"),
    Rule::new(
        "ca",
        Kind::Text(CERTIFICATES),
        "The root certificates of the server, if the host does not trust it",
        "伺服器的根憑證（若主機不信任該伺服器）",
    ),
    Rule::new("ssh-key", Kind::Text(SECRET), "The private key for SFTP", "SFTP 的私密金鑰")
        .secret(),
    Rule::new(
        "host-key",
        Kind::Text(PROSE),
        "The SFTP server's public key",
        "SFTP 伺服器的公開金鑰",
    ),
    Rule::new(
        "append-only",
        Kind::Switch,
        "The server refuses deletions, so nothing is pruned from here",
        "伺服器拒絕刪除，因此不從此處修剪備份",
    )
    .with_default("false"),
];
