//! DuckDNS, following "TXT Record API" in its specification (<https://www.duckdns.org/spec.jsp>).
//!
//! A domain and all names below it share one TXT value, which cannot be read. Adding replaces it,
//! and removing clears it, whatever it is.

use super::client::{Client, Dialect, Outcome, encode};
use super::txt::TxtUpdate;
use super::{ProviderError, Transport, TxtChange};

const DIALECT: Dialect = Dialect {
    advice: "check DuckDNS_Token, and that the domain belongs to the token's account",
    // Every failure is HTTP 200 with this body.
    classify: |reply| (reply.text.trim() == "KO").then_some(Outcome::Unauthorized),
    message: |reply| (reply.text.trim() == "KO").then(|| "KO".to_owned()),
};

pub(super) async fn apply(
    update: &TxtUpdate<'_>,
    transport: &mut impl Transport,
) -> Result<(), ProviderError> {
    let labels = update.fqdn.strip_suffix(".duckdns.org");
    let domain = labels.and_then(|labels| labels.rsplit('.').next());
    let domain = domain.ok_or_else(|| update.no_zone())?;
    let token = encode(update.required("DuckDNS_Token"));
    let value = encode(update.value);
    // Without `txt`, `clear` would erase the domain's IP addresses instead.
    let clear = if update.change == TxtChange::Remove { "&clear=true" } else { "" };
    let path = format!("/update?domains={domain}&token={token}&txt={value}{clear}");
    let reply = Client::new(update, transport, &DIALECT).get(&path).await?;
    if reply.text.trim() == "OK" { Ok(()) } else { Err(update.unexpected()) }
}
