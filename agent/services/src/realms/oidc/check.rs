//! The checks of an OpenID Connect provider that need no user, for `realm test` and `doctor`.

use hyper::header::LOCATION;
use peerage_api::doctor::{Finding, Level};

use super::client::{LOG_REMEDY, OidcClient, is_code_refused, refusal, response_time_s};
use super::flow::Flow;
use super::id_token::{ALGORITHM_REMEDY, CLOCK_LEEWAY_S, CLOCK_REMEDY, is_usable_key};
use crate::realms::provider::{Provider, option};

impl Provider {
    pub(in crate::realms) async fn check_oidc(&self, redirect_url: Option<&str>) -> Vec<Finding> {
        let mut findings = Vec::new();
        let result =
            async { self.discover().await?.check(redirect_url, &mut findings).await }.await;
        findings.extend(result.err());
        findings
    }
}

impl OidcClient<'_> {
    async fn check(
        mut self,
        redirect_url: Option<&str>,
        findings: &mut Vec<Finding>,
    ) -> Result<(), Finding> {
        let realm = &self.provider.realm;
        let now_s = self.provider.now_s;
        let address = option(&realm.options.issuer);
        findings.push(Finding::ok("certificate", format!("{address} has a trusted certificate")));
        findings.push(Finding::ok("issuer", "the discovery document names the same issuer"));
        findings.push(match self.fetch_keys().await?.iter().any(is_usable_key) {
            true => Finding::ok("keys", "the provider publishes a supported signing key"),
            false => Finding::failed(
                "keys",
                "the provider publishes no supported signing key",
                ALGORITHM_REMEDY,
            ),
        });
        // A node without a web UI has no redirect address, and signs nobody in.
        let Some(redirect_url) = redirect_url else { return Ok(()) };
        let flow = Flow::new(&realm.name, redirect_url.to_owned(), "/", 0);
        findings.push(self.check_redirect(&flow).await.unwrap_or_else(|finding| finding));
        let response =
            self.request_tokens(&flow, "peerage-realm-test").await.map_err(|finding| {
                // Some providers refuse the client because of its redirect address.
                match finding.check == "client"
                    && findings.last().is_some_and(|it| it.level != Level::Ok)
                {
                    true => Finding::warning(
                        "client",
                        finding.message,
                        "check client_id, register the redirect address, and test again",
                    ),
                    false => finding,
                }
            })?;
        findings.push(match is_code_refused(&response) {
            true => {
                Finding::ok("client", "the provider did not refuse the client ID and its secret")
            }
            false => Finding::warning(
                "client",
                format!(
                    "the provider does not reveal whether it accepts the client ({})",
                    response.status()
                ),
                LOG_REMEDY,
            ),
        });
        // No cache answers a POST, so this date is current.
        findings.extend(response_time_s(&response).map(|time_s| match time_s.abs_diff(now_s) {
            seconds if seconds < CLOCK_LEEWAY_S => {
                Finding::ok("clock", "the provider's clock is close enough to this node's")
            }
            seconds => Finding::failed(
                "clock",
                format!("the provider's clock differs from this node's by {seconds} s"),
                CLOCK_REMEDY,
            ),
        }));
        Ok(())
    }

    /// With `prompt=none`, a provider redirects at once, but only to an address that it knows.
    async fn check_redirect(&mut self, flow: &Flow) -> Result<Finding, Finding> {
        let mut request = self.authorization_url(flow)?;
        let url = &flow.redirect_url;
        request.query_pairs_mut().append_pair("prompt", "none");
        let response = self.get(request.as_str(), None).await?;
        let location = response.headers().get(LOCATION).and_then(|it| it.to_str().ok());
        let Some(query) = location.and_then(|it| it.strip_prefix(url.as_str())?.get(1..)) else {
            let remedy =
                "register it for this client ID, or set public_url to the address that users open";
            return Ok(match response.status().is_client_error() {
                true => Finding::failed(
                    "redirect",
                    format!("the provider refuses the redirect address {url}"),
                    remedy,
                ),
                false => Finding::warning(
                    "redirect",
                    format!("the provider did not confirm the redirect address {url}"),
                    remedy,
                ),
            });
        };
        let value = |name| {
            url::form_urlencoded::parse(query.as_bytes())
                .find(|it| it.0 == name)
                .unwrap_or_default()
                .1
        };
        Ok(match &*value("error") {
            error @ ("invalid_scope" | "unauthorized_client" | "unsupported_response_type") => {
                refusal(error, &value("error_description"))
            }
            _ => {
                Finding::ok("redirect", format!("the provider accepts the redirect address {url}"))
            }
        })
    }
}
