//! Schema of notification targets and matchers.

use super::{COMMENT, DISABLE, Kind, PORT, Rule, Section, Type, document_type, help};
use crate::format::{
    CHAT_ID, EMAIL, HOST, ID, LINE, MATCH, NTFY_TOPIC, PASSWORD, PROSE, REQUEST_URL, SECRET_URL,
    TOKEN_OR_FILE,
};

pub(super) const NOTIFY: Section = Section {
    name: "notify",
    help: help("Notification targets and matchers", "通知的傳送目標與條件"),
    id: Some(ID),
    fields: &[DISABLE, COMMENT],
    types: TYPES,
};

const TARGETS: &[&str] =
    &["sendmail", "smtp", "gotify", "webhook", "ntfy", "slack", "discord", "telegram"];

const TYPES: &[Type] = &[
    document_type("discord", "A Discord channel", "Discord 頻道", &[CHAT_WEBHOOK, SENDERS]),
    document_type("gotify", "A Gotify server", "Gotify 伺服器", &[GOTIFY, SENDERS]),
    document_type(
        "matcher",
        "Which notifications go to which targets",
        "哪些通知傳送到哪些目標",
        &[MATCHER],
    ),
    document_type("ntfy", "An ntfy topic", "ntfy 主題", &[NTFY, SENDERS]),
    document_type(
        "sendmail",
        "Mail through the node's sendmail",
        "以節點的 sendmail 寄信",
        &[MAIL, SENDERS],
    ),
    document_type("slack", "A Slack channel", "Slack 頻道", &[CHAT_WEBHOOK, SENDERS]),
    document_type(
        "smtp",
        "Mail through an SMTP server",
        "以郵件伺服器寄信",
        &[SMTP, MAIL, SENDERS],
    ),
    document_type("telegram", "A Telegram chat", "Telegram 聊天室", &[TELEGRAM, SENDERS]),
    document_type("webhook", "An HTTP request", "HTTP 請求", &[WEBHOOK, SENDERS]),
];

const SENDERS: &[Rule] = &[Rule::new(
    "nodes",
    Kind::List(&Kind::Node),
    "The nodes that send to it on behalf of the cluster; any node if unset",
    "代表所有節點傳送的節點；未設定時為任一節點",
)];

const MAIL: &[Rule] = &[
    Rule::new("mailto", Kind::List(&Kind::Text(EMAIL)), "The recipients", "收件者").required(),
    Rule::new(
        "from-address",
        Kind::Text(EMAIL),
        "The sender; email_from of the options if unset",
        "寄件者；未設定時使用 options 的 email_from",
    ),
    Rule::new("author", Kind::Text(LINE), "The name of the sender", "寄件者名稱")
        .with_default("peerage"),
];

const SMTP: &[Rule] = &[
    Rule::new("server", Kind::Text(HOST), "The mail server", "郵件伺服器").required(),
    Rule::new(
        "mode",
        Kind::Choice(&["tls", "starttls", "insecure"]),
        "How the connection is encrypted",
        "連線加密方式",
    )
    .with_default("tls"),
    Rule::new(
        "port",
        PORT,
        "The port; defaults to 465, 587 or 25, depending on the mode",
        "連接埠；依加密方式為 465、587 或 25",
    ),
    Rule::new("username", Kind::Text(LINE), "The user name", "登入的使用者"),
    Rule::new("password", Kind::Text(PASSWORD), "The password", "密碼").secret(),
];

const GOTIFY: &[Rule] = &[
    Rule::new("server", Kind::Text(REQUEST_URL), "The address of the server", "伺服器網址")
        .required(),
    Rule::new("token", Kind::Text(PASSWORD), "The token of the application", "應用API 權杖")
        .required()
        .secret(),
];

const NTFY: &[Rule] = &[
    Rule::new("server", Kind::Text(REQUEST_URL), "The address of the server", "伺服器網址")
        .with_default("https://ntfy.sh"),
    Rule::new("topic", Kind::Text(NTFY_TOPIC), "The topic", "主題").required(),
    Rule::new(
        "token",
        Kind::Text(PASSWORD),
        "The access token, if the topic needs one",
        "存取權杖（若主題需要）",
    )
    .secret(),
];

const CHAT_WEBHOOK: &[Rule] = &[Rule::new(
    "webhook",
    Kind::Text(SECRET_URL),
    "The URL of the channel's webhook",
    "頻道的 Webhook 網址",
)
.required()
.secret()];

const TELEGRAM: &[Rule] = &[
    Rule::new("token", Kind::Text(PASSWORD), "The token of the bot", "機器人權杖")
        .required()
        .secret(),
    Rule::new(
        "chat-id",
        Kind::Text(CHAT_ID),
        "The chat that the bot writes to",
        "機器人傳送訊息的聊天室",
    )
    .required(),
    Rule::new("server", Kind::Text(REQUEST_URL), "The address of the Bot API", "Bot API 網址")
        .with_default("https://api.telegram.org"),
];

const WEBHOOK: &[Rule] = &[
    Rule::new("url", Kind::Text(REQUEST_URL), "The URL", "請求的網址").required(),
    Rule::new("method", Kind::Choice(&["post", "put", "get"]), "The method", "請求方法").required(),
    Rule::new("header", Kind::Named(&Kind::Text(LINE)), "The headers", "標頭"),
    Rule::new(
        "body",
        Kind::Text(PROSE),
        "The body, with {{ title }}, {{ message }} and {{ severity }} in it",
        "內文，可使用 {{ title }}、{{ message }}、{{ severity }}",
    ),
    Rule::new(
        "secret",
        Kind::Named(&Kind::Text(TOKEN_OR_FILE)),
        "Values for {{ secrets.NAME }} in the URL, headers and body",
        "標頭與內文中 {{ secrets.NAME }} 的值",
    )
    .secret(),
];

const MATCHER: &[Rule] = &[
    Rule::new(
        "target",
        Kind::List(&Kind::Document("notify", TARGETS)),
        "The targets to notify",
        "傳送目標",
    )
    .required(),
    Rule::new(
        "match-severity",
        Kind::List(&Kind::Choice(&["info", "notice", "warning", "error", "unknown"])),
        "Only notifications of these severities; all if unset",
        "只傳送這些嚴重性的通知；未設定時為全部",
    ),
    Rule::new(
        "match-field",
        Kind::List(&Kind::Text(MATCH)),
        "Only notifications whose kind, node or path match this",
        "欄位條件",
    ),
    Rule::new(
        "mode",
        Kind::Choice(&["all", "any"]),
        "Whether all conditions must hold, or any",
        "須符合全部或任一條件",
    )
    .with_default("all"),
    Rule::new(
        "invert-match",
        Kind::Switch,
        "Send those that do not match, instead of those that do",
        "改為不符合者",
    )
    .with_default("false"),
];
