//! Porkbun, following the DNS endpoints of "Porkbun API v3"
//! (<https://porkbun.com/api/json/v3/documentation>).

use serde::Deserialize;
use serde_json::{Value, json};

use super::client::{Client, Dialect, Outcome, Reply, encode};
use super::txt::{TxtUpdate, ZoneName};
use super::{ProviderError, Transport, TxtChange};

/// The lowest TTL that Porkbun accepts, in seconds.
const MIN_TTL: &str = "600";

const DIALECT: Dialect = Dialect {
    advice: "check PORKBUN_API_KEY and PORKBUN_SECRET_API_KEY, and that API Access is enabled for \
             the domain",
    classify,
    message: |reply| reply.string("/message"),
};

#[derive(Deserialize)]
struct Record {
    id: String,
    content: String,
}

/// Classifies by the body, because nearly every error has HTTP status 400. Not all have a code.
fn classify(reply: &Reply) -> Option<Outcome> {
    if reply.json["status"] == "SUCCESS" {
        return None;
    }
    let code = reply.string("/code").unwrap_or_default();
    let message = reply.string("/message").unwrap_or_default().to_lowercase();
    let is_error = |code_prefix, phrase| code.starts_with(code_prefix) || message.contains(phrase);
    if is_error("INVALID_API_KEYS", "invalid api key") {
        Some(Outcome::Unauthorized)
    } else if is_error("API_ACCESS_DISABLED", "not opted in") {
        Some(Outcome::Forbidden)
    } else if is_error("INVALID_DOMAIN", "invalid domain")
        || is_error("INVALID_RECORD_ID", "invalid record id")
    {
        Some(Outcome::NotFound)
    } else if code == "DUPLICATE_RECORD" {
        Some(Outcome::Success)
    } else {
        reply.status.is_success().then_some(Outcome::Failure)
    }
}

pub(super) async fn apply(
    update: &TxtUpdate<'_>,
    transport: &mut impl Transport,
) -> Result<(), ProviderError> {
    let mut client = Client::new(update, transport, &DIALECT)
        .with_header("content-type", "application/json")
        // The keys go in the body, so even a read is a POST.
        .with_authenticator(|request, _| {
            let mut body: Value = serde_json::from_str(&request.body).unwrap_or_default();
            body["apikey"] = update.required("PORKBUN_API_KEY").into();
            body["secretapikey"] = update.required("PORKBUN_SECRET_API_KEY").into();
            request.method = "POST".to_owned();
            request.body = body.to_string();
        });
    let (name, reply) = client.find_zone(records_path, None).await?;
    let mut records: Vec<Record> = client.parse(&reply, "/records")?;
    records.retain(|record| update.matches(&record.content));
    match update.change {
        TxtChange::Add if records.is_empty() => {
            let body = json!({
                "type": "TXT", "name": name.relative, "content": update.value, "ttl": MIN_TTL,
            });
            client.write("POST", &format!("/dns/create/{}", name.zone), body).await?;
        }
        TxtChange::Add => {}
        TxtChange::Remove => {
            for record in records {
                client.delete(&format!("/dns/delete/{}/{}", name.zone, encode(&record.id))).await?;
            }
        }
    }
    Ok(())
}

fn records_path(name: ZoneName<'_>) -> String {
    let path = format!("/dns/retrieveByNameType/{}/TXT/{}", name.zone, name.relative);
    path.trim_end_matches('/').to_owned()
}
