//! Hetzner, following "Zones", "Zone RRSet Actions" and "Actions" in the Hetzner Cloud API
//! reference (<https://docs.hetzner.cloud/reference/cloud>).
//!
//! The Cloud API has replaced that of the DNS Console, whose tokens it does not accept.

use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use tokio::time::sleep;

use super::client::{Client, Dialect, Outcome, Reply};
use super::txt::{TTL, TxtUpdate};
use super::{ProviderError, Transport, TxtChange};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often a running action is polled.
const MAX_POLLS: u32 = 60;

const DIALECT: Dialect = Dialect {
    advice: "check HETZNER_TOKEN; it must be a Read & Write token of the zone's project in the \
             Hetzner Console, not a token of the former DNS Console",
    classify,
    message: |reply| {
        reply.string("/error/message").or_else(|| reply.string("/action/error/message"))
    },
};

#[derive(Deserialize)]
struct Record {
    value: String,
}

#[derive(Deserialize)]
struct Action {
    id: u64,
    status: String,
}

fn classify(reply: &Reply) -> Option<Outcome> {
    match reply.json["error"]["code"].as_str() {
        // Another action is changing the zone.
        Some("locked" | "conflict") => Some(Outcome::Busy),
        _ => (reply.json["action"]["status"] == "error").then_some(Outcome::Failure),
    }
}

pub(super) async fn apply(
    update: &TxtUpdate<'_>,
    transport: &mut impl Transport,
) -> Result<(), ProviderError> {
    let token = update.required("HETZNER_TOKEN");
    let mut client = Client::new(update, transport, &DIALECT).with_token("Bearer", token);
    let (name, reply) = client.find_zone(|name| format!("/zones/{}", name.zone), None).await?;
    let zone_id: u64 = client.parse(&reply, "/zone/id")?;
    let path = format!("/zones/{zone_id}/rrsets/{}/TXT", name.owner());
    let records: Vec<Record> = match client.get_optional(&path).await? {
        Some(reply) => client.parse(&reply, "/rrset/records")?,
        None => Vec::new(),
    };
    let has_value = records.iter().any(|record| update.matches(&record.value));
    if !update.is_needed(has_value) {
        return Ok(());
    }
    let mut body = json!({ "records": [{ "value": update.quoted() }] });
    // A TTL that differs from that of an existing RRset is rejected.
    if records.is_empty() {
        body["ttl"] = TTL.into();
    }
    let action = match update.change {
        TxtChange::Add => "add_records",
        TxtChange::Remove => "remove_records",
    };
    let reply = client.write("POST", &format!("{path}/actions/{action}"), body).await?;
    let mut action: Action = client.parse(&reply, "/action")?;
    let mut polls = 0;
    while action.status != "success" {
        if polls == MAX_POLLS {
            let detail = format!("action {} is still running", action.id);
            return Err(ProviderError::Busy { provider: update.provider.title(), detail });
        }
        polls += 1;
        sleep(POLL_INTERVAL).await;
        let reply = client.get(&format!("/actions/{}", action.id)).await?;
        action = client.parse(&reply, "/action")?;
    }
    Ok(())
}
