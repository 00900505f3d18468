//! The `peerage acme account` commands, which manage ACME accounts.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use peerage_api::ErrorCode;
use peerage_api::certs::{
    AcmeAccount, AddAccount, DeactivateAccount, GetAccount, ListAccounts, RemoveAccount,
    RolloverAccount, UpdateAccount,
};

use super::require_confirmation;
use super::show::{format_time, state_name};
use crate::client::source::read_text_file;
use crate::completion::{account_completer, acme_directory_completer};
use crate::output::confirm::Confirmation;
use crate::output::table::Table;
use crate::output::text::or_unknown;
use crate::{CliError, CliResult, Client, Console};

/// Maximum size of a root certificate or key file, in bytes.
const FILE_BYTES_MAX: u64 = 256 * 1024;

const CONTACTING_CA: &str = "contacting the CA";

#[derive(Debug, Subcommand)]
pub enum AccountCommand {
    /// Register an account, once for all nodes
    Add(AddArgs),
    /// List the accounts
    List,
    /// Show an account, including who accepted the CA's terms of service
    Show(AccountNameArg),
    /// Change the contacts of an account
    #[command(name = "set")]
    Update {
        #[command(flatten)]
        account: AccountNameArg,
        /// An email address at which the CA can contact you; may be repeated. Let's Encrypt sends no
        /// expiry warnings
        #[arg(long, value_name = "MAIL", required = true)]
        contact: Vec<String>,
    },
    /// Replace the key of an account
    Rollover(AccountNameArg),
    /// Close an account at its CA permanently
    Deactivate {
        #[command(flatten)]
        account: AccountNameArg,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Remove an account that no certificate uses; the CA is not notified
    Remove {
        #[command(flatten)]
        account: AccountNameArg,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(Debug, Args)]
pub struct AccountNameArg {
    /// The name of the ACME account
    #[arg(add = account_completer())]
    name: String,
}

#[derive(Debug, Args)]
pub struct AddArgs {
    /// The account's name
    name: String,
    /// The CA: letsencrypt, letsencrypt-staging, zerossl, google, or the URL of a directory
    /// [default: letsencrypt]
    #[arg(long, value_name = "NAME|URL", add = acme_directory_completer())]
    directory: Option<String>,
    /// An email address at which the CA can contact you; may be repeated
    #[arg(long, value_name = "MAIL")]
    contact: Vec<String>,
    /// Agree to the CA's terms of service; without this option, the command shows their URL and
    /// asks
    #[arg(long)]
    agree_tos: bool,
    /// The key id for external account binding (EAB), if the CA requires one
    #[arg(long, value_name = "ID", requires = "eab_hmac_key")]
    eab_kid: Option<String>,
    /// The key for external account binding (EAB): - reads it from stdin, @FILE from a file
    #[arg(long, value_name = "-|@FILE", requires = "eab_kid")]
    eab_hmac_key: Option<String>,
    /// Root certificates for verifying the CA's server, in PEM [default: those of the host]
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

pub(super) async fn run_account_command(
    command: AccountCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        AccountCommand::Add(args) => add_account(args, client, console).await,
        AccountCommand::List => print_accounts(&client.call(&ListAccounts {}).await?, console),
        AccountCommand::Show(AccountNameArg { name }) => {
            print_account(&client.call(&GetAccount { name }).await?, console)
        }
        AccountCommand::Update { account: AccountNameArg { name }, contact } => {
            let request = UpdateAccount { name, contact };
            let account = console.with_progress(CONTACTING_CA, client.call(&request)).await?;
            let message = format!("the account's contact is now {}", account.contact.join(", "));
            console.print_result(&account, message)
        }
        AccountCommand::Rollover(AccountNameArg { name }) => {
            let request = RolloverAccount { name };
            let account = console.with_progress(CONTACTING_CA, client.call(&request)).await?;
            let message = format!("the account {} has a new key", account.name);
            console.print_result(&account, message)
        }
        AccountCommand::Deactivate { account: AccountNameArg { name }, yes } => {
            if !yes {
                let consequence =
                    format!("this closes {name} permanently, and its certificates are not renewed");
                require_confirmation(&consequence, "Deactivate it?", console)?;
            }
            let request = DeactivateAccount { name };
            let account = console.with_progress(CONTACTING_CA, client.call(&request)).await?;
            let message = format!("the account {} is deactivated", account.name);
            console.print_result(&account, message)
        }
        AccountCommand::Remove { account: AccountNameArg { name }, confirmation } => {
            confirmation
                .ask(&format!("Remove the account {name} and its key permanently?"), console)?;
            let dropped = client.call(&RemoveAccount { name }).await?;
            console.print_result(&dropped, format!("the account {} is removed", dropped.name))
        }
    }
}

async fn add_account(args: AddArgs, client: &Client, console: &mut Console) -> CliResult {
    let mut request = AddAccount {
        name: args.name,
        directory: args.directory,
        contact: args.contact,
        agree: args.agree_tos,
        eab_kid: args.eab_kid,
        eab_hmac_key: args
            .eab_hmac_key
            .map(|argument| read_eab_key(argument, console))
            .transpose()?,
        ca: args.ca_file.map(|file| read_text_file(&file, FILE_BYTES_MAX, console)).transpose()?,
    };
    let account = match console.with_progress(CONTACTING_CA, client.call(&request)).await {
        // The CA has terms of service that the user has not agreed to.
        Err(error) if error.code == ErrorCode::NeedsForce => {
            if !console.can_prompt() {
                return Err(error.hint("read them, and agree with --agree-tos").into());
            }
            require_confirmation(&error.message, "Do you agree to these terms?", console)?;
            request.agree = true;
            console.with_progress(CONTACTING_CA, client.call(&request)).await?
        }
        answer => answer?,
    };
    let message = format!(
        "the account {} is registered at {}\nAll nodes share it, and with it its authorizations: \
         once one node has validated a name, any node can get a certificate for that name.",
        account.name, account.directory
    );
    console.print_result(&account, message)
}

/// Reads the external account binding key from stdin, a file or the argument itself.
fn read_eab_key(argument: String, console: &mut Console) -> Result<String, CliError> {
    let key = match argument.strip_prefix('@') {
        Some(file) => read_text_file(file.as_ref(), FILE_BYTES_MAX, console)?,
        None if argument == "-" => console.prompt_secret("EAB key")?.unwrap_or_default(),
        None => {
            console.warn("the key is now in your shell history: prefer - or @FILE");
            argument
        }
    };
    Ok(key.trim().to_owned())
}

fn print_accounts(accounts: &[AcmeAccount], console: &mut Console) -> CliResult {
    if console.wants_json() || accounts.is_empty() {
        return console
            .print_result(&accounts, "no accounts: `peerage acme account add NAME` registers one");
    }
    let mut table = Table::new(&["NAME", "STATE", "CERTS", "CONTACT", "DIRECTORY"]);
    for account in accounts {
        table.add_row([
            account.name.as_str(),
            &state_name(account.state),
            &account.certs.len().to_string(),
            or_unknown(Some(&account.contact.join(","))),
            &account.directory,
        ]);
    }
    console.print_table(&table)
}

fn print_account(account: &AcmeAccount, console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.print_json(account);
    }
    let agreed = account.agreed_by.as_ref().zip(account.agreed_ms);
    let agreed = agreed.map(|(who, at_ms)| format!("by {who}, {}", format_time(at_ms)));
    let mut table = Table::default();
    table.add_row(["Account", &account.name]);
    table.add_row(["State", &state_name(account.state)]);
    table.add_row(["Directory", &account.directory]);
    table.add_row(["URL", or_unknown(account.url.as_deref())]);
    table.add_row(["Thumbprint", or_unknown(account.thumbprint.as_deref())]);
    table.add_row(["Contact", or_unknown(Some(&account.contact.join(", ")))]);
    table.add_row(["Terms", or_unknown(account.terms.as_deref())]);
    table.add_row(["Agreed", or_unknown(agreed.as_deref())]);
    table.add_row(["EAB key id", or_unknown(account.eab_kid.as_deref())]);
    table.add_row(["Certificates", or_unknown(Some(&account.certs.join(", ")))]);
    console.print_table(&table)
}
