//! The `peerage config show` command, which prints the agent's configuration.

use std::path::PathBuf;

use clap::Subcommand;
use peerage_api::{ApiError, Exit};
use serde::Serialize;
use serde_json::Value;

use crate::Console;
use crate::output::table::Table;
use crate::output::text;

/// Show the agent's configuration.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Print each value and its source
    Show {
        /// The configuration file [default: /etc/peerage/peerage.toml, if it exists]
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
}

/// A value of the configuration, with its source.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Setting {
    /// The key in the configuration file.
    pub key: &'static str,
    /// The value; null if unset.
    pub value: Value,
    /// Where the value comes from.
    pub source: String,
}

/// Prints the configuration values with their sources, or the error from loading them. Returns the
/// exit code.
pub fn show(settings: Result<Vec<Setting>, ApiError>, console: &mut Console) -> Exit {
    let shown = settings.map_err(Into::into).and_then(|settings| {
        if console.wants_json() {
            return console.print_json(&settings);
        }
        let mut table = Table::new(&["KEY", "VALUE", "SOURCE"]);
        for Setting { key, value, source } in &settings {
            let value = match value {
                Value::Null => text::UNKNOWN.to_owned(),
                Value::Array(none) if none.is_empty() => text::UNKNOWN.to_owned(),
                value => text::format_unquoted(value),
            };
            table.add_row([*key, &value, source]);
        }
        console.print_table(&table)
    });
    console.report_outcome(shown)
}
