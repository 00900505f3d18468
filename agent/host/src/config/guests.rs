//! The `[guests]` table, which overrides the discovery of engine sockets.

use std::collections::BTreeMap;
use std::path::PathBuf;

use figment::value::Value;
use peerage_inventory::Engine;

/// The value that disables one engine or all engines.
const OFF: &str = "off";

/// Parses the socket path of each listed engine. `None` means that the engine is disabled.
pub(super) fn parse_engine_sockets(
    value: Option<Value>,
) -> Result<BTreeMap<Engine, Option<PathBuf>>, String> {
    let parse_entry = |(name, value): (String, Value)| {
        let engine: Engine = name.parse()?;
        match value.as_str() {
            Some(OFF) => Ok((engine, None)),
            _ if engine == Engine::Qemu => {
                Err(format!("qemu has no socket to configure: the only valid value is \"{OFF}\""))
            }
            Some(path) if path.starts_with('/') => Ok((engine, Some(path.into()))),
            _ => Err(format!("{name} must be an absolute path, or \"{OFF}\"")),
        }
    };
    match value {
        None => Ok(BTreeMap::new()),
        Some(Value::Dict(_, table)) => table.into_iter().map(parse_entry).collect(),
        Some(value) if value.as_str() == Some(OFF) => {
            Ok(Engine::ALL.map(|engine| (engine, None)).into())
        }
        Some(_) => Err(format!("it must be a table of engines, or \"{OFF}\" to disable all")),
    }
}
