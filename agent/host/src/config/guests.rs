//! The `[guests]` table, which overrides the discovery of engine sockets.

use std::collections::BTreeMap;
use std::path::PathBuf;

use figment::value::Value;
use peerage_inventory::Engine;

use super::{OFF, ValueError};

/// Parses the socket path of each listed engine. `None` means that the engine is disabled.
pub(super) fn parse_engine_sockets(
    value: Option<Value>,
) -> Result<BTreeMap<Engine, Option<PathBuf>>, ValueError> {
    match value {
        None => Ok(BTreeMap::new()),
        Some(Value::Dict(_, table)) => table.into_iter().map(parse_entry).collect(),
        Some(value) if value.as_str() == Some(OFF) => {
            Ok(Engine::ALL.map(|engine| (engine, None)).into())
        }
        Some(_) => Err(ValueError::EngineTable),
    }
}

fn parse_entry((name, value): (String, Value)) -> Result<(Engine, Option<PathBuf>), ValueError> {
    let engine =
        name.parse::<Engine>().map_err(|error| ValueError::UnknownEngine(error.to_string()))?;
    match value.as_str() {
        Some(OFF) => Ok((engine, None)),
        _ if engine == Engine::Qemu => Err(ValueError::QemuSocket),
        Some(path) if path.starts_with('/') => Ok((engine, Some(path.into()))),
        _ => Err(ValueError::EngineSocket { name }),
    }
}
