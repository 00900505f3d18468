//! Cloudflare, following "Zones" and "DNS Records" in the Cloudflare API reference
//! (<https://developers.cloudflare.com/api/resources/dns/subresources/records/>).

use serde::Deserialize;
use serde_json::json;

use super::client::{Client, Dialect, Outcome, Reply, encode};
use super::txt::TxtUpdate;
use super::{ProviderError, Transport, TxtChange};

/// The lowest TTL that every plan accepts, in seconds.
const TTL: u64 = 120;

const DIALECT: Dialect = Dialect {
    advice: "check CF_Token (or CF_Key and CF_Email) and CF_Zone_ID; a token needs the \
             permissions Zone:Read and DNS:Edit for the zone",
    classify,
    message: |reply| reply.string("/errors/0/message"),
};

#[derive(Deserialize)]
struct Zone {
    id: String,
    name: String,
    status: Option<String>,
}

#[derive(Deserialize)]
struct Record {
    id: String,
    content: String,
}

fn classify(reply: &Reply) -> Option<Outcome> {
    match reply.json["errors"][0]["code"].as_u64() {
        // Malformed or unknown credentials, some of which come with HTTP 400.
        Some(6003 | 9103 | 9106) => Some(Outcome::Unauthorized),
        // The record already exists.
        Some(81057 | 81058) => Some(Outcome::Success),
        _ if reply.status.is_success() && reply.json["success"] != true => Some(Outcome::Failure),
        _ => None,
    }
}

pub(super) async fn apply(
    update: &TxtUpdate<'_>,
    transport: &mut impl Transport,
) -> Result<(), ProviderError> {
    let client = Client::new(update, transport, &DIALECT);
    let mut client = match update.optional("CF_Token") {
        Some(token) => client.with_token("Bearer", token),
        None => client
            .with_header("x-auth-email", update.required("CF_Email"))
            .with_header("x-auth-key", update.required("CF_Key")),
    };
    let path = format!("/zones/{}/dns_records", encode(&find_zone_id(update, &mut client).await?));
    let query = format!("{path}?type=TXT&name.exact={}", update.fqdn);
    let mut records: Vec<Record> = client.get_pages(&query, "/result").await?;
    records.retain(|record| update.matches(&record.content));
    match update.change {
        TxtChange::Add if records.is_empty() => {
            let body = json!({
                "type": "TXT", "name": update.fqdn, "content": update.quoted(), "ttl": TTL,
            });
            client.write("POST", &path, body).await?;
        }
        TxtChange::Add => {}
        TxtChange::Remove => {
            for record in records {
                client.delete(&format!("{path}/{}", encode(&record.id))).await?;
            }
        }
    }
    Ok(())
}

async fn find_zone_id(
    update: &TxtUpdate<'_>,
    client: &mut Client<'_, impl Transport>,
) -> Result<String, ProviderError> {
    if let Some(id) = update.optional("CF_Zone_ID") {
        let reply = client.get(&format!("/zones/{}", encode(id))).await?;
        let zone: Zone = client.parse(&reply, "/result")?;
        // Cloudflare would take a name outside the zone as relative, and append the zone to it.
        if update.zone_candidates().iter().any(|name| name.zone == zone.name) {
            return Ok(zone.id);
        }
    }
    let account = update.optional("CF_Account_ID").map(|id| format!("&account.id={}", encode(id)));
    let account = account.unwrap_or_default();
    let (_, reply) = client
        .find_zone(|name| format!("/zones?name={}{account}", name.zone), Some("/result"))
        .await?;
    // A domain that moves between accounts is listed in both, so prefer the active zone.
    let zones: Vec<Zone> = client.parse(&reply, "/result")?;
    let zone = zones.into_iter().min_by_key(|zone| zone.status.as_deref() != Some("active"));
    zone.map(|zone| zone.id).ok_or_else(|| update.no_zone())
}
