//! Schemas of ACME accounts and challenge plugins (RFC 8555).

use super::{COMMENT, DISABLE, Kind, NODES, PORT, Rule, Section, Type, document_type, help};
use crate::format::{
    CERTIFICATES, DIRECTORY, DOMAIN, EMAIL, HOOK, HOST, ID, KEY_NAME, LINE, NAME_SERVER, PASSWORD,
    REQUEST_URL, SECRET, SOCKET, TOKEN_OR_FILE, TSIG_KEY, URL,
};

pub(super) const ACCOUNTS: Section = Section {
    name: "acme/accounts",
    help: help("Accounts at certificate authorities (ACME)", "憑證機構的帳號（ACME）"),
    id: Some(ID),
    fields: &[
        Rule::new(
            "directory",
            Kind::Text(REQUEST_URL),
            "The ACME directory URL of the CA",
            "憑證機構的目錄網址",
        )
        .required()
        .immutable(),
        Rule::new(
            "contact",
            Kind::List(&Kind::Text(EMAIL)),
            "Contact e-mail addresses",
            "聯絡信箱",
        ),
        Rule::new("tos_url", Kind::Text(URL), "The accepted terms of service", "已同意的服務條款"),
        Rule::new(
            "eab-kid",
            Kind::Text(LINE),
            "The key ID for external account binding, if the CA requires it",
            "外部帳號識別碼",
        ),
        Rule::new(
            "eab-hmac-key",
            Kind::Text(PASSWORD),
            "The HMAC key for external account binding",
            "外部帳號金鑰",
        )
        .secret(),
        Rule::new(
            "ca",
            Kind::Text(CERTIFICATES),
            "The root certificates that verify the CA's server",
            "驗證憑證機構伺服器所用的根憑證",
        ),
        Rule::new(
            "limits",
            Kind::Choice(&["letsencrypt", "none"]),
            "The rate limits to observe; derived from the directory URL if unset",
            "遵守的速率限制；未設定時依目錄網址而定",
        ),
        Rule::new(
            "key",
            Kind::Text(SECRET),
            "The account key; peerage writes it",
            "帳號金鑰；由 peerage 寫入",
        )
        .secret(),
        Rule::new(
            "next-key",
            Kind::Text(SECRET),
            "The new key during a rollover; peerage writes it",
            "輪替期間的新金鑰；由 peerage 寫入",
        )
        .secret(),
        Rule::new(
            "url",
            Kind::Text(URL),
            "The account URL; peerage writes it",
            "帳號網址；由 peerage 寫入",
        ),
        Rule::new(
            "deactivated",
            Kind::Switch,
            "Whether the account is closed; peerage writes it",
            "帳號是否已停用；由 peerage 寫入",
        )
        .with_default("false"),
        COMMENT,
    ],
    types: &[],
};

pub(super) const PLUGINS: Section = Section {
    name: "acme/plugins",
    help: help(
        "How to prove to an authority that a domain is yours",
        "向憑證機構證明網域所有權的方式",
    ),
    id: Some(ID),
    fields: &[
        Rule::new(
            "self-check",
            Kind::Choice(&["warn", "require", "off"]),
            "Whether the self-check must pass before validation is requested",
            "詢問憑證機構前是否須通過預檢",
        )
        .with_default("warn"),
        Rule::new(
            "self-check-timeout",
            Kind::Whole(0, 3600),
            "How long the self-check is retried, in seconds; if unset, longer for slow DNS providers",
            "預檢重試的秒數；未設定時，較慢的 DNS 服務商會等待更久",
        )
        .with_default("60"),
        Rule::new(
            "resolvers",
            Kind::List(&Kind::Text(NAME_SERVER)),
            "The recursive name servers; the host's if unset",
            "遞迴名稱伺服器；未設定時使用主機的設定",
        ),
        Rule::new(
            "nameservers",
            Kind::List(&Kind::Text(NAME_SERVER)),
            "The authoritative name servers; taken from NS records if unset",
            "權威名稱伺服器；未設定時依 NS 記錄",
        ),
        NODES,
        DISABLE,
        COMMENT,
    ],
    types: TYPES,
};

const TYPES: &[Type] = &[
    document_type(
        "standalone",
        "Respond on port 80 of the node",
        "由節點的連接埠 80 回應",
        &[HTTP],
    ),
    document_type(
        "webroot",
        "A file that a web server serves",
        "由網頁伺服器提供的檔案",
        &[WEBROOT, HTTP],
    ),
    document_type(
        "proxy",
        "Respond behind a reverse proxy",
        "在代理伺服器後方回應",
        &[PROXY, HTTP],
    ),
    document_type(
        "rfc2136",
        "A DNS record, set by a dynamic update",
        "以動態更新寫入 DNS 記錄",
        &[RFC2136],
    ),
    document_type(
        "exec",
        "A DNS record, set by a hook on the host",
        "由主機上的命令寫入 DNS 記錄",
        &[EXEC],
    ),
    document_type(
        "dns",
        "A DNS record, set through a provider's API",
        "透過 DNS 服務商的 API 寫入記錄",
        &[DNS],
    ),
];

const HTTP: &[Rule] =
    &[Rule::new("port", PORT, "The port that the CA connects to", "憑證機構連線的連接埠")
        .with_default("80")];

const WEBROOT: &[Rule] = &[Rule::new(
    "path",
    Kind::Text(DIRECTORY),
    "The directory that contains .well-known; helper.toml must list it",
    "位於 .well-known 上層的目錄；須列於 helper.toml",
)
.required()];

const PROXY: &[Rule] = &[Rule::new(
    "listen",
    Kind::Text(SOCKET),
    "The address that the proxy forwards requests to",
    "代理伺服器轉送請求的位址",
)
.with_default("127.0.0.1:4780")];

const RFC2136: &[Rule] = &[
    Rule::new("server", Kind::Text(HOST), "The primary name server", "主要名稱伺服器").required(),
    Rule::new("server-port", PORT, "Its port", "連接埠").with_default("53"),
    Rule::new("key-name", Kind::Text(KEY_NAME), "The name of the TSIG key", "TSIG 金鑰名稱")
        .required(),
    Rule::new(
        "key-algorithm",
        Kind::Choice(&["hmac-sha256", "hmac-sha384", "hmac-sha512"]),
        "Its algorithm",
        "演算法",
    )
    .with_default("hmac-sha256"),
    Rule::new("key", Kind::Text(TSIG_KEY), "The key, in base64", "金鑰（base64）")
        .required()
        .secret(),
    ALIAS,
    FOLLOW_CNAME,
    DELAY,
];

const EXEC: &[Rule] = &[
    Rule::new(
        "run",
        Kind::Text(ID),
        "The hook, by its name in helper.toml",
        "命令；helper.toml 中的名稱",
    )
    .required(),
    DATA,
    PARALLEL,
    ALIAS,
    FOLLOW_CNAME,
    DELAY,
];

const DNS: &[Rule] = &[
    Rule::new(
        "api",
        Kind::Text(HOOK),
        "The provider: a built-in one such as cloudflare, or a hook in helper.toml",
        "服務商；內建者（如 cloudflare）或 helper.toml 中的名稱",
    )
    .required(),
    DATA,
    PARALLEL,
    ALIAS,
    FOLLOW_CNAME,
    DELAY.with_default("30"),
];

const DATA: Rule = Rule::new(
    "data",
    Kind::Named(&Kind::Text(TOKEN_OR_FILE)),
    "Data that the provider requires, such as CF_Token=…",
    "服務商所需的資料，例如權杖",
)
.secret();

const ALIAS: Rule = Rule::new(
    "alias",
    Kind::Text(DOMAIN),
    "The alias domain for the records; CNAMEs are followed if unset",
    "寫入記錄的網域；未設定時依 CNAME",
);

const FOLLOW_CNAME: Rule = Rule::new(
    "follow-cname",
    Kind::Choice(&["auto", "always", "never"]),
    "Whether the record is written where a CNAME points; auto ignores a wildcard CNAME",
    "是否將記錄寫到 CNAME 指向之處；auto 會忽略萬用字元 CNAME",
)
.with_default("auto");

const PARALLEL: Rule = Rule::new(
    "parallel",
    Kind::Switch,
    "Whether orders may run at the same time; if unset, only with providers known to allow it",
    "是否允許同時申請；未設定時僅限已知可行的服務商",
);

const DELAY: Rule = Rule::new(
    "validation-delay",
    Kind::Whole(0, 172_800),
    "Delay before validation is requested, in seconds",
    "驗證前等待的秒數",
)
.with_default("0");
