//! The `peerage acme plugin` commands, which manage ACME challenge plugins.

use std::collections::BTreeMap;

use clap::Subcommand;
use peerage_api::certs::{
    AcmePlugin, DnsProvider, ListPlugins, RemovePlugin, SetPlugin, TestPlugin,
    check_provider_fields, is_provider_variable,
};
use peerage_api::{ApiError, ErrorCode};
use serde_json::Value;

use super::show;
use crate::completion::{plugin_completer, section_assignment_completer, section_type_completer};
use crate::output::confirm::Confirmation;
use crate::output::details::{find_named, print_details};
use crate::output::table::Table;
use crate::output::text::or_unknown;
use crate::settings::{Assignment, read_assignments};
use crate::{CliResult, Client, Console};

const SECTION: &str = "acme/plugins";

#[derive(Debug, Subcommand)]
pub enum PluginCommand {
    /// Add a plugin, or change its fields
    #[command(alias = "set")]
    Add {
        /// The plugin's name
        #[arg(add = plugin_completer())]
        name: String,
        /// The plugin type. For http-01 challenges: standalone, webroot or proxy. For dns-01
        /// challenges: rfc2136, exec, dns, or one of the providers acme-dns, cloudflare, desec,
        /// digitalocean, duckdns, gandi, hetzner, ovh, porkbun, powerdns and route53, whose
        /// credentials are asked for
        #[arg(value_name = "TYPE", add = section_type_completer(SECTION))]
        kind: String,
        /// The plugin's fields, as listed by `peerage settings schema acme/plugins`; pass secrets
        /// as FIELD=- or FIELD=@FILE
        #[arg(value_name = "FIELD=VALUE", add = section_assignment_completer(SECTION))]
        fields: Vec<Assignment>,
        /// A field to remove; may be repeated
        #[arg(long, value_name = "FIELD")]
        unset: Vec<String>,
    },
    /// List the plugins
    List,
    /// Show a plugin, and the certificates that use it
    Show {
        /// The name of the plugin
        #[arg(add = plugin_completer())]
        name: String,
    },
    /// Test a plugin: publish a challenge and check it from several nodes, without contacting a CA
    Test {
        /// The name of the plugin
        #[arg(add = plugin_completer())]
        name: String,
        /// The DNS name or IP address to test with
        domain: String,
    },
    /// Remove a plugin that no certificate uses
    Remove {
        /// The name of the plugin
        #[arg(add = plugin_completer())]
        name: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

pub(super) async fn run_plugin_command(
    command: PluginCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        PluginCommand::Add { name, kind, fields, unset } => {
            let are_secret = false;
            let mut fields =
                read_assignments(&format!("{SECTION}/{name}"), fields, are_secret, client, console)
                    .await?;
            let provider = DnsProvider::from_name(&kind);
            fields.insert("type".to_owned(), kind.into());
            if let Some(provider) = provider {
                complete_credentials(provider, &name, &mut fields, client, console).await?;
            }
            let message = format!(
                "the plugin {name} is saved: test it with `peerage acme plugin test {name} DOMAIN`"
            );
            console.print_result(&client.call(&SetPlugin { name, fields, unset }).await?, message)
        }
        PluginCommand::List => print_plugins(&client.call(&ListPlugins {}).await?, console),
        PluginCommand::Test { name, domain } => {
            test_plugin(&TestPlugin { name, domain }, client, console).await
        }
        PluginCommand::Show { name } => {
            let plugins = client.call(&ListPlugins {}).await?;
            let plugin = find_named("acme plugin", &name, plugins, |plugin| (&plugin.name, ""))?;
            let rows = [
                ("Name", &*plugin.name),
                ("Challenge", &plugin.challenge),
                ("Certificates", &plugin.certs.join(" ")),
                ("Fields", &show::format_fields(&plugin.fields)),
            ];
            print_details(&plugin, &rows, console)
        }
        PluginCommand::Remove { name, confirmation } => {
            confirmation.ask(&format!("Remove the plugin {name} and its credentials?"), console)?;
            let dropped = client.call(&RemovePlugin { name }).await?;
            console.print_result(&dropped, format!("the plugin {} is removed", dropped.name))
        }
    }
}

/// Asks for the credentials of a new plugin if `fields` has none, and checks them.
async fn complete_credentials(
    provider: DnsProvider,
    name: &str,
    fields: &mut BTreeMap<String, Value>,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if !fields.keys().any(|field| field == "data" || is_provider_variable(field)) {
        // An existing plugin of this provider keeps its stored credentials.
        for plugin in client.call(&ListPlugins {}).await? {
            let api = plugin.fields.get("api").and_then(Value::as_str);
            if plugin.name == name && api.and_then(DnsProvider::from_name) == Some(provider) {
                return Ok(());
            }
        }

        // The first variable is the usual credential, even where there is an alternative to it.
        let variables = provider.variables().iter().enumerate();
        for (_, variable) in variables.filter(|(at, variable)| *at == 0 || variable.is_required) {
            let question = format!("{} ({})", variable.label, variable.name);
            let typed = console.prompt_secret(&question)?.filter(|value| !value.trim().is_empty());
            fields.extend(typed.map(|value| (variable.name.to_owned(), value.trim().into())));
        }
    }
    check_provider_fields(provider, fields.clone()).map_err(|error| {
        let hint = "give each variable as NAME=VALUE, NAME=- or NAME=@FILE, or all as data=@FILE";
        ApiError::new(ErrorCode::BadRequest, error.to_string()).hint(hint).into()
    })
}

fn print_plugins(plugins: &[AcmePlugin], console: &mut Console) -> CliResult {
    if console.wants_json() || plugins.is_empty() {
        return console
            .print_result(&plugins, "no plugins: `peerage acme plugin add NAME TYPE` adds one");
    }
    let mut table = Table::new(&["NAME", "CHALLENGE", "CERTS", "FIELDS"]);
    for AcmePlugin { name, challenge, fields, certs } in plugins {
        table.add_row([
            name.as_str(),
            or_unknown(Some(challenge)),
            &certs.len().to_string(),
            &show::format_fields(fields),
        ]);
    }
    console.print_table(&table)
}

async fn test_plugin(request: &TestPlugin, client: &Client, console: &mut Console) -> CliResult {
    let TestPlugin { name, domain } = request;
    let test = console.with_progress("looking for the challenge", client.call(request)).await?;
    match console.wants_json() {
        true => console.print_json(&test)?,
        false => console.print_table(&show::findings_table(&test.findings))?,
    }
    if !test.passed {
        let message = format!("{name} cannot validate {domain}");
        let hint = "fix the problems that the nodes found and test again; no CA was contacted";
        return Err(ApiError::new(ErrorCode::Failed, message).hint(hint).into());
    }
    console.print_info(format_args!("{name} can validate {domain}"));
    Ok(())
}
