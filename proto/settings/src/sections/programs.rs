//! Schemas of the settings that feed other programs: systemd credentials, change hooks and file
//! templates.

use super::{COMMENT, DISABLE, Kind, NODES, Rule, Section, help};
use crate::format::{ACCOUNT, FILE, ID, MODE, PROSE, SECRET, SETTING, UNIT};

pub(super) const CREDENTIALS: Section = Section {
    name: "credentials",
    help: help("Secrets that systemd passes to units", "systemd 提供給單元的機密"),
    id: Some(ID),
    fields: &[
        Rule::new("value", Kind::Text(SECRET), "The secret", "機密").required().secret(),
        Rule::new(
            "units",
            Kind::List(&Kind::Text(UNIT)),
            "The units that may read it, such as app.service; all if unset",
            "可取得的單元，例如 app.service；未設定時為全部",
        ),
        NODES,
        DISABLE,
        COMMENT,
    ],
    types: &[],
};

pub(super) const HOOKS: Section = Section {
    name: "hooks",
    help: help("Commands that nodes run when settings change", "設定變更時節點執行的命令"),
    id: Some(ID),
    fields: &[
        Rule::new(
            "run",
            Kind::Text(ID),
            "The command, by its name in /etc/peerage/helper.toml of the node",
            "命令；即節點的 /etc/peerage/helper.toml 中的名稱",
        )
        .required(),
        Rule::new(
            "paths",
            Kind::List(&Kind::Text(SETTING)),
            "The documents to watch, including all below them; all if unset",
            "所關注的文件及其下所有文件；未設定時為全部",
        ),
        WAIT,
        WAIT_MAX,
        SPLAY,
        NODES,
        DISABLE,
        COMMENT,
    ],
    types: &[],
};

pub(super) const TEMPLATES: Section = Section {
    name: "templates",
    help: help("Files that nodes render from settings", "節點依設定產生的檔案"),
    id: Some(ID),
    fields: &[
        Rule::new(
            "text",
            Kind::Text(PROSE),
            "The file's contents, as a Jinja template; `peerage guide using-settings` has examples",
            "檔案內容（Jinja 語法）；範例見 `peerage guide using-settings`",
        )
        .required(),
        Rule::new(
            "file",
            Kind::Text(FILE),
            "The file, in a directory that /etc/peerage/helper.toml of the node lists",
            "檔案；其目錄須列於節點的 /etc/peerage/helper.toml",
        )
        .required(),
        Rule::new(
            "mode",
            Kind::Text(MODE),
            "The file mode; if unset, an existing file keeps its own, and a new one with secrets gets 0600",
            "檔案權限；含機密時為 0600",
        )
        .with_default("0644"),
        Rule::new("owner", Kind::Text(ACCOUNT), "The owner of the file; if unset, an existing file keeps its own", "擁有者")
            .with_default("root"),
        Rule::new("group", Kind::Text(ACCOUNT), "The group of the file; if unset, an existing file keeps its own", "群組").with_default("root"),
        Rule::new(
            "secrets",
            Kind::List(&Kind::Text(SETTING)),
            "The documents whose secrets the template may use, including all below them; the node must allow that for the \
             directory",
            "內文可取得其機密的文件；目錄須經節點允許",
        ),
        Rule::new(
            "check",
            Kind::Text(ID),
            "The command that validates the new file, by its name in helper.toml",
            "須先通過的檢查命令；helper.toml 中的名稱",
        ),
        Rule::new(
            "reload",
            Kind::Text(ID),
            "The command that is run when the file has changed, by its name in helper.toml",
            "檔案變更後執行的命令；helper.toml 中的名稱",
        ),
        WAIT,
        WAIT_MAX,
        SPLAY,
        NODES,
        DISABLE,
        COMMENT,
    ],
    types: &[],
};

const WAIT: Rule = Rule::new(
    "wait",
    Kind::Whole(0, 3600),
    "Seconds without further changes before it runs",
    "執行前須維持不變的秒數",
)
.with_default("1");

const WAIT_MAX: Rule = Rule::new(
    "wait-max",
    Kind::Whole(0, 86_400),
    "The maximum delay while changes continue, in seconds",
    "持續變更時最長等待的秒數",
)
.with_default("10");

const SPLAY: Rule = Rule::new(
    "splay",
    Kind::Whole(0, 86_400),
    "Seconds over which the nodes are spread, so that they do not all run it at once",
    "各節點錯開執行的秒數",
)
.with_default("0");
