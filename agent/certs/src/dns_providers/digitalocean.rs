//! DigitalOcean, following "Domain Records" in its OpenAPI specification
//! (<https://github.com/digitalocean/openapi>).

use serde::Deserialize;
use serde_json::json;

use super::client::{Client, Dialect};
use super::txt::{TTL, TxtUpdate};
use super::{ProviderError, Transport, TxtChange};

const DIALECT: Dialect = Dialect {
    advice: "check DO_API_KEY; the token needs the scopes domain:read, domain:create, \
             domain:update and domain:delete",
    classify: |_| None,
    message: |reply| reply.string("/message"),
};

#[derive(Deserialize)]
struct Record {
    id: u64,
    data: String,
}

pub(super) async fn apply(
    update: &TxtUpdate<'_>,
    transport: &mut impl Transport,
) -> Result<(), ProviderError> {
    let token = update.required("DO_API_KEY");
    let mut client = Client::new(update, transport, &DIALECT).with_token("Bearer", token);
    // The domain resource embeds the whole zone file, which can exceed the response size limit.
    let (name, _) =
        client.find_zone(|name| format!("/domains/{}/records?type=SOA", name.zone), None).await?;
    let path = format!("/domains/{}/records", name.zone);
    let query = format!("{path}?type=TXT&name={}", update.fqdn);
    let mut records: Vec<Record> = client.get_pages(&query, "/domain_records").await?;
    records.retain(|record| update.matches(&record.data));
    match update.change {
        TxtChange::Add if records.is_empty() => {
            let body =
                json!({ "type": "TXT", "name": name.owner(), "data": update.value, "ttl": TTL });
            client.write("POST", &path, body).await?;
        }
        TxtChange::Add => {}
        TxtChange::Remove => {
            for record in records {
                client.delete(&format!("{path}/{}", record.id)).await?;
            }
        }
    }
    Ok(())
}
