//! OVH, following `/domain/zone` in the OVHcloud API (<https://eu.api.ovh.com/console/>). Requests
//! are signed as in OVH's own client (<https://github.com/ovh/python-ovh>).

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use data_encoding::HEXLOWER;
use peerage_types::web_request::WebRequest;
use serde::Deserialize;
use serde_json::json;

use super::client::{Client, Dialect, Outcome};
use super::txt::{TTL, TxtUpdate, ZoneName};
use super::{ProviderError, Transport, TxtChange};

/// How many records are searched for the value. Each one takes a request.
const MAX_RECORDS: usize = 200;

const DIALECT: Dialect = Dialect {
    advice: "check OVH_AK, OVH_AS, OVH_CK and OVH_END_POINT; the consumer key needs GET, POST and \
             DELETE on /domain/zone/*",
    classify: |reply| match reply.json["errorCode"].as_str()? {
        "INVALID_SIGNATURE" | "INVALID_KEY" | "INVALID_CREDENTIAL" | "NOT_CREDENTIAL" => {
            Some(Outcome::Unauthorized)
        }
        _ => None,
    },
    message: |reply| reply.string("/message"),
};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    sub_domain: Option<String>,
    target: String,
}

pub(super) async fn apply(
    update: &TxtUpdate<'_>,
    transport: &mut impl Transport,
) -> Result<(), ProviderError> {
    let mut client = Client::new(update, transport, &DIALECT);
    // Signatures expire quickly, so they use the server's clock.
    let reply = client.get("/auth/time").await?;
    let server_time: u64 = client.parse(&reply, "")?;
    let fetched = tokio::time::Instant::now();
    let mut client = client.with_authenticator(move |request, _| {
        sign(request, update, server_time.saturating_add(fetched.elapsed().as_secs()));
    });
    // Listing records also finds the zone, and needs no right on the zone resource itself.
    let list = |name: ZoneName<'_>| {
        format!("/domain/zone/{}/record?fieldType=TXT&subDomain={}", name.zone, name.relative)
    };
    let (name, reply) = client.find_zone(list, None).await?;
    let ids: Vec<u64> = client.parse(&reply, "")?;
    if ids.len() > MAX_RECORDS {
        return Err(update.too_many("TXT records"));
    }
    let zone = format!("/domain/zone/{}", name.zone);
    let mut matching = Vec::new();
    for id in ids {
        let path = format!("{zone}/record/{id}");
        // A concurrent order may have deleted its record since the listing.
        let Some(reply) = client.get_optional(&path).await? else { continue };
        let record: Record = client.parse(&reply, "")?;
        // The filter is an SQL `LIKE` pattern, so it can match other names.
        let is_at_name = record.sub_domain.unwrap_or_default().eq_ignore_ascii_case(name.relative);
        if is_at_name && update.matches(&record.target) {
            matching.push(path);
        }
    }
    match update.change {
        TxtChange::Add if matching.is_empty() => {
            let body = json!({
                "fieldType": "TXT", "subDomain": name.relative, "target": update.value, "ttl": TTL,
            });
            client.write("POST", &format!("{zone}/record"), body).await?;
        }
        TxtChange::Add => {}
        TxtChange::Remove => {
            for path in matching {
                client.delete(&path).await?;
            }
        }
    }
    // Refresh even if nothing changed: an earlier attempt may have failed just before this step.
    let reply = client.send("POST", &format!("{zone}/refresh"), None).await?;
    client.check(reply).map(drop)
}

fn sign(request: &mut WebRequest, update: &TxtUpdate<'_>, timestamp: u64) {
    let secret = update.required("OVH_AS");
    let consumer = update.required("OVH_CK");
    let WebRequest { method, url, body, .. } = &*request;
    let signed = format!("{secret}+{consumer}+{method}+{url}+{body}+{timestamp}");
    let hash = HEXLOWER.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, signed.as_bytes()).as_ref());
    let headers = [
        ("x-ovh-application", update.required("OVH_AK").to_owned()),
        ("x-ovh-consumer", consumer.to_owned()),
        ("x-ovh-timestamp", timestamp.to_string()),
        ("x-ovh-signature", format!("$1${hash}")),
    ];
    request.headers.extend(headers.map(|(name, value)| (name.to_owned(), value)));
}
