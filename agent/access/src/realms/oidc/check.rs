//! The checks of an OpenID Connect provider that need no user, for `realm test` and `doctor`.

use hyper::header::LOCATION;
use hyper::{Response, StatusCode};
use peerage_api::monitor::doctor::{Finding, Level};
use serde_json::Value;

use super::client::{OidcClient, is_code_refused, refusal, response_time_s};
use super::flow::Flow;
use super::id_token::{ALGORITHM_REMEDY, CLOCK_LEEWAY_S, CLOCK_REMEDY, is_usable_key};
use crate::realms::error::{RealmError, RealmErrorKind};
use crate::realms::provider::{Provider, option};

impl Provider {
    /// Checks the provider. `refused_redirect` is the level of the finding if it refuses
    /// `redirect_url`.
    pub(in crate::realms) async fn check_oidc(
        &self,
        redirect_url: Option<&str>,
        refused_redirect: Level,
    ) -> Vec<Finding> {
        let client = match self.discover().await {
            Ok(client) => client,
            Err(failure) => return vec![failure.into()],
        };
        let mut findings = Vec::new();
        if let Err(failure) = client.check(redirect_url, refused_redirect, &mut findings).await {
            findings.push(Finding::from(failure));
        }
        findings
    }
}

impl OidcClient<'_> {
    /// Adds the result of each check to `findings`. Returns a problem that prevents further checks.
    async fn check(
        mut self,
        redirect_url: Option<&str>,
        refused_redirect: Level,
        findings: &mut Vec<Finding>,
    ) -> Result<(), RealmError> {
        let realm = &self.provider.realm;
        let now_s = self.provider.now_s;
        let address = option(&realm.options.issuer);
        findings.push(Finding::ok("certificate", format!("{address} has a trusted certificate")));
        findings.push(Finding::ok("issuer", "the discovery document names the same issuer"));

        if self.fetch_keys().await?.iter().any(is_usable_key) {
            findings.push(Finding::ok("keys", "the provider publishes a supported signing key"));
        } else {
            findings.push(Finding::failed(
                "keys",
                "the provider publishes no supported signing key",
                ALGORITHM_REMEDY,
            ));
        }

        // A node without a web UI has no redirect address, and signs nobody in.
        let Some(redirect_url) = redirect_url else { return Ok(()) };
        let begun_ms = 0;
        let flow = Flow::new(&realm.name, redirect_url.to_owned(), "/", begun_ms);
        let redirect =
            self.check_redirect(&flow, refused_redirect).await.unwrap_or_else(Finding::from);
        let is_redirect_accepted = redirect.level == Level::Ok;
        findings.push(redirect);

        let response = match self.request_tokens(&flow, "peerage-realm-test").await {
            Ok(response) => response,
            // Some providers refuse the client because of its redirect address.
            Err(error) if error.kind == RealmErrorKind::Client && !is_redirect_accepted => {
                findings.push(Finding::warning(
                    "client",
                    error.message,
                    "check client_id, register the redirect address, and test again",
                ));
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        findings.push(check_client(&response, self.provider.proven_redirect_url.is_some()));

        // No cache answers a POST, so this date is current.
        if let Some(provider_time_s) = response_time_s(&response) {
            findings.push(check_clock(provider_time_s, now_s));
        }
        Ok(())
    }

    /// Checks that the provider knows the flow's redirect address.
    ///
    /// With `prompt=none`, a provider redirects at once, but only to an address that it knows.
    /// Dex redirects to its connector instead, and Kanidm shows a page. Only a sign-in can then
    /// prove the address.
    async fn check_redirect(
        &mut self,
        flow: &Flow,
        refusal_level: Level,
    ) -> Result<Finding, RealmError> {
        let mut request = self.authorization_url(flow)?;
        let url = &flow.redirect_url;
        request.query_pairs_mut().append_pair("prompt", "none");
        let response = self.get(request.as_str(), None).await?;

        let Some(query) = redirect_query(&response, url) else {
            let remedy =
                "register it for this client ID, or set public_url to the address that users open";
            if response.status().is_client_error() {
                let message = format!("the provider refuses the redirect address {url}");
                return Ok(Finding {
                    level: refusal_level,
                    ..Finding::failed("redirect", message, remedy)
                });
            }
            // A refusal is only a warning for a node's own address, which users need not open.
            let is_any_address_enough = refusal_level == Level::Warning;
            if let Some(proven) = &self.provider.proven_redirect_url
                && !response.status().is_server_error()
                && (proven == url || is_any_address_enough)
            {
                let message = format!("a sign-in has worked with the redirect address {proven}");
                return Ok(Finding::ok("redirect", message));
            }
            return Ok(Finding::warning(
                "redirect",
                format!("the provider did not confirm the redirect address {url}"),
                "sign in once through that address; if that fails, register it for this client ID, \
                 or set public_url to the address that users open",
            ));
        };

        let error = query_parameter(query, "error");
        if matches!(
            error.as_str(),
            "invalid_scope" | "unauthorized_client" | "unsupported_response_type"
        ) {
            return Err(refusal(&error, &query_parameter(query, "error_description")));
        }
        Ok(Finding::ok("redirect", format!("the provider accepts the redirect address {url}")))
    }
}

/// Judges the response to a token request with a made-up code. The check passes if the provider
/// objects to the code rather than to the client.
///
/// Kanidm calls such a code an `invalid_request`, which can mean anything. Only a sign-in can then
/// prove the client.
fn check_client(response: &Response<Value>, has_sign_in_worked: bool) -> Finding {
    if is_code_refused(response) {
        return Finding::ok("client", "the provider did not refuse the client ID and its secret");
    }
    if has_sign_in_worked && response.status() == StatusCode::BAD_REQUEST {
        return Finding::ok("client", "a sign-in has worked with this client ID and secret");
    }
    Finding::warning(
        "client",
        format!(
            "the provider does not reveal whether it accepts the client ({})",
            response.status()
        ),
        "sign in once; if that fails, see the provider's log",
    )
}

fn check_clock(provider_time_s: u64, now_s: u64) -> Finding {
    let seconds = provider_time_s.abs_diff(now_s);
    if seconds < CLOCK_LEEWAY_S {
        return Finding::ok("clock", "the provider's clock is close enough to this node's");
    }
    Finding::failed(
        "clock",
        format!("the provider's clock differs from this node's by {seconds} s"),
        CLOCK_REMEDY,
    )
}

/// Returns what follows `url` and one separator in the response's `Location` header.
fn redirect_query<'r>(response: &'r Response<Value>, url: &str) -> Option<&'r str> {
    let location = response.headers().get(LOCATION)?.to_str().ok()?;
    location.strip_prefix(url)?.get(1..)
}

/// Returns the decoded value of a parameter, or an empty string if it is missing.
fn query_parameter(query: &str, name: &str) -> String {
    let mut pairs = url::form_urlencoded::parse(query.as_bytes());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned()).unwrap_or_default()
}
