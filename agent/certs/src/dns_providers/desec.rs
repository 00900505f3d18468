//! deSEC, following "Domain Management" and "Retrieving and Creating DNS Records" in the deSEC DNS
//! API documentation (<https://desec.readthedocs.io/en/latest/dns/rrsets.html>).

use serde::Deserialize;
use serde_json::json;

use super::client::{Client, Dialect, Reply};
use super::txt::{TTL, TxtUpdate};
use super::{ProviderError, Transport};

const DIALECT: Dialect = Dialect {
    advice: "check DEDYN_TOKEN; the token's policies must allow writing this TXT RRset, and its \
             allowed subnets must include this node",
    classify: |_| None,
    message,
};

#[derive(Deserialize)]
struct Domain {
    name: String,
    minimum_ttl: u64,
}

#[derive(Default, Deserialize)]
struct Rrset {
    ttl: u64,
    records: Vec<String>,
}

/// Returns the general message or, after a bulk request, the first message about a field.
fn message(reply: &Reply) -> Option<String> {
    reply
        .string("/detail")
        .or_else(|| Some(reply.json[0].as_object()?.values().next()?[0].as_str()?.to_owned()))
}

pub(super) async fn apply(
    update: &TxtUpdate<'_>,
    transport: &mut impl Transport,
) -> Result<(), ProviderError> {
    let token = update.required("DEDYN_TOKEN");
    let mut client = Client::new(update, transport, &DIALECT).with_token("Token", token);
    let reply = client.get(&format!("/domains/?owns_qname={}", update.fqdn)).await?;
    let domain = client.parse::<Vec<Domain>>(&reply, "")?.pop().ok_or_else(|| update.no_zone())?;
    let name = update.zone_candidates().into_iter().find(|name| name.zone == domain.name);
    let name = name.ok_or_else(|| update.unexpected())?;
    let path = format!("/domains/{}/rrsets/", name.zone);
    let rrset = match client.get_optional(&format!("{path}{}/TXT/", name.owner())).await? {
        Some(reply) => client.parse(&reply, "")?,
        None => Rrset { ttl: TTL, ..Rrset::default() },
    };
    let Some(records) = update.edit_rrset(rrset.records) else { return Ok(()) };
    // The bulk endpoint creates, replaces or, if there are no records, deletes the RRset.
    let ttl = rrset.ttl.max(domain.minimum_ttl);
    let body = json!([{ "subname": name.relative, "type": "TXT", "ttl": ttl, "records": records }]);
    client.write("PUT", &path, body).await.map(drop)
}
