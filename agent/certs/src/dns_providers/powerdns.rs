//! PowerDNS, following "Zones" and "Searching" in the Authoritative Server's HTTP API
//! documentation (<https://doc.powerdns.com/authoritative/http-api/zone.html>).

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::client::{Client, Dialect, encode};
use super::txt::{TTL, TxtUpdate};
use super::{ProviderError, Transport, TxtChange};

/// How many results the search for disabled records returns.
const MAX_SEARCH_RESULTS: usize = 100;

const DIALECT: Dialect = Dialect {
    advice: "check that PDNS_Token is the server's api-key, and that webserver-allow-from includes \
             this node",
    classify: |_| None,
    message: |reply| reply.string("/error"),
};

#[derive(Deserialize)]
struct Zone {
    id: String,
    name: String,
    kind: String,
}

#[derive(Deserialize)]
struct Rrset {
    name: String,
    r#type: String,
    ttl: u64,
    records: Vec<Record>,
}

#[derive(Serialize, Deserialize)]
struct Record {
    content: String,
    disabled: bool,
}

#[derive(Deserialize)]
struct SearchResult {
    zone_id: String,
    name: String,
    r#type: String,
    #[serde(flatten)]
    record: Record,
}

pub(super) async fn apply(
    update: &TxtUpdate<'_>,
    transport: &mut impl Transport,
) -> Result<(), ProviderError> {
    let key = update.required("PDNS_Token");
    let mut client = Client::new(update, transport, &DIALECT).with_header("x-api-key", key);
    let server = encode(update.optional("PDNS_ServerId").unwrap_or("localhost"));
    let server = format!("/api/v1/servers/{server}");
    let zone = find_zone(update, &mut client, &server).await?;
    // The ID is already safe in a URL, and PowerDNS expects its `=` escapes verbatim.
    let path = format!("{server}/zones/{}", encode(&zone.id).replace("%3D", "="));
    let name = format!("{}.", update.fqdn);
    let is_ours = |owner: &str, kind: &str| owner.eq_ignore_ascii_case(&name) && kind == "TXT";

    let reply = client.get(&format!("{path}?rrset_name={name}&rrset_type=TXT")).await?;
    // Older servers ignore the filter and return the whole zone.
    let rrsets: Vec<Rrset> = client.parse(&reply, "/rrsets")?;
    let rrset = rrsets.into_iter().find(|rrset| is_ours(&rrset.name, &rrset.r#type));
    let new_ttl = update.optional("PDNS_Ttl").and_then(|ttl| ttl.parse().ok()).unwrap_or(TTL);
    // An RRset that has only comments is listed with no records and a TTL of zero.
    let rrset = rrset.filter(|rrset| !rrset.records.is_empty());
    let (ttl, mut records) = match rrset {
        Some(rrset) => (rrset.ttl, rrset.records),
        None => (new_ttl, Vec::new()),
    };
    let has_value =
        records.iter().any(|record| !record.disabled && update.matches(&record.content));
    if !update.is_needed(has_value) {
        return Ok(());
    }

    // With the filter, version 4.7 omits disabled records, which the write would then delete. The
    // search is best effort, because not every backend or API proxy supports it.
    let search = format!("q={}&object_type=record&max={MAX_SEARCH_RESULTS}", update.fqdn);
    let reply = client.get(&format!("{server}/search-data?{search}")).await;
    let results = reply.and_then(|reply| client.parse::<Vec<SearchResult>>(&reply, ""));
    for SearchResult { zone_id, name, r#type, record } in results.unwrap_or_default() {
        let is_new = records.iter().all(|known| known.content != record.content);
        if record.disabled && is_new && zone_id == zone.id && is_ours(&name, &r#type) {
            records.push(record);
        }
    }

    records.retain(|record| !update.matches(&record.content));
    if update.change == TxtChange::Add {
        records.push(Record { content: update.quoted(), disabled: false });
    }
    // Replacing with no records deletes them. Unlike `DELETE`, it keeps the RRset's comments.
    let rrset = json!({
        "name": name, "type": "TXT", "ttl": ttl, "changetype": "REPLACE", "records": records,
    });
    client.write("PATCH", &path, json!({ "rrsets": [rrset] })).await?;

    // This only speeds up the transfer to the secondaries, so a failure does not fail the change.
    if matches!(zone.kind.as_str(), "Master" | "Primary") {
        let reply = client.send("PUT", &format!("{path}/notify"), None).await;
        if let Err(error) = reply.and_then(|reply| client.check(reply)) {
            tracing::warn!(%error, "cannot notify the secondary name servers");
        }
    }
    Ok(())
}

async fn find_zone(
    update: &TxtUpdate<'_>,
    client: &mut Client<'_, impl Transport>,
    server: &str,
) -> Result<Zone, ProviderError> {
    for name in update.zone_candidates() {
        // A missing zone is an empty list. HTTP 404 means a wrong URL or server ID.
        let reply = client.get_optional(&format!("{server}/zones?zone={}.", name.zone)).await?;
        let Some(reply) = reply else {
            let detail = "HTTP 404: check PDNS_Url and PDNS_ServerId".to_owned();
            return Err(ProviderError::Rejected { provider: update.provider.title(), detail });
        };
        // An API proxy may ignore the filter.
        let zones: Vec<Zone> = client.parse(&reply, "")?;
        for zone in zones {
            if zone.name.trim_end_matches('.').eq_ignore_ascii_case(name.zone) {
                return Ok(zone);
            }
        }
    }
    Err(update.no_zone())
}
