//! The agent's layered configuration: defaults, then the file, the environment and the flags. For
//! each value, the last layer wins.
//!
//! It is parsed once into typed values. Errors name the key, its layer and the expected value. An
//! unknown key in the file is an error, since it is a typo. An unknown environment variable may
//! belong to another program, so it only causes a warning.

mod address;
pub mod former_key;
mod guests;
mod layers;
mod links;
mod value_error;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

pub use address::{Listen, WebListen};
use figment::Figment;
use figment::value::Value;
use ipnet::IpNet;
use layers::DEFAULTS;
use links::RawLink;
use peerage_api::SOCKET_PATH_BYTES_MAX;
use peerage_cluster::roster::NodeName;
use peerage_inventory::Engine;
use peerage_swim::overlay::{ACTIVE_VIEW_MAX, ACTIVE_VIEW_MIN};
use peerage_types::links::Link;
use peerage_types::redact::redact;
use serde::Deserialize;
use tower_http::csrf::CsrfLayer;
pub use value_error::ValueError;

/// The UDP port of the mesh.
const PORT: u16 = 4747;

/// The value that disables one engine or all engines.
const OFF: &str = "off";

/// The default configuration file, which need not exist.
pub const FILE: &str = "/etc/peerage/peerage.toml";

/// The environment variable that names the configuration file.
const FILE_VARIABLE: &str = "PEERAGE_CONFIG";

/// The default path of the API socket.
pub const SOCKET: &str = "/run/peerage/peerage.sock";

/// The default data directory.
const DATA_DIR: &str = "/var/lib/peerage";

/// The default socket of the privileged helper. Only root can write to its directory, so it cannot
/// be redirected.
const HELPER_SOCKET: &str = "/run/peerage-hands.sock";

/// The directory in which the packages install xterm.js and noVNC.
pub const WEB_LIBRARIES: &str = "/usr/share/peerage/console";

/// All keys, in the order in which they are shown.
const KEYS: [&str; 27] = [
    "data_dir",
    "socket",
    "listen",
    "advertise",
    "link",
    "connections",
    "name",
    "join",
    "join_file",
    "replace",
    "log",
    "group",
    "web",
    "web_certificate",
    "web_key",
    "web_trusted_origins",
    "web_trusted_proxies",
    "web_metrics_open",
    "web_libraries",
    "history",
    "task_log_days",
    "task_log_mb",
    "mirror",
    "mirror_secrets",
    "credentials",
    "helper",
    "guests",
];

/// The boolean keys.
pub const FLAGS: [&str; 3] = ["replace", "web_metrics_open", "mirror_secrets"];

/// Maximum number of unknown environment variables named in a warning.
const UNKNOWN_VARIABLES_LISTED_MAX: usize = 8;

/// The largest values of `task_log_days` and `task_log_mb`.
const TASK_LOG_DAYS_MAX: u64 = 3650;
const TASK_LOG_MB_MAX: u64 = 1000;

const BYTES_PER_MB: u64 = 1_000_000;

/// The placeholder for Join Information when the configuration is displayed.
const HIDDEN: &str = "(given, not shown)";

/// The agent's validated configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The directory for the node's key and data.
    pub data_dir: PathBuf,
    /// The API socket, which the CLI connects to.
    pub socket: PathBuf,
    /// The UDP listen address for other nodes.
    pub listen: Listen,
    /// The advertised addresses, most preferred first, with the layer that sets them; `None` if the
    /// agent detects them.
    pub links: Option<(Vec<Link>, String)>,
    /// The node's name; `None` keeps its current name, or uses [`host_name`].
    pub name: Option<NodeName>,
    /// The Join Information to use if the node is standalone.
    pub join: Option<JoinSource>,
    /// Whether joining takes over the name of an offline member.
    pub replace: bool,
    /// The `tracing-subscriber` log filter, such as `info` or `peerage=debug`.
    pub log: String,
    /// The Unix group whose members get the permissions granted to `local:group`.
    pub group: String,
    /// The HTTPS settings of the web UI and API.
    pub web: WebConfig,
    /// The file mirror of the settings; `None` if it is disabled.
    pub mirror: Option<MirrorConfig>,
    /// The socket from which systemd loads credentials for units; `None` if it is disabled.
    pub credentials: Option<PathBuf>,
    /// The socket of the privileged helper.
    pub helper: PathBuf,
    /// Maximum number of members that this node keeps connections to.
    pub connections: usize,
    /// The socket or directory of each guest engine; `None` disables the engine. Unlisted engines
    /// are detected automatically.
    pub guests: BTreeMap<Engine, Option<PathBuf>>,
    /// Each key with its value and layer, for display.
    entries: Vec<ConfigEntry>,
    /// Environment variables with our prefix that match no key.
    unknown_variables: Vec<String>,
    trusted_proxy_networks: Vec<IpNet>,
    web_libraries: PathBuf,
    saves_history: bool,
    sources: Sources,
    task_log_limits: (u64, u64),
}

/// The HTTPS settings of the web UI and API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebConfig {
    /// The TCP address.
    pub listen: WebListen,
    /// The certificate and key files; `None` if the node generates its own.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// Additional origins from which browser requests are accepted, for a reverse proxy that
    /// changes the host name.
    pub trusted_origins: Vec<String>,
    /// The proxies that are trusted to report the client's address.
    pub trusted_proxies: Vec<IpAddr>,
    /// Whether the metrics can be read without authentication.
    pub metrics_open: bool,
}

/// The configuration of the mirror, which exposes the settings as files to local programs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorConfig {
    /// The mirror directory, which must hold nothing else.
    pub folder: PathBuf,
    /// Whether to include secrets, readable by root.
    pub secrets: bool,
}

/// What a configuration was loaded from. It can hold secrets, and is neither shown nor compared.
#[derive(Clone, Default)]
struct Sources(Flags, Environment);

impl std::fmt::Debug for Sources {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("..")
    }
}

impl PartialEq for Sources {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Sources {}

/// The source of the Join Information.
#[derive(Clone, PartialEq, Eq)]
pub enum JoinSource {
    /// The Join Information itself.
    Token(String),
    /// The path of a file that contains the Join Information.
    File(PathBuf),
}

/// Omits the token, which is a secret.
impl std::fmt::Debug for JoinSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Token(_) => f.write_str("Token(..)"),
            Self::File(path) => write!(f, "File({path:?})"),
        }
    }
}

/// The command-line flags of `peerage agent`.
#[derive(Debug, Clone, Default)]
pub struct Flags {
    /// The configuration file, which must exist if given.
    pub config: Option<PathBuf>,
    /// `--data-dir`; see [`Config::data_dir`].
    pub data_dir: Option<PathBuf>,
    /// `--socket`; see [`Config::socket`].
    pub socket: Option<PathBuf>,
    /// `--listen`; see [`Config::listen`].
    pub listen: Option<String>,
    /// `--advertise`: the addresses to advertise, most preferred first; see [`Config::links`].
    pub advertise: Vec<String>,
    /// `--name`; see [`Config::name`].
    pub name: Option<String>,
    /// `--join`: the Join Information; see [`Config::join`].
    pub join: Option<String>,
    /// `--join-file`: a file with the Join Information; see [`Config::join`].
    pub join_file: Option<PathBuf>,
    /// `--replace`; see [`Config::replace`]. False means that the flag was not given.
    pub replace: bool,
    /// `--web`; see [`WebConfig::listen`].
    pub web: Option<String>,
}

/// A configuration value, for display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigEntry {
    /// The configuration key.
    pub key: &'static str,
    /// The value as strings, one per list item. Secrets are hidden.
    pub value: Vec<String>,
    /// The source of the value: the default, the file, an environment variable or a flag.
    pub source: String,
}

/// An error from loading the configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read {}: {source}", .file.display())]
    Unreadable {
        /// The file.
        file: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is not TOML.
    #[error("{source_name} is not valid TOML: {message}")]
    Malformed {
        /// The file.
        source_name: String,
        /// What is wrong, and in which line.
        message: String,
    },
    /// The key is unknown.
    #[error("unknown key {:?} in {source_name}; valid keys: {}", redact(key), KEYS.join(", "))]
    UnknownKey {
        /// The unknown key.
        key: String,
        /// The file.
        source_name: String,
    },
    /// The value is invalid for its key.
    #[error("invalid {key} in {source_name}: {}", redact(message))]
    Invalid {
        /// The key.
        key: String,
        /// The file, environment variable or flag that sets the value.
        source_name: String,
        /// What is wrong, and what is expected.
        message: String,
    },
    /// The configuration file sets both `advertise` and `[[link]]`.
    #[error(
        "{0} sets both advertise and [[link]]: remove one of them; [[link]] has priorities, while \
         advertise is tried in order"
    )]
    TwoLinkLists(String),
    /// Links with priorities can be set only in the file.
    #[error(
        "{source_name} cannot set link priorities: use {advertise}, with the preferred \
         address first"
    )]
    OnlyInFile {
        /// The environment variable.
        source_name: String,
        /// The variable to use instead.
        advertise: String,
    },
    /// Both `join` and `join_file` are set.
    #[error("both join (from {join}) and join_file (from {join_file}) are set: remove one")]
    TwoJoins {
        /// The file, environment variable or flag that sets `join`.
        join: String,
        /// The file, environment variable or flag that sets `join_file`.
        join_file: String,
    },
}

impl ConfigError {
    /// Returns whether the error persists until the configuration is changed. A disk read error may
    /// be transient.
    pub fn is_final(&self) -> bool {
        use io::ErrorKind::{InvalidData, IsADirectory, NotADirectory, NotFound, PermissionDenied};
        match self {
            Self::Unreadable { source, .. } => matches!(
                source.kind(),
                InvalidData | IsADirectory | NotADirectory | NotFound | PermissionDenied
            ),
            _ => true,
        }
    }
}

/// The environment variables from `std::env::vars_os` that are valid UTF-8.
pub type Environment = BTreeMap<String, String>;

impl Config {
    /// Merges and validates the layers.
    pub fn load(flags: &Flags, environment: &Environment) -> Result<Self, ConfigError> {
        let mut figment = Figment::from(layers::defaults_layer());
        let named =
            flags.config.clone().or_else(|| config_file_from_env(environment).map(Into::into));
        for layer in layers::config_file_layer(named.as_deref())?
            .into_iter()
            .chain(layers::environment_layers(environment)?)
            .chain(layers::flag_layers(flags))
        {
            figment = figment.merge(layer);
        }
        Ok(Self {
            unknown_variables: layers::unknown_variables(environment),
            sources: Sources(flags.clone(), environment.clone()),
            ..Self::parse(&figment)?
        })
    }

    fn parse(figment: &Figment) -> Result<Self, ConfigError> {
        let raw: UnvalidatedConfig = figment.extract().map_err(to_config_error)?;
        let listen = match source_name_of_key(figment, "listen").as_str() {
            DEFAULTS => Listen::Default,
            _ => raw.listen.parse().map_err(|error| invalid(figment, "listen", error))?,
        };
        let links = links::parse_configured_links(figment, &raw.advertise, raw.link.clone())?;
        let join = match (raw.join.clone(), raw.join_file.clone()) {
            (Some(_), Some(_)) => {
                return Err(ConfigError::TwoJoins {
                    join: source_name_of_key(figment, "join"),
                    join_file: source_name_of_key(figment, "join_file"),
                });
            }
            (Some(token), None) => Some(JoinSource::Token(token)),
            (None, file) => file.map(JoinSource::File),
        };
        let name = raw
            .name
            .as_ref()
            .map(|name| name.parse().map_err(|error| invalid(figment, "name", error)));

        raw.check_data_dir_and_socket(figment)?;
        let (web, proxies) = raw.parse_web(figment)?;

        raw.check_absolute_paths(figment)?;

        let secrets = raw.mirror_secrets;
        Ok(Self {
            data_dir: raw.data_dir,
            socket: raw.socket,
            listen,
            links,
            name: name.transpose()?,
            join,
            replace: raw.replace,
            log: raw.log,
            group: raw.group,
            web,
            mirror: raw.mirror.map(|folder| MirrorConfig { folder, secrets }),
            credentials: raw.credentials,
            helper: raw.helper,
            connections: parse_connections(&raw.connections)
                .map_err(|error| invalid(figment, "connections", error))?,
            guests: guests::parse_engine_sockets(raw.guests)
                .map_err(|error| invalid(figment, "guests", error))?,
            entries: KEYS.map(|key| display_entry(figment, key)).into(),
            unknown_variables: Vec::new(),
            trusted_proxy_networks: proxies,
            task_log_limits: (
                parse_limit(&raw.task_log_days, TASK_LOG_DAYS_MAX)
                    .map_err(|error| invalid(figment, "task_log_days", error))?,
                parse_limit(&raw.task_log_mb, TASK_LOG_MB_MAX)
                    .map_err(|error| invalid(figment, "task_log_mb", error))?
                    * BYTES_PER_MB,
            ),
            web_libraries: raw.web_libraries,
            saves_history: raw.history == Switch::On,
            sources: Sources::default(),
        })
    }

    /// Returns the log message for a reload from `self` to `new`. Only the log level applies
    /// immediately; other changes need a restart.
    pub fn reload_message(&self, new: &Self) -> String {
        let later = self.keys_needing_restart(new);
        let level = if self.log == new.log {
            format!("the log level is still {:?}", new.log)
        } else {
            format!("the log level is now {:?}", new.log)
        };
        if later.is_empty() {
            return format!("{level}; nothing else has changed");
        }
        format!("{level}; the changes to {} take effect when the agent restarts", later.join(", "))
    }

    /// Loads the configuration again, and returns the keys whose changes wait for a restart. May block.
    ///
    /// # Errors
    /// It is no longer valid.
    pub fn pending_keys(&self) -> Result<Vec<&'static str>, ConfigError> {
        let Sources(flags, environment) = &self.sources;
        Ok(self.keys_needing_restart(&Self::load(flags, environment)?))
    }

    fn keys_needing_restart(&self, new: &Self) -> Vec<&'static str> {
        KEYS.into_iter().filter(|key| *key != "log" && self.differs_in(key, new)).collect()
    }

    fn differs_in(&self, key: &str, new: &Self) -> bool {
        match (key, &self.join, &new.join) {
            // The display entries hide the join token, so the tokens themselves are compared.
            ("join", Some(JoinSource::Token(old)), Some(JoinSource::Token(new))) if old != new => {
                true
            }
            _ => self.displayed_value(key) != new.displayed_value(key),
        }
    }

    fn displayed_value(&self, key: &str) -> Option<&[String]> {
        Some(&self.entries.iter().find(|entry| entry.key == key)?.value)
    }

    /// Returns a warning about environment variables with our prefix that match no key, if there
    /// are any.
    pub fn warning(&self) -> Option<String> {
        let (named, more) = self
            .unknown_variables
            .split_at(self.unknown_variables.len().min(UNKNOWN_VARIABLES_LISTED_MAX));
        let first = named.first()?;
        let names = named.join(", ");
        let more =
            if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
        Some(format!(
            "unknown configuration keys were ignored: {names}{more}; if {first} is meant for this \
             agent, check its spelling with `peerage config show`"
        ))
    }

    /// Returns the directory of xterm.js and noVNC.
    pub fn web_libraries(&self) -> &Path {
        &self.web_libraries
    }

    /// Returns whether the history of resource usage is saved in the data directory.
    pub fn saves_history(&self) -> bool {
        self.saves_history
    }

    /// Returns how many days and how many bytes of the task log are kept.
    pub fn task_log_limits(&self) -> (u64, u64) {
        self.task_log_limits
    }

    /// Returns all trusted proxies: [`WebConfig::trusted_proxies`], and whole networks.
    pub fn trusted_proxy_networks(&self) -> &[IpNet] {
        &self.trusted_proxy_networks
    }

    /// Returns each key with its value and source, in a fixed order.
    pub fn entries(&self) -> &[ConfigEntry] {
        &self.entries
    }
}

/// Returns the current host name up to its first dot. The result is not necessarily a valid node
/// name.
pub fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    short_host_name(&name).to_owned()
}

/// Returns the first label of a host name: `web1` for `web1.example.org`. An IP address is returned
/// unchanged.
fn short_host_name(name: &str) -> &str {
    let is_address = name.parse::<IpAddr>().is_ok();
    if is_address { name } else { name.split('.').next().unwrap_or_default() }
}

/// Returns the socket that a client connects to: from the flag, the environment, the configuration
/// file, or else [`SOCKET`]. An unreadable file is skipped, because administrators can restrict it
/// to protect the join token in it.
pub fn client_socket(flag: Option<PathBuf>, environment: &Environment) -> PathBuf {
    flag.or_else(|| configured_path("socket", environment)).unwrap_or_else(|| PathBuf::from(SOCKET))
}

/// Returns the local agent's data directory, as far as a client can know it.
pub fn client_data_dir(environment: &Environment) -> PathBuf {
    configured_path("data_dir", environment).unwrap_or_else(|| PathBuf::from(DATA_DIR))
}

/// Returns a path from the environment, or else from the configuration file if that is readable.
fn configured_path(key: &str, environment: &Environment) -> Option<PathBuf> {
    let variable = environment.get(&format!("PEERAGE_{}", key.to_ascii_uppercase()));
    if let Some(path) = variable.filter(|path| !path.is_empty()) {
        return Some(PathBuf::from(path));
    }
    let named = config_file_from_env(environment).map_or(FILE, String::as_str);
    let layer = layers::read_toml_layer(Path::new(named)).ok()?;
    layer.values.get(key)?.as_str().map(PathBuf::from)
}

/// Returns the configuration file named by the environment. An empty variable counts as unset.
fn config_file_from_env(environment: &Environment) -> Option<&String> {
    environment.get(FILE_VARIABLE).filter(|path| !path.is_empty())
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Switch {
    On,
    Off,
}

/// The merged values, before validation.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct UnvalidatedConfig {
    data_dir: PathBuf,
    socket: PathBuf,
    listen: String,
    advertise: Vec<String>,
    #[serde(default)]
    link: Vec<RawLink>,
    name: Option<String>,
    join: Option<String>,
    join_file: Option<PathBuf>,
    replace: bool,
    log: String,
    group: String,
    web: String,
    web_certificate: Option<PathBuf>,
    web_key: Option<PathBuf>,
    #[serde(default)]
    web_trusted_origins: Vec<String>,
    #[serde(default)]
    web_trusted_proxies: Vec<String>,
    web_metrics_open: bool,
    web_libraries: PathBuf,
    mirror: Option<PathBuf>,
    mirror_secrets: bool,
    history: Switch,
    task_log_days: Value,
    task_log_mb: Value,
    credentials: Option<PathBuf>,
    helper: PathBuf,
    guests: Option<Value>,
    connections: Value,
}

impl UnvalidatedConfig {
    fn check_data_dir_and_socket(&self, figment: &Figment) -> Result<(), ConfigError> {
        for (key, path) in [("data_dir", &self.data_dir), ("socket", &self.socket)] {
            if path.as_os_str().is_empty() {
                return Err(invalid(figment, key, "it is empty"));
            }
        }
        let length = self.socket.as_os_str().len();
        if length > SOCKET_PATH_BYTES_MAX {
            let message = format!(
                "the socket path is {length} bytes long, but Linux allows at most \
                 {SOCKET_PATH_BYTES_MAX}: use a shorter one, for the agent and the CLI (--socket \
                 or PEERAGE_SOCKET)"
            );
            return Err(invalid(figment, "socket", message));
        }
        Ok(())
    }

    /// Returns the settings of the web UI, and all networks of trusted proxies.
    fn parse_web(&self, figment: &Figment) -> Result<(WebConfig, Vec<IpNet>), ConfigError> {
        let proxies = self.web_trusted_proxies.iter().map(|text| parse_proxy(text.trim()));
        let proxies: Result<Vec<IpNet>, _> = proxies.collect();
        let proxies = proxies.map_err(|error| invalid(figment, "web_trusted_proxies", error))?;
        let single_proxies = proxies.iter().filter(|net| net.prefix_len() == net.max_prefix_len());
        let web = WebConfig {
            listen: self.web.parse().map_err(|error| invalid(figment, "web", error))?,
            certificate: match (self.web_certificate.clone(), self.web_key.clone()) {
                (None, None) => None,
                (Some(certificate), Some(key)) => Some((certificate, key)),
                (Some(_), None) => {
                    return Err(invalid(figment, "web_certificate", "web_key must be set too"));
                }
                (None, Some(_)) => {
                    return Err(invalid(figment, "web_key", "web_certificate must be set too"));
                }
            },
            trusted_origins: self.web_trusted_origins.clone(),
            trusted_proxies: single_proxies.map(IpNet::addr).collect(),
            metrics_open: self.web_metrics_open,
        };
        if let Some(origin) = web.trusted_origins.iter().find(|origin| !is_web_origin(origin)) {
            let message =
                format!("{origin:?} is not a valid origin, such as https://dc.example.org");
            return Err(invalid(figment, "web_trusted_origins", message));
        }
        Ok((web, proxies))
    }

    fn check_absolute_paths(&self, figment: &Figment) -> Result<(), ConfigError> {
        let paths = [
            ("mirror", self.mirror.as_ref()),
            ("credentials", self.credentials.as_ref()),
            ("web_libraries", Some(&self.web_libraries)),
        ];
        for (key, dir) in paths {
            if let Some(dir) = dir.filter(|dir| !dir.is_absolute()) {
                return Err(invalid(figment, key, format!("{dir:?} is not an absolute path")));
            }
        }
        Ok(())
    }
}

/// Parses the connection limit, which is a string if it comes from the environment.
fn parse_connections(value: &Value) -> Result<usize, ValueError> {
    let number = value.as_str().map_or(value.deserialize().ok(), |text| text.parse().ok());
    number
        .filter(|number| (ACTIVE_VIEW_MIN..=ACTIVE_VIEW_MAX).contains(number))
        .ok_or(ValueError::Connections)
}

/// Parses a number from 1 to `max`, which is a string if it comes from the environment.
fn parse_limit(value: &Value, max: u64) -> Result<u64, ValueError> {
    let number = value.as_str().map_or(value.deserialize().ok(), |text| text.parse().ok());
    number.filter(|number| (1..=max).contains(number)).ok_or(ValueError::Limit { max })
}

/// Parses a network, or a single address.
fn parse_proxy(text: &str) -> Result<IpNet, ValueError> {
    if let Ok(network) = text.parse() {
        return Ok(network);
    }
    match text.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => Ok(ip.to_canonical().into()),
        Err(_) => Err(ValueError::Proxy { text: text.to_owned() }),
    }
}

/// Returns the error for an invalid value of `key`, naming the layer that set it.
fn invalid(figment: &Figment, key: &str, cause: impl ToString) -> ConfigError {
    ConfigError::Invalid {
        key: key.to_owned(),
        source_name: source_name_of_key(figment, key),
        message: cause.to_string(),
    }
}

/// Returns whether `text` is a web origin: a scheme, a host and an optional port.
fn is_web_origin(text: &str) -> bool {
    !text.contains('*') && CsrfLayer::new().add_trusted_origin(text).is_ok()
}

fn source_name_of_key(figment: &Figment, key: &str) -> String {
    figment.find_metadata(key).map_or("nobody".to_owned(), |metadata| metadata.name.to_string())
}

fn display_entry(figment: &Figment, key: &'static str) -> ConfigEntry {
    let value = match figment.find_value(key) {
        Ok(_) if key == "join" => vec![HIDDEN.to_owned()],
        Ok(Value::Array(_, items)) if key == "link" => items
            .iter()
            .filter_map(|item| item.deserialize::<RawLink>().ok()?.into_display_string())
            .collect(),
        Ok(Value::Array(_, items)) => {
            items.iter().filter_map(|item| item.as_str().map(str::to_owned)).collect()
        }
        Ok(Value::Dict(_, table)) => table
            .iter()
            .filter_map(|(key, value)| Some(format!("{key}={}", value.as_str()?)))
            .collect(),
        Ok(Value::Bool(_, flag)) => vec![flag.to_string()],
        Ok(value @ Value::Num(..)) => {
            value.deserialize::<i64>().iter().map(i64::to_string).collect()
        }
        Ok(value) => value.as_str().map(str::to_owned).into_iter().collect(),
        Err(_) if key == "name" => {
            let source = "the host name, unless the node already has a name".to_owned();
            return ConfigEntry { key, value: vec![host_name()], source };
        }
        Err(_) => return ConfigEntry { key, value: vec![], source: DEFAULTS.to_owned() },
    };
    ConfigEntry { key, value, source: source_name_of_key(figment, key) }
}

fn to_config_error(error: figment::Error) -> ConfigError {
    let origin = error.origins().first();
    ConfigError::Invalid {
        key: error.path.join("."),
        source_name: origin.map_or("nobody", |origin| &origin.metadata.name).to_owned(),
        message: error.kind.to_string(),
    }
}

#[cfg(test)]
mod tests;
