//! Gandi, following the "LiveDNS API" (<https://api.gandi.net/docs/livedns/>) and "Authentication"
//! (<https://api.gandi.net/docs/authentication/>).

use serde::Deserialize;
use serde_json::json;

use super::client::{Client, Dialect};
use super::txt::TxtUpdate;
use super::{ProviderError, Transport};

/// The lowest TTL that Gandi accepts, in seconds.
const MIN_TTL: u64 = 300;

const DIALECT: Dialect = Dialect {
    advice: "check GANDI_LIVEDNS_TOKEN (or GANDI_LIVEDNS_KEY); the token must not have expired, \
             and needs the permission \"Manage domain name technical configurations\"",
    classify: |_| None,
    message: |reply| reply.string("/errors/0/description").or_else(|| reply.string("/message")),
};

#[derive(Default, Deserialize)]
struct Rrset {
    rrset_ttl: Option<u64>,
    rrset_values: Vec<String>,
}

pub(super) async fn apply(
    update: &TxtUpdate<'_>,
    transport: &mut impl Transport,
) -> Result<(), ProviderError> {
    let client = Client::new(update, transport, &DIALECT);
    let mut client = match update.optional("GANDI_LIVEDNS_TOKEN") {
        Some(token) => client.with_token("Bearer", token),
        None => client.with_token("Apikey", update.required("GANDI_LIVEDNS_KEY")),
    };
    let (name, _) = client.find_zone(|name| format!("/domains/{}", name.zone), None).await?;
    let path = format!("/domains/{}/records/{}/TXT", name.zone, name.owner());
    let rrset = match client.get_optional(&path).await? {
        Some(reply) => client.parse(&reply, "")?,
        None => Rrset::default(),
    };
    let Some(values) = update.edit_rrset(rrset.rrset_values) else { return Ok(()) };
    if values.is_empty() {
        return client.delete(&path).await;
    }
    let ttl = rrset.rrset_ttl.unwrap_or_default().max(MIN_TTL);
    client.write("PUT", &path, json!({ "rrset_ttl": ttl, "rrset_values": values })).await.map(drop)
}
