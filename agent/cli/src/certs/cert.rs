//! The `peerage cert` commands, which order, renew, revoke and import certificates.

use clap::{Args, Subcommand};
use peerage_api::certs::{
    GetCert, ListCerts, OrderCert, PlanCert, RemoveCert, RevocationReason, RevokeCert, SetCert,
};

use super::progress::{CertWaitArgs, wait_for_order};
use super::spec_args::CertSpecArgs;
use super::{import, require_confirmation, show};
use crate::completion::{cert_completer, node_completer};
use crate::output::confirm::Confirmation;
use crate::{CliResult, Client, Console};

/// Manage certificates.
#[derive(Debug, Subcommand)]
pub enum CertCommand {
    /// Add or change a certificate, and show its progress until it is deployed
    #[command(alias = "set")]
    Add(AddArgs),
    /// Show how a certificate counts against the CA's rate limits; nothing is written or sent
    Plan {
        #[command(flatten)]
        spec: CertSpecArgs,
        /// Calculate the plan for a cluster with this many nodes
        #[arg(long, value_name = "N")]
        count: Option<u32>,
    },
    /// List the certificates, earliest expiry first
    List,
    /// Show a certificate: the progress of its order, each node's pre-flight checks, and the nodes
    /// that serve it
    Show {
        /// The name of the certificate
        #[arg(add = cert_completer())]
        name: String,
    },
    /// Retry the pending steps of a certificate now, without waiting for the next attempt
    Order(OrderArgs),
    /// Renew a certificate now, even if it is not due
    Renew(OrderArgs),
    /// Revoke a certificate at the CA; a new one with a new key is ordered
    Revoke {
        #[command(flatten)]
        target: Target,
        /// The reason: unspecified, key-compromise, superseded or cessation-of-operation
        #[arg(long, default_value = "unspecified", value_parser = parse_reason)]
        reason: RevocationReason,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Stop renewing a certificate and using it for the web UI; its files are kept, and it is not
    /// revoked
    Remove {
        /// The name of the certificate
        #[arg(add = cert_completer())]
        name: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Import certificates from certbot, acme.sh or Proxmox VE, without a new order
    Import(import::ImportArgs),
}

#[derive(Debug, Args)]
pub struct AddArgs {
    #[command(flatten)]
    spec: CertSpecArgs,
    /// A field to remove; may be repeated
    #[arg(long, value_name = "FIELD")]
    unset: Vec<String>,
    /// Do not ask for confirmation if the CA's rate limits cause a delay
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    waiting: CertWaitArgs,
}

#[derive(Debug, Args)]
pub struct Target {
    /// The name of the certificate
    #[arg(add = cert_completer())]
    name: String,
    /// If each node has its own certificate, act only on the certificate of the named node
    #[arg(long, value_name = "NODE", add = node_completer())]
    on: Option<String>,
}

#[derive(Debug, Args)]
pub struct OrderArgs {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    waiting: CertWaitArgs,
}

pub(crate) async fn run_cert_command(
    command: CertCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    match command {
        CertCommand::Add(args) => add_cert(args, client, console).await,
        CertCommand::Plan { spec, count } => {
            let (name, fields) = spec.into_fields(client, console).await?;
            let plan = client.call(&PlanCert { name, fields, count }).await?;
            match console.wants_json() {
                true => console.print_json(&plan),
                false => console.print_table(&show::plan_table(&plan)),
            }
        }
        CertCommand::List => show::print_certs(&client.call(&ListCerts {}).await?, console),
        CertCommand::Show { name } => {
            show::print_cert(&client.call(&GetCert { name }).await?, console)
        }
        CertCommand::Order(OrderArgs { target: Target { name, on }, waiting: wait_args }) => {
            order_cert(&OrderCert { name, on, renew: false }, &wait_args, client, console).await
        }
        CertCommand::Renew(OrderArgs { target: Target { name, on }, waiting: wait_args }) => {
            order_cert(&OrderCert { name, on, renew: true }, &wait_args, client, console).await
        }
        CertCommand::Revoke { target: Target { name, on }, reason, yes } => {
            let which = format!("{name} on {}", on.as_deref().unwrap_or("all its nodes"));
            if !yes {
                let consequence = format!("this revokes {which} permanently");
                require_confirmation(&consequence, "Revoke it?", console)?;
            }
            let request = RevokeCert { name, reason, on };
            let cert = console.with_progress("contacting the CA", client.call(&request)).await?;
            let message = format!(
                "{which} is revoked: `peerage cert show {}` shows its replacement",
                cert.name
            );
            console.print_result(&cert, message)
        }
        CertCommand::Remove { name, confirmation } => {
            confirmation
                .ask(&format!("Remove the certificate {name}, and stop renewing it?"), console)?;
            let message =
                format!("{name} is no longer renewed; its files are kept, and it is not revoked");
            console.print_result(&client.call(&RemoveCert { name }).await?, message)
        }
        CertCommand::Import(args) => import::run_import(args, client, console).await,
    }
}

async fn add_cert(args: AddArgs, client: &Client, console: &mut Console) -> CliResult {
    let (name, fields) = args.spec.into_fields(client, console).await?;
    let mut planned = PlanCert { name: name.clone(), fields: fields.clone(), count: None };
    planned.fields.extend(args.unset.iter().map(|field| (field.clone(), serde_json::Value::Null)));
    // An error from planning is ignored, because the `SetCert` call below reports invalid fields
    // anyway.
    if let Ok(plan) = client.call(&planned).await
        && plan.seconds > 0
    {
        console.print_info(show::plan_table(&plan));
        if console.can_prompt() && !args.yes {
            let consequence = "the nodes will order as fast as the CA's limits allow";
            require_confirmation(consequence, "Continue?", console)?;
        }
    }
    let cert = client.call(&SetCert { name, fields, unset: args.unset }).await?;
    wait_for_order(cert, None, &args.waiting, client, console).await
}

async fn order_cert(
    request: &OrderCert,
    wait_args: &CertWaitArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    wait_for_order(client.call(request).await?, request.on.as_deref(), wait_args, client, console)
        .await
}

fn parse_reason(word: &str) -> Result<RevocationReason, serde_json::Error> {
    serde_json::from_value(word.into())
}
