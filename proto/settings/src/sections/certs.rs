//! Schemas of certificates and of the cluster's internal CA.

use super::{COMMENT, DISABLE, Kind, NODES, Rule, Section, document_type, help};
use crate::format::{
    ACCOUNT, CERT_DIRECTORY, CERT_NAME, CERTIFICATES, COMMAND, ENDPOINT, ID, KEY_MODE, LINE,
    SECRET, SUBTREE,
};

pub(super) const CERTS: Section = Section {
    name: "certs",
    help: help("Certificates that nodes order, renew and deploy", "節點申請、更新並部署的憑證"),
    id: Some(ID),
    fields: &[
        Rule::new(
            "names",
            Kind::List(&Kind::Text(CERT_NAME)),
            "At least one name; {node} is the node's name, {address} its addresses",
            "名稱；{node} 代表節點名稱，{address} 代表其位址",
        ),
        Rule::new(
            "shape",
            Kind::Choice(&["node", "shared", "address"]),
            "One for each node, one for all, or one for the addresses of each node",
            "每個節點一張、共用一張，或依節點位址各一張",
        )
        .with_default("node"),
        NODES,
        Rule::new(
            "key-type",
            Kind::Choice(&["p256", "p384", "rsa2048", "rsa3072", "rsa4096"]),
            "The type of its key",
            "金鑰類型",
        )
        .with_default("p256"),
        Rule::new(
            "folder",
            Kind::Text(CERT_DIRECTORY),
            "The directory for its files; helper.toml must allow secrets there",
            "存放檔案的目錄；須經 helper.toml 允許存放機密",
        ),
        Rule::new(
            "owner",
            Kind::Text(ACCOUNT),
            "The owner of the files; root if unset",
            "檔案擁有者；未設定時為 root",
        ),
        Rule::new(
            "group",
            Kind::Text(ACCOUNT),
            "The group of the files; root if unset",
            "檔案群組；未設定時為 root",
        ),
        Rule::new("mode", Kind::Text(KEY_MODE), "The file mode of the key", "金鑰檔案的權限")
            .with_default("0600"),
        Rule::new(
            "adopt",
            Kind::Switch,
            "Whether to replace files that peerage did not write",
            "是否取代非 peerage 寫入的檔案",
        )
        .with_default("false"),
        Rule::new(
            "reload",
            Kind::Text(COMMAND),
            "The command that loads new files, by its name in helper.toml",
            "載入新檔案的命令；helper.toml 中的名稱",
        ),
        Rule::new(
            "check",
            Kind::Text(ENDPOINT),
            "The port that must serve it afterwards",
            "部署後須提供此憑證的連接埠",
        ),
        Rule::new(
            "web",
            Kind::Switch,
            "Whether the web UI of its nodes uses it",
            "節點的網頁是否使用此憑證",
        )
        .with_default("false"),
        Rule::new(
            "takeover",
            Kind::Whole(1, 86_400),
            "Seconds until another node takes over from an offline node",
            "節點離線多少秒後由其他節點接手",
        )
        .with_default("120"),
        Rule::new(
            "retry",
            Kind::Whole(1, 86_400),
            "The retry delay after a failure, in seconds; it grows tenfold each time",
            "失敗後等待的秒數；每次增為十倍",
        )
        .with_default("60"),
        DISABLE,
        COMMENT,
    ],
    types: &[
        document_type("acme", "Issued by an ACME CA", "由 ACME 憑證機構簽發", &[ACME]),
        document_type(
            "internal",
            "Issued by the internal CA",
            "由資料中心的憑證機構簽發",
            &[INTERNAL],
        ),
        document_type("manual", "Imported, and not renewed", "匯入且不自動更新", &[]),
    ],
};

const ACME: &[Rule] = &[
    Rule::new("account", Kind::Document("acme/accounts", &[]), "The account", "帳號").required(),
    Rule::new("plugin", Kind::Document("acme/plugins", &[]), "The plugin", "外掛").required(),
    Rule::new(
        "profile",
        Kind::Text(LINE),
        "The authority's profile, such as shortlived",
        "憑證機構的設定檔，例如 shortlived",
    ),
];

const INTERNAL: &[Rule] = &[Rule::new(
    "lifetime",
    Kind::Whole(10, 34_300_800),
    "How long a certificate is valid, in seconds",
    "憑證有效秒數",
)
.with_default("604800")];

pub(super) const CA: Section = Section {
    name: "ca",
    help: help(
        "The cluster's internal CA; `peerage ca` writes it",
        "資料中心的憑證機構；由 `peerage ca` 寫入",
    ),
    id: None,
    fields: &[
        Rule::new("certificate", Kind::Text(CERTIFICATES), "The root certificate", "根憑證")
            .required(),
        Rule::new("key", Kind::Text(SECRET), "Its key", "根憑證的金鑰").required().secret(),
        Rule::new(
            "next-certificate",
            Kind::Text(CERTIFICATES),
            "The new root, during a rotation",
            "輪替期間的新根憑證",
        ),
        Rule::new("next-key", Kind::Text(SECRET), "The key of the new root", "新根憑證的金鑰")
            .secret(),
        Rule::new(
            "cross-certificate",
            Kind::Text(CERTIFICATES),
            "The new root, signed by the old one",
            "由舊根憑證簽署的新根憑證",
        ),
        Rule::new(
            "permitted",
            Kind::List(&Kind::Text(SUBTREE)),
            "The domains and networks that the root may sign for",
            "根憑證可簽署的網域與網路",
        ),
        Rule::new(
            "next-permitted",
            Kind::List(&Kind::Text(SUBTREE)),
            "The domains and networks that the new root may sign for",
            "新根憑證可簽署的網域與網路",
        ),
        COMMENT,
    ],
    types: &[],
};
