//! The certificate commands: `peerage acme`, `peerage cert` and `peerage ca`.

mod account;
pub(super) mod ca;
pub(super) mod cert;
mod import;
mod plugin;
mod progress;
mod show;
mod spec_args;

use clap::Subcommand;
use peerage_api::{ApiError, ErrorCode};

use super::{CliResult, Client, Console};
use crate::output::confirm::declined_error;
use crate::output::table::Table;

/// Manage ACME accounts and plugins.
#[derive(Debug, Subcommand)]
pub enum AcmeCommand {
    /// Manage ACME accounts, which all nodes share
    #[command(subcommand)]
    Account(account::AccountCommand),
    /// Manage the challenge plugins that prove control of a domain
    #[command(subcommand)]
    Plugin(plugin::PluginCommand),
}

pub(super) async fn run_acme_command(
    command: AcmeCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        AcmeCommand::Account(command) => {
            account::run_account_command(command, client, console).await
        }
        AcmeCommand::Plugin(command) => plugin::run_plugin_command(command, client, console).await,
    }
}

/// Asks the user to confirm an irreversible action. Without a terminal, returns an error that
/// suggests `--yes`.
fn require_confirmation(consequence: &str, question: &str, console: &mut Console) -> CliResult {
    if !console.can_prompt() {
        let error =
            ApiError::new(ErrorCode::Refused, format!("nothing was changed: {consequence}"));
        return Err(error.hint("pass --yes to proceed").into());
    }
    let mut about = Table::default();
    about.add_row([consequence]);
    if console.confirm(&about, question)? { Ok(()) } else { Err(declined_error().into()) }
}
