//! Polls and prints the progress of a certificate order.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use peerage_api::certs::{Cert, CertInstance, CertState, GetCert};
use peerage_api::cluster::members::ListMembers;
use peerage_api::{ApiError, ErrorCode, Span};
use tokio::time::{Instant, sleep};

use super::show::{format_time, state_name, step_description};
use crate::{CliResult, Client, Console};

/// Bounds of the polling interval, which grows with the elapsed time.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(super) struct CertWaitArgs {
    /// Do not wait for the certificate; the nodes continue the order in the background
    #[arg(long = "detach")]
    no_wait: bool,
    /// How long to wait for the certificate; after that the command exits with code 6, and the
    /// order continues in the background
    #[arg(long, value_name = "SPAN", default_value = "10m")]
    timeout: Span,
}

/// Polls a certificate order and prints each step. Succeeds only if the certificate ends up
/// deployed or disabled. If `on` names a node, only that node's certificate is considered.
pub(super) async fn wait_for_order(
    mut cert: Cert,
    on: Option<&str>,
    wait_args: &CertWaitArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let name = cert.name.clone();
    let details_hint = format!("`peerage cert show {name}` shows the details");
    if wait_args.no_wait {
        return console
            .print_result(&cert, format!("{name} is {}: {details_hint}", state_name(cert.state)));
    }
    let on = match on {
        Some(node) => Some(resolve_node_name(node, client).await),
        None => None,
    };
    let on = on.as_deref();

    let started_at = Instant::now();
    let mut printed = BTreeMap::new();
    while state_and_reason(&cert, on).0.is_under_way()
        && started_at.elapsed() < wait_args.timeout.duration()
    {
        for instance in cert.instances.iter().filter(|instance| instance.state.is_under_way()) {
            let CertInstance { node, holder, step: Some(done), .. } = instance else { continue };
            let last_printed = printed.insert(node.clone(), *done);
            if last_printed != Some(*done) {
                let who = node.as_ref().or(holder.as_ref()).unwrap_or(&name);
                console.print_info(format_args!("{who}: {}", step_description(*done)));
            }
        }
        sleep((started_at.elapsed() / 20).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
        cert = client.call(&GetCert { name: name.clone() }).await?;
    }

    // The order has ended, or the time is up.
    let (state, why) = state_and_reason(&cert, on);
    let mut message = format!("{name} is {}", state_name(state));
    if let (CertState::Valid, Some(until_ms)) = (cert.state, cert.until_ms) {
        message += &format!(" until {}", format_time(until_ms));
        message += &match cert.is_unused() {
            true => "; it is issued, not in use: set web=true or a folder".to_owned(),
            false => format!(", on {} of {} nodes", cert.deployed, cert.nodes),
        };
    }
    message.extend(why.map(|why| format!(": {why}")));
    let error = match state {
        CertState::Valid | CertState::Disabled => {
            return console.print_result(&cert, message);
        }
        _ if state.needs_attention() => ApiError::new(ErrorCode::Failed, message)
            .hint(format!("{details_hint}, and `peerage cert order {name}` tries again now")),
        _ => ApiError::new(ErrorCode::NotReached, message)
            .hint(format!("the nodes continue in the background: {details_hint}")),
    };
    if console.wants_json() {
        console.print_json(&cert)?;
    }
    Err(error.into())
}

/// Resolves a node name or id prefix to the node's name.
async fn resolve_node_name(node: &str, client: &Client) -> String {
    let members = client.call(&ListMembers {}).await.unwrap_or_default();
    let by_name = members.iter().find(|member| member.name.eq_ignore_ascii_case(node));
    let member = by_name.or_else(|| members.iter().find(|member| member.id.starts_with(node)));
    member.map_or(node, |member| &member.name).to_owned()
}

/// Returns the state of node `on`'s own certificate if there is one, or else the overall state.
fn state_and_reason<'c>(cert: &'c Cert, on: Option<&str>) -> (CertState, Option<&'c str>) {
    match cert.instances.iter().find(|instance| on.is_some() && instance.node.as_deref() == on) {
        Some(instance) => (instance.state, instance.why.as_deref()),
        None => (cert.state, cert.why.as_deref()),
    }
}
