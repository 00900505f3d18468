//! acme-dns, following "Update endpoint" in its README (<https://github.com/joohoi/acme-dns>).
//!
//! An account has one name, at which the server keeps the two most recent values. They cannot be
//! read or deleted, so adding a value a second time evicts the other one.

use serde_json::json;

use super::client::{Client, Dialect};
use super::txt::TxtUpdate;
use super::{ProviderError, Transport, TxtChange};

const DIALECT: Dialect = Dialect {
    advice: "check ACMEDNS_USERNAME, ACMEDNS_PASSWORD and ACMEDNS_SUBDOMAIN, and that the \
             account's allowfrom list includes this node",
    classify: |_| None,
    message: |reply| reply.string("/error"),
};

pub(super) async fn apply(
    update: &TxtUpdate<'_>,
    transport: &mut impl Transport,
) -> Result<(), ProviderError> {
    if update.change == TxtChange::Remove {
        return Ok(());
    }
    let subdomain = update.required("ACMEDNS_SUBDOMAIN");
    if !update.fqdn.split('.').next().is_some_and(|label| label.eq_ignore_ascii_case(subdomain)) {
        // This is not an error, because split-horizon DNS can hide the CNAME from this node.
        tracing::warn!(name = update.fqdn, "found no CNAME that points to ACMEDNS_SUBDOMAIN");
    }
    let mut client = Client::new(update, transport, &DIALECT)
        .with_header("x-api-user", update.required("ACMEDNS_USERNAME"))
        .with_header("x-api-key", update.required("ACMEDNS_PASSWORD"));
    let body = json!({ "subdomain": subdomain, "txt": update.value });
    let reply = client.write("POST", "/update", body).await?;
    if reply.json["txt"] == update.value { Ok(()) } else { Err(update.unexpected()) }
}
