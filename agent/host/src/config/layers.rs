//! The layers of the configuration, each with the name of its source.

use std::path::Path;
use std::{fs, io};

use figment::value::{Dict, Map, Value};
use figment::{Metadata, Profile, Provider};
use peerage_types::text;

use super::{
    ConfigError, Environment, FILE, FILE_VARIABLE, Flags, HELPER_SOCKET, KEYS, Listen, SOCKET,
    WebListen, former_key,
};

/// Prefix of our environment variables.
const ENVIRONMENT_PREFIX: &str = "PEERAGE_";

/// Source name of the defaults layer.
pub(super) const DEFAULTS: &str = "default";

/// A set of configuration values and the name of their source.
#[derive(Debug)]
pub(super) struct Layer {
    source: String,
    pub(super) values: Dict,
}

impl Provider for Layer {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.source.clone())
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        Ok(Map::from([(Profile::Default, self.values.clone())]))
    }
}

pub(super) fn defaults_layer() -> Layer {
    let texts = [
        ("data_dir", super::DATA_DIR),
        ("socket", SOCKET),
        ("listen", Listen::DEFAULT),
        ("log", "info"),
        ("group", "peerage"),
        ("web", WebListen::DEFAULT),
        ("helper", HELPER_SOCKET),
        ("connections", "48"),
        ("web_libraries", super::WEB_LIBRARIES),
        ("history", "on"),
        ("task_log_days", "90"),
        ("task_log_mb", "64"),
    ];
    let mut values: Dict =
        texts.into_iter().map(|(key, text)| (key.to_owned(), Value::from(text))).collect();
    values.insert("advertise".to_owned(), Value::from(Vec::<String>::new()));
    for flag in super::FLAGS {
        values.insert(flag.to_owned(), Value::from(false));
    }
    Layer { source: DEFAULTS.to_owned(), values }
}

/// Loads the configuration file. An explicitly named file must exist; the default file is optional.
pub(super) fn config_file_layer(
    explicit_path: Option<&Path>,
) -> Result<Option<Layer>, ConfigError> {
    match (read_toml_layer(explicit_path.unwrap_or(Path::new(FILE))), explicit_path) {
        (Err(ConfigError::Unreadable { source, .. }), None)
            if source.kind() == io::ErrorKind::NotFound =>
        {
            Ok(None)
        }
        (layer, _) => layer.map(Some),
    }
}

pub(super) fn read_toml_layer(path: &Path) -> Result<Layer, ConfigError> {
    let source = path.display().to_string();
    let text = fs::read(path).and_then(|bytes| Ok(text::decode_text(&bytes)?));
    let text = text.map_err(|source| ConfigError::Unreadable { file: path.to_owned(), source })?;
    let mut values: Dict = toml::from_str(&text).map_err(|error| ConfigError::Malformed {
        source_name: source.clone(),
        message: describe_syntax_error(&error, &text),
    })?;
    former_key::convert_values(&mut values);
    let unknown_key = values.keys().find(|key| !KEYS.contains(&key.as_str())).cloned();
    match unknown_key {
        Some(key) => Err(ConfigError::UnknownKey { key, source_name: source }),
        None => Ok(Layer { source, values }),
    }
}

/// Returns the key that a variable sets, given its name without the prefix.
fn key_for_variable(name: &str) -> String {
    name.to_ascii_lowercase()
}

/// Returns the variables that have our prefix but match no key. They may be misspelt, or set by an
/// orchestrator for a service called peerage (`PEERAGE_PORT_4747_UDP`).
pub(super) fn unknown_variables(environment: &Environment) -> Vec<String> {
    environment.keys().filter(|variable| is_unknown_variable(variable)).cloned().collect()
}

fn is_unknown_variable(variable: &str) -> bool {
    let key = variable.strip_prefix(ENVIRONMENT_PREFIX).map(key_for_variable);
    variable != FILE_VARIABLE && key.is_some_and(|key| !KEYS.contains(&key.as_str()))
}

/// Returns one layer per variable, so that an error can name the variable. Skips empty and unknown
/// variables.
pub(super) fn environment_layers(environment: &Environment) -> Result<Vec<Layer>, ConfigError> {
    let mut layers = Vec::new();
    for (variable, text) in environment {
        let Some(key) = variable.strip_prefix(ENVIRONMENT_PREFIX) else { continue };
        if variable == FILE_VARIABLE || text.is_empty() {
            continue;
        }
        let source = format!("the environment variable {variable}");
        let key = key_for_variable(key);
        if !KEYS.contains(&key.as_str()) {
            continue;
        }
        if key == "link" {
            let advertise = format!("{ENVIRONMENT_PREFIX}ADVERTISE");
            return Err(ConfigError::OnlyInFile { source_name: source, advertise });
        }
        let value = match key.as_str() {
            "advertise" | "web_trusted_origins" | "web_trusted_proxies" => {
                Value::from(text.split([',', ' ']).filter(|a| !a.is_empty()).collect::<Vec<_>>())
            }
            flag if super::FLAGS.contains(&flag) => match text.trim().to_ascii_lowercase().as_str()
            {
                "1" | "true" | "yes" | "on" => Value::from(true),
                "0" | "false" | "no" | "off" => Value::from(false),
                // Any other string is passed on, so that deserialization reports it as an invalid
                // boolean.
                other => Value::from(other),
            },
            _ => Value::from(text.as_str()),
        };
        layers.push(Layer { source, values: Dict::from([(key, value)]) });
    }
    Ok(layers)
}

/// Returns one layer per flag that was given.
pub(super) fn flag_layers(flags: &Flags) -> Vec<Layer> {
    let values = [
        ("data_dir", flags.data_dir.as_deref().map(path_value)),
        ("socket", flags.socket.as_deref().map(path_value)),
        ("listen", flags.listen.clone().map(Value::from)),
        ("name", flags.name.clone().map(Value::from)),
        ("join", flags.join.clone().map(Value::from)),
        ("join_file", flags.join_file.as_deref().map(path_value)),
        ("web", flags.web.clone().map(Value::from)),
        ("replace", flags.replace.then(|| Value::from(true))),
        ("advertise", (!flags.advertise.is_empty()).then(|| Value::from(flags.advertise.clone()))),
    ];

    let mut layers = Vec::new();
    for (key, value) in values {
        let Some(value) = value else { continue };
        layers.push(Layer {
            source: format!("the flag --{}", key.replace('_', "-")),
            values: Dict::from([(key.to_owned(), value)]),
        });
    }
    layers
}

fn path_value(path: &Path) -> Value {
    Value::from(path.to_string_lossy().into_owned())
}

/// Says where the error is without quoting the line, which can hold the Join Information.
fn describe_syntax_error(error: &toml::de::Error, text: &str) -> String {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    format!("line {}: {}", before.split('\n').count(), error.message())
}
